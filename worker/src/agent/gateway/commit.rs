//! Commits the points of a source worker.
//!
//! ◆ The log decides retention, replication and quotas by a commit. So all that these need comes from the stores, and not from the caller.

use bytes::Bytes;
use tresor_proto::v1::{self, complete_request::Outcome};
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::vault::names;
use tresor_storage::{FormatError, manifest};
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_worker_pipeline::backup::Shares as _;
use tresor_worker_pipeline::control::manifests::read_logged;

use super::clients::{Client, Freshness};
use super::error::{GatewayError, Served};
use super::writes::{CheckedPoint, Writing};
use crate::agent::wire::{self, some_id};

impl Client {
    pub(super) async fn commit(&self, mut completion: v1::CompleteRequest) -> Served<()> {
        let (grant, opened) = self.open(Freshness::Now).await?;
        let writing = self.writing((&grant, &opened)).await?;
        let points = writing.confirm_outcome(completion.outcome.as_mut()).await?;
        let checked = Vec::from_iter(
            points
                .iter()
                .map(|point| (&point.manifest, &point.object, &point.needed)),
        );
        let stored = Box::pin(writing.writer.admission.stored_points(&checked)).await;
        let stored = writing.answer("the commit", stored).await?;
        if let Some(routed) = &writing.writer.routed {
            routed.settle().await;
        }
        // If a new owner's listing missed the manifest, this listing sees the new owner's claim.
        writing.writer.checks.check_claim().await?;
        Box::pin(self.report_damage(&opened)).await;
        Box::pin(writing.writer.checks.report_findings()).await?;
        completion.counts.get_or_insert_default().bytes_stored = stored.bytes;
        if let Some(Outcome::Machines(machines)) = &mut completion.outcome {
            divide(stored.bytes, &mut machines.made);
        }
        if let Some(report) = &mut completion.report {
            report.locks = None;
        }
        let completion = v1::CompleteRequest {
            id: some_id(self.lease()?),
            session: grant.writing()?.session.session.0,
            source: self.source.0,
            placed: stored.placed.as_ref().map(wire::store::placed),
            ..completion
        };
        Ok(self.context.coordinator.complete_for_source(completion).await?)
    }
}

/// Makes the stored bytes of a job's VMs add up to what the stores have. The last VM gets the difference.
fn divide(mut bytes: u64, machines: &mut [v1::MachineMade]) {
    let last = machines.len().saturating_sub(1);
    for (number, machine) in machines.iter_mut().enumerate() {
        let stored = &mut machine.counts.get_or_insert_default().bytes_stored;
        *stored = if number == last { bytes } else { bytes.min(*stored) };
        bytes -= *stored;
    }
}

impl Writing<'_> {
    async fn confirm_outcome(&self, outcome: Option<&mut Outcome>) -> Served<Vec<CheckedPoint>> {
        let mut points: Vec<CheckedPoint> = Vec::new();
        match outcome {
            Some(Outcome::Point(made)) => points.push(self.confirm(made).await?),
            Some(Outcome::Machines(machines)) => {
                for machine in &mut machines.made {
                    let point = self.confirm(machine.point.get_or_insert_default()).await?;
                    let item = ItemId::from_slice(&machine.item).ok();
                    if item != Some(point.manifest.item) || points.iter().any(|other| Some(other.manifest.item) == item)
                    {
                        return Err(GatewayError::invalid("a point belongs to another VM, or comes twice"));
                    }
                    machine.moment = point.manifest.lineage.moment;
                    points.push(point);
                }
            }
            _ => {}
        }
        match points.is_empty() {
            true => Err(GatewayError::invalid("the commit has no point")),
            false => Ok(points),
        }
    }

    /// Reads a point's manifest from the stores, checks it, and rewrites the report on it.
    async fn confirm(&self, made: &mut v1::PointMade) -> Served<CheckedPoint> {
        let point = PointId::from_slice(&made.point).map_err(|_| GatewayError::invalid("a point id is malformed"))?;
        let expected = self.grant.writing()?.expected(point)?;
        let name = names::point(expected.item, point);
        let open = |bytes: &Bytes| match manifest::hash(bytes) == made.manifest[..] {
            true => Ok(bytes.clone()),
            false => Err(FormatError::Checksum("manifest").into()),
        };
        let object = match self.vault().read_small(&name, SMALL_OBJECT_MAX, open).await {
            Err(error) if error.is_lost() => return Err(GatewayError::invalid("the stores have no such manifest")),
            read => read?,
        };
        let checked = Box::pin(self.check_point(expected, &name, object)).await?;
        let mut harmed = Vec::new();
        if let Some((parent, hash)) = expected.parent.filter(|_| !made.harmed.is_empty()) {
            let read = read_logged(self.vault(), expected.item, parent, &hash).await;
            harmed.extend(
                read.is_err_and(|error| error.is_lost())
                    .then(|| Bytes::copy_from_slice(&parent.0)),
            );
        }
        // It names no index slots, because the gateway has checked each hint against the stores.
        *made = v1::PointMade {
            point: made.point.clone(),
            manifest: made.manifest.clone(),
            time: checked.manifest.time.clone(),
            consistency: checked.manifest.consistency.word().to_owned(),
            findings_seen: made.findings_seen,
            harmed,
            ..Default::default()
        };
        Ok(checked)
    }
}
