//! Makes object_store's clients for S3, Azure and Google.

use std::net::ToSocketAddrs as _;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, Certificate, ClientConfigKey, ClientOptions, HeaderValue, ObjectStore, RetryConfig};
use url::{Host, Url};

use super::renewal::StoreClients;
use super::response_class::ClassifyingConnector;
use super::tls::ExtraRoots;
use super::version_client::{Signer, VersionClient};
use super::{Counters, StoreConfig, environment};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of the DNS lookups that classify an endpoint.
const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// Rejects endpoints that are not HTTPS URLs, or HTTP URLs where allowed.
pub(super) fn check_endpoint(endpoint: &str, allow_http: bool) -> Result<(), String> {
    let url = Url::parse(endpoint).map_err(|error| format!("the endpoint is not a URL ({error})"))?;
    match url.scheme() {
        "https" => Ok(()),
        "http" if allow_http => Ok(()),
        "http" => Err("the endpoint uses plain http, which this store does not allow".into()),
        scheme => Err(format!("the endpoint is {scheme}, not https")),
    }
}

/// Turns off object_store's retries, because our wrappers retry.
fn no_retries() -> RetryConfig {
    RetryConfig {
        max_retries: 0,
        retry_timeout: Duration::ZERO,
        backoff: BackoffConfig::default(),
    }
}

/// Builds the connection options from the environment (`AWS_PROXY_URL`, …), then from the configuration.
fn client(config: &StoreConfig, trust: &ExtraRoots, environment: &str) -> Result<ClientOptions, String> {
    let mut options = ClientOptions::new();
    for (key, value) in std::env::vars_os() {
        let (Some(key), Some(value)) = (key.to_str(), value.to_str()) else {
            continue;
        };
        let key = key
            .strip_prefix(environment)
            .and_then(|key| key.to_ascii_lowercase().parse::<ClientConfigKey>().ok());
        if let Some(key) = key.filter(|key| super::environment::client_option_applies(*key, config)) {
            options = options.with_config(key, value);
        }
    }
    // A timeout for whole requests would abort large puts on slow links. Our own code times out stalled requests.
    options = options
        .with_timeout_disabled()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_user_agent(HeaderValue::from_static(concat!("tresor/", env!("CARGO_PKG_VERSION"))));
    if config.allow_http {
        options = options.with_allow_http(true);
    }
    for certificate in trust.certificates() {
        let certificate = Certificate::from_der(certificate).map_err(|error| error.to_string())?;
        options = options.with_root_certificate(certificate);
    }
    Ok(options)
}

/// Rejects a credential with white space. Otherwise a file with two lines or a comment would only cause "denied".
fn word<'a>(what: &str, value: &'a str) -> Result<&'a str, String> {
    match value.contains(|c: char| c.is_whitespace() || c.is_control()) {
        true => Err(format!(
            "{what} contains blanks or line breaks; its file must contain nothing else"
        )),
        false => Ok(value),
    }
}

/// Returns the virtual-hosted endpoint of a bucket, and its host. An endpoint with the bucket's name or an IP address stays unchanged.
/// So does an alias of the bucket's host, which is recognised because it resolves and `BUCKET.HOST` does not.
fn bucket_endpoint(endpoint: &str, bucket: &str, is_known: impl Fn(&str) -> bool) -> (String, Option<String>) {
    let authority = |url: &Url| {
        let host = url.host_str()?;
        Some(
            url.port()
                .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}")),
        )
    };
    let Ok(mut url) = Url::parse(endpoint) else {
        return (endpoint.to_owned(), None);
    };
    let host = match url.host() {
        Some(Host::Domain(host)) => host.to_owned(),
        _ => return (endpoint.to_owned(), authority(&url)),
    };
    let named = format!("{bucket}.{host}");
    let has_bucket = host == bucket || host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.'));
    let is_alias = || !is_known(&named) && is_known(&host);
    if has_bucket || is_alias() || url.set_host(Some(&named)).is_err() {
        return (endpoint.to_owned(), authority(&url));
    }
    (url.as_str().trim_end_matches('/').to_owned(), authority(&url))
}

