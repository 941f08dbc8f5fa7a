//! Checks the settings of a connection to stores, and says what a worker must test. Pure.

use tresor_coordinator_leader::checks::has_claim;
use tresor_coordinator_state::State;
use tresor_coordinator_state::conditions::Fault;
use tresor_coordinator_state::rows::VaultState;
use tresor_proto::v1;
use url::Url;

use crate::error::RequestError;
use crate::fields;

/// The most bytes of a name or an endpoint, and of certificates or a secret. A Google key has 2.4 kB.
const LINE_MAX: usize = 1024;
const TEXT_MAX: usize = 16 << 10;
const TIMEOUT_MAX_SECONDS: u32 = 3600;
const ENCRYPTIONS: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];

/// Where the credentials of a changed connection come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credentials {
    Given,
    Saved,
    /// Workers use their instance role, or sign nothing.
    None,
}

/// A connection's URL as the log spells it.
pub fn url(text: &str) -> Result<String, RequestError> {
    let url = fields::store_url("url", text)?;
    match url.split_once("://") {
        Some(("s3" | "az" | "gs", _)) => Ok(url.trim_end_matches('/').to_owned()),
        _ => Err(RequestError::invalid(
            "url",
            "must be a bucket: s3://…, az://… or gs://…",
        )),
    }
}

/// The settings that a request asks for, and the source of their credentials.
pub fn read(
    state: &State,
    request: &v1::SetConnectionRequest,
) -> Result<(v1::StoreConnection, Credentials), RequestError> {
    let asked = request.settings.clone().unwrap_or_default();
    let url = url(&asked.url)?;
    let saved = state.connection(&url);
    let settings = match request.rotates {
        true if request.secret.is_empty() => return Err(RequestError::invalid("secret", "is missing")),
        true => {
            let saved = &crate::error::found(saved, "connection", &url)?.settings;
            v1::StoreConnection {
                access_key_id: tresor_proto::some(asked.access_key_id).unwrap_or_else(|| saved.access_key_id.clone()),
                ..saved.clone()
            }
        }
        false => v1::StoreConnection { url, ..asked },
    };
    check(&settings)?;
    if request.secret.len().max(request.session_token.len()) > TEXT_MAX {
        return Err(RequestError::invalid(
            "secret",
            format!("must have at most {TEXT_MAX} bytes"),
        ));
    }
    let credentials = match saved.filter(|saved| !saved.sealed.is_empty()) {
        _ if !request.secret.is_empty() => Credentials::Given,
        _ if !request.session_token.is_empty() => {
            return Err(RequestError::invalid("session_token", "needs its secret"));
        }
        Some(saved) if receiver(&saved.settings) == receiver(&settings) => Credentials::Saved,
        // ◆ Whoever chooses the endpoint would receive requests that the saved secret has signed, or a token that it has bought.
        Some(_) => {
            let rule = "must be given again, because the endpoint, its certificates or the key's id change";
            return Err(RequestError::invalid("secret", rule));
        }
        None => Credentials::None,
    };
    check_credentials(&settings, credentials).map(|()| (settings, credentials))
}

/// The settings that decide who sees the signed requests.
fn receiver(settings: &v1::StoreConnection) -> impl PartialEq + '_ {
    let address = (&settings.endpoint, &settings.region, settings.virtual_hosted);
    (
        address,
        &settings.ca_certificates,
        settings.allow_http,
        &settings.access_key_id,
    )
}

