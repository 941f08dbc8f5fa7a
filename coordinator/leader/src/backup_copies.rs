//! Decides which points a policy copies into another vault, and queues those jobs. Pure.
//!
//! A point is due if it is the newest of a period that has ended, and the target's retention would keep its copy.
//! Nothing records that choice. So a target that was away gets exactly the points that it would have kept anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use jiff::tz::TimeZone;
use tresor_coordinator_schedule::{PointView, Retention};
use tresor_coordinator_state::State;
use tresor_coordinator_state::backup_copies::CopyRole;
use tresor_coordinator_state::command::{Command, JobSpec, Work};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::VaultState;
use tresor_coordinator_state::work::{BackupCopyJob, CopyPurpose};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

use crate::pass::{EXPIRY_ITEMS, EXPIRY_POINTS, retention_input, verdicts};
use crate::plans::Plans;
use crate::presence::Presence;

const HOUR: i64 = 3600 * 1000;
/// A copy is late when it has been due for this long, in milliseconds.
pub const LATE_MS: i64 = 24 * HOUR;
/// The pause after a job that failed or was cancelled.
const PAUSE_MS: i64 = HOUR;
/// No copy is queued in a vault with so many open jobs. At the end of a month, all items are due at once.
const OPEN_JOBS_MAX: u64 = 1000;

/// The backup copies that an item's policy asks for.
#[derive(Debug, Clone, Copy)]
pub struct PolicyCopies<'s> {
    state: &'s State,
    source: ItemId,
    pub vault: VaultId,
    /// The copy item. It may not exist yet.
    pub item: ItemId,
    pub retention: &'s Retention,
    zone: &'s TimeZone,
    since: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyLag {
    Current,
    Pending,
    Late,
}

impl<'s> PolicyCopies<'s> {
    pub fn of(state: &'s State, plans: &'s Plans, source: ItemId) -> Option<Self> {
        let (rule, since) = state.copy_rule_of(source)?;
        let plan = plans.get(state.items().get(&source)?.spec.policy?)?.ok()?;
        Some(Self {
            state,
            source,
            vault: rule.vault,
            item: state.copy_item_in(source, rule.vault, CopyRole::Copies),
            retention: plan.copy_retention.as_ref()?,
            zone: &plan.zone,
            since,
        })
    }

    /// The points that wait for their copy, the oldest first. ◆ None of them may expire.
    pub fn due(&self, now: Time) -> Vec<PointId> {
        let copies = retention_input(self.state, self.item);
        let mut points = retention_input(self.state, self.source);
        points.retain(|point| !point.damaged && point.time <= now.timestamp());
        // A move gives the points new ids, but they keep their times.
        let copied_times = BTreeSet::from_iter(copies.iter().filter(|copy| !copy.damaged).map(|copy| copy.time));
        let lacks_copy = |point: &PointView<PointId>| {
            !copied_times.contains(&point.time) && self.state.copy_in(point.id, self.item).is_none()
        };

        let mut candidates = self.newest_of_ended_periods(&points, now);
        candidates.retain(lacks_copy);
        let mut due = self.kept_beside(&copies, &candidates, now);
        if copied_times.is_empty() {
            due.extend(points.first().map(|newest| newest.id));
        }
        // ◆ Otherwise the period's only copy could be an encrypted one. The clean point may be a short one.
        if let Some(clean) = self
            .state
            .suspect(self.source)
            .map(|suspect| suspect.clean)
            .filter(|id| self.state.is_current(*id))
        {
            due.insert(clean);
            if points.iter().all(|point| point.id != clean) {
                points.extend(self.view(clean));
            }
        }
        let waiting = points
            .iter()
            .rev()
            .filter(|point| due.contains(&point.id) && lacks_copy(point));
        waiting.map(|point| point.id).collect()
    }

    /// Whether the target's retention would keep a copy of this point.
    pub fn would_keep(&self, point: PointView<PointId>, now: Time) -> bool {
        let copies = retention_input(self.state, self.item);
        self.kept_beside(&copies, &[point], now).contains(&point.id)
    }

    pub fn lag(&self, now: Time) -> CopyLag {
        let due = self.due(now);
        if due.is_empty() {
            return CopyLag::Current;
        }
        let earlier = now.plus(-LATE_MS);

        let has_waited = self
            .state
            .pending_copy(self.source, now)
            .is_some_and(|pending| pending.since <= earlier);
        let was_due = || self.due(earlier).iter().any(|point| due.contains(point)) || self.has_missed_a_point(earlier);
        match self.since <= earlier && (has_waited || was_due()) {
            true => CopyLag::Late,
            false => CopyLag::Pending,
        }
    }