/// Whether a host name resolves. A timeout counts as yes.
fn has_address(host: &str) -> bool {
    let (tell, told) = std::sync::mpsc::sync_channel(1);
    let host = host.to_owned();
    std::thread::spawn(move || {
        let found = (host.as_str(), 443).to_socket_addrs();
        let _ = tell.send(found.is_ok_and(|mut found| found.next().is_some()));
    });
    told.recv_timeout(LOOKUP_MAX).unwrap_or(true)
}

fn is_amazon(endpoint: &str) -> bool {
    let url = Url::parse(endpoint).ok();
    let host = url.as_ref().and_then(Url::host_str);
    host.is_some_and(|host| host.ends_with(".amazonaws.com") || host.ends_with(".amazonaws.com.cn"))
}

/// Whether each put has a checksum besides its signature.
///
/// With object lock, Amazon accepts no object without this checksum. Other stores may reject every put with this header.
/// They get `Content-MD5` instead if they demand a checksum (see `answer`).
fn wants_checksum(builder: &AmazonS3Builder, is_unsigned: bool) -> bool {
    let said = |key| builder.get_config_value(&key);
    let endpoint = said(AmazonS3ConfigKey::S3Endpoint).or_else(|| said(AmazonS3ConfigKey::Endpoint));
    is_unsigned || (endpoint.as_deref().is_none_or(is_amazon) && said(AmazonS3ConfigKey::Checksum).is_none())
}

/// Reads a switch as object_store does.
fn is_on(value: Option<String>) -> bool {
    value.is_some_and(|value| matches!(&*value.to_ascii_lowercase(), "1" | "true" | "on" | "yes" | "y"))
}

fn below(endpoint: Option<String>, default: &str, name: &str) -> String {
    format!(
        "{}/{name}",
        endpoint.unwrap_or_else(|| default.into()).trim_end_matches('/')
    )
}

/// Maximum objects per batch delete in S3.
const S3_BATCH: usize = 1000;
/// Maximum objects per batch delete in Azure.
const AZURE_BATCH: usize = 256;

