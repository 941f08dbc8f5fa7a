//! Opens the store at a URL, with its wrappers.
//!
//! ```text
//! Retrying   retries; holds no permit during its backoff
//! Bounded    limits concurrency, and times out stalled requests
//! Metered    counts each request sent, including retries and abandoned ones
//! store      file, memory, S3, Azure, Google
//! ```
//! [`OpenStore::throttled`] is the same store for one job with limits. It shares the permits and counters with the others.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tresor_vocabulary::lock::{LockPolicy, StoreTime};
use tresor_vocabulary::storage_class::StorageClass;
use url::Url;
use zeroize::Zeroizing;

use super::flight::{Bounded, FlightBounds, FlightPermits};
use super::metered::{Counters, Metered};
use super::object::PutTerms;
use super::relay::{Relay, Relayed};
use super::renewal::{Client, Renewal};
use super::retry::{RetryPolicy, Retrying};
use super::{Backend, BackendError, FileBackend, Memory, ObjectBackend, Paced, Versions, remote};
use crate::locks::AsOf;
use crate::throttle::ThrottleChain;

/// A credential that `Debug` does not print.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Wraps the value, which is zeroized on drop (copies inside libraries are not).
    pub fn new(value: impl Into<String>) -> Self {
        Self(Zeroizing::new(value.into()))
    }

    pub(super) fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// A store's settings besides its URL. Unset values come from the environment (`AWS_…`, `AZURE_…`, `GOOGLE_…`) or the instance role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoreConfig {
    /// Creates the directory of a `file://` store if it is missing. Otherwise that is an error, because its disk may not be mounted.
    pub create_root: bool,
    /// URL of the service. For Azure with the account: `https://ACCOUNT.blob.core.windows.net`.
    pub endpoint: Option<String>,
    /// S3 region.
    pub region: Option<String>,
    /// S3: id of the access key. Azure: the account.
    pub access_key_id: Option<String>,
    /// S3: the secret access key. Azure: the account's key. Google: a service account's key, as JSON.
    pub secret_access_key: Option<Secret>,
    /// S3: the token of temporary credentials.
    pub session_token: Option<Secret>,
    /// Allows `http://` endpoints.
    pub allow_http: bool,
    /// Sends requests unsigned, for public buckets and test servers.
    pub skip_signature: bool,
    /// S3: uses virtual-hosted addressing. The bucket is added to the endpoint's host name unless it is already there.
    pub virtual_hosted: bool,
    /// Turns off conditional (create-only) puts. Use it only for stores that reject them.
    pub overwrites: bool,
    /// Certificates, as PEM or one as DER, that are trusted besides the system's.
    pub ca_certificates: Option<Vec<u8>>,
    /// How long a store may take to respond, not counting the transfer, and how long a transfer may stall. The default is 30 s.
    /// For `file://` it is 10 minutes, because a timeout on a slow disk only means writing everything again.
    pub request_timeout: Option<Duration>,
    /// S3: the server-side encryption of puts: `AES256`, `aws:kms` or `aws:kms:dsse`.
    pub server_side_encryption: Option<String>,
    /// S3: the KMS key of that encryption.
    pub kms_key_id: Option<String>,
    /// Takes only proxy settings from the environment, and credentials if it has none.
    #[doc(hidden)]
    pub is_complete: bool,
    /// Reloads the configuration when its files change, for stores that stay open long.
    pub renewal: Option<Renewal>,
    /// Reads a versioned bucket as it was at this time, and writes nothing.
    pub as_of: Option<StoreTime>,
    /// When to retry failed requests.
    pub retry: RetryPolicy,
    /// Concurrency limits. `request_timeout` overrides their deadline.
    pub bounds: FlightBounds,
}

/// A store, ready for use.
#[derive(Clone)]
pub struct OpenStore {
    /// The store with its wrappers.
    pub backend: Arc<dyn Backend>,
    /// The store's request counters.
    pub counters: Arc<Counters>,
    /// The normalized URL.
    pub url: String,
    stack: Stack,
    folder: Option<FileBackend>,
    versions: Option<Arc<dyn Versions>>,
    terms: PutTerms,
}