    /// Whether a point that was due at `then` is newer than all copies. Under a short retention, it may have been replaced and have expired since.
    fn has_missed_a_point(&self, then: Time) -> bool {
        let newest_copy = self
            .state
            .newest_point(self.item)
            .and_then(|id| self.state.points().get(&id))
            .map(|row| row.time.timestamp());
        let is_ordinary = |id: &PointId| {
            let tag = self.state.tag(*id);
            !tag.is_branch && !tag.lineage.is_short
        };
        let points = self
            .state
            .points_of(self.source)
            .filter(is_ordinary)
            .filter_map(|id| self.view(id));
        let uncopied =
            Vec::from_iter(points.filter(|point| newest_copy < Some(point.time) && point.time <= then.timestamp()));
        match newest_copy {
            Some(_) => !self.newest_of_ended_periods(&uncopied, then).is_empty(),
            None => !uncopied.is_empty(),
        }
    }

    /// `None` for a damaged point.
    fn view(&self, id: PointId) -> Option<PointView<PointId>> {
        let row = self.state.points().get(&id).filter(|row| !row.harmed)?;
        Some(PointView {
            id,
            time: row.time.timestamp(),
            keep_until: None,
            held: false,
            damaged: false,
        })
    }

    /// `points` has the newest first. The rule `last` has no periods, so it takes every point.
    fn newest_of_ended_periods(&self, points: &[PointView<PointId>], now: Time) -> Vec<PointView<PointId>> {
        let mut chosen = BTreeMap::new();
        for (rule, _) in self.retention.rules() {
            let current = rule.bucket(self.zone, now.timestamp());
            let mut seen = BTreeSet::new();
            for point in points {
                let period = rule.bucket(self.zone, point.time);
                // ◆ Under the two-person rule, a manual backup never takes the place of a scheduled one.
                if period.is_none() || period != current && seen.insert((period, self.state.is_manual(point.id))) {
                    chosen.insert(point.id, *point);
                }
            }
        }
        chosen.into_values().collect()
    }

    /// The points that the target's retention would keep, if it had the candidates beside its copies.
    fn kept_beside(
        &self,
        copies: &[PointView<PointId>],
        candidates: &[PointView<PointId>],
        now: Time,
    ) -> BTreeSet<PointId> {
        if candidates.is_empty() {
            return BTreeSet::new();
        }
        let plain = candidates.iter().map(|point| PointView {
            held: false,
            keep_until: None,
            ..*point
        });
        let all = Vec::from_iter(plain.chain(copies.iter().copied()));
        let judged = verdicts(self.state, &all, Some(self.retention), self.zone, now);
        judged
            .iter()
            .filter(|verdict| verdict.is_kept())
            .map(|verdict| verdict.id)
            .collect()
    }

    fn next_job(&self, now: Time) -> Option<JobSpec> {
        let failed = self
            .state
            .pending_copy(self.source, now)
            .and_then(|pending| pending.failed);
        let is_paused = failed.is_some_and(|(_, at)| (at..at.plus(PAUSE_MS)).contains(&now));
        if is_paused || self.state.open_backup(self.item).is_some() {
            return None;
        }
        let due = self.due(now);
        // A point that always fails must not block the others.
        let after_failed = failed.and_then(|(failed, _)| due.iter().skip_while(|point| **point != failed).nth(1));
        let point = *after_failed.or(due.first())?;
        let job = BackupCopyJob::new(self.state, point, self.vault, CopyPurpose::Policy)?;
        // Backups go first.
        let spec = JobSpec {
            priority: -1,
            ..JobSpec::at_once(self.vault, Work::BackupCopy(job), now)
        };
        // A refused job would add an entry to the log in every pass.
        spec.work.kind().admit(self.state, &spec).is_ok().then_some(spec)
    }
}

/// One pass over the next items. It queues at most one job for each.
pub fn due(state: &State, plans: &Plans, presence: &mut Presence, now: Time) -> Vec<Command> {
    if !state.has_copy_rules() {
        return Vec::new();
    }
    let has_room = |vault: VaultId| {
        let is_ready = state
            .vaults()
            .get(&vault)
            .is_some_and(|row| matches!(row.state, VaultState::Ready(_)));
        is_ready && state.open_jobs_in(vault) < OPEN_JOBS_MAX
    };
    let from = presence.copy_cursor.map_or(Bound::Unbounded, Bound::Excluded);
    let items = state
        .items()
        .range((from, Bound::Unbounded))
        .chain(state.items().iter());
    let (mut commands, mut points) = (Vec::new(), 0);
    for (&id, _) in items.take(EXPIRY_ITEMS.min(state.items().len())) {
        if points >= EXPIRY_POINTS {
            break;
        }
        presence.copy_cursor = Some(id);
        if let Some(copies) = PolicyCopies::of(state, plans, id).filter(|copies| has_room(copies.vault)) {
            points += state.points_of(id).count() + state.points_of(copies.item).count();
            commands.extend(copies.next_job(now).map(Command::Enqueue));
        }
    }
    commands
}
