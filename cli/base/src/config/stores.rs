//! `[stores."URL"]`: connection settings of a store. Secrets are in files that this table names.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tresor_storage::backend::{BackendError, OpenStore, Renewal, Secret, StoreConfig, open};
use tresor_storage::text::decode_whole;
use tresor_storage::throttle::{Rates, Throttle, ThrottleChain};
use tresor_vocabulary::durable;
use tresor_vocabulary::lock::StoreTime;
use tresor_worker::home::{Connections, Stores};
use tresor_worker::path_guard::{self, Write};
use url::Url;
use zeroize::Zeroizing;

use crate::error::CliError;

/// Largest secret or certificate file.
const SECRET_MAX: usize = 256 << 10;
/// The allowed range of `request_timeout`.
const TIMEOUTS: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);

const RETRIES_MAX: u32 = 20;

/// Variables that name a file with the key of a Google service account. The store's client reads this file only when it
/// starts. For other kinds of stores, it reads credential files again by itself.
const GOOGLE_FILES: [&str; 4] = [
    "SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_APPLICATION_CREDENTIALS",
];

/// Connection settings of a store. Missing values come from the environment (`AWS_…`, `AZURE_…`, `GOOGLE_…`) or from the instance role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StoreTable {
    #[serde(skip_serializing_if = "Option::is_none")]
    endpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    /// S3: id of the access key. Azure: the account.
    #[serde(skip_serializing_if = "Option::is_none")]
    access_key_id: Option<String>,
    /// File with the id of the access key, for credentials whose id changes, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    access_key_id_file: Option<PathBuf>,
    /// File with the secret access key (S3), the account's key (Azure) or the service account's key as JSON (Google).
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_access_key_file: Option<PathBuf>,
    /// File with the token of temporary credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    session_token_file: Option<PathBuf>,
    /// File with certificates to trust besides the system's: PEM, or one as DER.
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_certificates_file: Option<PathBuf>,
    /// Allows http:// endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    allow_http: Option<bool>,
    /// Sends requests without a signature.
    #[serde(skip_serializing_if = "Option::is_none")]
    skip_signature: Option<bool>,
    /// Uses virtual-hosted addressing: the bucket is part of the host name.
    #[serde(skip_serializing_if = "Option::is_none")]
    virtual_hosted: Option<bool>,
    /// Uses conditional writes, so the store rejects an object name that exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    create_only: Option<bool>,
    /// How long the store may take to answer, and how long a transfer may make no progress: "30s", "5m".
    #[serde(skip_serializing_if = "Option::is_none")]
    request_timeout: Option<String>,
    /// How often to retry a request after a transient error, 0 to 20. By default, as often as four minutes allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    retries_max: Option<u32>,
    /// S3: the server-side encryption that the bucket demands: "AES256", "aws:kms" or "aws:kms:dsse".
    #[serde(skip_serializing_if = "Option::is_none")]
    server_side_encryption: Option<String>,
    /// S3: the KMS key of that encryption.
    #[serde(skip_serializing_if = "Option::is_none")]
    kms_key_id: Option<String>,
    /// Uses this table on a worker even if the cluster has a connection for the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    prefer_local: Option<bool>,
    /// Reads a versioned bucket as it was at this time, and writes nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    as_of: Option<String>,
}

impl StoreTable {
    pub(super) fn problems(&self) -> Vec<String> {
        let retries = self.retries_max.filter(|retries| *retries > RETRIES_MAX);
        let retries = retries.map(|retries| format!("retries_max {retries}: use 0 to {RETRIES_MAX}"));
        let ids = (self.access_key_id.is_some() && self.access_key_id_file.is_some())
            .then(|| String::from("use either access_key_id or access_key_id_file, not both"));
        self.timeout()
            .err()
            .into_iter()
            .chain(retries)
            .chain(ids)
            .chain(self.as_of().err())
            .collect()
    }

    fn as_of(&self) -> Result<Option<StoreTime>, String> {
        self.as_of
            .as_deref()
            .map(crate::args::parse_as_of)
            .transpose()
            .map_err(|rule| format!("as_of: {rule}"))
    }