/// Makes the store with its wrappers for a job.
type Stack = Arc<dyn Fn(ThrottleChain, PutTerms) -> Arc<dyn Backend> + Send + Sync>;

impl OpenStore {
    /// Opens a read-only store through a relay.
    pub fn relayed(url: &str, relay: impl Relay + Clone, config: &StoreConfig) -> Self {
        let counters = Arc::new(Counters::default());
        let stack = stack(
            move |pace, _| Relayed::new(relay.clone(), pace),
            config,
            config.bounds,
            &counters,
        );
        Self {
            backend: stack(ThrottleChain::default(), PutTerms::default()),
            counters,
            url: url.to_owned(),
            stack,
            folder: None,
            versions: None,
            terms: PutTerms::default(),
        }
    }

    /// Opens a store that another process operates. `make` gets the throttles of a view, and its backend repeats failed requests itself.
    #[doc(hidden)]
    pub fn delegated<B: Backend>(
        url: &str,
        counters: Arc<Counters>,
        make: impl Fn(ThrottleChain) -> B + Send + Sync + 'static,
    ) -> Self {
        let counted = Arc::clone(&counters);
        let stack: Stack = Arc::new(move |pace, _| Arc::new(Metered::new(make(pace), Arc::clone(&counted))));
        Self {
            backend: stack(ThrottleChain::default(), PutTerms::default()),
            counters,
            url: url.to_owned(),
            stack,
            folder: None,
            versions: None,
            terms: PutTerms::default(),
        }
    }

    /// Opens a simulated store, with the wrappers of a real one. `make` gets the policy with which a view locks its puts.
    #[cfg(feature = "testing")]
    pub fn simulated<B: Backend>(
        url: &str,
        make: impl Fn(Option<LockPolicy>) -> B + Send + Sync + 'static,
        versions: Option<Arc<dyn Versions>>,
    ) -> Self {
        let (counters, config) = (Arc::new(Counters::default()), StoreConfig::default());
        let paced = move |pace, terms: PutTerms| Paced::new(make(terms.lock), pace);
        let stack = stack(paced, &config, config.bounds, &counters);
        Self {
            backend: stack(ThrottleChain::default(), PutTerms::default()),
            counters,
            url: url.to_owned(),
            stack,
            folder: None,
            versions,
            terms: PutTerms::default(),
        }
    }

    /// Whether this is a directory that is no longer at its URL. It stays open, so its requests would still succeed.
    pub async fn is_displaced(&self) -> bool {
        match &self.folder {
            Some(folder) => folder.is_displaced().await,
            None => false,
        }
    }

    /// Returns a view of the store whose transfers obey one job's throttles.
    #[must_use]
    pub fn throttled(&self, pace: ThrottleChain) -> Self {
        Self {
            backend: (self.stack)(pace, self.terms),
            ..self.clone()
        }
    }

    /// Returns an unthrottled view of the store whose puts are locked. Its throttled views lock, too.
    #[must_use]
    pub fn locked(self, policy: LockPolicy) -> Self {
        Self {
            terms: PutTerms {
                lock: Some(policy),
                ..self.terms
            },
            ..self
        }
        .throttled(ThrottleChain::default())
    }

    /// As [`Self::locked`], for a view that puts packs into a storage class.
    #[doc(hidden)]
    #[must_use]
    pub fn with_pack_class(mut self, class: StorageClass) -> Self {
        self.terms.pack_class = Some(class);
        self.throttled(ThrottleChain::default())
    }

    /// The versions of a bucket. Fails for any other store.
    pub fn versions(&self) -> Result<Arc<dyn Versions>, BackendError> {
        self.versions
            .clone()
            .ok_or_else(|| BackendError::Configuration(self.url.clone(), NO_VERSIONS.into()))
    }

    /// Adds an outer wrapper, which also applies to throttled views.
    #[must_use]
    pub fn behind<B: Backend>(self, wrap: impl Fn(Arc<dyn Backend>) -> B + Send + Sync + 'static) -> Self {
        Self {
            backend: Arc::new(wrap(self.backend)),
            stack: Arc::new(move |pace, terms| Arc::new(wrap((self.stack)(pace, terms)))),
            counters: self.counters,
            url: self.url,
            folder: self.folder,
            versions: self.versions,
            terms: self.terms,
        }
    }
}

