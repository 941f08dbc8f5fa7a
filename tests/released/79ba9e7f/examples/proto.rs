use tresor_proto::token::{ApiToken, TokenError};
use tresor_proto::v1::ListPointsRequest;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A program keeps its token as a text that only its owner can read.
    let text = ApiToken::random()?.reveal();

    // It shows the token with each request.
    let token: ApiToken = text.parse()?;
    let mut request = tonic::Request::new(ListPointsRequest::default());
    token.attach(request.metadata_mut());

    // A coordinator finds the token there, and looks it up by its id.
    let shown = ApiToken::find(request.metadata())?.expect("the program attached it");
    assert_eq!(shown.id, token.id);

    // A text that was cut is told apart from a token that the cluster does not know.
    let cut = text[..text.len() - 1].parse::<ApiToken>();
    assert!(matches!(cut, Err(TokenError::Shape)));
    Ok(())
}
