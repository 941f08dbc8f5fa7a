//! Single sign-on with a browser, which the provider redirects to a loopback port (RFC 8252).

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_proto::token::pkce_challenge;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{hex, random_bytes};

/// The query of the provider's redirect. `None` for any other request.
async fn redirect(stream: &mut TcpStream, state: &str) -> Option<BTreeMap<String, String>> {
    let (mut lines, mut first) = (BufReader::new((&mut *stream).take(64 << 10)).lines(), None);
    while let Some(line) = lines.next_line().await.ok()?.filter(|line| !line.is_empty()) {
        first.get_or_insert(line);
    }
    let query = BTreeMap::from_iter(
        url::form_urlencoded::parse(first?.split(' ').nth(1)?.split_once('?')?.1.as_bytes()).into_owned(),
    );
    (query.get("state")? == state).then_some(())?;
    _ = stream
        .write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nReturn to your terminal.\n")
        .await;
    Some(query)
}

/// Returns the new token's text.
pub(super) async fn sign_in(app: &App, cluster: &Cluster, port: u16) -> Result<String, CliError> {
    let failed = CliError::file("listen on", "the loopback port of --sso-port");
    let listener = TcpListener::bind(("127.0.0.1", port)).await.map_err(failed)?;
    let redirect_uri = format!(
        "http://127.0.0.1:{}/sign-in/done",
        listener.local_addr().map_err(failed)?.port()
    );
    let [code_verifier, state] = [(); 2].map(|()| hex(&random_bytes::<32>()));
    let request = v1::BeginSignInRequest {
        redirect_uri: redirect_uri.clone(),
        code_challenge: pkce_challenge(&code_verifier),
        state: state.clone(),
    };
    let begun = cluster.begin_sign_in(request).await?;
    if begun.issuer.is_empty() {
        return Err(CliError::usage_hint(
            "single sign-on is off in this cluster",
            "an admin turns it on with `tresor cluster sign-in set`",
        ));
    }
    app.screen.say(&format!(
        "open this page in a browser on this host:\n{}",
        human::plain(&begun.url)
    ));
    let mut query = loop {
        let accepted = timeout(Duration::from_secs(600), listener.accept()).await;
        let (mut stream, _) = accepted
            .map_err(|_| CliError::usage("nobody has signed in for ten minutes"))?
            .map_err(failed)?;
        // Browsers open spare connections, and send nothing on them.
        if let Ok(Some(query)) = timeout(Duration::from_secs(2), redirect(&mut stream, &state)).await {
            break query;
        }
    };
    let Some(code) = query.remove("code") else {
        let why = ["error", "error_description"]
            .map(|name| query.remove(name).unwrap_or_default())
            .join(" ");
        return Err(CliError::usage(human::plain(&format!(
            "the provider refused the sign-in: {why}"
        ))));
    };
    Ok(cluster
        .finish_sign_in(v1::FinishSignInRequest {
            redirect_uri,
            code,
            code_verifier,
            ..Default::default()
        })
        .await?
        .token)
}