impl fmt::Debug for OpenStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenStore")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

const NO_VERSIONS: &str = "only a bucket has versions and locks";

const FILE_TIMEOUT: Duration = Duration::from_secs(600);

/// Opens `file:///FOLDER`, `s3://BUCKET/PREFIX`, `az://CONTAINER/PREFIX`, `gs://BUCKET/PREFIX` or `memory://NAME`.
///
/// Sends no request to a remote store, so its errors show only at the first use. Blocks for up to a minute to open a directory.
///
/// # Errors
/// [`BackendError::Configuration`] if the URL or the configuration is wrong, [`BackendError::NoFolder`] if a directory is
/// missing, [`BackendError::Denied`] if it may not be opened, and [`BackendError::Unavailable`] if it does not answer.
pub fn open(url: &str, config: &StoreConfig) -> Result<OpenStore, BackendError> {
    let place = StoreLocation::parse(url)?;
    let normal = place.to_string();
    let wrong = |why: String| BackendError::Configuration(normal.clone(), why);
    let counters = Arc::new(Counters::default());
    let mut bounds = config.bounds;
    if let Some(timeout) = config.request_timeout {
        bounds.deadline = timeout;
    } else if matches!(place, StoreLocation::File(_)) {
        bounds.deadline = bounds.deadline.max(FILE_TIMEOUT);
    }
    if config.as_of.is_some() && !matches!(place, StoreLocation::Bucket { .. }) {
        return Err(wrong(NO_VERSIONS.into()));
    }
    let (mut folder, mut versions) = (None, None::<Arc<dyn Versions>>);
    let stack: Stack = match place {
        StoreLocation::File(path) => {
            let backend = FileBackend::open(&path, config.create_root).map_err(|error| match error.kind() {
                std::io::ErrorKind::NotFound => BackendError::NoFolder(normal.clone()),
                std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => {
                    BackendError::Denied("open", normal.clone(), error.into())
                }
                std::io::ErrorKind::TimedOut => BackendError::unavailable("open", normal.clone(), error),
                _ => wrong(error.to_string()),
            })?;
            folder = Some(backend.clone());
            stack(move |pace, _| backend.paced(pace), config, bounds, &counters)
        }
        StoreLocation::Memory(name) => {
            let memory = Memory::named(&name);
            stack(
                move |pace, _| Paced::new(memory.clone(), pace),
                config,
                bounds,
                &counters,
            )
        }
        StoreLocation::Bucket { scheme, bucket, prefix } => {
            if let Some(endpoint) = &config.endpoint {
                remote::check_endpoint(endpoint, config.allow_http).map_err(wrong)?;
            }
            let make = match scheme.as_str() {
                "s3" => remote::s3,
                "az" => remote::azure,
                _ => remote::google,
            };
            let shared = Arc::clone(&counters);
            let client = Client::new(config, move |config| make(&bucket, config, &shared)).map_err(wrong)?;
            let store = ObjectBackend::new(client, prefix, config, Arc::clone(&counters));
            let all = versions.insert(Arc::new(store.clone()));
            match config.as_of.map(|time| AsOf::new(Arc::clone(all), time)) {
                // Each request for a version has its own timeout and retries.
                Some(past) => {
                    let counters = Arc::clone(&counters);
                    Arc::new(move |pace, _| {
                        Arc::new(Metered::new(
                            past.through(Arc::new(store.paced(pace, PutTerms::default()))),
                            Arc::clone(&counters),
                        ))
                    })
                }
                None => stack(move |pace, terms| store.paced(pace, terms), config, bounds, &counters),
            }
        }
    };
    Ok(OpenStore {
        backend: stack(ThrottleChain::default(), PutTerms::default()),
        counters,
        url: normal,
        stack,
        folder,
        versions,
        terms: PutTerms::default(),
    })
}