    fn timeout(&self) -> Result<Option<Duration>, String> {
        let Some(text) = &self.request_timeout else {
            return Ok(None);
        };
        let parsed: jiff::SignedDuration = text
            .parse()
            .map_err(|_| format!("request_timeout {text:?} is not a duration; write for instance \"30s\""))?;
        let timeout = Duration::try_from(parsed).unwrap_or_default();
        if TIMEOUTS.contains(&timeout) {
            Ok(Some(timeout))
        } else {
            Err(format!("request_timeout {text:?}: use 1 s to 1 h"))
        }
    }

    /// The secrets of this table: the id of the key, and the files with secrets.
    pub fn guarded(&self, home: &Path) -> (Option<&str>, Vec<PathBuf>) {
        let files = [
            &self.access_key_id_file,
            &self.secret_access_key_file,
            &self.session_token_file,
        ];
        let files = files.into_iter().flatten().map(|path| home.join(path));
        (self.access_key_id.as_deref(), files.collect())
    }

    /// The credential and certificate files of the store at `url`. `variable` reads an environment variable.
    fn files(&self, url: &str, home: &Path, variable: impl Fn(&'static str) -> Option<OsString>) -> Vec<PathBuf> {
        let (_, mut files) = self.guarded(home);
        files.extend(self.ca_certificates_file.iter().map(|path| home.join(path)));
        if url.starts_with("gs://") {
            files.extend(GOOGLE_FILES.into_iter().filter_map(variable).map(PathBuf::from));
        }
        files
    }

    /// Builds the store's configuration from this table and the files that it names.
    fn open(&self, home: &Path) -> Result<StoreConfig, CliError> {
        let (_, mut named) = self.guarded(Path::new(""));
        named.extend(self.ca_certificates_file.clone());
        if named.iter().any(|path| path.as_os_str().is_empty()) {
            return Err(CliError::usage("a setting of the store that names a file is empty"));
        }
        let word = |path: &Option<PathBuf>| match path {
            Some(path) => read_word(&home.join(path)).map(Some),
            None => Ok(None),
        };
        let secret = |path: &Option<PathBuf>| -> Result<Option<Secret>, CliError> {
            let text = word(path)?;
            Ok(text.map(|text| Secret::new(text.as_str())))
        };
        let mut config = StoreConfig {
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            access_key_id: match word(&self.access_key_id_file)? {
                Some(id) => Some(id.to_string()),
                None => self.access_key_id.clone(),
            },
            secret_access_key: secret(&self.secret_access_key_file)?,
            session_token: secret(&self.session_token_file)?,
            request_timeout: self
                .timeout()
                .map_err(|why| CliError::Settings { problems: vec![why] })?,
            as_of: self.as_of().map_err(|why| CliError::Settings { problems: vec![why] })?,
            allow_http: self.allow_http.unwrap_or_default(),
            skip_signature: self.skip_signature.unwrap_or_default(),
            virtual_hosted: self.virtual_hosted.unwrap_or_default(),
            overwrites: self.create_only == Some(false),
            server_side_encryption: self.server_side_encryption.clone(),
            kms_key_id: self.kms_key_id.clone(),
            ..StoreConfig::default()
        };
        if let Some(path) = &self.ca_certificates_file {
            config.ca_certificates = Some(read_bytes(&home.join(path))?.to_vec());
        }
        if let Some(retries) = self.retries_max {
            config.retry.attempts_max = retries + 1;
        }
        Ok(config)
    }
}

/// Opens stores as the configuration says. Reads a store's secrets only when it opens that store, so errors in other tables do no harm.
pub struct StoreTables {
    tables: BTreeMap<String, StoreTable>,
    home: PathBuf,
    /// Throttles all stores that this value opened. Jobs of a worker have their own limits.
    throttle: Arc<Throttle>,
    /// The value of `--as-of`. It does not apply to a store that is opened for a new vault.
    pub as_of: Option<StoreTime>,
}

impl StoreTables {
    pub fn new(tables: BTreeMap<String, StoreTable>, home: &Path) -> Self {
        Self {
            tables,
            home: home.to_owned(),
            throttle: Arc::default(),
            as_of: None,
        }
    }

