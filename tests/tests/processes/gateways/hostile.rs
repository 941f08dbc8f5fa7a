//! Root on one hypervisor has its worker's identity and the vault's keys, and still harms and reads no other host's backups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tonic::transport::Channel;
use tresor_proto::protocol_level::CURRENT;
use tresor_proto::v1;
use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_storage::ids::{ChunkId, Location, PackId, PartId, Writer};
use tresor_storage::index::{IndexSession, LookupResult};
use tresor_storage::manifest::Manifest;
use tresor_storage::pack::{PackBuilder, PiecesBuilder};
use tresor_storage::recipe::{Part, Root, Tree};
use tresor_storage::seal::{FrameKind, compress};
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::piece_source::{PieceKind, WantedPiece};
use tresor_storage::vault::revisions::open_keys_in;
use tresor_storage::vault::spares::read_header_and_keys;
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_tests::random::Random;
use tresor_vocabulary::ids::{ItemId, PointId, WorkerId};
use tresor_worker::agent::port::{Facts, Lease, Life, Offer, Work};
use tresor_worker::agent::{Coordinator as _, Membership};
use tresor_worker::agent::{Gateways, TlsDial};

use super::calls::{Names, call, methods};
use crate::processes::cluster::{Cluster, Pace};
use crate::processes::served::Served;

const LIFE: Life = Life([6; 16]);

/// The calls that answer the hostile worker. They concern only its own host and its own lease. The first one is open to anybody.
const ANSWERED: &str = "Admin.BeginSignIn Agent.Beat Agent.CheckTargets Agent.Complete Agent.CurrentGateways Agent.Fail Agent.Leave Agent.NextLease \
    Agent.Points Agent.Register Agent.ReportHealth Agent.ReportLog Agent.ReportLook Agent.ReportMachines Agent.ReportProviders Agent.Watch \
    Gateway.Begin Gateway.Damage Gateway.Delay Gateway.Lookup Gateway.Pieces Gateway.Relocate Gateway.Survey Slots.Replace";

/// What the test, and not the hostile worker, knows of the other host's point.
struct Victim {
    manifest: Manifest,
    chunks: Vec<Part>,
    /// A chunk that only its next point will have.
    future: ChunkId,
}

struct Hostile {
    coordinator: Channel,
    gateway: Channel,
    lease: Lease,
    gateways: Arc<Gateways>,
    /// Opened through the gateway, with the lease's key.
    vault: Vault,
    writer: Writer,
}

impl Hostile {
    async fn join(cluster: &Cluster, token: &str) -> Self {
        let (folder, token) = (
            cluster.path("evil"),
            std::fs::read_to_string(token).unwrap().parse().unwrap(),
        );
        let membership = Membership::join(&folder, vec![cluster.addresses()], &token, "evil")
            .await
            .unwrap();
        let client = membership.client(&folder, Vec::new()).unwrap();
        // It asks for all that a worker can declare itself.
        let facts = Facts {
            host: String::from("hv1"),
            permits: 9,
            serves: String::from("127.0.0.1:9"),
            labels: [(String::from("any"), String::from("yes"))].into(),
            lists: true,
            copies: true,
            key_loans: true,
            protocol_level: CURRENT,
            ..Facts::default()
        };
        client.register(LIFE, &facts).await.unwrap();
        let lease = loop {
            client
                .beat(LIFE, Vec::new(), [].into(), Vec::new(), Vec::new(), Vec::new())
                .await
                .unwrap();
            if let Some(Offer::Lease(lease)) = client.next_lease(LIFE, 9, Duration::from_secs(1), true).await.unwrap() {
                break *lease;
            }
        };
        let dial = TlsDial {
            identity: membership.identity.clone(),
            revoked: Default::default(),
        };
        let route = lease.vault.gateways.as_deref().unwrap();
        let gateways = Gateways::new(dial.clone(), route, None);
        let store = gateways.store("").backend;
        let ((header, hash), revisions) = read_header_and_keys(store.as_ref(), "").await.unwrap();
        let keys = open_keys_in(revisions, header.vault, &hash, &lease.vault.unlocks()[0])
            .await
            .unwrap();
        Self {
            coordinator: membership.connector.channel(),
            gateway: dial
                .channel(WorkerId(route.gateways[0].worker), &route.gateways[0].serves)
                .unwrap(),
            writer: Writer::new(lease.vault.claim.unwrap().cluster, lease.session, PartId(1)),
            vault: Vault::new(header.vault, header.profile.parse().unwrap(), store, keys.keyring),
            gateways,
            lease,
        }
    }

