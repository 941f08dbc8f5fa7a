//! Workers with limited trust, the moves of VMs to them, and the connections that they never get.

use tresor_proto::protocol_level::GATEWAYS;
use tresor_vocabulary::ids::MachineId;

use super::*;
use crate::connections::Connection;
use crate::damage::DAMAGE_FORM;
use crate::locations::{Evidence, LocationChange, VmLocation};
use crate::observations::Observation;
use crate::tagged::Tagged;
use crate::trust::{Distrust, Trust};

const SOURCE: Trust = Trust {
    is_source: true,
    vaults: None,
};

fn set_trust(worker: WorkerId, trust: Trust) -> Command {
    let trust = Tagged(trust);
    Command::SetTrust { worker, trust }
}

impl Bench {
    /// Gives all workers the protocol level that knows trust.
    pub(super) fn upgrade_workers(&mut self) {
        for worker in Vec::from_iter(
            self.state
                .workers()
                .iter()
                .filter(|(_, row)| !row.removed)
                .map(|(id, _)| *id),
        ) {
            self.by(
                Actor::Cluster,
                Command::Observe(Observation::ProtocolLevel(worker, GATEWAYS)),
            );
        }
    }

    pub(super) fn source(&mut self, name: &str) -> WorkerId {
        let worker = self.worker(name, 2);
        self.make_source(worker);
        worker
    }

    pub(super) fn make_source(&mut self, worker: WorkerId) {
        self.upgrade_workers();
        self.does(set_trust(worker, SOURCE));
    }

    pub(super) fn protect_vm(&mut self, item: ItemId, vault: VaultId) {
        self.does(Command::ProtectMachine {
            item,
            spec: ItemSpec {
                disks: Vec::new(),
                ..item_spec("claimed", vault)
            },
            machine: MachineSpec::new(VmLocator::Libvirt(MachineId(item.0))),
            also: false,
        });
    }

    /// A worker's report puts a VM on a host.
    pub(super) fn report_vm(&mut self, item: ItemId, host: &str) {
        let change = LocationChange {
            item,
            before: self.state.location(item).cloned(),
            after: VmLocation::new(host, Evidence::Ran),
        };
        self.by(Actor::Cluster, Command::Observe(Observation::Locations(vec![change])));
    }

    pub(super) fn is_guarded(&self, command: Command) -> bool {
        self.guarded(command).is_some()
    }

    fn guarded(&self, command: Command) -> Option<crate::guarded::Guarded> {
        let (now, actor, key) = (self.now, PERSON, None);
        self.state.guard(&Entry {
            now,
            actor,
            key,
            command,
        })
    }
}

fn current() -> (Bench, WorkerId) {
    let (mut bench, worker) = Bench::with_points(1);
    bench.raise_version(DAMAGE_FORM);
    (bench, worker)
}

#[test]
fn a_source_worker_gets_only_the_work_of_its_own_host() {
    let (mut bench, trusted) = current();
    let source = bench.source("hv1");
    bench.register(source, [8; 16], 9);
    assert!(bench.state.is_source(source), "a registration widens nothing");
    assert_eq!(bench.state.distrust(source, &backup_of(ITEM)), Some(Distrust::Item));
    assert_eq!(bench.state.distrust(source, &verify_of(None)), Some(Distrust::Work));
    assert_eq!(
        bench.state.distrust(source, &restore_of(point_id(1), "hv1", "/srv/a")),
        None
    );
    bench.register(source, LIFE, 9);
    let job = bench.queue(verify_of(None));
    bench.refuses(Actor::Cluster, Bench::lease_command(job, source));

    // A worker that loses its trust loses its attempt, too.
    bench.lease(job, trusted);
    bench.does(set_trust(trusted, SOURCE));
    assert!(matches!(bench.job_state(job), JobState::Queued { .. }));
}

#[test]
fn only_wider_trust_needs_an_approval_and_old_workers_prevent_limits() {
    let (mut bench, trusted) = current();
    bench.refuses(PERSON, set_trust(trusted, SOURCE));
    let source = bench.source("hv1");
    let of_vault = |is_source| Trust {
        is_source,
        vaults: Some([VAULT].into()),
    };
    assert!(!bench.is_guarded(set_trust(source, of_vault(true))));
    assert!(bench.is_guarded(set_trust(source, of_vault(false))));
    bench.does(set_trust(source, of_vault(true)));
    assert!(bench.is_guarded(set_trust(source, SOURCE)));
}

#[test]
fn earlier_points_neither_expire_nor_reach_a_host_that_has_only_claimed_their_vm() {
    let (mut bench, _) = current();
    let (old, new, vm) = (bench.source("hv1"), bench.source("hv2"), item_id(7));
    bench.protect_vm(vm, VAULT);
    bench.report_vm(vm, "hv1");
    let [first, second, junk, more] = [11, 12, 13, 14].map(point_id);
    bench.back_up(vm, old, first);
    bench.back_up(vm, old, second);

    bench.report_vm(vm, "hv2");
    assert!(!bench.state.may_inherit(second, new));
    bench.back_up(vm, new, junk);
    bench.back_up(vm, new, more);
    let restore = |point| restore_of(point, "hv2", "/srv/a");
    assert_eq!(
        bench.state.distrust(new, &restore(second)),
        Some(Distrust::UnconfirmedMove)
    );
    assert_eq!(bench.state.distrust(new, &restore(junk)), None);
    assert!(bench.state.may_inherit(more, new) && !bench.state.may_inherit(more, old));
    bench.hide(&[first, junk], true);
    assert!(bench.is_visible(first) && !bench.is_visible(junk));

    let worker = String::from("hv2");
    bench.does(Command::LocateItem { item: vm, worker });
    assert_eq!(bench.state.distrust(new, &restore(second)), None);
    bench.hide(&[first], true);
    assert!(!bench.is_visible(first) && !bench.state.is_unconfirmed(more));
}

pub(super) fn connect(url: &str) -> Command {
    let mut connection = Connection::default();
    url.clone_into(&mut connection.settings.url);
    Command::SetConnection {
        url: url.to_owned(),
        connection: Some(Tagged(connection)),
    }
}

#[test]
fn a_connection_reaches_only_trusted_workers_and_its_changes_need_an_approval() {
    let (mut bench, trusted) = current();
    let (source, limited, far) = (bench.source("hv1"), bench.worker("g2", 1), VaultId([0x77; 16]));
    bench.upgrade_workers();
    let first = bench.guarded(connect("s3://remote")).unwrap();
    bench.does(connect("s3://remote"));
    assert!(
        bench.guarded(connect("s3://remote")).unwrap().0 != first.0,
        "an approval covers one version"
    );
    bench.does(Command::AddVault(VaultSpec {
        url: String::from("s3://remote/far"),
        ..vault_spec(far, "far")
    }));
    assert!(bench.is_guarded(connect("s3://remote")) && bench.is_guarded(connect("s3://remote/far")));
    assert!(bench.state.connected_stores("s3://remote/fa").is_empty());
    for (vault, gets) in [(VAULT, false), (far, true)] {
        let vaults = Some([vault].into());
        bench.does(set_trust(
            limited,
            Trust {
                is_source: false,
                vaults,
            },
        ));
        assert_eq!(bench.state.gets_connection(limited, "s3://remote"), gets);
    }
    assert!(bench.state.gets_connection(trusted, "s3://remote") && !bench.state.gets_connection(source, "s3://remote"));
}
