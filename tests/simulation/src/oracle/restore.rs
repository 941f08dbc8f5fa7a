//! Restores a point with the stores' objects and a recovery kit, past the cluster and its troubles.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio_util::sync::CancellationToken;
use tresor_storage::backend::{Backend, BackendError, ListedObject, OpenStore};
use tresor_storage::keys::{Key, KeyError, Unlock};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::VaultId;
use tresor_worker::control::manifests;
use tresor_worker::home::open::{OpenVault, VaultSelector, open_for_reading};
use tresor_worker::home::{HomeError, UnlockSource};
use tresor_worker::restore::{self, MERGE_GAP_LOCAL, RestoreRequest};
use zeroize::Zeroizing;

use super::sink::MemorySink;
use crate::world::paused_runtime;
use crate::world::store::{Contents, Damage, Object};

/// How a view treats the injected damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Takes each object whole from one store, and searches no duplicates. The product must preserve what restores so.
    Strict,
    /// Also combines differently damaged copies, and searches duplicates. The product can restore nothing beyond this.
    Lenient,
    /// As `Lenient`, without the damage that the product could not know at this time.
    WithoutUnknownDamage { at_ms: u64 },
    /// The same for a backup, which must also notice a rollback.
    WithoutUnnoticeableDamage { at_ms: u64 },
    /// As `Lenient`, without the damage that was injected since this time.
    WithoutRecentDamage { since_ms: u64 },
}

impl Reading {
    /// As `Lenient`, without any injected damage.
    pub(crate) const WITHOUT_DAMAGE: Self = Self::WithoutRecentDamage { since_ms: 0 };

    fn undoes(self, damage: &Damage) -> bool {
        match self {
            Self::Strict | Self::Lenient => false,
            Self::WithoutUnknownDamage { at_ms } => damage.known_ms.is_none_or(|known_ms| known_ms > at_ms),
            Self::WithoutUnnoticeableDamage { at_ms } => {
                let is_witnessed = damage.is_witnessed && damage.injected_ms <= at_ms;
                !is_witnessed && Self::WithoutUnknownDamage { at_ms }.undoes(damage)
            }
            Self::WithoutRecentDamage { since_ms } => damage.injected_ms >= since_ms,
        }
    }
}

/// The contents of some stores of a vault, as one read-only store.
#[derive(Clone)]
pub(crate) struct View {
    stores: Arc<[Contents]>,
    kit: Key,
    reading: Reading,
    /// The names that were asked for.
    read: Arc<Mutex<BTreeSet<String>>>,
}

impl View {
    pub(crate) fn new(stores: Vec<Contents>, kit: &Key, reading: Reading) -> Self {
        Self {
            stores: stores.into(),
            kit: kit.clone(),
            reading,
            read: Arc::default(),
        }
    }

    pub(crate) fn opens(&self) -> bool {
        paused_runtime().block_on(self.open_vault()).is_ok()
    }

    async fn open_vault(&self) -> Result<OpenVault, HomeError> {
        Box::pin(open_for_reading(
            None,
            VaultSelector::Url("s3://oracle/vault"),
            self,
            self,
        ))
        .await
    }

    /// The contents of the only disk of the point with this manifest.
    pub(crate) fn restore(&self, manifest: &str) -> Result<Vec<u8>, String> {
        let restoring = async {
            let open = self.open_vault().await?;
            let (manifest, _) = manifests::read(&open.vault, manifest).await?;
            let reader = match self.reading {
                Reading::Strict => Arc::new(VaultReader::new(open.vault, None).without_search()),
                _ => open.reader,
            };
            let disk = &manifest.disks[0];
            let sink = Arc::new(MemorySink::new(disk.root.size));
            let request = RestoreRequest {
                disk: disk.name.clone(),
                root: disk.root,
                sink: sink.clone(),
                in_place: false,
                allow_damage: false,
                merge_gap: MERGE_GAP_LOCAL,
                cores: 1,
                side_by_side: 1,
                progress: Arc::default(),
                cancel: CancellationToken::new(),
            };
            let outcome = Box::pin(restore::run(&reader, request)).await?;
            match outcome.damage.first() {
                Some(damage) => Err(damage.why.clone().into()),
                None => Ok::<_, Box<dyn std::error::Error>>(sink.bytes()),
            }
        };
        paused_runtime()
            .block_on(Box::pin(restoring))
            .map_err(|error| chain(&*error))
    }

    pub(crate) fn names_read(&self) -> BTreeSet<String> {
        self.read.lock().unwrap().clone()
    }

    fn object(&self, name: &str) -> Option<Object> {
        let mut damaged: Option<Object> = None;
        for store in &*self.stores {
            match (store.objects.get(name), store.damage.get(name)) {
                (Some(object), None) => return Some(object.clone()),
                (_, Some(damage)) if self.reading.undoes(damage) => {
                    return Some(Object::intact(damage.original.clone()));
                }
                (Some(object), Some(damage)) => match &damaged {
                    Some(other) if other != object && self.reading != Reading::Strict => {
                        return Some(Object::intact(damage.original.clone()));
                    }
                    _ => damaged = Some(object.clone()),
                },
                (None, _) => {}
            }
        }
        damaged
    }

    fn get(&self, name: &str) -> Result<Object, BackendError> {
        self.read.lock().unwrap().insert(name.to_owned());
        self.object(name).ok_or_else(|| BackendError::NotFound(name.into()))
    }
}

#[async_trait]
impl Backend for View {
    async fn create(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        panic!("a restore has written {name}");
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.get(name)?.read_all(name, max)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.get(name)?.read(name, range)
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.get(name)?.bytes.len() as u64)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let mut names = BTreeSet::new();
        for store in &*self.stores {
            let all = store.objects.keys().chain(store.damage.keys());
            names.extend(all.filter(|name| name.starts_with(prefix)).cloned());
        }
        let listed = names.into_iter().filter_map(|name| {
            let length = self.object(&name)?.bytes.len() as u64;
            Some(Ok(ListedObject { name, length }))
        });
        stream::iter(listed).boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        panic!("a restore has deleted {name}");
    }
}

impl tresor_worker::home::Stores for View {
    fn open(&self, url: &str, _: bool) -> Result<OpenStore, BackendError> {
        let view = self.clone();
        Ok(OpenStore::simulated(url, move |_| view.clone(), None))
    }
}

impl UnlockSource for View {
    fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
        Ok(vec![Unlock::Kit(self.kit.clone())])
    }

    fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        Ok(Vec::new())
    }
}