    /// The credential and certificate files of all stores.
    pub fn files(&self) -> Vec<PathBuf> {
        let of_tables = self
            .tables
            .iter()
            .flat_map(|(url, table)| table.files(url, &self.home, |_| None));
        let of_google = GOOGLE_FILES.iter().filter_map(std::env::var_os).map(PathBuf::from);
        of_tables.chain(of_google).collect()
    }

    /// Sets the combined rate limit of all stores, including those already open.
    pub fn limit(&self, rates: Rates) {
        self.throttle.set(rates);
    }

    /// The store's endpoint, if its table has one.
    pub fn endpoint(&self, url: &str) -> Option<&str> {
        self.of(url)?.endpoint.as_deref()
    }

    /// Describes a bucket's endpoint and region for users, from its table or the environment. `None` for a directory, or if neither is set.
    pub fn reached_by(&self, url: &str) -> Option<String> {
        let variables: [&[&str]; 2] = match url.split_once("://")?.0 {
            "s3" => [
                &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
                &["AWS_REGION", "AWS_DEFAULT_REGION"],
            ],
            "az" => [&["AZURE_STORAGE_ENDPOINT"], &[]],
            "gs" => [&[], &[]],
            _ => return None,
        };
        let [endpoint, region] = variables.map(|names| names.iter().find_map(|name| std::env::var(name).ok()));
        let table = self.of(url);
        let endpoint = table.and_then(|table| table.endpoint.clone()).or(endpoint);
        let region = table.and_then(|table| table.region.clone()).or(region);
        let at = endpoint.map(|endpoint| format!(" at {}", tresor_vocabulary::human::url(&endpoint)));
        let region = region.map(|region| format!(" in region {region}"));
        let how = at.into_iter().chain(region).collect::<String>();
        (!how.is_empty()).then(|| format!("{url}{how}"))
    }

    /// The table with the longest URL that is a prefix of `url`. The prefix must end at a path separator.
    fn of(&self, url: &str) -> Option<&StoreTable> {
        let url = url.trim_end_matches('/');
        let fits = |prefix: &str| {
            url.strip_prefix(prefix)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let trimmed = self
            .tables
            .iter()
            .map(|(prefix, table)| (prefix.trim_end_matches('/'), table));
        trimmed
            .filter(|(prefix, _)| fits(prefix))
            .max_by_key(|(prefix, _)| prefix.len())
            .map(|(_, table)| table)
    }
}

impl Stores for StoreTables {
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError> {
        self.open_connected(url, create, &Connections::default())
    }

