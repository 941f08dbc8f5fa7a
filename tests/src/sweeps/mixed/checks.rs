//! Runs the jobs that the leader finds due: claim checks, verifies, replication, lock rounds, retention and catalogues.

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_coordinator::lead::plans::Plans;
use tresor_coordinator::lead::{checks, pass};
use tresor_coordinator::state::command::{Command, Fault, Outcome, StoreFinding, VerifyOutcome, Work};
use tresor_coordinator::state::work::VerifyJob;
use tresor_storage::catalogue::CatalogueId;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::verify::{self, Target};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::level::Level;
use tresor_worker::agent::port::sweep::ItemShare;

use super::MixedLife;
use crate::sweeps::CopyAttempt;
use crate::sweeps::cycle::points_of;
use crate::sweeps::faults::damage_of;

/// A job may make the next one due: a probe, its round and a proof.
const PASSES: usize = 4;

impl MixedLife {
    pub(super) async fn runs_due_checks(&mut self) {
        self.mirrors();
        self.checks_claims().await;
        for _ in 0..PASSES {
            self.replicates().await;
            let now = self.cluster.log.now();
            let due = self
                .cluster
                .log
                .read(|state| checks::due(state, &mut self.presence, now));
            if due.is_empty() {
                break;
            }
            for command in due {
                let Command::Enqueue(spec) = command else {
                    panic!("no job: {command:?}")
                };
                if let Some(target) = self.copy_target.as_ref().filter(|_| spec.vault != self.vault()) {
                    target.verifies(spec).await;
                    continue;
                }
                match spec.work {
                    Work::Locks(job) => _ = Box::pin(self.bucket(job.store).runs(job.task)).await,
                    Work::Store(job) => _ = self.cluster.verifies_store(job.store).await,
                    Work::Verify(job) => self.verifies(job).await,
                    work => panic!("no check: {work:?}"),
                }
            }
        }
        self.applies_retention();
        self.makes_backup_copies(CopyAttempt::Succeeds).await;
    }

    pub(super) async fn makes_backup_copies(&self, attempt: CopyAttempt) {
        if let Some(target) = &self.copy_target {
            Box::pin(target.copies_due_points(attempt)).await;
        }
    }

    /// Reads the claims of each store that the leader asks for, as a worker does after a heartbeat.
    pub(super) async fn checks_claims(&mut self) {
        let (cluster, vault) = (Arc::clone(&self.cluster), self.vault());
        // The first request only chooses each store's reader.
        let mut asked = Vec::new();
        for _ in 0..2 {
            self.now_ms += 3_600_000;
            asked = cluster
                .log
                .read(|state| checks::claim_checks(state, &mut self.presence, cluster.worker, self.now_ms));
        }
        for check in asked {
            let number = |(number, url): (u16, &str)| (url == check.url).then_some(number);
            let Some(store) = self.read(|state| state.stores_of(vault).into_iter().find_map(number)) else {
                // The store of the backup copies has no faults.
                continue;
            };
            let standing = check_standing(cluster.ground.backend(store).as_ref(), vault, cluster.claim).await;
            let fault = standing.err().map(|error| (Fault::Lost, error.to_string()));
            let has_fault = self.read(|state| state.condition(vault, store).is_some_and(|known| known.fault.is_some()));
            if fault.is_some() != has_fault {
                cluster.log.does(Command::NoteStore {
                    vault,
                    store,
                    finding: StoreFinding::Access(fault),
                });
            }
        }
    }

    pub(super) async fn replicates(&mut self) {
        let stores = Vec::from_iter(self.buckets.keys().copied().filter(|_| self.buckets.len() > 1));
        for store in stores {
            // A failure stays in the log, where the verdict must show it.
            let _ = Box::pin(self.cluster.copies_to(store)).await;
        }
        self.mirrors();
    }

    pub(super) async fn verifies(&mut self, job: VerifyJob) {
        let (cluster, level) = (Arc::clone(&self.cluster), Level::of(&job.level).unwrap());
        let scope = job.point.map_or(verify::Scope::Vault, verify::Scope::Point);
        let lease = cluster.begins_job(Work::Verify(job)).unwrap();
        let points = self.read(|state| points_of(state, ItemShare::default(), None));
        let live = points.iter().filter(|logged| logged.given_up.is_none());
        let options = verify::Options {
            scope,
            expected: live.map(|logged| (logged.item, logged.point)).collect(),
            ..verify::Options::default()
        };
        let target = Target::opened(cluster.vault_for(None, &cluster.vault_now()), None);
        let report = Box::pin(verify::run(&target, level, &options, &verify::Progress::default()))
            .await
            .unwrap();
        let found = VerifyOutcome {
            counts: Counts::default(),
            harmed: report.harmed().into_iter().collect(),
            findings: report.findings.len() as u64,
            is_all: true,
            damage: damage_of(&report.marks),
            damage_is_all: scope == verify::Scope::Vault && report.names_all_damage(),
        };
        cluster.ends(lease, Outcome::Examined(found)).unwrap();
    }

    fn applies_retention(&mut self) {
        let (mut plans, now) = (Plans::default(), self.cluster.log.now());
        let commands = self.read(|state| {
            plans.refresh(state);
            let vaults = state.vaults().iter();
            Vec::from_iter(vaults.flat_map(|(vault, _)| pass::expired_in(state, &plans, *vault, now)))
        });
        for command in commands {
            self.cluster.log.does(command);
        }
    }

    /// Writes a catalogue to the first store, if the leader finds one due.
    pub(super) async fn writes_catalogue(&mut self) {
        let (cluster, now) = (Arc::clone(&self.cluster), self.cluster.log.now());
        if self
            .read(|state| pass::catalogues_due(state, &BTreeSet::new(), now))
            .iter()
            .all(|command| *command != pass::catalogue(self.vault(), now))
        {
            return;
        }
        let (lease, vault) = (
            cluster.begins_job(Work::Catalogue).unwrap(),
            &cluster.ground.stage.vault,
        );
        let id = CatalogueId {
            cluster: cluster.claim.cluster,
            index: lease.session.session.0,
        };
        let list = cluster.vault_now().lists.newest.map(|list| list.id);
        let sealed = cluster.catalogue(list).seal(&vault.keyring, vault.id, id).unwrap();
        vault.backend.create(&id.object_name(), &[sealed]).await.unwrap();
        cluster
            .ends(
                lease,
                Outcome::Done {
                    counts: Counts::default(),
                },
            )
            .unwrap();
    }
}
