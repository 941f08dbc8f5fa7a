//! Opens a vault. Reading needs only its store and a key. Only one process of one home may change its keys or rebuild its index.

use std::path::Path;
use std::sync::{Arc, Mutex};

use futures::future::join;
use tresor_storage::backend::{Backend, Counters, OpenStore};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{PartId, Writer};
use tresor_storage::index::rebuild::Report;
use tresor_storage::index::{ActivePackList, ChunkIndex as _};
use tresor_storage::keys::{self, ObjectHash, OpenedKeys, Unlock};
use tresor_storage::vault::claim::{ListedClaim, check_standing, holder};
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::header::Header;
use tresor_storage::vault::revisions::read_revisions;
use tresor_storage::vault::spares::Spare;
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::{blocking, lock};

use super::claim::{HomeClaim, Identity};
use super::counter::SessionCounter;
use super::lock::Lock;
use super::points::{Points, load_points};
use super::stores::Stores;
use super::unlock::{UnlockSource, unlock};
use super::{Home, HomeError, VaultEntry};
use crate::control::{ControlError, fenced};
use crate::index::{self, IndexState};
use crate::objects::Objects;

#[doc(hidden)]
pub use crate::released::home_open::*;

/// Selects a vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VaultSelector<'a> {
    /// By its name in the home, using all of its stores.
    Named(&'a str),
    /// By its name in the home, using only the first store that opens.
    Alone(&'a str),
    /// By its store's URL, for recovery when only the store and a key are left.
    Url(&'a str),
}

/// A vault open for reading.
pub struct OpenVault {
    /// The name in the home, or the id if it has none.
    pub name: String,
    /// Its store, or the first one of several.
    pub url: String,
    pub header: Header,
    /// The BLAKE3 of `vault.pb`.
    pub header_hash: ObjectHash,
    /// The keys, and the key slot that gave them.
    pub keys: OpenedKeys,
    /// The secret that opened the keys.
    pub unlock: Unlock,
    pub vault: Arc<Vault>,
    /// Reads chunks by their hints, without an index.
    pub reader: Arc<VaultReader>,
    counters: Vec<Arc<Counters>>,
}

impl OpenVault {
    /// The requests to its stores so far.
    pub fn requests(&self) -> Requests {
        let mut requests = Requests::default();
        for counters in &self.counters {
            requests += Requests::from(counters.snapshot());
        }
        requests
    }
}

impl std::fmt::Debug for OpenVault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, url, vault, .. } = self;
        f.debug_struct("OpenVault")
            .field("name", name)
            .field("url", url)
            .field("vault", vault)
            .finish_non_exhaustive()
    }
}

/// A vault open for changes. It holds the home's writer lock until it is dropped.
pub struct HeldVault {
    pub open: OpenVault,
    /// The vault's contents when it was opened.
    pub points: Points,
    pub claim: ListedClaim,
    counter: Arc<Mutex<SessionCounter>>,
    _lock: Lock,
}

impl std::fmt::Debug for HeldVault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HeldVault")
            .field("open", &self.open)
            .field("claim", &self.claim)
            .finish_non_exhaustive()
    }
}

impl HeldVault {
    /// Checks that our claim still ranks first, or fails with [`ControlError::Fenced`].
    pub async fn check_claim(&self) -> Result<(), ControlError> {
        let vault = &self.open.vault;
        let standing = check_standing(vault.backend.as_ref(), vault.id, self.claim).await;
        standing.map_err(fenced)
    }

    /// The stamp for a key revision. Allocates a session number for it.
    pub async fn key_stamp(&self) -> Result<keys::Stamp, ControlError> {
        let counter = Arc::clone(&self.counter);
        // No code panics while it holds this lock.
        let session = blocking(move || lock(&counter).use_up()).await?;
        let writer = Writer {
            cluster: self.claim.cluster,
            session,
            part: PartId::random(),
        };
        Ok(keys::Stamp {
            writer,
            claim: self.claim.number,
            now: super::now(),
        })
    }
}

#[derive(Debug)]
pub struct RebuiltIndex {
    pub entries: u64,
    pub report: Report,
    /// The vault's contents at the time of the rebuild.
    pub points: Points,
}

/// Opens a vault for reading, without a lock, a claim or any write. Objects that are missing or damaged in one store come from the others.
/// Fails with [`HomeError::OtherVault`] if the store holds a different vault.
pub async fn open_for_reading(
    home: Option<&Home>,
    place: VaultSelector<'_>,
    source: &dyn UnlockSource,
    stores: &dyn Stores,
) -> Result<OpenVault, HomeError> {
    let (entry, url, others) = match (place, home) {
        (VaultSelector::Url(url), _) => (None, url.to_owned(), Vec::new()),
        (VaultSelector::Named(name) | VaultSelector::Alone(name), Some(home)) => {
            let mut entry = home.vault(name)?;
            let others = std::mem::take(&mut entry.others);
            let url = entry.url.clone();
            (Some(entry), url, others)
        }
        (VaultSelector::Named(name) | VaultSelector::Alone(name), None) => {
            return Err(HomeError::NoVault {
                name: name.to_owned(),
                home: String::from("(none is used)"),
                known: Vec::new(),
            });
        }
    };
    let entry = entry.as_ref();
    if matches!(place, VaultSelector::Named(_)) && !others.is_empty() {
        let urls = std::iter::once(url).chain(others).collect();
        return open_all(home, entry, (stores, urls), source).await;
    }
    let mut opened = open_store(home, entry, (stores, &url), source).await;
    for other in others {
        match opened {
            Err(error) if matches!(error.kind(), Kind::Retry | Kind::Missing | Kind::Corrupt) => {
                tracing::warn!(
                    store = url,
                    error = chain(&error),
                    "could not open the vault there; reading another one of its stores"
                );
                // Keep the first store's error, which is more useful than that of a fallback.
                let another = open_store(home, entry, (stores, &other), source).await;
                opened = another.map_err(|_| error);
            }
            opened => return opened,
        }
    }
    opened
}