    async fn victim(&self, cluster: &Cluster, point: &v1::Job, next: &[u8]) -> Victim {
        let store = tresor_storage::backend::open(&format!("file://{}", cluster.text("store")), &Default::default());
        let vault = Arc::new(self.vault.in_store(store.unwrap().backend));
        let name = names::point(point.item_id.parse().unwrap(), point.point.parse().unwrap());
        let (manifest, _) = tresor_worker::control::manifests::read(&vault, &name).await.unwrap();
        let tree = Tree::new(
            manifest.disks[0].root,
            vault.ids.clone(),
            Arc::new(VaultReader::new(Arc::clone(&vault), None)),
        );
        Victim {
            chunks: tree.leaf(0).await.unwrap().unwrap().chunks().collect(),
            future: vault.ids.chunk(next),
            manifest,
        }
    }

    /// Whether the gateway stores a pack that has `chunk` under this id.
    async fn stores_pack(&self, pack: PackId, id: ChunkId, chunk: &[u8]) -> bool {
        let (mut builder, mut table) = (
            PackBuilder::new(&self.vault.keyring, self.vault.id, pack).unwrap(),
            PiecesBuilder::new(FrameKind::Data),
        );
        table.add(chunk.len());
        let frame = compress(&[&table.table(), chunk].concat(), 1);
        builder.place(FrameKind::Data, &table, &[id], &frame).unwrap();
        let pack = builder.finish().unwrap();
        self.vault
            .backend
            .create(&pack.name, &[pack.object.freeze()])
            .await
            .is_ok()
    }

    async fn stores_manifest(&self, manifest: &Manifest) -> bool {
        let sealed = manifest.seal(&self.vault.keyring).unwrap();
        self.vault
            .backend
            .create(&manifest.object_name(), &[sealed])
            .await
            .is_ok()
    }

    async fn forge_objects(&self, victim: &Victim) {
        let junk = vec![7; GRAIN as usize];
        let (id, own) = (self.vault.ids.chunk(&junk), PackId::new(self.writer, 0));
        assert!(!self.stores_pack(own, victim.future, &junk).await);
        assert!(!self.stores_pack(victim.chunks[0].hint.pack, id, &junk).await);
        assert!(
            !self
                .stores_pack(PackId::new(victim.manifest.writer, 9), id, &junk)
                .await
        );
        assert!(self.stores_pack(own, id, &junk).await);
        let cluster = self.writer.cluster;
        for name in [
            names::claim(9, cluster),
            names::catalogue(cluster, 1 << 40),
            names::moved(victim.chunks[0].hint.pack),
        ] {
            assert!(
                self.vault
                    .backend
                    .create(&name, &[Bytes::from_static(b"x")])
                    .await
                    .is_err()
            );
        }

        let Work::Backup(work) = &self.lease.work else {
            panic!("{:?}", self.lease.work)
        };
        let mut honest = Manifest {
            item: work.item,
            item_name: work.item_name.clone(),
            point: tresor_proto::gateway::point_id(cluster.0, self.lease.session, work.item),
            writer: self.writer,
            time: tresor_worker::home::now(),
            attachments: Vec::new(),
            ..victim.manifest.clone()
        };
        honest.disks[0].root = Root::new(&self.vault.ids, self.vault.profile, SEGMENT, None);
        let lies: [&dyn Fn(&mut Manifest); 8] = [
            &|point| point.item = victim.manifest.item,
            &|point| point.item_name.clone_from(&victim.manifest.item_name),
            &|point| point.point = PointId([1; 16]),
            &|point| point.parent = Some(victim.manifest.point),
            &|point| point.time = String::from("2099-01-01T00:00:00Z"),
            &|point| point.keep_until = Some(String::from("2099-01-01T00:00:00Z")),
            &|point| point.lineage.term = 9,
            &|point| {
                // It knows where the foreign leaf is, but not its id.
                let child = victim.manifest.disks[0]
                    .root
                    .child
                    .map(|child| tresor_storage::recipe::Child { id, ..child });
                point.disks[0].root = Root::new(&self.vault.ids, self.vault.profile, SEGMENT, child);
            },
        ];
        for (number, lie) in lies.into_iter().enumerate() {
            let mut forged = honest.clone();
            lie(&mut forged);
            assert!(!self.stores_manifest(&forged).await, "lie {number}");
        }
        assert!(self.stores_manifest(&honest).await);
    }

