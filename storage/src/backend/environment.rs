//! Decides which environment variables apply to a store. They are the same for all stores of a process, and may be meant for another one.
//!
//! ◆ A store with its own secret gets no credential from there. It would otherwise receive the session token of another account.

use object_store::ClientConfigKey;

use super::StoreConfig;

/// What a variable sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setting {
    /// The name that belongs to a secret.
    KeyId,
    /// A fixed key or token.
    Secret,
    /// How to get the credentials of the host's role.
    Credential,
    Encryption,
    Other,
}

const KEY_IDS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AZURE_STORAGE_ACCOUNT_NAME"];
const ENCRYPTION_WORDS: [&str; 2] = ["ENCRYPTION", "_SSE_"];
const SECRET_WORDS: [&str; 4] = ["_KEY", "SECRET", "_SAS_", "BEARER"];
const CREDENTIAL_WORDS: [&str; 17] = [
    "TOKEN",
    "CREDENTIAL",
    "ROLE_",
    "_STS",
    "METADATA",
    "IMDS",
    "CLIENT_ID",
    "TENANT",
    "AUTHORITY",
    "MSI_",
    "IDENTITY",
    "OBJECT_ID",
    "AZURE_CLI",
    "FABRIC_",
    "SERVICE_ACCOUNT",
    "CONTAINER_AUTH",
    "FEDERATED",
];

fn setting_of(variable: &str) -> Setting {
    let has_any = |words: &[&str]| words.iter().any(|word| variable.contains(word));
    match variable {
        _ if KEY_IDS.contains(&variable) => Setting::KeyId,
        _ if has_any(&ENCRYPTION_WORDS) => Setting::Encryption,
        _ if has_any(&SECRET_WORDS) || variable.ends_with("_TOKEN") => Setting::Secret,
        _ if has_any(&CREDENTIAL_WORDS) => Setting::Credential,
        _ => Setting::Other,
    }
}

fn applies(variable: &str, config: &StoreConfig) -> bool {
    let has_secret = config.secret_access_key.is_some();
    match setting_of(variable) {
        // The store's own id replaces it.
        Setting::KeyId => !config.is_complete,
        Setting::Secret => !has_secret && !config.is_complete,
        Setting::Credential => !has_secret,
        Setting::Encryption => {
            let is_elsewhere = has_secret && config.endpoint.is_some();
            !config.is_complete && !is_elsewhere && config.server_side_encryption.is_none()
        }
        Setting::Other => !config.is_complete,
    }
}

/// Whether an option of the HTTP client applies to a store. A connection takes only the host's proxy, and never a weaker check of TLS.
pub(super) fn client_option_applies(key: ClientConfigKey, config: &StoreConfig) -> bool {
    use ClientConfigKey::{ProxyCaCertificate, ProxyExcludes, ProxyUrl};
    !config.is_complete || matches!(key, ProxyUrl | ProxyCaCertificate | ProxyExcludes)
}

/// Makes a client's builder from the variables with this prefix that apply to a store.
///
/// `all` is the library's own constructor. It also knows a credential variable without the prefix, so it serves whenever it can.
pub(super) fn builder<B: Default, K: std::str::FromStr>(
    (prefix, config): (&str, &StoreConfig),
    all: fn() -> B,
    set: fn(B, K, String) -> B,
) -> B {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let (kept, dropped): (Vec<_>, Vec<_>) = variables
        .filter(|(name, _)| name.starts_with(prefix))
        .partition(|(name, _)| applies(name, config));
    if dropped.is_empty() && config.secret_access_key.is_none() {
        return all();
    }
    let settings = kept
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)));
    settings.fold(B::default(), |builder, (key, value)| set(builder, key, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Secret;

    const VARIABLES: [&str; 7] = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SESSION_TOKEN",
        "AZURE_STORAGE_SAS_KEY",
        "GOOGLE_APPLICATION_CREDENTIALS",
        "AWS_SERVER_SIDE_ENCRYPTION",
        "AWS_SSE_KMS_KEY_ID",
        "AWS_ENDPOINT_URL",
    ];

    fn applied(config: &StoreConfig) -> Vec<usize> {
        (0..VARIABLES.len())
            .filter(|number| applies(VARIABLES[*number], config))
            .collect()
    }

    #[test]
    fn a_store_gets_only_the_variables_that_can_be_meant_for_it() {
        let mut config = StoreConfig::default();
        assert_eq!(applied(&config), [0, 1, 2, 3, 4, 5, 6]);
        config.is_complete = true;
        assert_eq!(applied(&config), [3]);
        assert!(applies("AWS_WEB_IDENTITY_TOKEN_FILE", &config) && applies("AWS_ROLE_ARN", &config));
        assert!(client_option_applies(ClientConfigKey::ProxyUrl, &config));
        assert!(!client_option_applies(
            ClientConfigKey::AllowInvalidCertificates,
            &config
        ));
        (config.is_complete, config.secret_access_key) = (false, Some(Secret::new("own")));
        assert_eq!(applied(&config), [0, 4, 5, 6]);
        config.endpoint = Some(String::from("https://minio.example"));
        assert_eq!(applied(&config), [0, 6]);
    }
}
