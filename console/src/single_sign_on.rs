//! Single sign-on. A cookie has the PKCE verifier meanwhile, so any console of the cluster can finish a sign-in.

use axum::http::HeaderMap;
use tresor_proto::token::pkce_challenge;
use tresor_proto::v1;
use tresor_vocabulary::ids::{hex, random_bytes};

use crate::api::Api;
use crate::ask::Fields;
use crate::reply::PageError;
use crate::session::cookie;

const COOKIE: &str = "__Host-tresor-sign-in";

fn redirect_uri(host: &str) -> String {
    format!("https://{host}/sign-in/done")
}

/// The provider's page, and the cookie. The challenge is also the `state`, which ties the redirect to this browser.
pub(crate) async fn begin(api: &Api, host: &str, to: &str) -> Result<(String, String), PageError> {
    let verifier = hex(&random_bytes::<32>());
    let state = pkce_challenge(&verifier);
    let begun = api
        .begin_sign_in(v1::BeginSignInRequest {
            redirect_uri: redirect_uri(host),
            code_challenge: state.clone(),
            state,
        })
        .await?;
    if begun.url.is_empty() {
        return Err(PageError::Denied(String::from("single sign-on is off in this cluster")));
    }
    let value = String::from_iter(url::form_urlencoded::byte_serialize(to.as_bytes()));
    Ok((
        begun.url,
        format!("{COOKIE}=verifier={verifier}&to={value}; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=600"),
    ))
}

/// The new token, and the page to return to.
pub(crate) async fn finish(
    api: &Api,
    host: &str,
    headers: &HeaderMap,
    query: &Fields,
) -> Result<(String, String), PageError> {
    let kept = Fields::parse(cookie(headers, COOKIE).unwrap_or_default().as_bytes());
    let (code, code_verifier) = (query.get("code").to_owned(), kept.get("verifier").to_owned());
    if code_verifier.is_empty() || pkce_challenge(&code_verifier) != query.get("state") {
        return Err(PageError::Denied(String::from(
            "this sign-in began in another browser, or more than ten minutes ago",
        )));
    }
    if code.is_empty() {
        return Err(PageError::Denied(format!(
            "the provider says {} {}",
            query.get("error"),
            query.get("error_description")
        )));
    }
    let made = api
        .finish_sign_in(v1::FinishSignInRequest {
            redirect_uri: redirect_uri(host),
            code,
            code_verifier,
            ..Default::default()
        })
        .await?;
    Ok((made.token, kept.get("to").to_owned()))
}
