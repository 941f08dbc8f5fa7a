//! Reloads rotated credentials from their files while a store is open.
//!
//! A worker keeps stores open for weeks, and a job may outlast its first token. So each request first checks the files, with one `stat` each.
//! If one has changed, a new client is built. Running requests keep the old client.

use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use object_store::ObjectStore;
use tokio::time::Instant;

use super::version_client::VersionClient;
use super::{BackendError, StoreConfig};

/// How long after a rotation a denial counts as transient. The files change one by one, and new keys reach a store with a delay.
const SETTLING: Duration = Duration::from_secs(60);

type Version = dyn Fn() -> u64 + Send + Sync;
type Read = dyn Fn() -> Result<StoreConfig, String> + Send + Sync;

/// The files that a configuration was read from, and the function that reloads it.
#[derive(Clone)]
pub struct Renewal {
    files: Arc<[PathBuf]>,
    seen: FileStamps,
    read: Arc<Read>,
    version: Option<Arc<Version>>,
}

/// Device, inode, length and mtime of each file, for detecting changes. A missing file has `None`.
type FileStamps = Vec<Option<(u64, u64, u64, i64, i64)>>;

impl Renewal {
    /// Call this before the configuration is first read, so that a change in between is detected.
    pub fn new(
        files: impl IntoIterator<Item = PathBuf>,
        read: impl Fn() -> Result<StoreConfig, String> + Send + Sync + 'static,
    ) -> Self {
        let files: Arc<[PathBuf]> = files.into_iter().collect();
        Self {
            seen: look(&files),
            files,
            read: Arc::new(read),
            version: None,
        }
    }

    /// Also reloads the configuration whenever `version` returns another number. Call this before the configuration is first read.
    #[doc(hidden)]
    #[must_use]
    pub fn following(mut self, version: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.version = Some(Arc::new(version));
        self.seen = self.look();
        self
    }

    fn look(&self) -> FileStamps {
        let mut stamps = look(&self.files);
        stamps.extend(self.version.as_ref().map(|version| Some((version(), 0, 0, 0, 0))));
        stamps
    }
}

fn look(files: &[PathBuf]) -> FileStamps {
    let state = |file: &PathBuf| {
        let found = std::fs::metadata(file).ok()?;
        Some((found.dev(), found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
    };
    files.iter().map(state).collect()
}

impl fmt::Debug for Renewal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewal")
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

impl PartialEq for Renewal {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.read, &other.read)
    }
}

impl Eq for Renewal {}

/// The object_store clients of one store.
#[derive(Clone)]
pub(super) struct StoreClients {
    pub(super) store: Arc<dyn ObjectStore>,
    /// The client for batch deletes and its batch size, if the store has them.
    pub(super) batches: Option<(Arc<dyn ObjectStore>, usize)>,
    pub(super) versions: Arc<VersionClient>,
}

type Make = Box<dyn Fn(&StoreConfig) -> Result<StoreClients, String> + Send + Sync>;

/// A store's client, rebuilt when its credentials change.
pub(super) struct Client {
    make: Make,
    renewal: Option<Renewal>,
    made: Mutex<CurrentClients>,
}

struct CurrentClients {
    stores: StoreClients,
    seen: FileStamps,
    /// When a change of the files was last detected.
    renewed: Option<Instant>,
}

impl Client {
    pub(super) fn new(
        config: &StoreConfig,
        make: impl Fn(&StoreConfig) -> Result<StoreClients, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let renewal = config.renewal.clone().filter(|renewal| !renewal.seen.is_empty());
        let made = CurrentClients {
            stores: make(config)?,
            seen: renewal.as_ref().map(|renewal| renewal.seen.clone()).unwrap_or_default(),
            renewed: None,
        };
        Ok(Self {
            make: Box::new(make),
            renewal,
            made: Mutex::new(made),
        })
    }

    pub(super) fn current(&self) -> Arc<dyn ObjectStore> {
        self.stores().store
    }

    pub(super) fn stores(&self) -> StoreClients {
        let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(renewal) = &self.renewal {
            // Stat the files before reading them. The next request then notices a change that happens meanwhile.
            let seen = renewal.look();
            if seen != made.seen {
                match (renewal.read)().and_then(|config| (self.make)(&config)) {
                    Ok(stores) => {
                        tracing::info!(files = ?renewal.files, "read the new credentials of a store");
                        made.stores = stores;
                    }
                    Err(why) => tracing::warn!(why, "the new credentials of a store are invalid; using the old ones"),
                }
                made.seen = seen;
                made.renewed = Some(Instant::now());
            }
        }
        made.stores.clone()
    }

    /// Whether a rotation is in progress, so that retrying a denied request may help.
    fn is_changing(&self) -> bool {
        let Some(renewal) = &self.renewal else { return false };
        let made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
        made.renewed.is_some_and(|renewed| renewed.elapsed() < SETTLING) || renewal.look() != made.seen
    }

    /// Turns a denial during a rotation into a transient error.
    pub(super) fn refine(&self, error: BackendError) -> BackendError {
        match error {
            BackendError::Denied(operation, name, source) if self.is_changing() => {
                BackendError::unavailable(operation, name, source)
            }
            error => error,
        }
    }
}