    fn open_connected(&self, url: &str, create: bool, connections: &Connections) -> Result<OpenStore, BackendError> {
        let (table, home) = (self.of(url).cloned().unwrap_or_default(), self.home.clone());
        let files = table.files(url, &home, std::env::var_os);
        let connections = Some(connections).filter(|_| table.prefer_local != Some(true));
        let connections = connections.cloned().unwrap_or_default();
        let (of_cluster, place) = (connections.clone(), url.to_owned());
        let read = move || match of_cluster.config(&place) {
            // `as_of` is not part of a connection: it belongs to a recovery on this host.
            Some(config) => table.as_of().map(|as_of| StoreConfig { as_of, ..config }),
            None => table.open(&home).map_err(|error| error.chain()),
        };
        let renewal = connections.watched(url, Renewal::new(files, read.clone()));
        let mut config = read().map_err(|why| BackendError::Configuration(url.to_owned(), why))?;
        config.renewal = Some(renewal);
        config.create_root |= create;
        config.as_of = self.as_of.filter(|_| !create).or(config.as_of);
        if let Some(directory) = directory_of(url) {
            if config.create_root {
                let checked = path_guard::check(&directory, Write::Store);
                checked.map_err(|refusal| BackendError::Configuration(url.to_owned(), refusal.to_string()))?;
            } else if path_guard::check_mounted(&directory).is_err() {
                // An open store keeps its directory, so it would never see the late mount.
                return Err(BackendError::NoFolder(url.to_owned()));
            }
            path_guard::protect_store(&directory);
        }
        let store = open(url, &config)?;
        Ok(store.throttled(ThrottleChain::new(Arc::clone(&self.throttle), [])))
    }
}

fn directory_of(url: &str) -> Option<PathBuf> {
    let url = Url::parse(url).ok().filter(|url| url.scheme() == "file")?;
    url.to_file_path().ok()
}

/// Reads a small text file unchanged. The text is zeroized on drop.
pub fn read_small(path: &Path) -> Result<Zeroizing<String>, CliError> {
    let bytes = read_bytes(path)?;
    let text = std::str::from_utf8(&bytes).map_err(|_| unreadable(path, "it is not UTF-8"))?;
    Ok(Zeroizing::new(text.to_owned()))
}

/// As [`read_small`], but strips a byte order mark, and decodes UTF-16 if marked. Not for passphrases: an old one may include the mark.
pub fn read_text(path: &Path) -> Result<Zeroizing<String>, CliError> {
    decode_whole(&read_bytes(path)?).map_err(|why| unreadable(path, why))
}

/// Reads a credential: the text of the file, without surrounding whitespace.
fn read_word(path: &Path) -> Result<Zeroizing<String>, CliError> {
    let text = read_text(path)?;
    match text.trim() {
        "" => Err(unreadable(path, "it is empty")),
        word => Ok(Zeroizing::new(word.to_owned())),
    }
}

fn unreadable(path: &Path, why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> CliError {
    CliError::file("read", path)(std::io::Error::new(std::io::ErrorKind::InvalidData, why))
}

/// Reads a small file. The bytes are zeroized on drop.
pub fn read_bytes(path: &Path) -> Result<Zeroizing<Vec<u8>>, CliError> {
    let read = File::open(path).and_then(|file| durable::read(&file, SECRET_MAX));
    let read = read.map_err(CliError::file("read", path))?;
    read.ok_or_else(|| unreadable(path, format!("it has more than {SECRET_MAX} bytes")))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn secrets_are_read_from_files_and_never_shown() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("key"), "hunter2\n").unwrap();
        let table = StoreTable {
            secret_access_key_file: Some(PathBuf::from("key")),
            ..Default::default()
        };
        let config = table.open(folder.path()).unwrap();
        assert_eq!(config.secret_access_key, Some(Secret::new("hunter2")));
        assert!(!format!("{config:?}").contains("hunter2"));
        assert!(!serde_json::to_string(&table).unwrap().contains("hunter2"));
    }

    #[test]
    fn a_file_without_a_name_is_not_taken_for_the_home() {
        for key in ["access_key_id_file", "secret_access_key_file", "ca_certificates_file"] {
            let table: StoreTable = toml::from_str(&format!("{key} = \"\"\n")).unwrap();
            let error = table.open(Path::new("/")).unwrap_err().chain();
            assert!(error.contains("names a file is empty"), "{key}: {error}");
        }
    }

    #[test]
    fn objects_are_overwritten_only_where_the_configuration_says_so() {
        for (create_only, overwrites) in [(None, false), (Some(true), false), (Some(false), true)] {
            let table = StoreTable {
                create_only,
                ..Default::default()
            };
            let config = table.open(Path::new("/h")).unwrap();
            assert_eq!(config.overwrites, overwrites, "{create_only:?}");
        }
    }

    #[test]
    fn each_file_that_a_store_needs_is_read_again_when_it_changes() {
        let file = |name: &str| Some(PathBuf::from(name));
        let table = StoreTable {
            access_key_id_file: file("id"),
            secret_access_key_file: file("key"),
            session_token_file: file("token"),
            ca_certificates_file: file("ca"),
            ..Default::default()
        };
        let named =
            |name: &'static str| (name == "GOOGLE_APPLICATION_CREDENTIALS").then(|| OsString::from("/etc/google.json"));
        let watched = |url: &str| {
            let mut watched = table.files(url, Path::new("/h"), named);
            watched.sort();
            watched
        };
        let files = ["/h/ca", "/h/id", "/h/key", "/h/token"].map(PathBuf::from);
        assert_eq!(watched("s3://b"), files);
        assert_eq!(
            watched("gs://b/x"),
            [&[PathBuf::from("/etc/google.json")], &files[..]].concat()
        );
    }

