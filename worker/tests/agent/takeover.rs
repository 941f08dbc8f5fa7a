//! Vaults of a home that go over to the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_storage::backend::{StoreConfig, open};
use tresor_storage::catalogue::overflow::Overflow;
use tresor_storage::catalogue::{Catalogue, CatalogueId, SoftDeletion, StatePart, seal_part};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::ListId;
use tresor_storage::index::MemoryIndex;
use tresor_storage::keys::Unlock;
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::{List, put_list};
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::create::{NewVault, PreparedVault};
use tresor_storage::vault::header::Redundancy;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_storage::verify::{self, Options, Progress, Target};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_vocabulary::level::Level;
use tresor_worker::WorkerError;
use tresor_worker::backup::{self, BackupDisk, BackupRequest, Changes, Effort, Engine, Steering};
use tresor_worker::control::catalogue::read_newest_whole;
use tresor_worker::control::{Commit, Control, ControlError, OpenSession, Session};
use tresor_worker::home::now;
use tresor_worker::source::{self, SourceSpec};

use super::cluster::catalogue_job;
use super::sharing::flip;
use super::*;

/// A home without a node, as the first release had it: it writes points by itself, under a claim of its own.
struct OldHome {
    engine: Engine,
    claim: ListedClaim,
}

/// Lists the claims before each session and each commit.
struct OwnClaim {
    vault: Arc<Vault>,
    claim: ListedClaim,
    next_session: AtomicU64,
}

impl OwnClaim {
    async fn check(&self) -> Result<(), ControlError> {
        Ok(check_standing(self.vault.backend.as_ref(), self.vault.id, self.claim).await?)
    }
}

#[async_trait]
impl Control for OwnClaim {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        self.check().await?;
        Ok(Session {
            cluster: self.claim.cluster,
            session: SessionId(self.next_session.fetch_add(1, Ordering::Relaxed)),
            start_epoch: 0,
        })
    }

    async fn commit(&self, _: Commit) -> Result<(), ControlError> {
        self.check().await
    }

    async fn pins(&self) -> Vec<PointId> {
        Vec::new()
    }

    async fn close_session(&self, _: SessionId) {}
}

impl OldHome {
    /// With a vault in the cluster's store, of which the cluster knows the id and the key.
    async fn new(cluster: &Cluster) -> Self {
        let url = cluster.fake.vault().url;
        let config = StoreConfig {
            create_root: true,
            ..StoreConfig::default()
        };
        let store = open(&url, &config).unwrap();
        let new = NewVault {
            url,
            region: String::new(),
            profile: Profile::default().name().to_owned(),
            redundancy: Redundancy::Local,
            holder: String::from("home"),
            now: now(),
            program: String::from("tresor 0.1.0"),
            settle: Duration::ZERO,
        };
        let (id, key) = (VaultId::random(), Key::random());
        let mut prepared = PreparedVault::new(new, id);
        prepared.add_slot("home", Unlock::File(key.clone()));
        let made = Box::pin(prepared.publish(store.backend.as_ref())).await.unwrap();
        cluster.fake.change_vault(|vault| {
            vault.id = id;
            vault.key = key;
        });
        let claim = made.claim;
        let vault = Vault::new(id, Profile::default(), store.backend, made.keys.keyring);
        let vault = Arc::new(vault);
        let index = Arc::new(MemoryIndex::new());
        let control = OwnClaim {
            vault: Arc::clone(&vault),
            claim,
            next_session: AtomicU64::new(10),
        };
        let engine = Engine {
            reader: Arc::new(VaultReader::new(Arc::clone(&vault), Some(Arc::clone(&index) as _))),
            vault,
            index,
            control: Arc::new(control),
            shares: None,
            helpers: Vec::new(),
            damage: Arc::default(),
            grain_cache: None,
        };
        Self { engine, claim }
    }