pub(super) fn s3(bucket: &str, config: &StoreConfig, counters: &Arc<Counters>) -> Result<StoreClients, String> {
    let trust = ExtraRoots::read(config.ca_certificates.as_deref())?;
    let options = client(config, &trust, "AWS_")?;
    let mut builder = environment::builder(
        ("AWS_", config),
        AmazonS3Builder::from_env,
        AmazonS3Builder::with_config,
    )
    .with_bucket_name(bucket)
    .with_retry(no_retries())
    .with_client_options(options.clone())
    // Every S3 store supports single deletes. Batch deletes use a second client, and not every store supports them.
    .with_disable_bulk_delete(true);
    let mut host = None;
    if let Some(endpoint) = &config.endpoint {
        let mut endpoint = endpoint.clone();
        if config.virtual_hosted {
            (endpoint, host) = bucket_endpoint(&endpoint, bucket, has_address);
        }
        // Set both, because the environment may set the S3-specific endpoint, which takes precedence.
        builder = builder
            .with_endpoint(&endpoint)
            .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let connector = ClassifyingConnector::new(bucket, host, trust, counters);
    builder = builder.with_http_connector(connector.clone());
    if let Some(region) = &config.region {
        builder = builder.with_region(region);
    }
    if let Some(id) = &config.access_key_id {
        builder = builder.with_access_key_id(word("the id of the access key", id)?);
    }
    if let Some(secret) = &config.secret_access_key {
        builder = builder.with_secret_access_key(word("the secret access key", secret.reveal())?);
    }
    if let Some(token) = &config.session_token {
        builder = builder.with_token(word("the session token", token.reveal())?);
    }
    for (name, value) in [
        ("aws_server_side_encryption", &config.server_side_encryption),
        ("aws_sse_kms_key_id", &config.kms_key_id),
    ] {
        // The library exports these keys only by their names.
        if let (Ok(key), Some(value)) = (name.parse(), value) {
            builder = builder.with_config(key, value);
        }
    }
    if config.virtual_hosted {
        builder = builder.with_virtual_hosted_style_request(true);
    }
    if wants_checksum(&builder, config.skip_signature) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if config.skip_signature {
        // A signature covers the body's hash. Without a signature, the checksum does.
        builder = builder.with_skip_signature(true);
    }
    let store = builder.clone().build().map_err(|error| error.to_string())?;
    let said = |key| builder.get_config_value(&key);
    let region = said(AmazonS3ConfigKey::Region).unwrap_or_else(|| String::from("us-east-1"));
    let url = match (
        said(AmazonS3ConfigKey::S3Endpoint).or_else(|| said(AmazonS3ConfigKey::Endpoint)),
        is_on(said(AmazonS3ConfigKey::VirtualHostedStyleRequest)),
    ) {
        (Some(endpoint), true) => endpoint,
        (None, true) => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        (endpoint, false) => below(endpoint, &format!("https://s3.{region}.amazonaws.com"), bucket),
    };
    let signer = Signer::S3(Arc::clone(store.credentials()), region);
    let versions = VersionClient::new(
        url,
        signer,
        is_on(said(AmazonS3ConfigKey::SkipSignature)),
        (connector, options),
    );
    let batches = builder.with_disable_bulk_delete(false).build();
    Ok(StoreClients {
        store: Arc::new(store),
        batches: Some((Arc::new(batches.map_err(|error| error.to_string())?), S3_BATCH)),
        versions,
    })
}

pub(super) fn azure(container: &str, config: &StoreConfig, counters: &Arc<Counters>) -> Result<StoreClients, String> {
    let trust = ExtraRoots::read(config.ca_certificates.as_deref())?;
    let options = client(config, &trust, "AZURE_")?;
    let connector = ClassifyingConnector::new(container, None, trust, counters);
    let mut builder = environment::builder(
        ("AZURE_", config),
        MicrosoftAzureBuilder::from_env,
        MicrosoftAzureBuilder::with_config,
    )
    .with_container_name(container)
    .with_retry(no_retries())
    .with_client_options(options.clone())
    .with_http_connector(connector.clone());
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    if let Some(account) = &config.access_key_id {
        builder = builder.with_account(word("the account", account)?);
    }
    if let Some(key) = &config.secret_access_key {
        builder = builder.with_access_key(word("the account's key", key.reveal())?);
    }
    if config.skip_signature {
        builder = builder.with_skip_signature(true);
    }
    let store = builder.clone().build().map_err(|error| error.to_string())?;
    let said = |key| builder.get_config_value(&key);
    let account = said(AzureConfigKey::AccountName).unwrap_or_else(|| String::from("devstoreaccount1"));
    let endpoint = match is_on(said(AzureConfigKey::UseEmulator)) {
        true => Some(below(
            std::env::var("AZURITE_BLOB_STORAGE_URL").ok(),
            "http://127.0.0.1:10000",
            &account,
        )),
        false => said(AzureConfigKey::Endpoint),
    };
    let url = below(endpoint, &format!("https://{account}.blob.core.windows.net"), container);
    let signer = Signer::Azure(Arc::clone(store.credentials()), account);
    let versions = VersionClient::new(
        url,
        signer,
        is_on(said(AzureConfigKey::SkipSignature)),
        (connector, options),
    );
    let store: Arc<dyn ObjectStore> = Arc::new(store);
    Ok(StoreClients {
        store: Arc::clone(&store),
        batches: Some((store, AZURE_BATCH)),
        versions,
    })
}

pub(super) fn google(bucket: &str, config: &StoreConfig, counters: &Arc<Counters>) -> Result<StoreClients, String> {
    let trust = ExtraRoots::read(config.ca_certificates.as_deref())?;
    let options = client(config, &trust, "GOOGLE_")?;
    let connector = ClassifyingConnector::new(bucket, None, trust, counters);
    let mut builder = environment::builder(
        ("GOOGLE_", config),
        GoogleCloudStorageBuilder::from_env,
        GoogleCloudStorageBuilder::with_config,
    )
    .with_bucket_name(bucket)
    .with_retry(no_retries())
    .with_client_options(options.clone())
    .with_http_connector(connector.clone());
    if let Some(endpoint) = &config.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    if let Some(key) = &config.secret_access_key {
        builder = builder.with_service_account_key(key.reveal());
    }
    if config.skip_signature {
        builder = builder.with_skip_signature(true);
    }
    let store = builder.clone().build().map_err(|error| error.to_string())?;
    let said = |key| builder.get_config_value(&key);
    let url = below(said(GoogleConfigKey::BaseUrl), "https://storage.googleapis.com", bucket);
    let signer = Signer::Google(Arc::clone(store.credentials()));
    Ok(StoreClients {
        versions: VersionClient::new(
            url,
            signer,
            is_on(said(GoogleConfigKey::SkipSignature)),
            (connector, options),
        ),
        store: Arc::new(store),
        batches: None,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_comes_into_the_hosts_name_where_it_is_not_there_yet() {
        let all = |_: &str| true;
        let (made, host) = bucket_endpoint("https://s3.example.org", "backups", all);
        assert_eq!(made, "https://backups.s3.example.org");
        assert_eq!(host.as_deref(), Some("backups.s3.example.org"));
        let (made, host) = bucket_endpoint("http://s3.example.org:9000/", "backups", all);
        assert_eq!(made, "http://backups.s3.example.org:9000");
        assert_eq!(host.as_deref(), Some("backups.s3.example.org:9000"));
        for stays in [
            "https://backups.s3.example.org",
            "https://backups",
            "http://127.0.0.1:9000",
            "http://[::1]:9000",
        ] {
            assert_eq!(bucket_endpoint(stays, "backups", all).0, stays);
        }
        // An alias of the bucket's host, which has no subdomains.
        let only = |host: &str| host == "vault.example.org";
        let (made, host) = bucket_endpoint("https://vault.example.org", "backups", only);
        assert_eq!(made, "https://vault.example.org");
        assert_eq!(host.as_deref(), Some("vault.example.org"));
        // Behind a proxy, this host may resolve no names at all.
        let (made, _) = bucket_endpoint("https://s3.example.org", "backups", |_| false);
        assert_eq!(made, "https://backups.s3.example.org");
    }

    #[test]
    fn only_amazon_is_sent_a_checksum_unasked() {
        let at = |endpoint: &str| wants_checksum(&AmazonS3Builder::new().with_endpoint(endpoint), false);
        assert!(wants_checksum(&AmazonS3Builder::new(), false));
        assert!(at("https://s3.eu-west-1.amazonaws.com"));
        assert!(at("https://bucket.vpce-1.s3.cn-north-1.amazonaws.com.cn"));
        assert!(!at("https://s3.eu-central-003.backblazeb2.com"));
        assert!(!at("http://127.0.0.1:9000"));
        let chosen = AmazonS3Builder::new().with_checksum_algorithm(Checksum::CRC64NVME);
        assert!(!wants_checksum(&chosen, false), "it has one already");
        let unsigned = AmazonS3Builder::new().with_endpoint("http://127.0.0.1:9000");
        assert!(wants_checksum(&unsigned, true));
    }

    #[test]
    fn a_credential_of_two_lines_is_refused_and_not_repeated() {
        let why = word("the key", "hunter2\n# of the backup user").unwrap_err();
        assert!(why.contains("line breaks") && !why.contains("hunter2"), "{why}");
        assert_eq!(word("the key", "hunter2"), Ok("hunter2"));
    }
}