    #[test]
    fn credentials_are_read_as_editors_and_powershell_save_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        let table = StoreTable {
            access_key_id_file: Some(PathBuf::from("key")),
            secret_access_key_file: Some(PathBuf::from("key")),
            ..Default::default()
        };
        let utf16 = [0xfeff].into_iter().chain("hunter2\r\n".encode_utf16());
        for bytes in [
            b"hunter2".to_vec(),
            b"\xef\xbb\xbfhunter2\r\n".to_vec(),
            b" hunter2 \n\n".to_vec(),
            utf16.flat_map(u16::to_le_bytes).collect(),
        ] {
            std::fs::write(&path, &bytes).unwrap();
            let config = table.open(folder.path()).unwrap();
            assert_eq!(config.secret_access_key, Some(Secret::new("hunter2")), "{bytes:?}");
            assert_eq!(config.access_key_id.as_deref(), Some("hunter2"), "{bytes:?}");
        }
        for (bytes, why) in [
            (&b"\n"[..], "it is empty"),
            (b"schl\xfcssel", "line 1 is neither UTF-8"),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let error = table.open(folder.path()).unwrap_err().chain();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn the_longest_beginning_of_the_url_wins() {
        let table = |region: &str| StoreTable {
            region: Some(region.to_owned()),
            ..Default::default()
        };
        let tables = [("s3://a", "one"), ("s3://a/b/", "two"), ("s3://a/b/c", "three")];
        let tables = tables
            .into_iter()
            .map(|(url, region)| (url.to_owned(), table(region)))
            .collect();
        let stores = StoreTables::new(tables, Path::new("/h"));
        let region = |url| stores.of(url).and_then(|table| table.region.as_deref());
        for (url, found) in [
            ("s3://a", Some("one")),
            ("s3://a/bb", Some("one")),
            ("s3://a/b", Some("two")),
            ("s3://a/b/c/d/", Some("three")),
            ("s3://ab", None),
        ] {
            assert_eq!(region(url), found, "{url}");
        }
    }

    #[test]
    fn what_is_wrong_with_one_store_stops_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let broken = StoreTable {
            secret_access_key_file: Some(PathBuf::from("none")),
            ..Default::default()
        };
        let stores = StoreTables::new([(String::from("s3://b"), broken)].into(), folder.path());
        stores.open("memory://cli-other", false).unwrap();
        let error = stores.open("s3://b/x", false).unwrap_err();
        assert!(error.to_string().contains("could not read"), "{error}");
    }

    #[test]
    fn a_secret_file_that_is_missing_or_endless_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        assert!(
            read_small(&folder.path().join("none"))
                .unwrap_err()
                .chain()
                .contains("could not read")
        );
        assert!(read_small(Path::new("/dev/zero")).is_err());
    }

    #[test]
    fn timeouts_and_retries_are_bounded() {
        let table = StoreTable {
            retries_max: Some(RETRIES_MAX + 1),
            ..Default::default()
        };
        assert_eq!(table.problems().len(), 1);
        let table = StoreTable {
            access_key_id: Some(String::from("a")),
            access_key_id_file: Some(PathBuf::from("a")),
            ..Default::default()
        };
        assert_eq!(table.problems().len(), 1);
        for (text, right) in [
            ("30s", true),
            ("5m", true),
            ("0s", false),
            ("2h", false),
            ("-5s", false),
            ("5", false),
        ] {
            let table = StoreTable {
                request_timeout: Some(String::from(text)),
                ..Default::default()
            };
            assert_eq!(table.problems().is_empty(), right, "{text}");
        }
    }
}