    async fn back_up(&self, item: ItemId, disk: &Path) -> Result<Manifest, WorkerError> {
        let request = BackupRequest {
            point: PointId::random(),
            files: Vec::new(),
            when_read: None,
            item,
            item_name: String::from("web"),
            disks: vec![BackupDisk {
                follows: None,
                sector_size: None,
                name: String::from("vda"),
                source: source::open(&SourceSpec::new(disk)).await.unwrap(),
                changes: Changes::Unknown,
            }],
            parent: None,
            time: now(),
            keep_until: Some(String::from("2030-01-01T00:00:00Z")),
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            allow_live: false,
            effort: Effort::default(),
            lineage: Default::default(),
        };
        let outcome = Box::pin(backup::run(&self.engine, request, Steering::default())).await?;
        Ok(outcome.manifest)
    }

    async fn put_overflow(&self, index: u64, overflow: &Overflow) -> String {
        let (vault, cluster) = (&self.engine.vault, self.claim.cluster);
        let (id, part) = (CatalogueId { cluster, index }, overflow.encode().remove(0));
        let catalogue = Catalogue {
            overflow: vec![StatePart::of(&part)],
            ..Catalogue::default()
        };
        let number = catalogue.part_numbers()[0];
        let sealed = seal_part(&vault.keyring, vault.id, id, number, part).unwrap();
        vault.backend.create(&id.part_name(number), &[sealed]).await.unwrap();
        let sealed = catalogue.seal(&vault.keyring, vault.id, id).unwrap();
        vault.backend.create(&id.object_name(), &[sealed]).await.unwrap();
        id.part_name(number)
    }

