//! Tracks damaged points: those that a store lacks because no store has all of their data intact.

use std::collections::BTreeSet;

use tresor_vocabulary::ids::PointId;
use tresor_worker_lease::port::store::{CopyJobResult, ReplicaProgress};
use tresor_worker_pipeline::control::ControlError;

use super::{CopyError, CopyPort};

/// Points per report, limited by the size of one log entry.
const REPORTED_MAX: usize = 10_000;

/// The damaged points that a copy job has found so far.
#[derive(Default)]
pub(super) struct DamagedPointSet {
    points: BTreeSet<PointId>,
    /// Points already sent in overflow reports.
    told: BTreeSet<PointId>,
    /// All points that may have reached the log.
    named: BTreeSet<PointId>,
}

impl DamagedPointSet {
    pub(super) fn insert(&mut self, point: PointId) {
        self.points.insert(point);
    }

    pub(super) fn extend<'p>(&mut self, points: impl IntoIterator<Item = &'p PointId>) {
        self.points.extend(points);
    }

    /// Records that the store has the point after all.
    ///
    /// ◆ The log may already list the point as missing. It clears that only at the start of another attempt, and only for points in the backlog.
    /// So this attempt must fail before it reports the point as copied.
    pub(super) fn brought(&mut self, point: PointId) -> Result<(), CopyError> {
        self.points.remove(&point);
        match self.named.contains(&point) {
            true => Err(CopyError::Whole(point)),
            false => Ok(()),
        }
    }

    pub(super) fn contains(&self, point: PointId) -> bool {
        self.points.contains(&point)
    }

    /// The points that the next report has to name.
    ///
    /// ◆ The log must know all missing points before it learns the store's progress. So points that exceed one report are sent first.
    /// `from` is the progress that the log already has.
    pub(super) async fn rest(
        &mut self,
        port: &dyn CopyPort,
        from: ReplicaProgress,
    ) -> Result<Vec<PointId>, ControlError> {
        loop {
            let untold = self.points.difference(&self.told).copied();
            let mut next: Vec<PointId> = untold.take(REPORTED_MAX + 1).collect();
            let is_last = next.len() <= REPORTED_MAX;
            next.truncate(REPORTED_MAX);
            self.named.extend(&next);
            if is_last {
                return Ok(next);
            }
            let first = CopyJobResult {
                reached: from,
                harmed: next,
                ..CopyJobResult::default()
            };
            port.report(&first).await?;
            self.told.extend(first.harmed);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

    use std::sync::Mutex;

    use async_trait::async_trait;

    use super::*;
    use tresor_worker_lease::port::store::LeaseBacklogRow;
    use tresor_worker_lease::port::sweep::ItemShare;
    use tresor_worker_lease::port::{AdoptedPoint, LoggedPoint};

    /// A log that hears reports, and nothing else.
    #[derive(Default)]
    struct Log(Mutex<Vec<CopyJobResult>>);

    #[async_trait]
    impl CopyPort for Log {
        async fn owed(&self, _: u64) -> Result<Vec<LeaseBacklogRow>, ControlError> {
            unreachable!("it only hears reports")
        }

        async fn points(&self, _: ItemShare) -> Result<Vec<LoggedPoint>, ControlError> {
            unreachable!("it only hears reports")
        }

        async fn counts(&self, _: PointId) -> Result<bool, ControlError> {
            unreachable!("it only hears reports")
        }

        async fn report(&self, copied: &CopyJobResult) -> Result<(), ControlError> {
            self.0.lock().unwrap().push(copied.clone());
            Ok(())
        }

        async fn adopt(&self, _: &[AdoptedPoint]) -> Result<u64, ControlError> {
            unreachable!("it only hears reports")
        }

        async fn dropped(&self, _: &[PointId]) -> Result<(), ControlError> {
            unreachable!("it only hears reports")
        }

        async fn doubt(&self, _: &str) -> Result<bool, ControlError> {
            unreachable!("it only hears reports")
        }
    }

    #[tokio::test]
    async fn the_log_hears_of_every_harmed_point_before_it_hears_how_far_the_store_is() {
        let points: Vec<PointId> = (0..25_001_u128).map(|number| PointId(number.to_be_bytes())).collect();
        let from = ReplicaProgress {
            done: 7,
            level: 7,
            ..ReplicaProgress::default()
        };
        let (log, mut harmed) = (Log::default(), DamagedPointSet::default());
        harmed.extend(&points);
        let last = harmed.rest(&log, from).await.unwrap();
        let told = log.0.lock().unwrap().clone();
        let sizes: Vec<usize> = told.iter().map(|said| said.harmed.len()).collect();
        assert_eq!((sizes, last.len()), (vec![10_000, 10_000], 5_001));
        assert!(told.iter().all(|said| said.reached == from && !said.is_compared));
        let all = told.iter().flat_map(|said| &said.harmed).chain(&last);
        assert!(all.eq(&points));

        // The next report has less to say.
        assert_eq!(harmed.rest(&log, from).await.unwrap(), last);
        assert_eq!(log.0.lock().unwrap().len(), told.len());
    }

    #[tokio::test]
    async fn an_attempt_ends_that_brings_a_point_of_which_the_log_has_heard_otherwise() {
        let (log, mut harmed) = (Log::default(), DamagedPointSet::default());
        let [early, late] = [1, 2].map(|number| PointId([number; 16]));
        harmed.insert(early);
        harmed.brought(early).unwrap();
        harmed.insert(late);
        assert_eq!(harmed.rest(&log, ReplicaProgress::default()).await.unwrap(), [late]);
        harmed.brought(early).unwrap();
        assert!(harmed.brought(late).is_err());
    }
}
