//! A vault without a cluster, for benchmarks of the pipelines.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use tresor_storage::backend::{Backend, Copies, Member};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::ClusterId;
use tresor_storage::index::MemoryIndex;
use tresor_storage::keys::Keyring;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};
use tresor_worker::backup::{self, BackupDisk, BackupRequest, Changes, Effort, Engine, Steering};
use tresor_worker::control::{Commit, Control, ControlError, OpenSession, Session};
use tresor_worker::source::{self, SourceSpec};

/// Says yes to everything.
#[derive(Default)]
struct Yes(AtomicU64);

#[async_trait]
impl Control for Yes {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        Ok(Session {
            cluster: ClusterId(1),
            session: SessionId(self.0.fetch_add(1, Ordering::Relaxed)),
            start_epoch: 0,
        })
    }

    async fn commit(&self, _: Commit) -> Result<(), ControlError> {
        Ok(())
    }

    async fn pins(&self) -> Vec<PointId> {
        Vec::new()
    }

    async fn close_session(&self, _: SessionId) {}
}

/// What backups into a new vault need.
pub fn engine(backend: Arc<dyn Backend>) -> Engine {
    engine_of(vault(backend))
}

/// The same for a vault with several stores, to which all backups write.
pub fn engine_in(stores: impl IntoIterator<Item = Arc<dyn Backend>>) -> Engine {
    let members = (0..).zip(stores).map(|(number, backend)| Member {
        number,
        backend,
        writes: true,
    });
    let copies = Arc::new(Copies::new(members.collect(), 0, 0, Arc::default()));
    engine_of(vault(Arc::clone(&copies) as _).in_copies(copies))
}

fn vault(backend: Arc<dyn Backend>) -> Vault {
    Vault::new(VaultId::random(), Profile::default(), backend, Keyring::generate())
}

fn engine_of(vault: Vault) -> Engine {
    let (vault, index) = (Arc::new(vault), Arc::new(MemoryIndex::new()));
    Engine {
        reader: Arc::new(VaultReader::new(Arc::clone(&vault), Some(Arc::clone(&index) as _))),
        vault,
        index,
        control: Arc::new(Yes::default()),
        shares: None,
        helpers: Vec::new(),
        damage: Arc::default(),
        grain_cache: None,
    }
}

/// Backs a raw disk up.
///
/// # Panics
/// When the disk cannot be read.
pub async fn back_up(engine: &Engine, path: &Path) -> Manifest {
    back_up_with(engine, path, Effort::default(), Steering::default()).await
}

/// Backs a raw disk up with so many cores, and compresses so hard.
///
/// # Panics
/// When the disk cannot be read.
pub async fn back_up_with(engine: &Engine, path: &Path, effort: Effort, steering: Steering) -> Manifest {
    let source = source::open(&SourceSpec::new(path)).await.expect("it can be read");
    let request = BackupRequest {
        lineage: Default::default(),
        point: PointId::random(),
        files: Vec::new(),
        when_read: None,
        item: ItemId([1; 16]),
        item_name: String::from("web"),
        disks: vec![BackupDisk {
            follows: None,
            sector_size: None,
            name: String::from("vda"),
            source,
            changes: Changes::Unknown,
        }],
        parent: None,
        time: String::from("2026-01-01T00:00:00Z"),
        keep_until: None,
        consistency: Consistency::Crash,
        consistency_reason: String::new(),
        allow_live: false,
        effort,
    };
    let made = Box::pin(backup::run(engine, request, steering)).await;
    made.expect("the backup is made").manifest
}
