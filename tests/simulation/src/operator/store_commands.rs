//! The commands that change or check one store of the main vault.

use tresor_proto::v1;
use tresor_vocabulary::values::LockCheck;

use super::{Operator, accepted, ask};
use crate::cluster::idempotency_key;
use crate::oracle::MAIN;
use crate::trace;
use crate::verdict::Failure;
use crate::world::system::now_ms;

impl Operator<'_> {
    pub(super) fn verify_store(&mut self, store: String) {
        trace::command(&format!("vault store verify {MAIN} {store} --detach"));
        accepted(ask!(
            self,
            verify_store,
            VerifyStoreRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store
            }
        ));
    }

    pub(super) fn add_store(&mut self, is_synchronous: bool) {
        let url = self.new_store_url();
        let (option, role) = if is_synchronous {
            ("synchronous", "direct")
        } else {
            ("asynchronous", "follows")
        };
        trace::command(&format!("vault store add {MAIN} {url} --role {option} --yes --detach"));
        let added = ask!(
            self,
            add_store,
            AddStoreRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                url: url.clone(),
                role: role.into()
            }
        );
        // A request without an answer may have taken effect, and an empty store harms no restore.
        accepted(added);
        self.oracle.vaults.get_mut(MAIN).unwrap().urls.push(url);
    }

    pub(super) fn set_store(&mut self, store: String, action: &str) {
        trace::command(&format!("vault store {action} {MAIN} {store}"));
        accepted(ask!(
            self,
            set_store,
            SetStoreRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store,
                action: action.into()
            }
        ));
    }

    pub(super) fn remove_store(&mut self, store: &str, delete_data: bool) -> Result<(), Failure> {
        let option = if delete_data { " --delete-data" } else { "" };
        let skip_read = self.story.skips_reads;
        let waiver = if skip_read { " --skip-read" } else { "" };
        trace::command(&format!("vault store remove {MAIN} {store} --yes{option}{waiver}"));
        let earlier_waiver_ms = self.oracle.read_waived_ms;
        self.oracle.read_waived_ms = earlier_waiver_ms.or(skip_read.then(now_ms));
        let removed = ask!(
            self,
            remove_store,
            RemoveStoreRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store: store.into(),
                delete_data,
                skip_read
            }
        );
        if accepted(removed).is_none() {
            self.oracle.read_waived_ms = earlier_waiver_ms;
            return Ok(());
        }
        self.settle()?;
        // The deleting job may still refuse, and then the store keeps its data.
        let is_gone = |vault: v1::Vault| vault.url != store && vault.stores.iter().all(|known| known.url != store);
        if !delete_data || self.vault().is_some_and(is_gone) {
            self.oracle
                .vaults
                .get_mut(MAIN)
                .unwrap()
                .urls
                .retain(|url| url != store);
            self.oracle.forget_restores();
            if self.check()? {
                self.oracle.read_waived_ms = earlier_waiver_ms;
            }
            // An older backup names the removed store, and only `replace` promises to handle that.
            self.cluster_backup = None;
        }
        Ok(())
    }

    pub(super) fn fail_over(&mut self, store: String) {
        trace::command(&format!("vault fail-over {MAIN} --to {store}"));
        accepted(ask!(
            self,
            fail_over,
            FailOverRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                to: vec![store]
            }
        ));
    }

    /// As the command line does, this probes the store first, and starts the first round.
    pub(super) fn lock_store(&mut self, store: &str, period: &str) {
        trace::command(&format!("vault store set {MAIN} {store} --lock {period} --yes"));
        let is_on = period != "off";
        if is_on && !self.check_locks(store, LockCheck::Probe, period) {
            return;
        }
        let set = ask!(
            self,
            set_lock,
            SetLockRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store: store.into(),
                period: period.into()
            }
        );
        if accepted(set).is_some() && is_on {
            self.check_locks(store, LockCheck::Round, "");
        }
    }

    pub(super) fn check_locks(&mut self, store: &str, task: LockCheck, period: &str) -> bool {
        let job = ask!(
            self,
            check_locks,
            CheckLocksRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store: store.into(),
                task: task.word().into(),
                period: period.into()
            }
        );
        self.succeeds(job)
    }
}