fn stack<B: Backend>(
    paced: impl Fn(ThrottleChain, PutTerms) -> B + Send + Sync + 'static,
    config: &StoreConfig,
    bounds: FlightBounds,
    counters: &Arc<Counters>,
) -> Stack {
    let (counters, retry, flight) = (Arc::clone(counters), config.retry, Arc::new(FlightPermits::new(bounds)));
    Arc::new(move |pace, terms| {
        let metered = Metered::new(paced(pace.clone(), terms), Arc::clone(&counters));
        let limited = Bounded::sharing(metered, bounds, Arc::clone(&flight), pace);
        Arc::new(Retrying::new(limited, retry).counting(Arc::clone(&counters)))
    })
}

/// A parsed store URL.
#[derive(Debug, PartialEq, Eq)]
enum StoreLocation {
    File(PathBuf),
    Memory(String),
    Bucket {
        scheme: String,
        bucket: String,
        prefix: String,
    },
}

impl StoreLocation {
    fn parse(text: &str) -> Result<Self, BackendError> {
        // Never echo a text that may contain a password.
        let wrong = |shown: &str, why: &str| BackendError::Configuration(shown.into(), why.into());
        let url = Url::parse(text).map_err(|error| {
            wrong(
                "URL",
                &format!("this is not a URL ({error}); write a directory as file:///DIRECTORY"),
            )
        })?;
        let shown = format!(
            "{}://{}{}",
            url.scheme(),
            url.host_str().unwrap_or_default(),
            url.path()
        );
        let wrong = |why: &str| wrong(&shown, why);
        if !url.username().is_empty() || url.password().is_some() {
            return Err(wrong(
                "a URL must not contain credentials; write them into the store's configuration",
            ));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(wrong("the URL of a store must end with its path"));
        }
        if url.port().is_some() {
            return Err(wrong("write the port into the store's endpoint"));
        }
        let host = url.host_str().unwrap_or_default().to_owned();
        match url.scheme() {
            "file" => {
                let path = url
                    .to_file_path()
                    .map_err(|()| wrong("write a directory with its full path, as file:///DIRECTORY"))?;
                Ok(Self::File(path))
            }
            "memory" if !host.is_empty() && matches!(url.path(), "" | "/") => Ok(Self::Memory(host)),
            "memory" => Err(wrong("write a store in memory as memory://NAME")),
            "s3" | "az" | "gs" if host.is_empty() => Err(wrong("the bucket is missing")),
            scheme @ ("s3" | "az" | "gs") => Ok(Self::Bucket {
                scheme: scheme.to_owned(),
                bucket: host,
                prefix: prefix(url.path()).map_err(wrong)?,
            }),
            _ => Err(wrong("the URL of a store begins with file://, s3://, az:// or gs://")),
        }
    }
}

/// The characters of a prefix besides letters and digits. All stores and URLs accept them unchanged.
const PREFIX_SIGNS: &str = "-._=+@";