    async fn put(&self, catalogue: Catalogue) {
        let vault = &self.engine.vault;
        let id = CatalogueId {
            cluster: self.claim.cluster,
            index: 100,
        };
        let sealed = catalogue.seal(&vault.keyring, vault.id, id).unwrap();
        vault.backend.create(&id.object_name(), &[sealed]).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vault_is_taken_over_from_a_home_with_its_points() {
    let cluster = Cluster::new();
    let home = OldHome::new(&cluster).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let shown = home.back_up(ITEM, &disk).await.unwrap();
    let hidden = home.back_up(ItemId([6; 16]), &disk).await.unwrap();
    let removed_at = now();
    let removed = SoftDeletion {
        item: hidden.item,
        removed_at: removed_at.clone(),
    };
    home.put(Catalogue {
        hidden: [(hidden.point, removed)].into(),
        ..Catalogue::default()
    })
    .await;
    let damaged = home.back_up(ItemId([7; 16]), &disk).await.unwrap();
    std::fs::write(cluster.path("store").join(damaged.object_name()), "damaged").unwrap();

    let worker = cluster.start("worker");
    cluster.run(Work::Claim { make: None, term: 0 }).await;
    let claimed = cluster.fake.claimed().unwrap();
    assert_eq!((claimed.claim.number, claimed.points_unreadable), (2, 1));
    let mut adopted = cluster.fake.adopted();
    adopted.sort_by_key(|point| point.item);
    assert_eq!(adopted.len(), 2);
    assert_eq!((adopted[0].point, adopted[0].item_name.as_str()), (shown.point, "web"));
    assert_eq!(
        (&adopted[0].time, &adopted[0].keep_until),
        (&shown.time, &shown.keep_until)
    );
    assert_eq!(adopted[0].hidden_at, None);
    assert_eq!(
        (adopted[1].point, adopted[1].hidden_at.as_ref()),
        (hidden.point, Some(&removed_at))
    );

    // The home is fenced, in the midst of what it does and for ever; the cluster goes on from its point.
    let error = home.back_up(ITEM, &disk).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Fenced, "{error}");
    let job = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    cluster.fake.done(job).await;
    let counts = cluster.fake.job(job).counts;
    assert_eq!((counts.bytes_read, counts.bytes_new), (SIZE as u64, 0));
    let to = cluster.path("back.img");
    cluster.run(cluster.restore(shown.point, &to)).await;
    assert!(std::fs::read(&to).unwrap() == noise(1, SIZE));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_that_a_home_knows_of_goes_over_with_the_vault_and_comes_back_with_it() {
    let cluster = Cluster::new();
    let home = OldHome::new(&cluster).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    home.back_up(ITEM, &disk).await.unwrap();
    flip(&cluster.names("packs")[0]);
    let target = Target::opened(Arc::clone(&home.engine.vault), None);
    let (options, progress) = (Options::default(), Progress::default());
    let looking = verify::run(&target, Level::Contents, &options, &progress);
    let report = Box::pin(looking).await.unwrap();
    let packs = report.marks.damage.iter().map(|(pack, _)| {
        let at = FrameAt {
            cluster: pack.writer.cluster.0,
            session: pack.writer.session.0,
            part: pack.writer.part.0,
            pack: pack.seq,
            offset: 0,
        };
        Span::of_packs(at, at)
    });
    let damage: Damage = packs.collect();
    home.put(Catalogue {
        damage: damage.to_bytes().into(),
        ..Catalogue::default()
    })
    .await;

    let worker = cluster.start("worker");
    cluster.run(Work::Claim { make: None, term: 0 }).await;
    assert!(!cluster.fake.claimed().unwrap().damage.is_empty());
    let job = cluster.fake.enqueue(cluster.backup(ItemId([6; 16]), &disk));
    cluster.fake.done(job).await;
    assert!(
        cluster.fake.job(job).counts.bytes_new > 0,
        "footers have it, and it is not believed"
    );
    let to = cluster.path("back.img");
    let point = cluster.fake.point_of(job).unwrap();
    cluster.run(cluster.restore(point, &to)).await;
    assert!(std::fs::read(&to).unwrap() == noise(1, SIZE));

    // Whoever takes it over from the cluster finds it in the cluster's catalogue.
    cluster.run(catalogue_job(100)).await;
    assert_eq!(cluster.points().await.known_damage, cluster.fake.vault().damage);
    worker.stop().await;
}

#[tokio::test]
async fn a_take_over_that_lost_its_lease_takes_its_claim_back() {
    let cluster = Cluster::new();
    let home = OldHome::new(&cluster).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    home.back_up(ITEM, &disk).await.unwrap();

    let worker = cluster.start("worker");
    cluster.gate.hold("read", "points/");
    let job = cluster.fake.enqueue(Work::Claim { make: None, term: 0 });
    until("the points are read", || cluster.gate.is_reached()).await;
    assert_eq!(cluster.names("cluster").len(), 2);
    assert_eq!(home.back_up(ITEM, &disk).await.unwrap_err().kind(), Kind::Fenced);
    cluster.fake.go_away();
    clock_runs_until("the take-over has stopped", || !cluster.gate.is_reached()).await;
    until("the claim is taken back", || cluster.names("cluster").len() == 1).await;
    home.back_up(ITEM, &disk).await.unwrap();

    // The next attempt finds what the home made meanwhile.
    cluster.gate.open();
    cluster.fake.come_back();
    cluster.fake.done(job).await;
    assert_eq!(cluster.fake.adopted().len(), 2);
    assert_eq!(home.back_up(ITEM, &disk).await.unwrap_err().kind(), Kind::Fenced);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn points_that_the_former_holder_gave_up_count_for_nobody_who_takes_over() {
    let cluster = Cluster::new();
    let home = OldHome::new(&cluster).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let given_up = home.back_up(ITEM, &disk).await.unwrap();
    let shown = home.back_up(ITEM, &disk).await.unwrap();
    // Its cycle began after these two sessions, and marked what one of the points needs.
    let mut list = List::new(ListId {
        cluster: home.claim.cluster,
        begin: 12,
        session: SessionId(13),
    });
    list.points.insert(shown.point);
    put_list(&home.engine.vault, &list).await.unwrap();
    home.put(Catalogue {
        list: Some(list.id),
        ..Catalogue::default()
    })
    .await;
    let later = home.back_up(ITEM, &disk).await.unwrap();

    // The cluster held the vault before, and still knows a point of that time.
    cluster.fake.remember(ITEM, given_up.point);
    let worker = cluster.start("worker");
    cluster.run(Work::Claim { make: None, term: 0 }).await;
    assert_eq!(cluster.fake.claimed().unwrap().list, Some(list.id));
    assert!(cluster.fake.point(given_up.point).is_none());
    let adopted = cluster.fake.adopted().into_iter().map(|adopted| adopted.point);
    assert_eq!(
        adopted.collect::<BTreeSet<_>>(),
        BTreeSet::from([shown.point, later.point])
    );
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_written_for_a_log_that_is_an_older_state_of_itself() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    // What a later state of the log has put, before it was put back.
    cluster.run(catalogue_job(1_000_000)).await;
    let before = cluster.names("points").len();
    let packs = cluster.names("packs").len();
    let job = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    let failure = cluster.fake.failed(job).await;
    assert!(failure.message.contains("set back to an older state"), "{failure:?}");
    assert_eq!(cluster.names("points").len(), before);
    assert_eq!(cluster.names("packs").len(), packs);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_takeover_finds_holds_and_soft_deletions_beyond_the_bounds_of_a_catalogue() {
    for is_part_lost in [false, true] {
        let cluster = Cluster::new();
        let home = OldHome::new(&cluster).await;
        let point = home
            .back_up(ITEM, &cluster.disk("web.img", 1, SIZE))
            .await
            .unwrap()
            .point;
        let mut overflow = Overflow {
            hidden: [(
                point,
                SoftDeletion {
                    item: ITEM,
                    removed_at: now(),
                },
            )]
            .into(),
            held: [(point, String::from("a lawsuit"))].into(),
        };
        home.put_overflow(100, &overflow).await;
        let newest = home.put_overflow(101, &overflow).await;
        if is_part_lost {
            std::fs::remove_file(cluster.path("store").join(newest)).unwrap();
        }
        let worker = cluster.start("worker");
        cluster.run(Work::Claim { make: None, term: 0 }).await;
        let adopted = cluster.fake.adopted().remove(0);
        assert_eq!(
            (adopted.held.is_some(), adopted.hidden_at.is_some()),
            (true, !is_part_lost)
        );

        // The new owner's catalogue needs two parts.
        overflow
            .held
            .extend((0..50_000u128).map(|number| (PointId(number.to_be_bytes()), String::new())));
        cluster.fake.set_overflow(overflow.clone());
        cluster.run(catalogue_job(100)).await;
        let read = read_newest_whole(&home.engine.vault).await.unwrap().catalogue;
        assert!(read.overflow.len() == 2 && read.held == overflow.held && read.hidden == overflow.hidden);
        worker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn points_of_one_second_keep_their_order_in_a_takeover() {
    let cluster = Cluster::new();
    let home = OldHome::new(&cluster).await;
    let mut manifest = home.back_up(ITEM, &cluster.disk("web.img", 1, SIZE)).await.unwrap();
    let (vault, mut made) = (&home.engine.vault, vec![manifest.point]);
    // The ids fall, so that they give the wrong order.
    for id in (1..4).rev() {
        manifest.point = PointId([id; 16]);
        manifest.writer.session.0 += 1;
        let sealed = manifest.seal(&vault.keyring).unwrap();
        vault.backend.create(&manifest.object_name(), &[sealed]).await.unwrap();
        made.push(manifest.point);
    }

    let worker = cluster.start("worker");
    cluster.run(Work::Claim { make: None, term: 0 }).await;
    let mut adopted = cluster.fake.adopted();
    adopted.sort_by_key(|found| (found.time.parse::<jiff::Timestamp>().unwrap(), found.point));
    assert_eq!(Vec::from_iter(adopted.iter().map(|found| found.point)), made);
    worker.stop().await;
}