async fn open_store(
    home: Option<&Home>,
    entry: Option<&VaultEntry>,
    (stores, url): (&dyn Stores, &str),
    source: &dyn UnlockSource,
) -> Result<OpenVault, HomeError> {
    open_at(home, entry, stores.open(url, false)?, source).await
}

/// Opens the vault in all of its stores at once. An unreachable store adds at most a few seconds.
async fn open_all(
    home: Option<&Home>,
    entry: Option<&VaultEntry>,
    (stores, urls): (&dyn Stores, Vec<String>),
    source: &dyn UnlockSource,
) -> Result<OpenVault, HomeError> {
    let url = urls.first().cloned().unwrap_or_default();
    let urls: Vec<(u16, String)> = (0..).zip(urls).collect();
    let counters = Mutex::new(Vec::with_capacity(urls.len()));
    let objects = Objects::to_read(&urls, 0, |url| {
        let store = stores.open(url, false)?;
        lock(&counters).push(Arc::clone(&store.counters));
        Ok(store)
    })?;
    let counters = std::mem::take(&mut *lock(&counters));
    open_in(home, entry, (objects, url, counters), source).await
}

/// Opens the vault in one store. `entry` is set if the vault was selected by name.
pub(super) async fn open_at(
    home: Option<&Home>,
    entry: Option<&VaultEntry>,
    store: OpenStore,
    source: &dyn UnlockSource,
) -> Result<OpenVault, HomeError> {
    let OpenStore {
        backend, counters, url, ..
    } = store;
    let objects = Objects { backend, copies: None };
    open_in(home, entry, (objects, url, vec![counters]), source).await
}

/// Falls back to the spare if header or keys are damaged.
async fn open_in(
    home: Option<&Home>,
    entry: Option<&VaultEntry>,
    place: (Objects, String, Vec<Arc<Counters>>),
    source: &dyn UnlockSource,
) -> Result<OpenVault, HomeError> {
    let error = match Box::pin(open_with(home, entry, place.clone(), source, None)).await {
        Err(error) if Spare::may_help(error.kind()) => error,
        opened => return opened,
    };
    match Box::pin(Spare::if_needed(place.0.backend.as_ref())).await {
        Some(spare) => Box::pin(open_with(home, entry, place, source, Some(&spare)))
            .await
            .or(Err(error)),
        None => Err(error),
    }
}

async fn open_with(
    home: Option<&Home>,
    entry: Option<&VaultEntry>,
    (objects, url, counters): (Objects, String, Vec<Arc<Counters>>),
    source: &dyn UnlockSource,
    spare: Option<&Spare>,
) -> Result<OpenVault, HomeError> {
    let backend = Arc::clone(&objects.backend);
    let header = || async {
        let read = |backend: Arc<dyn Backend>| {
            let url = &url;
            async move { open_header(backend.as_ref(), url).await }
        };
        match &objects.copies {
            None => read(Arc::clone(&backend)).await,
            Some(copies) => copies.nearest(names::HEADER, 0, |member| read(member.backend)).await,
        }
    };
    // Read both concurrently, because latency may be high. If there is no vault, the header's error is reported.
    let (header, revisions) = match spare {
        Some(spare) => (spare.header(), Ok(spare.revisions())),
        None => join(header(), read_revisions(backend.as_ref())).await,
    };
    let (header, header_hash) = header?;
    check_vault(entry, &header, &url)?;
    let name = match (entry, home) {
        (Some(entry), _) => entry.name.clone(),
        (None, Some(home)) => name_of(home, header.vault),
        (None, None) => header.vault.to_string(),
    };
    let profile: Profile = header.profile.parse()?;
    let (keys, unlock) = unlock(
        home,
        (spare.is_none().then_some(backend.as_ref()), revisions?),
        (header.vault, &name),
        &header_hash,
        source,
    )
    .await?;
    let vault = objects.vault(|backend| Vault::new(header.vault, profile, backend, keys.keyring.clone()));
    let vault = Arc::new(vault);
    let reader = Arc::new(VaultReader::new(Arc::clone(&vault), None));
    Ok(OpenVault {
        name,
        url,
        header,
        header_hash,
        keys,
        unlock,
        vault,
        reader,
        counters,
    })
}

