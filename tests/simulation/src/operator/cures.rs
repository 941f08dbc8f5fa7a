//! The end of each story. Once the faults end and the cures are followed, all items become safe, all jobs end, and garbage is freed.

use jiff::Timestamp;
use tresor_proto::v1;
use tresor_storage::vault::names;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values::{ConditionReason as Reason, ConditionState, JobState, LockCheck, StoreState};

use super::{HOUR_MS, Operator, accepted, ask};
use crate::cluster::{WORKERS, idempotency_key};
use crate::guests::ITEMS;
use crate::oracle::MAIN;
use crate::oracle::restore::Reading;
use crate::trace;
use crate::verdict::{Failure, Promise};
use crate::world::system::wall;

/// One cure may uncover the next problem. Each round takes a day.
const CURE_ROUNDS: usize = 6;
/// The operator removes this many obstacles of garbage collection on one day.
const OBSTACLES_MAX: usize = 12;
/// A job that has met damage tries once more within this time. Only then does its run end.
const RETRY_MS: u64 = 40_000;
/// The jobs of a night end within this many waits, unless they start each other without end.
const WAITS_MAX: usize = 4;
/// The leader queues the verifies and resyncs that follow a finding within this time.
const FOLLOW_UPS_MS: u64 = 10_000;
/// Retention, 14 days for the point before a large change, seven days for an undelete, and the runs of garbage collection take less.
const GARBAGE_NIGHTS: usize = 40;
/// All live data fit into one pack. Garbage collection compacts small packs once there are four, however little of them is needed.
const PACKS_MAX: usize = 3;