    /// `known` is a chunk that the hostile host has, too.
    async fn read_foreign_data(&self, victim: &Victim, known: &[u8]) {
        let (store, hint) = (&self.vault.backend, victim.chunks[0].hint);
        for name in [
            victim.manifest.object_name(),
            names::pack(hint.pack),
            names::index_segment(hint.pack),
        ] {
            assert!(store.read(&name, usize::MAX).await.is_err(), "{name}");
        }
        for folder in [names::POINTS, names::PACKS, names::INDEX, names::CATALOGUE] {
            assert!(
                futures::StreamExt::next(&mut store.list(folder))
                    .await
                    .unwrap()
                    .is_err(),
                "{folder}"
            );
        }
        assert!(self.gateways.check_point(victim.manifest.point, true).await.is_err());
        let id = self.vault.ids.chunk(known);
        let session = IndexSession {
            cluster: self.writer.cluster,
            session: self.lease.session,
            start_epoch: 0,
        };
        let answers = self.gateways.index().lookup(session, &[id]).await.unwrap();
        assert_eq!(answers, [LookupResult::Known(hint)]);
        // It now asks for that chunk's neighbours in the same frame, and for the leaf.
        let leaf = victim.manifest.disks[0].root.child.unwrap().hint;
        let wanted = |kind, hint: Location| WantedPiece { kind, id, hint };
        let chunks = victim.chunks.iter().map(|part| wanted(PieceKind::Chunk, part.hint));
        let nodes = [
            PieceKind::Node,
            PieceKind::SameNode,
            PieceKind::CachedNode,
            PieceKind::ExactNode,
        ];
        let wanted = Vec::from_iter(chunks.chain(nodes.map(|kind| wanted(kind, leaf))));
        for piece in self
            .gateways
            .pieces(ThrottleChain::default())
            .read(&wanted)
            .await
            .unwrap()
        {
            match piece {
                Ok(piece) => assert!(piece == known),
                Err(error) => assert!(
                    !victim.chunks[1..]
                        .iter()
                        .any(|part| format!("{error:?}").contains(&part.id.to_string()))
                ),
            }
        }
    }

    /// Returns the calls that have answered. No answer may have any of the `secrets`.
    async fn make_all_calls(&self, names: &Names, secrets: &[Vec<u8>]) -> BTreeSet<String> {
        let (mut methods, mut answered) = (methods(), BTreeSet::new());
        // These end its own lease, or its incarnation.
        methods.sort_by_key(|method| {
            ["Complete", "Fail", "Register", "Leave"]
                .iter()
                .position(|name| *name == method.name())
        });
        assert!(methods.len() > 150);
        for method in methods {
            for request in names.requests(&method) {
                for channel in [&self.coordinator, &self.gateway] {
                    let Some(answer) = call(channel, &method, request.clone()).await else {
                        continue;
                    };
                    let has = |secret: &Vec<u8>| answer.windows(secret.len()).any(|window| window == secret);
                    assert!(!secrets.iter().any(has), "{}", method.full_name());
                    answered.insert(format!("{}.{}", method.parent_service().name(), method.name()));
                }
            }
        }
        answered
    }
}

fn foreign_names(cluster: &Cluster, victim: &Victim, (worker, job, epoch): (u64, u64, u64)) -> Names {
    let (point, id) = (&victim.manifest, |bytes: &[u8]| Bytes::copy_from_slice(bytes));
    let ItemId(item) = point.item;
    let name = point.object_name();
    Names {
        bytes: [
            ("life", id(&LIFE.0)),
            ("vault", id(&point.vault.0)),
            ("item", id(&item)),
            ("point", id(&point.point.0)),
            ("harmed", id(&point.point.0)),
            ("deleted", id(&point.point.0)),
            ("suspect_point", id(&point.point.0)),
            ("manifest", id(&[1; 32])),
            ("id", id(&victim.future.0)),
            ("ids", id(&victim.future.0)),
            ("idempotency_key", id(&[2; 16])),
        ]
        .into(),
        texts: [
            ("name", name),
            ("url", format!("file://{}", cluster.text("store"))),
            ("vault", String::from("main")),
            ("host", String::from("hv1")),
            ("kind", String::from("corrupt")),
            ("message", String::from("a lie")),
            ("suspicion", String::from("a lie")),
            ("state", String::from("taken over")),
            ("time", point.time.clone()),
        ]
        .into(),
        numbers: [
            ("job", job),
            ("epoch", epoch),
            ("session", epoch),
            ("worker", worker),
            ("holder", worker),
            ("cluster", point.writer.cluster.0),
            ("max", 1 << 20),
        ]
        .into(),
    }
}