fn check_vault(entry: Option<&VaultEntry>, header: &Header, url: &str) -> Result<(), HomeError> {
    match entry {
        Some(entry) if entry.id != header.vault => Err(HomeError::OtherVault {
            name: entry.name.clone(),
            url: url.to_owned(),
            expected: entry.id.to_string(),
            found: header.vault.to_string(),
        }),
        _ => Ok(()),
    }
}

/// The vault's name in a home, or its id. This is only for messages, so unreadable entries are ignored.
fn name_of(home: &Home, vault: VaultId) -> String {
    let entries = home.vaults().unwrap_or_default();
    entries
        .into_iter()
        .find(|entry| entry.id == vault)
        .map_or_else(|| vault.to_string(), |entry| entry.name)
}

/// Rebuilds a vault's index in the directory `indexes`. It belongs to a stopped worker that uses this home's claim.
pub async fn rebuild_index(
    home: &Home,
    name: &str,
    indexes: &Path,
    source: &dyn UnlockSource,
    stores: &dyn Stores,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<RebuiltIndex, HomeError> {
    let HeldVault {
        open: OpenVault { vault, .. },
        points,
        claim,
        _lock,
        ..
    } = Box::pin(open_for_change(home, &home.vault(name)?, source, stores)).await?;
    let stamp = index::stamp(vault.id, claim);
    let path = indexes.join(vault.id.to_string());
    let why = Some(String::from("as asked"));
    // No session queries this index before a job has reopened it with the list's real number.
    let list = points
        .list
        .clone()
        .map(|list| Arc::new(ActivePackList { number: 0, list }));
    let opening = index::open(&path, stamp, &vault, (&points.known_damage, list), why, progress);
    let (index, state) = Box::pin(opening).await?;
    let entries = index.count().await.map_err(tresor_storage::Error::from)?;
    let report = match state {
        IndexState::Rebuilt { report, .. } => *report,
        IndexState::Kept => Report::default(),
    };
    Ok(RebuiltIndex {
        entries,
        report,
        points,
    })
}

/// Checks that this home may write to a vault: its claim ranks first, and was made on this host and path.
pub async fn check_writable(home: &Home, name: &str, stores: &dyn Stores) -> Result<(), HomeError> {
    let entry = home.vault(name)?;
    let (store, claim) = claimed_store(home, &entry, stores).await?;
    let standing = check_standing(store.backend.as_ref(), entry.id, claim).await;
    standing.map_err(|error| not_writable(name, fenced(error)))
}

fn not_writable(name: &str, source: ControlError) -> HomeError {
    HomeError::NotWritable {
        vault: name.to_owned(),
        source: Box::new(source),
    }
}

/// The store of a vault, and the claim under which this home writes to it. The home must be where it made the claim.
async fn claimed_store(
    home: &Home,
    entry: &VaultEntry,
    stores: &dyn Stores,
) -> Result<(OpenStore, ListedClaim), HomeError> {
    let claim = HomeClaim::load(&home.writer_folder(entry.id)?.join("claim"), entry.id)?;
    if let Some(claim) = &claim {
        let placed = claim.check_place(&Identity::here(home.root())?);
        placed.map_err(|error| not_writable(&entry.name, error))?;
    }
    let store = stores.open(&entry.url, false)?;
    if let Some(claim) = claim {
        return Ok((store, claim.listed));
    }
    let holder = match holder(store.backend.as_ref(), entry.id).await? {
        Some((_, Some(claim))) => format!("{} since {}", claim.holder, claim.claimed_at),
        Some((listed, None)) => format!("the holder of {}", listed.object_name()),
        None => String::from("nobody yet"),
    };
    Err(HomeError::NotClaimed {
        vault: entry.name.clone(),
        holder,
    })
}

/// Opens a vault for changes, under the home's writer lock and claim. Fails with [`ControlError::Busy`] if another process writes,
/// and with [`HomeError::NotWritable`] or [`HomeError::NotClaimed`] if another home holds the vault.
pub async fn open_for_change(
    home: &Home,
    entry: &VaultEntry,
    source: &dyn UnlockSource,
    stores: &dyn Stores,
) -> Result<HeldVault, HomeError> {
    let lock = {
        let (home, id) = (home.clone(), entry.id);
        blocking(move || home.lock_writer(id)).await?
    };
    let (store, claim) = claimed_store(home, entry, stores).await?;
    let open = open_at(Some(home), Some(entry), store, source).await?;
    // Fail early on a read-only key.
    open.vault.cutter()?;

    let mut counter = SessionCounter::open(&home.writer_folder(entry.id)?.join("session"))?;
    let points = load_points(&open.vault).await?;
    // The home may have lost its counter, or its node may number the sessions.
    counter.raise(points.sessions.get(&claim.cluster).copied().unwrap_or(0));
    let held = HeldVault {
        open,
        points,
        claim,
        counter: Arc::new(Mutex::new(counter)),
        _lock: lock,
    };
    let standing = held.check_claim().await;
    standing.map_err(|error| not_writable(&entry.name, error))?;
    Ok(held)
}
