//! The commands of ordinary use. Each prints itself as the operator would type it.

use tresor_proto::v1;
use tresor_testkit::random::Random;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values::JobState;

use super::{Operator, accepted, ask};
use crate::cluster::idempotency_key;
use crate::guests::ITEMS;
use crate::oracle::MAIN;
use crate::story::Command;
use crate::trace;
use crate::verdict::Failure;
use crate::world::system::now_ms;

const STORES_MAX: usize = 3;
const LOCK_PERIODS: [&str; 5] = ["1d", "3d", "3d", "30d", "off"];

impl Operator<'_> {
    pub(super) fn run_command(&mut self, command: Command, random: &mut Random) -> Result<(), Failure> {
        let points = self.oracle.listed();
        let point = (!points.is_empty()).then(|| *random.pick(&points));
        let urls = &self.oracle.vaults[MAIN].urls;
        let (any_store, store_count) = (random.pick(urls), urls.len());
        // An operator mostly goes on with the same store.
        if store_count > 1 && (!urls.contains(&self.tended_store) || random.one_in(4)) {
            self.tended_store.clone_from(any_store);
        }
        let store = if store_count > 1 { &self.tended_store } else { any_store }.clone();
        match (command, point) {
            (Command::Backup, _) => {
                self.let_guests_write(random);
                self.back_up(ITEMS[random.place(ITEMS.len())]);
            }
            (Command::Restore, Some(point)) => {
                let newest = *points.last().unwrap();
                let workers = self.cluster.workers();
                self.restore(*random.pick(&[point, newest]), workers[random.place(workers.len())])?;
            }
            (Command::Hold, Some(point)) => self.hold(point),
            (Command::Release, _) => {
                if let Some(point) = self.oracle.held.first().copied() {
                    self.release(point);
                }
            }
            (Command::RemovePoint, Some(point)) => {
                let (forget, point) = (!random.one_in(3), *random.pick(&[point, *points.last().unwrap()]));
                if !self.oracle.held.contains(&point) {
                    self.remove_point(point, forget);
                }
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
            (Command::LockStore, _) => self.lock_store(&store, LOCK_PERIODS[random.place(LOCK_PERIODS.len())]),
            (Command::MoveItem, _) => self.move_item(ITEMS[random.place(ITEMS.len())]),
            // The story has nothing yet to which this command applies.
            _ => {}
        }
        Ok(())
    }

    pub(super) fn back_up(&mut self, item: &str) {
        let vault = self.oracle.homes[item];
        trace::command(&format!("backup --item {item} --vault {vault} --detach"));
        accepted(ask!(
            self,
            start_backup,
            StartBackupRequest {
                idempotency_key: idempotency_key(),
                item: item.into(),
                vault: vault.into()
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

    pub(super) fn sweep(&mut self) {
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

    fn move_item(&mut self, item: &str) {
        let (vault, target) = (self.oracle.homes[item], self.other_vault(item));
        trace::command(&format!(
            "item move {item} --vault {vault} --to {target} --yes --detach"
        ));
        accepted(ask!(
            self,
            start_item_move,
            StartItemMoveRequest {
                idempotency_key: idempotency_key(),
                name: item.into(),
                vault: vault.into(),
                to_vault: target.into()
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
        // A cluster backup has the old secret. A store's snapshot has the old slot, and no story imports a key.
        self.cluster_backup = None;
        for bucket in self.world.stores.lock().by_url.values_mut() {
            bucket.snapshot = None;
        }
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
