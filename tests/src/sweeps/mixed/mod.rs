//! Mixes the features of a cluster by a seed: replicas, seeds, locks, holds, retention, garbage collection, takeovers, keys, quotas,
//! approvals, tenants, backup copies, storage classes and excluded disks.
//!
//! This file has the events, and `requests` those that the cluster may refuse.
//! `checks` runs the jobs that the leader finds due, and `oracle` tests what the cluster then promises.

mod checks;
mod oracle;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_coordinator::lead::presence::Presence;
use tresor_coordinator::state::State;
use tresor_coordinator::state::access::AccessChange;
use tresor_coordinator::state::approvals::{ApprovalChange, ApprovalRule, DEFAULT_DELAY};
use tresor_coordinator::state::command::{
    Command, DiskSpec, FIRST_STORE, ItemSpec, PolicySpec, StoreChange, SweepSpec,
};
use tresor_coordinator::state::entry::{Actor, Time};
use tresor_coordinator::state::key_slots::{KeyChange, SlotSecret};
use tresor_coordinator::state::locks::LockTask;
use tresor_storage::vault::names;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};
use tresor_vocabulary::storage_class::StorageClass;

use super::{Cluster, CopyAttempt, CopyTarget, Due, How, Locked, STILL};
use crate::disk::Disk;
use crate::random::Random;

const DAY: i64 = 24 * 3600 * 1000;
/// Each team has one item, and a role that is limited to it.
const TEAMS: [&str; 2] = ["shop", "hr"];
const POLICY: PolicyId = PolicyId([5; 16]);
const REPLICA: u16 = 1;

#[derive(Debug, Clone, Copy)]
enum Event {
    Backup,
    Days,
    GarbageCollection,
    Hold,
    LockPoint,
    LockStore,
    AddReplica,
    SeedReplica,
    LosePack,
    LoseAllStores,
    RevokeKey,
    FillQuota,
    RequireApprovals,
    TakeOver,
    StartBackupCopies,
    KillBackupCopy,
    SetStorageClass,
    ExcludeDisk,
    TenantChoosesPolicy,
}

/// Each event, and how often it is drawn.
const WEIGHTS: [(Event, usize); 19] = [
    (Event::Backup, 7),
    (Event::Days, 2),
    (Event::GarbageCollection, 3),
    (Event::Hold, 1),
    (Event::LockPoint, 3),
    (Event::LockStore, 3),
    (Event::AddReplica, 3),
    (Event::SeedReplica, 3),
    (Event::LosePack, 1),
    (Event::LoseAllStores, 1),
    (Event::RevokeKey, 1),
    (Event::FillQuota, 1),
    (Event::RequireApprovals, 1),
    (Event::TakeOver, 2),
    (Event::StartBackupCopies, 2),
    (Event::KillBackupCopy, 1),
    (Event::SetStorageClass, 1),
    (Event::ExcludeDisk, 1),
    (Event::TenantChoosesPolicy, 1),
];

/// A vault, its present cluster, and what users were promised.
pub struct MixedLife {
    cluster: Arc<Cluster>,
    presence: Presence,
    /// The monotonic clock, in milliseconds.
    now_ms: u64,
    buckets: BTreeMap<u16, Locked>,
    items: Vec<(ItemId, Disk)>,
    random: Random,
    /// Points that must stay: for ever after a hold, or until their lock ends.
    kept: BTreeMap<PointId, Option<Time>>,
    copy_target: Option<CopyTarget>,
    storage_class: Option<StorageClass>,
    has_rule: bool,
    is_key_revoked: bool,
    /// The events so far, for the text of a failure.
    story: Vec<Event>,
}