fn check(settings: &v1::StoreConnection) -> Result<(), RequestError> {
    let is_name = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    for (field, text) in [
        ("endpoint", &settings.endpoint),
        ("region", &settings.region),
        ("access_key_id", &settings.access_key_id),
        ("kms_key_id", &settings.kms_key_id),
    ] {
        fields::line(field, text.clone(), LINE_MAX)?;
    }
    let endpoint = Url::parse(&settings.endpoint).ok();
    let endpoint = endpoint.filter(|url| url.has_host() && url.username().is_empty() && url.password().is_none());
    let is_s3 = settings.url.starts_with("s3://");
    let (field, rule) = match endpoint.as_ref().map(Url::scheme) {
        Some("http") if !settings.allow_http => ("endpoint", "uses plain http; allow that with --allow-http"),
        scheme if !settings.endpoint.is_empty() && !matches!(scheme, Some("http" | "https")) => {
            ("endpoint", "must be https://HOST[:PORT], without a user or password")
        }
        // Both become a part of the provider's host name.
        _ if !is_name(&settings.region) => ("region", "may have only letters, digits, hyphens and underscores"),
        _ if settings.url.starts_with("az://") && !is_name(&settings.access_key_id) => {
            ("access_key_id", "is no account name")
        }
        _ if settings.ca_certificates.len() > TEXT_MAX => ("ca_certificates", "must have at most 16 KiB"),
        _ if !settings.ca_certificates.is_empty()
            && !settings.ca_certificates.contains("-----BEGIN CERTIFICATE-----") =>
        {
            ("ca_certificates", "has no certificate in PEM format")
        }
        _ if settings.request_timeout_seconds > TIMEOUT_MAX_SECONDS => ("request_timeout", "must be an hour at most"),
        _ if settings.server_side_encryption.is_empty() && settings.kms_key_id.is_empty() => return Ok(()),
        _ if !is_s3 => ("server_side_encryption", "applies only to S3"),
        _ => return fields::one_of("server_side_encryption", &settings.server_side_encryption, &ENCRYPTIONS).map(drop),
    };
    Err(RequestError::invalid(field, rule))
}

fn check_credentials(settings: &v1::StoreConnection, credentials: Credentials) -> Result<(), RequestError> {
    let (has_id, is_google) = (!settings.access_key_id.is_empty(), settings.url.starts_with("gs://"));
    let has_own_receiver = !settings.endpoint.is_empty() || !settings.ca_certificates.is_empty();
    let (field, rule) = match credentials {
        Credentials::Given | Credentials::Saved if !has_id && !is_google => ("access_key_id", "is missing"),
        Credentials::None if has_id && settings.url.starts_with("s3://") => ("secret", "is missing"),
        // ◆ The workers would send the tokens of their instance roles to that endpoint.
        Credentials::None if has_own_receiver && !settings.skip_signature => (
            "secret",
            "is missing; an instance role reaches another endpoint only through a worker's own settings",
        ),
        Credentials::Given | Credentials::Saved | Credentials::None => return Ok(()),
    };
    Err(RequestError::invalid(field, rule))
}

/// The stores that must show their vault and our claim through a changed connection.
pub fn tested_stores(state: &State, settings: &v1::StoreConnection) -> Vec<v1::TestedStore> {
    let saved = state.connection(&settings.url);
    let may_be_outranked = saved.is_some_and(|saved| saved.settings.endpoint == settings.endpoint);
    let tested = state
        .connected_stores(&settings.url)
        .into_iter()
        .filter_map(|(vault, number, url)| {
            let VaultState::Ready(claim) = state.vaults().get(&vault)?.state else {
                return None;
            };
            let fault = state.condition(vault, number).and_then(|known| known.fault.as_ref());
            // No connection brings back a claim that the store has lost or that is outranked.
            let is_ours = !matches!(fault, Some((Fault::Lost | Fault::TakenOver, ..))) && !state.is_standby(vault);
            has_claim(state, vault, number).then(|| v1::TestedStore {
                claim: Some(v1::ClaimCheck {
                    vault: vault.0.to_vec().into(),
                    url: url.to_owned(),
                    number: if is_ours { claim.n } else { 0 },
                    cluster: claim.cluster,
                    known: String::new(),
                }),
                header: claim.header.to_vec().into(),
                may_be_outranked,
            })
        });
    tested.collect()
}
