//! What the coordinators allow a source worker under one lease. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use tresor_proto::gateway::{CLOCK_SKEW_MAX_MS, point_id};
use tresor_proto::v1;
use tresor_storage::index::IndexSession;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::values::TrafficTask;

use super::error::{GatewayError, Served};
use crate::agent::port::LeaseVault;
use crate::agent::wire::lease_vault;

pub(super) struct Grant {
    pub(super) vault: LeaseVault,
    /// The BLAKE3 of each manifest that the source worker may read.
    pub(super) readable: BTreeMap<(ItemId, PointId), [u8; 32]>,
    writing: Option<WriteGrant>,
    pub(super) task: TrafficTask,
    pub(super) surveyed_stores: Vec<String>,
}

pub(super) struct WriteGrant {
    pub(super) claim: ListedClaim,
    pub(super) session: IndexSession,
    pub(super) points: Vec<ExpectedPoint>,
    /// The coordinator's time, in Unix milliseconds.
    pub(super) now_ms: i64,
    pub(super) quota: Option<u64>,
}

/// What the manifest of a new point must say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExpectedPoint {
    pub(super) item: ItemId,
    pub(super) point: PointId,
    item_name: String,
    /// The only point from which it may inherit, with the BLAKE3 of its manifest.
    pub(super) parent: Option<(PointId, [u8; 32])>,
    keep_until: Option<String>,
    lineage: Lineage,
    /// When the attempt began, in Unix milliseconds.
    since_ms: i64,
}

impl Grant {
    pub(super) fn read(message: v1::SourceGrantResponse) -> Served<Self> {
        let unreadable = |why: String| GatewayError::new(Kind::Unsupported, format!("it cannot read the grant: {why}"));
        let vault = lease_vault(message.vault.unwrap_or_default()).map_err(unreadable)?;
        let readable = message.readable.iter().filter_map(|point| {
            let name = (
                ItemId::from_slice(&point.item).ok()?,
                PointId::from_slice(&point.point).ok()?,
            );
            Some((name, point.manifest[..].try_into().ok()?))
        });
        let writing = message.session.zip(vault.claim).map(|(granted, claim)| {
            let session = IndexSession {
                cluster: claim.cluster,
                session: SessionId(granted.session),
                start_epoch: granted.start_epoch,
            };
            let points = granted.points.into_iter();
            WriteGrant {
                claim,
                session,
                points: points.filter_map(|point| ExpectedPoint::read(point, session)).collect(),
                now_ms: granted.now_ms,
                quota: granted.quota,
            }
        });
        Ok(Self {
            readable: readable.collect(),
            vault,
            writing,
            task: TrafficTask::of(&message.task).unwrap_or(TrafficTask::Other),
            surveyed_stores: message.surveyed_stores,
        })
    }

    pub(super) fn writing(&self) -> Served<&WriteGrant> {
        let writing = self.writing.as_ref();
        writing.ok_or_else(|| GatewayError::denied("the lease allows no writes"))
    }

    /// Whether a vault that was opened for `earlier` still has the right stores and keys.
    pub(super) fn opens_as(&self, earlier: &Self) -> bool {
        let view = |vault: &LeaseVault| {
            let stores = Vec::from_iter(
                vault
                    .stores
                    .iter()
                    .map(|store| (store.number, store.url.clone(), store.since)),
            );
            (
                vault.url.clone(),
                stores,
                vault.claim,
                vault.keys.generation,
                vault.locks.clone(),
            )
        };
        view(&self.vault) == view(&earlier.vault)
    }
}

impl WriteGrant {
    pub(super) fn expected(&self, point: PointId) -> Served<&ExpectedPoint> {
        let expected = self.points.iter().find(|expected| expected.point == point);
        expected.ok_or_else(|| GatewayError::denied("the lease has no such point"))
    }
}

impl ExpectedPoint {
    fn read(message: v1::ExpectedPoint, session: IndexSession) -> Option<Self> {
        let item = ItemId::from_slice(&message.item).ok()?;
        let parent = PointId::from_slice(&message.parent).ok();
        Some(Self {
            item,
            point: point_id(session.cluster.0, session.session, item),
            item_name: message.item_name,
            parent: parent.zip(message.parent_manifest[..].try_into().ok()),
            keep_until: tresor_proto::some(message.keep_until),
            lineage: message.lineage.map(Lineage::from).unwrap_or_default(),
            since_ms: message.since_ms,
        })
    }

    /// ◆ Checks what a manifest says of itself. After a take-over, only the manifests order the points and decide their retention.
    /// A point from the future or of a later term would make all later ones expire.
    pub(super) fn check(&self, manifest: &Manifest, now_ms: i64) -> Served<()> {
        let times = self.since_ms - CLOCK_SKEW_MAX_MS..=now_ms + CLOCK_SKEW_MAX_MS;
        let time = manifest.time.parse().map(Timestamp::as_millisecond);
        let order = |lineage: Lineage| (lineage.term, lineage.is_short);
        let why = if (manifest.item, manifest.point, &manifest.item_name) != (self.item, self.point, &self.item_name) {
            "it names another item than the lease"
        } else if manifest.parent.is_some() && manifest.parent != self.parent.map(|(parent, _)| parent) {
            "it names another parent than the lease"
        } else if order(manifest.lineage) != order(self.lineage) {
            "it has another term than the lease"
        } else if manifest.keep_until != self.keep_until {
            "it has another retention than the lease"
        } else if !time.is_ok_and(|time| times.contains(&time)) {
            "its time is not within the attempt; check the clock of the source worker"
        } else {
            return Ok(());
        };
        Err(GatewayError::invalid(format!("the manifest is refused, because {why}")))
    }
}