impl MixedLife {
    /// Plays a story.
    ///
    /// # Errors
    /// The first broken promise, and the events before it.
    pub async fn play(seed: u64, steps: usize) -> Result<(), String> {
        let mut life = Box::pin(Self::new(seed)).await;
        let events = Vec::from_iter(
            WEIGHTS
                .iter()
                .flat_map(|(event, weight)| std::iter::repeat_n(*event, *weight)),
        );
        let playing = async {
            for _ in 0..steps {
                let event = *life.random.pick(&events);
                life.story.push(event);
                Box::pin(life.happens(event)).await?;
                Box::pin(life.runs_due_checks()).await;
                Box::pin(life.keeps_promises()).await?;
            }
            Box::pin(life.becomes_safe()).await?;
            Box::pin(life.keeps_promises()).await
        };
        let played = Box::pin(playing).await;
        played.map_err(|broken| format!("{broken}, after {:?}", life.story))
    }

    async fn new(seed: u64) -> Self {
        let mut random = Random::seeded(seed);
        let cluster = Cluster::of_format(1 + random.below(2)).await;
        cluster.log.raises_version();
        let disk = |random: &mut Random| {
            let mut disk = Disk::empty(0);
            disk.bytes = random.bytes(192 << 10);
            disk
        };
        let mut life = Self {
            buckets: BTreeMap::from([(FIRST_STORE, Locked::unlocked(&cluster, FIRST_STORE))]),
            items: Vec::from_iter(TEAMS.map(|_| (ItemId::random(), disk(&mut random)))),
            cluster,
            presence: Presence::default(),
            now_ms: 0,
            random,
            kept: BTreeMap::new(),
            copy_target: None,
            storage_class: None,
            has_rule: false,
            is_key_revoked: false,
            story: Vec::new(),
        };
        life.protects_items();
        for at in 0..TEAMS.len() {
            life.backs_up(at).await;
        }
        life
    }

    fn vault(&self) -> VaultId {
        self.cluster.ground.stage.id()
    }

    fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        self.cluster.log.read(look)
    }

    /// After a takeover, each item finds its points by its name.
    fn protects_items(&self) {
        let spec = PolicySpec {
            name: "short".into(),
            zone: "UTC".into(),
            retention: "last 2".into(),
            ..PolicySpec::default()
        };
        self.cluster.log.does(Command::CreatePolicy { policy: POLICY, spec });
        for ((item, _), team) in self.items.iter().zip(TEAMS) {
            let is_known = self.read(|state| state.items().contains(item));
            let spec = ItemSpec {
                name: team.to_owned(),
                vault: self.vault(),
                policy: Some(POLICY),
                host: String::new(),
                worker_labels: BTreeMap::new(),
                labels: BTreeMap::from([("team".into(), team.into())]),
                disks: vec![DiskSpec {
                    name: "vda".into(),
                    path: format!("/srv/{team}"),
                    format: String::new(),
                }],
                allow_live: false,
                allow_backing: false,
            };
            let item = if is_known { ItemId::random() } else { *item };
            self.cluster.log.does(Command::Protect {
                item,
                spec,
                also: false,
            });
        }
    }

    async fn happens(&mut self, event: Event) -> Result<(), String> {
        let (vault, at) = (self.vault(), self.random.place(TEAMS.len()));
        let stores = Vec::from_iter(self.buckets.keys().copied());
        let store = *self.random.pick(&stores);
        let newest = self.read(|state| {
            state
                .newest_point(self.items[at].0)
                .filter(|point| !state.points().get(point).unwrap().harmed)
        });
        match (event, newest) {
            (Event::Backup, _) => {
                self.changes_disk(at);
                self.backs_up(at).await;
            }
            (Event::Days, _) => {
                for _ in 0..=self.random.below(4) {
                    self.cluster.log.passes(2 * DAY);
                    self.runs_due_checks().await;
                }
            }
            (Event::GarbageCollection, _) => self.collects_garbage().await,
            (Event::Hold, Some(point)) => {
                self.cluster.log.does(Command::Hold {
                    point,
                    reason: "audit".into(),
                });
                self.kept.insert(point, None);
            }
            (Event::LockPoint, Some(point)) if self.read(|state| state.restores(vault, store, point)) => {
                let until = Time(self.cluster.log.now().plus(400 * DAY).0 / 1000 * 1000);
                if self.bucket(store).runs(LockTask::Lock(point, until)).await.is_ok() {
                    self.kept.entry(point).or_insert(Some(until));
                }
            }
            (Event::LockStore, _) => self.bucket(store).locks().await?,
            (Event::AddReplica, _) if stores.len() == 1 && self.is_healthy() => {
                self.cluster.adds_store(true).await;
                self.buckets.insert(REPLICA, Locked::unlocked(&self.cluster, REPLICA));
            }
            (Event::SeedReplica, _) if stores.len() == 2 && self.is_healthy() => self.seeds_replica(at).await,
            (Event::LosePack, _) => {
                let objects = self.cluster.ground.objects(store).into_keys();
                let packs = Vec::from_iter(objects.filter(|name| name.starts_with(names::PACKS)));
                if !packs.is_empty() {
                    self.cluster
                        .ground
                        .loses_object(store, self.random.pick(&packs).as_str())
                        .await;
                    self.cluster.log.passes(DAY);
                }
            }
            (Event::LoseAllStores, _) => self.loses_all_stores().await?,
            (Event::RevokeKey, _) => self.revokes_key().await?,
            (Event::FillQuota, _) => {
                self.cluster
                    .log
                    .does(Command::Access(AccessChange::Quota(vault, Some(1))));
            }
            (Event::RequireApprovals, _) if !self.has_rule => {
                let rule = ApprovalRule {
                    people: BTreeSet::new(),
                    delay: Some(100 * DEFAULT_DELAY),
                };
                self.cluster
                    .log
                    .does(Command::Approval(ApprovalChange::Require(Some(rule))));
                self.has_rule = true;
            }
            (Event::TakeOver, _) if stores.len() == 1 || self.is_healthy() => self.is_taken_over().await,
            (Event::StartBackupCopies, _) if self.copy_target.is_none() => {
                self.copy_target = Some(CopyTarget::new(&self.cluster, POLICY, "last 3").await);
            }
            (Event::KillBackupCopy, _) => {
                self.changes_disk(at);
                self.backs_up(at).await;
                self.makes_backup_copies(CopyAttempt::IsKilled).await;
            }
            (Event::SetStorageClass, _) => {
                self.storage_class = Some(StorageClass::S3IntelligentTiering);
                self.cluster.log.does(Command::SetStorageClass {
                    vault,
                    store: FIRST_STORE,
                    class: self.storage_class,
                });
            }
            (Event::ExcludeDisk, _) => self.excludes_disk()?,
            (Event::TenantChoosesPolicy, _) => self.tenant_chooses_policy(at)?,
            _ => {}
        }
        Ok(())
    }

    fn bucket(&mut self, store: u16) -> &mut Locked {
        self.buckets.get_mut(&store).unwrap()
    }

    /// Whether the first store is the main one, and no damage is known anywhere.
    fn is_healthy(&self) -> bool {
        let vault = self.vault();
        let is_first = |state: &State| state.stores().get(&vault).is_none_or(|row| row.main == FIRST_STORE);
        let is_sound = |store: &u16| {
            self.buckets.len() == 1 || self.cluster.is_sound(*store) && self.cluster.has_everything(*store)
        };
        self.read(|state| is_first(state) && state.known_damage(vault).is_empty() && state.found_wrong(vault).is_none())
            && self.buckets.keys().all(is_sound)
    }

    fn changes_disk(&mut self, at: usize) {
        let (offset, data) = (self.random.place(40) * 4096, self.random.bytes(32 << 10));
        self.items[at].1.bytes[offset..offset + data.len()].copy_from_slice(&data);
    }

    /// A failure stays in the log, where the verdict must show it.
    async fn backs_up(&mut self, at: usize) {
        let (item, disk) = &self.items[at];
        if let Ok(backup) = self.cluster.begins(*item, disk, How::default()).await {
            let _ = backup.goes_on().await;
        }
        self.mirrors();
    }

    fn mirrors(&mut self) {
        self.buckets.values_mut().for_each(|bucket| bucket.mirrors(true));
    }

    async fn collects_garbage(&mut self) {
        // A run that the log refuses, or that fails, frees nothing.
        let _ = self.cluster.begins_cycle(SweepSpec {
            moves_max: u64::MAX,
            ..STILL
        });
        for _ in 0..32 {
            match self.cluster.due() {
                Due::Nothing => break,
                Due::Waits => self.replicates().await,
                _ if Box::pin(self.cluster.does_next()).await.is_ok() => self.mirrors(),
                _ => break,
            }
        }
        if self.cluster.due() != Due::Nothing {
            let (vault, begin) = (self.vault(), self.cluster.vault_now().lists.cycle);
            let _ = self.cluster.log.asks(
                Actor::Cluster,
                Command::EndSweep {
                    vault,
                    begin,
                    why: "it has failed".into(),
                },
            );
        }
        self.cluster.hears_of_list().await;
    }

    /// The replica is drained, gets a new point on a disk, and is filled again. The seed puts no locks.
    async fn seeds_replica(&mut self, at: usize) {
        let (vault, ground) = (self.vault(), Arc::clone(&self.cluster.ground));
        let drain = |is_drained| Command::SetStore {
            vault,
            store: REPLICA,
            change: StoreChange::Drained(is_drained),
        };
        self.cluster.log.does(drain(true));
        self.changes_disk(at);
        self.backs_up(at).await;
        let there = ground.objects(REPLICA);
        for (name, bytes) in ground
            .objects(FIRST_STORE)
            .into_iter()
            .filter(|(name, _)| !there.contains_key(name))
        {
            ground.memory(REPLICA).replace(&name, bytes);
        }
        self.bucket(REPLICA).mirrors(false);
        self.cluster.log.does(drain(false));
    }

    /// The disks of all stores are unmounted for a while.
    async fn loses_all_stores(&mut self) -> Result<(), String> {
        let ground = Arc::clone(&self.cluster.ground);
        let objects = Vec::from_iter(self.buckets.keys().map(|store| (*store, ground.objects(*store))));
        for (store, _) in &objects {
            ground.is_set_back(*store, BTreeMap::new()).await;
        }
        self.checks_claims().await;
        self.safe_items_restore().await?;
        for (store, objects) in objects {
            ground.is_set_back(store, objects).await;
        }
        Ok(())
    }

    /// The vault moves to a key manager, whose loan then ends.
    async fn revokes_key(&mut self) -> Result<(), String> {
        let (vault, before) = (self.vault(), self.cluster.log.copy());
        let secret = SlotSecret {
            id: [9; 16],
            manager: "test:key".into(),
            wrapped: b"wrapped".to_vec(),
            pending_since: None,
        };
        for change in [KeyChange::Import(vec![secret]), KeyChange::Lock(true)] {
            self.cluster.log.does(Command::Keys { vault, change });
        }
        self.is_key_revoked = true;
        self.safe_items_restore().await?;
        self.is_key_revoked = false;
        // The simulation's workers have no key manager.
        self.cluster.log.falls_back(before);
        Ok(())
    }

    /// Another cluster takes the first store over, and protects the items again.
    async fn is_taken_over(&mut self) {
        self.writes_catalogue().await;
        self.cluster = Box::pin(self.cluster.loses_vault_to(true)).await;
        self.presence = Presence::default();
        self.buckets.remove(&REPLICA);
        self.copy_target = None;
        self.bucket(FIRST_STORE).cluster = Arc::clone(&self.cluster);
        self.protects_items();
    }
}