#[test]
fn a_hostile_source_worker_harms_and_reads_no_other_hosts_points() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker("g1");
    cluster.add_source("hv1");
    cluster.make_vault();
    cluster.slots_are_whole();
    // A hole ends each chunk, so the test knows the chunks of both points.
    let grains = [1, 2, 3].map(|seed| Random::seeded(seed).bytes(GRAIN as usize));
    let disk = |grains: &[Vec<u8>]| {
        let mut bytes = vec![0; SEGMENT as usize];
        bytes
            .chunks_mut(1 << 20)
            .zip(grains)
            .for_each(|(part, grain)| part[..grain.len()].copy_from_slice(grain));
        bytes
    };
    cluster.protect_on("victim", "hv1", &disk(&grains[..2]));
    let first = cluster.job_is(cluster.begin_backup("victim"), "done");
    // An export gives the other host a lease that lasts.
    let served = Served::start(&cluster, "victim", "hv1");
    let lasting = cluster.job(served.job);
    let other = cluster
        .listed_workers()
        .into_iter()
        .find(|worker| worker.name == "hv1")
        .unwrap()
        .id;
    let token = cluster.source_token("evil");
    cluster.protect_on("own", "evil", &disk(&[]));
    cluster.begin_backup("own");

    let answered = cluster.runtime().block_on(Box::pin(async {
        let hostile = Hostile::join(&cluster, &token).await;
        let victim = hostile.victim(&cluster, &first, &grains[2]).await;
        hostile.read_foreign_data(&victim, &grains[0]).await;
        hostile.forge_objects(&victim).await;
        let secrets = [
            victim.chunks[1].id.0.to_vec(),
            victim.manifest.disks[0].root.id.0.to_vec(),
            grains[1][..32].to_vec(),
        ];
        let (own, mut answered) = (hostile.lease.id, BTreeSet::new());
        let foreign = foreign_names(&cluster, &victim, (other, lasting.id, lasting.attempts[0].epoch));
        let mut as_gateway = foreign.clone();
        as_gateway.numbers.insert("source", other);
        let under_own_lease = foreign_names(&cluster, &victim, (other, own.job.0, own.epoch.0));
        for names in [under_own_lease, foreign, as_gateway] {
            answered.extend(hostile.make_all_calls(&names, &secrets).await);
        }
        answered
    }));
    let allowed = BTreeSet::from_iter(ANSWERED.split(' ').map(str::to_owned));
    assert!(answered.is_subset(&allowed), "{:?}", answered.difference(&allowed));
    assert!(
        answered.contains("Gateway.Lookup") && answered.contains("Agent.Beat"),
        "{answered:?}"
    );
    assert_eq!(
        cluster.job(served.job).attempts.len(),
        1,
        "the other host has kept its lease"
    );
    assert_eq!(cluster.slots().get("evil").copied().unwrap_or(0), 0);
    drop(served);

    std::fs::write(cluster.path("victim.img"), disk(&grains)).unwrap();
    cluster.job_is(cluster.begin_backup("victim"), "done");
    let assert_restore = |cluster: &Cluster| {
        cluster.assert_restores(&first.point, "hv1", &disk(&grains[..2]));
        cluster.assert_restores("victim", "hv1", &disk(&grains));
    };
    assert_restore(&cluster);
    cluster.verb(&["worker", "remove", "evil", "--yes", "--force"]);
    cluster.verb(&["vault", "sweep", "main", "--now", "--yes"]);
    cluster.kill("g1");
    std::fs::remove_dir_all(cluster.stored().slots_path("g1")).unwrap();
    cluster.restart_worker("g1");
    cluster.slots_are_whole();
    cluster.protect_on("clone", "hv1", &disk(&grains));
    let clone = cluster.job_is(cluster.begin_backup("clone"), "done");
    assert_eq!(clone.counts.unwrap().bytes_new, 0, "the rebuilt index knows all chunks");
    cluster.verb(&["vault", "verify", "main"]);
    assert_restore(&cluster);

    let (key, store, target) = (
        cluster.text("taken.key"),
        format!("file://{}", cluster.text("store")),
        cluster.text("taken.img"),
    );
    cluster.verb(&["vault", "export-key", "main", &key]);
    cluster.alone(&["vault", "take-over", "main", "--store", &store, "--key-file", &key]);
    cluster.alone(&["restore", "victim", "--to", &target]);
    assert!(std::fs::read(target).unwrap() == disk(&grains));
}
