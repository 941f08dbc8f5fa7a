//! The commands of ordinary use. Each prints itself as the operator would type it.

use tresor_proto::v1;
use tresor_testkit::random::Random;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values::JobState;

use super::{Operator, accepted, ask};
use crate::cluster::{WORKERS, idempotency_key};
use crate::guests::ITEMS;
use crate::oracle::MAIN;
use crate::story::Command;
use crate::trace;
use crate::verdict::Failure;
use crate::world::system::now_ms;

const STORES_MAX: usize = 3;

impl Operator<'_> {
    pub(super) fn run_command(&mut self, command: Command, random: &mut Random) -> Result<(), Failure> {
        let points = self.oracle.listed();
        let point = (!points.is_empty()).then(|| *random.pick(&points));
        let urls = &self.oracle.vaults[MAIN].urls;
        let (store, store_count) = (random.pick(urls).clone(), urls.len());
        match (command, point) {
            (Command::Backup, _) => {
                self.let_guests_write(random);
                self.back_up(ITEMS[random.place(ITEMS.len())]);
            }
            (Command::Restore, Some(point)) => {
                let newest = *points.last().unwrap();
                self.restore(*random.pick(&[point, newest]), WORKERS[random.place(WORKERS.len())])?;
            }
            (Command::Hold, Some(point)) => self.hold(point),
            (Command::Release, _) => {
                if let Some(point) = self.oracle.held.first().copied() {
                    self.release(point);
                }
            }
            (Command::RemovePoint, Some(point)) if !self.oracle.held.contains(&point) => {
                self.remove_point(point, !random.one_in(3));
            }
            (Command::Verify, _) => {
                self.verify(*random.pick(&[Level::All, Level::All, Level::Names, Level::Recipes]))?;
            }
            (Command::VerifyStore, _) if store_count > 1 => self.verify_store(store),
            (Command::Sweep, _) => self.sweep(),
            (Command::AddStore, _) if store_count < STORES_MAX => self.add_store(random.one_in(2)),
            (Command::DrainStore, _) if store_count > 1 => self.set_store(store, "drain"),
            (Command::FillStore, _) if store_count > 1 => self.set_store(store, "fill"),
            (Command::RemoveStore, _) if store_count > 1 => self.remove_store(&store, random.one_in(2))?,
            (Command::FailOver, _) if store_count > 1 => self.fail_over(store),
            (Command::RotateKey, _) => self.rotate_key(random.one_in(2)),
            (Command::UpgradeFormat, _) => self.upgrade_format(),
            (Command::BackUpCluster, _) => self.back_up_cluster(),
            // The story has nothing yet to which this command applies.
            _ => {}
        }
        Ok(())
    }

    pub(super) fn back_up(&mut self, item: &str) {
        trace::command(&format!("backup --item {item} --detach"));
        accepted(ask!(
            self,
            start_backup,
            StartBackupRequest {
                idempotency_key: idempotency_key(),
                item: item.into(),
                vault: MAIN.into()
            }
        ));
    }

    /// Returns whether the restore has succeeded. If it has failed on a loss, the point's item must not be safe.
    pub(super) fn restore(&mut self, point: PointId, worker: &str) -> Result<bool, Failure> {
        self.made += 1;
        let file = format!("restored-{}.raw", self.made);
        trace::command(&format!("restore {point} --to {file} --worker {worker}"));
        let path = self.folder.join(file);
        let job = ask!(
            self,
            start_restore,
            StartRestoreRequest {
                idempotency_key: idempotency_key(),
                point: point.to_string(),
                host: worker.into(),
                path: path.display().to_string(),
            }
        );
        let state = self.wait_for(job).and_then(|job| job.state());
        if state == Some(JobState::Done) {
            self.oracle.check_contents(point, &std::fs::read(&path).unwrap())?;
        } else if state == Some(JobState::Failed) && !self.has_faults() {
            self.check_safe_items(Some(&point.to_string()))?;
        }
        Ok(state == Some(JobState::Done))
    }

    fn hold(&mut self, point: PointId) {
        trace::command(&format!("point hold {point} --reason audit"));
        let held = ask!(
            self,
            hold_point,
            HoldPointRequest {
                idempotency_key: idempotency_key(),
                name: point.to_string(),
                reason: String::from("audit")
            }
        );
        // A hold also keeps a point that has just expired, but does not show it again.
        if accepted(held).is_some_and(|shown| shown.hidden_at.is_empty()) {
            self.oracle.held.insert(point);
        }
    }

    pub(super) fn release(&mut self, point: PointId) {
        trace::command(&format!("point release {point}"));
        self.oracle.held.remove(&point);
        accepted(ask!(
            self,
            release_point,
            ReleasePointRequest {
                idempotency_key: idempotency_key(),
                name: point.to_string()
            }
        ));
    }

    pub(super) fn remove_point(&mut self, point: PointId, forget: bool) {
        trace::command(&format!(
            "point remove {point} --yes{}",
            if forget { " --forget" } else { "" }
        ));
        // A request without an answer may have taken effect, too.
        self.oracle.note_removal(point);
        accepted(ask!(
            self,
            remove_point,
            RemovePointRequest {
                idempotency_key: idempotency_key(),
                name: point.to_string(),
                forget
            }
        ));
    }

    pub(super) fn verify(&mut self, level: Level) -> Result<(), Failure> {
        trace::command(&format!("vault verify {MAIN} --level {}", level.word()));
        let (begun_ms, was_idle) = (now_ms(), self.is_idle);
        let job = ask!(
            self,
            start_verify,
            StartVerifyRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                level: level.word().into()
            }
        );
        if self.succeeds(job) && level == Level::All && was_idle && !self.has_faults() {
            self.settle()?;
            self.oracle.note_full_verify(begun_ms);
            self.check_safe_items(None)?;
        }
        Ok(())
    }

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

    fn sweep(&mut self) {
        trace::command(&format!("vault sweep {MAIN} --now --yes"));
        accepted(ask!(
            self,
            sweep_vault,
            SweepVaultRequest {
                idempotency_key: idempotency_key(),
                name: MAIN.into(),
                action: String::from("now")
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

    fn remove_store(&mut self, store: &str, delete_data: bool) -> Result<(), Failure> {
        let option = if delete_data { " --delete-data" } else { "" };
        trace::command(&format!("vault store remove {MAIN} {store} --yes{option}"));
        let removed = ask!(
            self,
            remove_store,
            RemoveStoreRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                store: store.into(),
                delete_data
            }
        );
        if accepted(removed).is_none() {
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
            // An older backup names the removed store, and only `replace` promises to handle that.
            self.cluster_backup = None;
        }
        Ok(())
    }

    fn fail_over(&mut self, store: String) {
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

    fn rotate_key(&mut self, compromised: bool) {
        let slots = self
            .vault()
            .and_then(|vault| vault.keys?.listing)
            .unwrap_or_default()
            .slots;
        let Some(slot) = slots.into_iter().map(|slot| slot.slot).find(|slot| slot != "kit") else {
            return;
        };
        let option = if compromised { " --compromised" } else { "" };
        trace::command(&format!("vault key rotate {slot} --yes{option}"));
        // A cluster backup has the old secret.
        self.cluster_backup = None;
        self.change_keys(v1::SlotChange {
            action: String::from("rotate"),
            slot,
            compromised,
            ..Default::default()
        });
    }

    fn upgrade_format(&mut self) {
        trace::command(&format!("vault upgrade {MAIN} --yes"));
        self.change_keys(v1::SlotChange {
            action: String::from("upgrade"),
            ..Default::default()
        });
    }

    fn change_keys(&mut self, change: v1::SlotChange) {
        accepted(ask!(
            self,
            change_key_slot,
            ChangeKeySlotRequest {
                idempotency_key: idempotency_key(),
                vault: MAIN.into(),
                change: Some(change)
            }
        ));
    }

    fn back_up_cluster(&mut self) {
        trace::command("cluster backup cluster.backup");
        if let Some(contents) = accepted(self.cluster.back_up(&mut self.world)) {
            let path = self.folder.join("cluster.backup");
            std::fs::write(&path, contents).unwrap();
            self.cluster_backup = Some(path);
        }
    }
}