/// Converts a URL path to a prefix, which is empty or ends with a slash.
fn prefix(path: &str) -> Result<String, &'static str> {
    let path = path.trim_matches('/');
    if path.is_empty() {
        return Ok(String::new());
    }
    let fits = |part: &str| {
        !matches!(part, "" | "." | "..")
            && part
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || PREFIX_SIGNS.contains(c))
    };
    if path.len() > super::NAME_MAX || !path.split('/').all(fits) {
        return Err("a prefix may contain letters, digits, -._=+@ and single slashes");
    }
    Ok(format!("{path}/"))
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole: String = match self {
            // Escape it again, so that parsing gives the same text.
            Self::File(path) => match Url::from_directory_path(path) {
                Ok(url) => url.into(),
                Err(()) => return write!(f, "file://{}", path.display()),
            },
            Self::Memory(name) => return write!(f, "memory://{name}"),
            Self::Bucket { scheme, bucket, prefix } => format!("{scheme}://{bucket}/{prefix}"),
        };
        f.write_str(whole.trim_end_matches('/'))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn urls_have_one_spelling() {
        for (text, normal) in [
            ("file:///srv/vault", "file:///srv/vault"),
            ("file:///srv/vault/", "file:///srv/vault"),
            ("file:///srv/my%20vault", "file:///srv/my%20vault"),
            ("FILE:///srv/./a/../vault", "file:///srv/vault"),
            ("s3://bucket", "s3://bucket"),
            ("s3://bucket/", "s3://bucket"),
            ("s3://bucket/a/b/", "s3://bucket/a/b"),
            (
                "s3://my_bucket/web_01/year=2024/a+b@c",
                "s3://my_bucket/web_01/year=2024/a+b@c",
            ),
            ("az://container/a", "az://container/a"),
            ("gs://bucket", "gs://bucket"),
            ("memory://name", "memory://name"),
        ] {
            let place = StoreLocation::parse(text).unwrap();
            assert_eq!(place.to_string(), normal);
            assert_eq!(StoreLocation::parse(normal).unwrap(), place);
        }
        assert_eq!(
            StoreLocation::parse("s3://b/a/c").unwrap(),
            StoreLocation::Bucket {
                scheme: "s3".into(),
                bucket: "b".into(),
                prefix: "a/c/".into()
            }
        );
        assert_eq!(
            StoreLocation::parse("file:///srv/my%20vault").unwrap(),
            StoreLocation::File("/srv/my vault".into())
        );
    }

    #[test]
    fn urls_that_are_none_are_refused_and_passwords_not_repeated() {
        for bad in [
            "",
            "vault",
            "/srv/vault",
            "ftp://host/a",
            "file://host/a",
            "s3://",
            "s3:///a",
            "s3://b/a//c",
            "s3://b/a%2fc",
            "s3://b/a%20b",
            "s3://b/a~b",
            "memory://",
            "memory://a/b",
            "s3://b/a?x=1",
            "s3://b/a#x",
            "s3://b:90/a",
            "s3://key:hunter2@b/a",
            "s3://hunter2@b/a",
            "s3://b:hunter2/a",
        ] {
            let error = StoreLocation::parse(bad).unwrap_err();
            assert!(matches!(error, BackendError::Configuration(..)), "{bad}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_configuration_does_not_show_its_secrets() {
        let config = StoreConfig {
            secret_access_key: Some(Secret::new("hunter2")),
            session_token: Some(Secret::new("hunter2")),
            ..StoreConfig::default()
        };
        assert!(!format!("{config:?}").contains("hunter2"));
    }

    #[test]
    fn plain_http_must_be_allowed() {
        let config = StoreConfig {
            endpoint: Some("http://127.0.0.1:1".into()),
            ..StoreConfig::default()
        };
        let error = open("s3://bucket", &config).unwrap_err();
        assert!(error.to_string().contains("plain http"), "{error}");
        let config = StoreConfig {
            endpoint: Some("not an url".into()),
            ..StoreConfig::default()
        };
        assert!(matches!(
            open("az://bucket", &config),
            Err(BackendError::Configuration(..))
        ));
        let config = StoreConfig {
            ca_certificates: Some(b"-----BEGIN CERTIFICATE-----\nxx\n".to_vec()),
            ..StoreConfig::default()
        };
        assert!(open("gs://bucket", &config).is_err());
    }

    #[test]
    fn a_folder_that_is_missing_is_not_made_unasked() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}/vault", folder.path().display());
        let error = open(&url, &StoreConfig::default()).unwrap_err();
        assert!(error.to_string().contains("mounted"), "{error}");
        open(
            &url,
            &StoreConfig {
                create_root: true,
                ..StoreConfig::default()
            },
        )
        .unwrap();
        open(&url, &StoreConfig::default()).unwrap();
    }

    #[tokio::test]
    async fn requests_through_all_wrappers_are_counted() {
        let store = open("memory://counted", &StoreConfig::default()).unwrap();
        store.backend.create("a", &[Bytes::from_static(b"xyz")]).await.unwrap();
        assert_eq!(store.backend.read("a", 9).await.unwrap(), "xyz");
        let traffic = store.counters.snapshot();
        assert_eq!(
            (traffic.puts, traffic.gets, traffic.bytes_put, traffic.bytes_got),
            (1, 1, 3, 3)
        );
        let again = open("memory://counted", &StoreConfig::default()).unwrap();
        assert_eq!(again.backend.length("a").await.unwrap(), 3);
    }
}