impl Operator<'_> {
    pub(super) fn recover_from_faults(&mut self) -> Result<(), Failure> {
        self.heal();
        trace::remark("no more faults follow");
        self.settle()?;
        if !self.oracle.view(MAIN, Reading::Strict).opens() {
            trace::remark("faults have destroyed all copies of the header or the keys, so there is no cure");
            return Ok(());
        }
        self.confirm_clock();
        self.verify(Level::All)?;
        self.make_items_safe()?;
        self.free_garbage()?;
        self.end_jobs()
    }

    fn next_night(&mut self) -> Result<(), Failure> {
        self.jump_to_next_night();
        for _ in 0..WAITS_MAX {
            self.settle()?;
            if self.is_idle {
                return Ok(());
            }
        }
        self.print_stores_and_jobs();
        Err(Promise::JobsEnd.broken(String::from("the night's jobs do not end")))
    }

    fn make_items_safe(&mut self) -> Result<(), Failure> {
        let mut unmet = Vec::new();
        for _ in 0..CURE_ROUNDS {
            self.next_night()?;
            self.cure_vault()?;
            self.world.run_for(FOLLOW_UPS_MS);
            self.settle()?;
            unmet.clear();
            for item in ITEMS {
                let Some(name) = self.item(item).map(|item| item.id) else {
                    unmet.push(format!("{item} is not protected in vault {}", self.oracle.homes[item]));
                    continue;
                };
                let explained = ask!(
                    self,
                    explain,
                    ExplainRequest {
                        kind: String::from("item"),
                        name
                    }
                );
                let explained = explained.map_err(|status| Promise::ItemsBecomeSafe.broken(status.to_string()))?;
                for condition in explained.conditions {
                    if condition.state() != Some(ConditionState::True) {
                        trace::answer(&format!("{item}: {}. {}", condition.why, condition.cure));
                        self.follow_cure(item, &condition)?;
                        unmet.push(format!("{item}: {}", condition.why));
                    }
                }
            }
            if unmet.is_empty() {
                return self.restore_newest_point();
            }
        }
        self.print_stores_and_jobs();
        Err(Promise::ItemsBecomeSafe.broken(unmet.join("; ")))
    }

    fn print_stores_and_jobs(&mut self) {
        let vault = self.vault().unwrap_or_default();
        for store in vault.stores {
            trace::answer(&format!("{} is {}: {}", store.url, store.state, store.why));
        }
        for locks in vault.locks {
            trace::answer(&format!("{}: {}", locks.url, locks.summary));
        }
        let newest = ask!(self, list_jobs, ListJobsRequest { page_size: 12 });
        for job in accepted(newest).unwrap_or_default().jobs {
            trace::answer(&format!("job {} ({}) is {}: {}", job.id, job.kind, job.state, job.why));
        }
    }

    fn restore_newest_point(&mut self) -> Result<(), Failure> {
        self.check_safe_items(None)?;
        let newest = self.oracle.listed().pop().expect("a safe item has a point");
        match self.restore(newest, WORKERS[0])? {
            true => Ok(()),
            false => Err(Promise::SafeItemRestores.broken(format!("the cluster cannot restore point {newest}"))),
        }
    }

    /// Follows the hints of `tresor vault show`.
    fn cure_vault(&mut self) -> Result<(), Failure> {
        let Some(vault) = self.vault() else { return Ok(()) };
        if !vault.unaccounted.is_empty() {
            trace::answer(&vault.unaccounted);
            trace::command(&format!("vault accept-loss {MAIN} --yes"));
            accepted(ask!(
                self,
                accept_loss,
                AcceptLossRequest {
                    idempotency_key: idempotency_key(),
                    vault: MAIN.into()
                }
            ));
            // The loss may be that of the catalogue with the holds.
            self.oracle.held.clear();
        }
        // No other cluster is alive. A rollback has taken the newest claims of one store, so an older owner's claim in another one is the highest.
        if vault
            .stores
            .iter()
            .any(|store| store.state() == Some(StoreState::TakenOver))
        {
            self.claim_again(vault.url);
            return self.settle();
        }
        self.unblock_garbage_collection()?;
        for store in vault.stores {
            if matches!(store.state(), Some(StoreState::Drained | StoreState::BeingDeleted)) {
                self.set_store(store.url, "fill");
            }
        }
        Ok(())
    }

    /// An error names only the first object that stops a run. So the operator starts another run after each cure.
    fn unblock_garbage_collection(&mut self) -> Result<(), Failure> {
        for _ in 0..OBSTACLES_MAX {
            let error = self.vault().and_then(|vault| vault.sweep).unwrap_or_default().error;
            if error.is_empty() {
                break;
            }
            trace::answer(&error);
            // If all items have moved away, only this error shows that the claim is lost.
            if let [url] = &self.oracle.vaults[MAIN].urls.clone()[..]
                && error.contains(names::CLUSTER)
                && self.has_lost_claim(url)
            {
                self.claim_again(url.clone());
                return self.settle();
            }
            if !(self.forget_unreadable_points(&error) | self.delete_unreadable_manifest(&error)) {
                break;
            }
            self.world.run_for(RETRY_MS);
            self.sweep();
            self.settle()?;
            self.world.run_for(RETRY_MS);
            self.settle()?;
        }
        Ok(())
    }

    /// Garbage collection stops at a point whose recipes it cannot read, and names that point. Returns whether the error is such a one.
    ///
    /// The manual's cure removes each damaged point of the vault.
    fn forget_unreadable_points(&mut self, error: &str) -> bool {
        let is_named = |point: &v1::Point| error.contains(&format!("point {} needs", point.id));
        let points = self.all_points();
        if !points.iter().any(is_named) {
            return false;
        }
        for point in points {
            if is_named(&point) || point.harmed && point.vault == MAIN {
                if !point.held.is_empty() {
                    self.release(point.id.parse().unwrap());
                }
                self.remove_point(point.id.parse().unwrap(), true);
            }
        }
        true
    }

    /// Garbage collection stops at a corrupt manifest that the cluster does not know. Its error asks a person to delete that object.
    fn delete_unreadable_manifest(&mut self, error: &str) -> bool {
        let (mut buckets, mut has_deleted) = (self.world.stores.lock(), false);
        for url in &self.oracle.vaults[MAIN].urls {
            let stored = buckets.bucket(url).contents.objects.keys();
            let named = stored.filter(|name| name.starts_with(names::POINTS) && error.contains(*name));
            for name in Vec::from_iter(named.cloned()) {
                trace::remark(&format!("{url}: the operator deletes {name}"));
                buckets.damage(url, &name, None);
                has_deleted = true;
            }
        }
        has_deleted
    }

    fn follow_cure(&mut self, item: &str, condition: &v1::Condition) -> Result<(), Failure> {
        let vault = self.vault().unwrap_or_default();
        match condition.reason() {
            // The hint of a failed backup names this cure, too.
            Some(Reason::StoreLost | Reason::BackupFailed)
                if vault.stores.len() < 2 && self.has_lost_claim(&vault.url) =>
            {
                self.claim_again(vault.url);
                self.settle()?;
                self.verify(Level::All)?;
            }
            Some(Reason::NoPoint | Reason::PointDamaged | Reason::BackupLate | Reason::BackupFailed) => {
                self.back_up(item);
            }
            Some(Reason::StoreSuspected | Reason::ReplicaFaulty | Reason::StoreLost) => self.verify(Level::All)?,
            Some(Reason::VerifyOverdue) => self.verify(Level::Names)?,
            Some(Reason::LocksMissing) => self.lock_store(&vault.url, "off"),
            Some(Reason::ObjectsTampered) => {
                for url in vault.locks.into_iter().map(|locks| locks.url) {
                    trace::command(&format!("vault store verify {MAIN} {url} --level locks"));
                    self.check_locks(&url, LockCheck::Repair, "");
                }
            }
            Some(Reason::LockProofFailed) => {
                for locks in vault.locks.into_iter().filter(|locks| locks.period_seconds > 0) {
                    self.lock_store(&locks.url, &format!("{}s", locks.period_seconds));
                    trace::command(&format!("vault verify {MAIN} --level locks"));
                    self.check_locks(&locks.url, LockCheck::Prove, "");
                }
            }
            Some(Reason::PointSuspect) => {
                let vault = self.oracle.homes[item];
                trace::command(&format!("item accept {item} --vault {vault}"));
                accepted(ask!(
                    self,
                    accept_item,
                    AcceptItemRequest {
                        idempotency_key: idempotency_key(),
                        name: item.into(),
                        vault: vault.into()
                    }
                ));
            }
            // The other cures only say to wait for the cluster's jobs.
            _ => return Ok(()),
        }
        self.settle()
    }

    fn has_lost_claim(&self, url: &str) -> bool {
        let mut buckets = self.world.stores.lock();
        let mut damaged = buckets.bucket(url).contents.damage.keys();
        damaged.any(|name| name.starts_with(names::CLUSTER))
    }

    fn all_points(&mut self) -> Vec<v1::Point> {
        let listed = ask!(
            self,
            list_points,
            ListPointsRequest {
                page_size: 1000,
                hidden: true
            }
        );
        accepted(listed).unwrap_or_default().points
    }

    /// Shows which points the cluster has when a promise is broken.
    pub(super) fn print_points(&mut self) {
        let points = self.all_points();
        trace::remark("the cluster has these points");
        for point in points {
            let v1::Point {
                id,
                item_name,
                vault,
                time,
                held,
                hidden_at,
                ..
            } = point;
            trace::answer(&format!(
                "{vault} has {id} of {item_name}, {time}; hold {held:?}, removed {hidden_at:?}"
            ));
        }
    }

    /// The guests write no more, so all kept points soon have the same data.
    fn free_garbage(&mut self) -> Result<(), Failure> {
        for point in self.all_points() {
            if !point.held.is_empty() {
                self.release(point.id.parse().unwrap());
            }
            // A move leaves damaged points in the old vault, and no newer point ever expires them there.
            if point.harmed
                && point.hidden_at.is_empty()
                && self
                    .item(&point.item_name)
                    .is_some_and(|protected| protected.id != point.item)
            {
                self.remove_point(point.id.parse().unwrap(), false);
            }
        }
        let mut largest = (0, String::new());
        for _ in 0..GARBAGE_NIGHTS {
            self.next_night()?;
            self.cure_vault()?;
            let members = self
                .vault()
                .map(|vault| vault.stores.into_iter().map(|store| store.url).chain([vault.url]));
            let mut buckets = self.world.stores.lock();
            let counts = members
                .into_iter()
                .flatten()
                .map(|url| (buckets.bucket(&url).pack_count(), url));
            largest = counts.max().unwrap_or_default();
            if largest.0 <= PACKS_MAX {
                return Ok(());
            }
        }
        let (packs, url) = largest;
        let sweep = self.vault().and_then(|vault| vault.sweep).unwrap_or_default();
        self.print_points();
        self.print_stores_and_jobs();
        Err(Promise::GarbageIsFreed.broken(format!("{url} keeps {packs} packs; {sweep:?}")))
    }

    /// A job may lose its lease in a jump of the clocks, so it gets several nights.
    fn end_jobs(&mut self) -> Result<(), Failure> {
        let mut open = self.open_jobs();
        for _ in 0..WAITS_MAX {
            if open.is_empty() {
                break;
            }
            // A copy job waits for a lost pack list, and a verify's finding names this cure.
            if open.iter().any(|job| job.why.contains(names::LISTS)) {
                self.sweep();
                self.settle()?;
            }
            self.next_night()?;
            let earlier = std::mem::replace(&mut open, self.open_jobs());
            open.retain(|job| earlier.iter().any(|earlier| earlier.id == job.id));
        }
        if !open.is_empty() {
            self.await_next_attempts(&open)?;
            let earlier = std::mem::replace(&mut open, self.open_jobs());
            open.retain(|job| earlier.iter().any(|earlier| earlier.id == job.id));
        }
        match open.first() {
            Some(job) => Err(Promise::JobsEnd.broken(format!("job {} ({}) stays open: {}", job.id, job.kind, job.why))),
            None => Ok(()),
        }
    }

    /// Lets the backoff of these jobs pass without a jump. After a jump, a retry and the vault's catalogue are due at once.
    /// A backup that loses this race needs another attempt, and the next jump would repeat the race.
    fn await_next_attempts(&mut self, jobs: &[v1::Job]) -> Result<(), Failure> {
        let due = jobs.iter().filter_map(|job| job.not_before.parse::<Timestamp>().ok());
        let wait_ms = due
            .max()
            .map_or(0, |due| due.as_millisecond() - wall().as_millisecond());
        self.world.run_for(u64::try_from(wait_ms).unwrap_or(0).min(HOUR_MS));
        self.settle()
    }

    pub(super) fn open_jobs(&mut self) -> Vec<v1::Job> {
        let mut open = Vec::new();
        for state in [JobState::Queued, JobState::Running] {
            let listed = ask!(
                self,
                list_jobs,
                ListJobsRequest {
                    page_size: 100,
                    state: state.word().into()
                }
            );
            open.extend(listed.expect("a healthy cluster lists its jobs").jobs);
        }
        open
    }
}
