//! Moves of VMs to source workers, until somebody confirms them.
//!
//! ◆ A source worker can report any VM as its own. Backups follow it, because the VM may really have migrated.
//! But until the move is confirmed, the VM's earlier points neither expire nor reach that host.
//! The points that the host makes meanwhile are marked. They never displace other points, and no other host inherits from them.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::{ItemId, PointId, WorkerId};

use crate::State;
use crate::command::{Outcome, Work};
use crate::entry::Time;
use crate::tagged::Tagged;

/// How far the time in a source worker's manifest may be from the coordinators' clock, in milliseconds.
const ADOPTION_MARGIN_MS: i64 = 2 * tresor_proto::gateway::CLOCK_SKEW_MAX_MS;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnconfirmedMove {
    /// The name of the last confirmed host; empty if none is known.
    pub from: String,
    pub to: String,
    pub since: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VmMoves {
    unconfirmed: Option<UnconfirmedMove>,
    /// The source worker to which a user has restored the VM with its identity. A move there needs no confirmation.
    invited: Option<String>,
    /// The time in which unconfirmed hosts may have left manifests that the log does not know.
    doubted_from: Option<Time>,
    doubted_until: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UnconfirmedPoint {
    /// The name of the worker that has made the point; empty if that is unknown.
    host: String,
}

impl State {
    pub fn unconfirmed_move(&self, item: ItemId) -> Option<&UnconfirmedMove> {
        self.vm_moves.get(&item)?.unconfirmed.as_ref()
    }

    pub fn unconfirmed_moves(&self) -> impl Iterator<Item = (ItemId, &UnconfirmedMove)> {
        let rows = self.vm_moves.iter();
        rows.filter_map(|(item, row)| Some((*item, row.unconfirmed.as_ref()?)))
    }

    /// Whether a host has made this point, or its origin, while nobody had confirmed that the VM was there.
    pub fn is_unconfirmed(&self, point: PointId) -> bool {
        self.unconfirmed_points.contains(&point)
    }

    /// Whether retention keeps all of an item's other points. That includes the backup copies of a moved VM.
    pub fn keeps_confirmed_points(&self, item: ItemId) -> bool {
        self.unconfirmed_move(self.original_item(item)).is_some()
    }

    /// The item whose backup copies this item holds, or else the item itself.
    fn original_item(&self, item: ItemId) -> ItemId {
        self.copy_links.get(&item).map_or(item, |link| link.source)
    }

    /// The name of the worker that a user or the cluster's own records name as an item's host.
    pub fn confirmed_host(&self, item: ItemId) -> Option<&str> {
        let host = match (self.unconfirmed_move(item), self.location(item)) {
            (Some(moved), _) => &moved.from,
            (None, Some(location)) => &location.worker,
            (None, None) => &self.items.get(&item)?.spec.host,
        };
        Some(host.as_str()).filter(|host| !host.is_empty())
    }

    /// Whether a worker must not read a point, even for a user who names that worker.
    pub fn is_withheld(&self, point: PointId, worker: WorkerId) -> bool {
        let (Some(row), Some(worker)) = (self.points.get(&point), self.workers.get(&worker)) else {
            return false;
        };
        let moved = self.unconfirmed_move(self.original_item(row.item));
        moved.is_some_and(|moved| moved.to == worker.name) && self.unconfirmed_host(point) != Some(&worker.name)
    }

    fn unconfirmed_host(&self, point: PointId) -> Option<&str> {
        Some(&self.unconfirmed_points.get(&point)?.host)
    }

    /// Whether a point may be the parent of a backup on this worker.
    pub(crate) fn may_inherit(&self, point: PointId, worker: WorkerId) -> bool {
        match self.unconfirmed_host(point) {
            Some(host) => self.worker_named(host) == Some(worker),
            None => self
                .points
                .get(&point)
                .is_some_and(|row| self.is_believed(row.item, worker)),
        }
    }

    /// Whether the cluster believes a worker that backs an item up. Only libvirt's VMs follow the reports of workers.
    fn is_believed(&self, item: ItemId, worker: WorkerId) -> bool {
        !self.is_source(worker)
            || !self.is_libvirt_vm(item)
            || self.confirmed_host(item).and_then(|host| self.worker_named(host)) == Some(worker)
    }

    /// Takes the news that a worker's report puts a VM on the host `to`. Call this before the location changes.
    pub(crate) fn note_reported_host(&mut self, item: ItemId, to: &str) {
        if self.location(item).is_some_and(|location| location.worker == to) {
            return;
        }
        let from = self.confirmed_host(item).map(str::to_owned);
        let is_source = self.worker_named(to).is_some_and(|worker| self.is_source(worker));
        let is_new_item = from.is_none() && self.points_of(item).next().is_none();
        if self
            .vm_moves
            .get(&item)
            .is_some_and(|row| row.invited.as_deref() == Some(to))
        {
            self.confirm_host(item, to);
        } else if !is_source || is_new_item || from.as_deref() == Some(to) {
            self.end_unconfirmed_move(item);
        } else {
            let (mut row, now) = (self.vm_moves.get(&item).cloned().unwrap_or_default(), self.clock.now);
            row.unconfirmed = Some(UnconfirmedMove {
                from: from.unwrap_or_default(),
                to: to.to_owned(),
                since: now,
            });
            (row.doubted_from, row.doubted_until) = (row.doubted_from.or(Some(now)), None);
            self.vm_moves.insert(item, row);
        }
    }

    fn end_unconfirmed_move(&mut self, item: ItemId) {
        let now = self.clock.now;
        if self.unconfirmed_move(item).is_some() {
            self.vm_moves.change(&item, |row| {
                row.unconfirmed = None;
                row.doubted_until = Some(now);
            });
        }
    }

    /// A user, a failover or the former host says that a VM is on this host. So that host's points count like any others.
    pub(crate) fn confirm_host(&mut self, item: ItemId, host: &str) {
        if !self.vm_moves.contains(&item) {
            return;
        }
        self.end_unconfirmed_move(item);
        self.vm_moves.change(&item, |row| row.invited = None);
        let items = std::iter::once(item).chain(self.copy_items_of(item));
        let points = items.flat_map(|item| self.points_of(item));
        for point in Vec::from_iter(points.filter(|point| self.unconfirmed_host(*point) == Some(host))) {
            self.unconfirmed_points.remove(&point);
        }
        if let Some(vault) = self.items.get(&item).map(|row| row.spec.vault) {
            self.catalogue_falls_behind(vault);
        }
    }

    /// The former host has confirmed a migration. The entry is dropped if the VM has moved again meanwhile.
    pub(crate) fn confirm_migration(&mut self, item: ItemId, moved: &UnconfirmedMove) -> Result<Reply, Refusal> {
        if self.unconfirmed_move(item) != Some(moved) {
            return Err(Refusal::fenced("the VM has moved again"));
        }
        self.confirm_host(item, &moved.to);
        Ok(Reply::Done)
    }

    /// A restore that keeps a VM's identity moves that VM to its host.
    pub(crate) fn invite_restored_vm(&mut self, worker: WorkerId, work: &Work) {
        let (point, host, machine) = match work {
            Work::RestoreMachine(job) => (job.point, &job.host, &job.machine),
            Work::StartMachine(job) => (job.point, &job.host, &job.machine),
            _ => return,
        };
        let Some(item) = self.points.get(&point).map(|row| self.original_item(row.item)) else {
            return;
        };
        if machine.same_identity && self.is_libvirt_vm(item) && !self.is_believed(item, worker) {
            let mut row = self.vm_moves.get(&item).cloned().unwrap_or_default();
            row.invited = Some(host.clone());
            self.vm_moves.insert(item, row);
        }
    }

    /// Marks the points of a completed attempt, unless the cluster believes its worker.
    pub(crate) fn mark_unconfirmed_points(&mut self, worker: WorkerId, outcome: &Outcome) {
        let points = match outcome {
            Outcome::Backup(made) => vec![made.point],
            Outcome::Machines(done) => done.made.iter().map(|made| made.point.point).collect(),
            _ => Vec::new(),
        };
        for point in points {
            if self
                .points
                .get(&point)
                .is_some_and(|row| !self.is_believed(row.item, worker))
            {
                let host = self
                    .workers
                    .get(&worker)
                    .map(|row| row.name.clone())
                    .unwrap_or_default();
                self.unconfirmed_points.insert(point, Tagged(UnconfirmedPoint { host }));
            }
        }
    }

    /// ◆ An unconfirmed host could leave its manifests uncommitted, so that garbage collection adopts them without a mark.
    pub(crate) fn mark_adopted_point(&mut self, point: PointId, item: ItemId, time: Time) {
        let is_doubted = self.vm_moves.get(&item).is_some_and(|row| {
            row.doubted_from
                .is_some_and(|from| from.since(time) <= ADOPTION_MARGIN_MS)
                && row
                    .doubted_until
                    .is_none_or(|until| time.since(until) <= ADOPTION_MARGIN_MS)
        });
        if is_doubted {
            self.unconfirmed_points.insert(point, Tagged::default());
        }
    }

    pub(crate) fn mark_copied_point(&mut self, origin: PointId, copy: PointId) {
        if let Some(mark) = self.unconfirmed_points.get(&origin).cloned() {
            self.unconfirmed_points.insert(copy, mark);
        }
    }
}
