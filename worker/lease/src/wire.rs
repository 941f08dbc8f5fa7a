//! Converts between the port's types and the messages of `agent.proto`. Checks everything that arrives, once.

pub mod detached;
pub mod machine;
pub mod store;
pub mod sweep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tresor_proto::damage::Damage;
use tresor_proto::v1::{self, lease::Work as WorkMessage};
use tresor_storage::catalogue::{HELD_MAX, HIDDEN_MAX, STATE_MAX, SoftDeletion};
use tresor_storage::ids::ClusterId;
use tresor_storage::keys::{Key, ManagedSecret, PassphraseCost};
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::lock::LockPolicy;
use tresor_worker_pipeline::control::POINTS_MAX;
use tresor_worker_pipeline::limits::{LimitsUpdate, ShareGrants, ShareReport};

use super::failure::Failure;
use super::port::{
    AdoptedPoint, BackupWork, CallError, CatalogueContent, Completion, FirstSlot, HeartbeatReply, IndexVaults, Lease,
    LeaseId, LeaseProgress, LeaseVault, Life, LoggedPoint, Offer, Outcome, PeerLease, PointMade, Registered,
    RestoreWork, StoreSpace, VerifyWork, WatchUpdate, Work,
};
use crate::slot_map::SlotMap;
use tresor_storage::throttle::Rates;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;

/// Plausible range for a lease's term and for the heartbeat interval.
const LEASES: std::ops::RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
const VAULTS_MAX: usize = 1 << 16;
const DISKS_MAX: usize = 1024;
/// VMs per job.
const MACHINES_MAX: usize = 1024;

fn unreadable(why: impl Into<String>) -> CallError {
    CallError::Unreadable(why.into())
}

pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn array<const N: usize>(what: &str, bytes: &[u8]) -> Result<[u8; N], String> {
    bytes
        .try_into()
        .map_err(|_| format!("{what} has {} bytes, not {N}", bytes.len()))
}

/// Returns `None` for empty input.
fn some_array<const N: usize>(what: &str, bytes: &[u8]) -> Result<Option<[u8; N]>, String> {
    let some = (!bytes.is_empty()).then(|| array(what, bytes));
    some.transpose()
}

fn none_if_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

pub fn some_id(id: LeaseId) -> Option<v1::LeaseId> {
    Some(v1::LeaseId {
        job: id.job.0,
        epoch: id.epoch.0,
    })
}

pub fn id_of(message: Option<v1::LeaseId>) -> Option<LeaseId> {
    message.map(|id| LeaseId {
        job: JobId(id.job),
        epoch: Epoch(id.epoch),
    })
}

pub(crate) fn watch_update(message: v1::WatchUpdate) -> Result<WatchUpdate, CallError> {
    let slots = message.slots.map(SlotMap::read).transpose();
    Ok(WatchUpdate {
        slots: slots.map_err(|error| unreadable(error.to_string()))?,
        vaults: message.vaults,
        limited: message.removed.is_some().then_some(message.limited),
        removed: message.removed.map(|removed| removed.workers).unwrap_or_default(),
        limits: message.limits.map(limits),
    })
}

pub fn index_vaults(message: v1::IndexVaultsResponse) -> Result<IndexVaults, CallError> {
    let count = message.vaults.len().max(message.beyond.len());
    if count > VAULTS_MAX {
        return Err(unreadable(format!("{count} vaults")));
    }
    let vaults = message.vaults.into_iter().map(lease_vault).collect::<Result<_, _>>();
    let beyond = message.beyond.iter().map(|id| array("vault id", id).map(VaultId));
    Ok(IndexVaults {
        vaults: vaults.map_err(unreadable)?,
        beyond: beyond.collect::<Result<_, _>>().map_err(unreadable)?,
    })
}

pub(crate) fn lease_of(life: Life, lease: LeaseId, holder: WorkerId) -> v1::LeaseOfRequest {
    v1::LeaseOfRequest {
        life: life.0.to_vec().into(),
        lease: some_id(lease),
        worker: holder.0,
        lists: true,
        copies: true,
        key_loans: true,
    }
}

pub(crate) fn others_lease(message: v1::LeaseOfResponse) -> Result<PeerLease, CallError> {
    Ok(PeerLease {
        session: SessionId(message.session),
        start_epoch: message.start_epoch,
        vault: VaultId(array("vault id", &message.vault).map_err(unreadable)?),
        claim: ListedClaim {
            number: message.claim,
            cluster: ClusterId(message.cluster),
        },
        work: message.work.map(backup_work).transpose().map_err(unreadable)?,
        stores: store::vault_stores(message.stores).map_err(unreadable)?,
    })
}

pub fn registered(message: v1::RegisterResponse) -> Result<Registered, CallError> {
    let registered = Registered {
        name: message.name,
        lease: Duration::from_millis(message.lease_ms.into()),
        beat: Duration::from_millis(message.beat_ms.into()),
    };
    if LEASES.contains(&registered.lease) && LEASES.contains(&registered.beat) && registered.beat < registered.lease {
        return Ok(registered);
    }
    Err(unreadable(format!(
        "leases of {} ms and beats every {} ms",
        message.lease_ms, message.beat_ms
    )))
}

pub fn next_lease(life: Life, free: u32, wait: Duration, files: bool) -> v1::NextLeaseRequest {
    v1::NextLeaseRequest {
        life: life.0.to_vec().into(),
        free,
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        looks: true,
        lists: true,
        copies: true,
        key_loans: true,
        plans: true,
        diffs: true,
        files,
    }
}

pub fn report_look(
    life: Life,
    look: u64,
    asks: Option<&Failure>,
    plan: Option<v1::RestorePlan>,
) -> v1::ReportLookRequest {
    v1::ReportLookRequest {
        life: life.0.to_vec().into(),
        id: look,
        message: asks.map(|asks| asks.message.clone()).unwrap_or_default(),
        hint: asks.map(|asks| asks.hint.clone()).unwrap_or_default(),
        plan,
        ..Default::default()
    }
}

/// Decodes the reply to a poll for work. An unreadable lease is an offer too, so that its job can go elsewhere. Fails if a lease has no id.
pub fn offer(message: v1::NextLeaseResponse) -> Result<Option<Offer>, CallError> {
    let Some(message) = message.lease else {
        return Ok(message.look.map(|mut look| {
            look.disks.truncate(DISKS_MAX);
            Offer::Look(Box::new(look))
        }));
    };
    let id = id_of(message.id).ok_or_else(|| unreadable("a lease without an id"))?;
    Ok(Some(match lease(id, message) {
        Ok(lease) => Offer::Lease(Box::new(lease)),
        Err(failure) => Offer::Unreadable { id, failure },
    }))
}

#[expect(clippy::result_large_err, reason = "a lease is larger still")]
fn lease(id: LeaseId, message: v1::Lease) -> Result<Lease, Failure> {
    let malformed = |why: String| Failure::new(Kind::Invalid, format!("this worker cannot use the lease: {why}"), "");
    let vault = message
        .vault
        .ok_or_else(|| malformed(String::from("it names no vault")))?;
    let vault = lease_vault(vault).map_err(malformed)?;
    let term = Duration::from_millis(message.lease_ms.into());
    if !LEASES.contains(&term) {
        return Err(malformed(format!("it lasts {} ms", message.lease_ms)));
    }
    let Some(work) = message.work else {
        // A later version has more kinds of work. Another worker may know this one.
        return Err(Failure::new(
            Kind::Unsupported,
            "the job is of a kind that this worker does not know",
            "update tresor on this worker",
        ));
    };
    Ok(Lease {
        id,
        session: SessionId(message.session),
        start_epoch: message.start_epoch,
        attempt: message.attempt,
        term,
        vault,
        source: message
            .source
            .map(lease_vault)
            .transpose()
            .map_err(malformed)?
            .map(Box::new),
        findings: message.findings,
        work: work_of(work).map_err(malformed)?,
        // Treat a value that makes no sense as missing.
        trace: message.traceparent.parse().ok(),
        limit: message.limit.as_ref().map(rates),
    })
}

/// Decodes the vault of a lease. The error names the malformed field.
pub fn lease_vault(message: v1::LeaseVault) -> Result<LeaseVault, String> {
    let lists = sweep::lists(&message);
    let claimed = message.claim != 0;
    if claimed && message.header.is_empty() {
        return Err(String::from("the vault is claimed, and its header is not known"));
    }
    Ok(LeaseVault {
        id: VaultId(array("vault id", &message.id)?),
        name: message.name,
        url: message.url,
        region: message.region,
        profile: message.profile,
        key: Key::from_bytes(array("key", &message.key)?),
        keys: crate::port::LeaseKeys {
            own: message
                .own_keys
                .iter()
                .map(|key| array("key", key).map(Key::from_bytes))
                .collect::<Result<_, _>>()?,
            loan: message.loan_ms.map(Duration::from_millis),
            generation: message.key_generation,
        },
        claim: claimed.then_some(ListedClaim {
            number: message.claim,
            cluster: ClusterId(message.cluster),
        }),
        header: some_array("header hash", &message.header)?,
        // The worker would rely on damaged data if it ignored this list. So the job must go to another worker.
        damage: Arc::new(Damage::from_bytes(&message.damage).map_err(|error| format!("known damage {error}"))?),
        evicted: Damage::from_bytes(&message.evicted).map_err(|error| format!("evicted packs {error}"))?,
        lists,
        stores: store::vault_stores(message.stores)?,
        storage_classes: store::storage_classes(message.storage_classes),
        integrity: message.integrity.map(Box::new),
        gateways: message.gateways.map(Box::new),
        locks: message
            .locks
            .into_iter()
            .map(|(url, lock)| {
                (
                    url,
                    LockPolicy {
                        period: lock.period_seconds,
                        is_governance: lock.governance,
                    },
                )
            })
            .collect(),
    })
}

fn work_of(message: WorkMessage) -> Result<Work, String> {
    Ok(match message {
        WorkMessage::Backup(work) | WorkMessage::Machines(work) => Work::Backup(backup_work(work)?),
        // The released struct of a restore has no room for these options.
        WorkMessage::Restore(work) | WorkMessage::RestoreMachine(work)
            if work.allow_backing || work.rollback.is_some() =>
        {
            Work::Plain(WorkMessage::Restore(work))
        }
        WorkMessage::Restore(work) | WorkMessage::RestoreMachine(work) => Work::Restore(restore_work(work)?),
        WorkMessage::StartMachine(work) => Work::Start(restore_work(work)?),
        WorkMessage::Serve(work) => Work::Serve(detached::serve_work(work)?),
        WorkMessage::Files(work) => Work::Files(detached::files_work(&work)?),
        WorkMessage::Verify(work) => Work::Verify(VerifyWork {
            point: some_array("point id", &work.point)?.map(PointId),
            expected: some_array("item id", &work.item)?
                .map(ItemId)
                .zip(some_array("manifest hash", &work.manifest)?),
            level: work.level,
        }),
        WorkMessage::Claim(work) => Work::Claim {
            make: work.make.then(|| first_slot(&work)).transpose()?,
            term: work.term,
        },
        WorkMessage::Sweep(work) => Work::Sweep(sweep::sweep_work(work)?),
        WorkMessage::Store(work) => Work::Store(store::store_work(&work)?),
        other => Work::Plain(other),
    })
}

pub fn restore_work(work: v1::RestoreWork) -> Result<RestoreWork, String> {
    Ok(RestoreWork {
        point: PointId(array("point id", &work.point)?),
        item: ItemId(array("item id", &work.item)?),
        manifest: array("manifest hash", &work.manifest)?,
        disk: work.disk,
        path: work.path,
        format: work.format,
        overwrite: work.overwrite,
        in_place: work.in_place,
        decrypt: work.decrypt,
        allow_damage: work.allow_damage,
        is_repeated: work.is_repeated,
        excluded_disks: DiskPattern::parse_known(&work.exclude_disks),
        origin: work.origin.unwrap_or_default(),
        machine: work.machine.map(machine::machine_target),
    })
}

pub fn managed_secret(message: &v1::ManagedSecret) -> ManagedSecret {
    ManagedSecret {
        label: message.key_manager.clone(),
        wrapped: message.wrapped.clone(),
    }
}

/// The salt and the cost of a passphrase.
pub fn stretching(slot: &v1::PassphraseSlot) -> Result<([u8; 16], PassphraseCost), String> {
    let cost = PassphraseCost {
        memory_kib: slot.memory_kib,
        passes: slot.passes,
        lanes: slot.lanes,
    };
    Ok((array("salt of the passphrase", &slot.salt)?, cost))
}

fn first_slot(work: &v1::ClaimWork) -> Result<FirstSlot, String> {
    Ok(
        match (&work.managed, work.passphrase.as_ref().map(stretching).transpose()?) {
            (Some(managed), _) => FirstSlot::Managed(managed_secret(managed)),
            (_, Some((salt, cost))) => FirstSlot::Passphrase { salt, cost },
            _ if work.of_home => FirstSlot::Home,
            _ => FirstSlot::Cluster,
        },
    )
}

#[doc(hidden)]
pub fn backup_work(work: v1::BackupWork) -> Result<BackupWork, String> {
    if work.together.len() > MACHINES_MAX || work.together.iter().any(|other| !other.together.is_empty()) {
        return Err(String::from("its group of VMs makes no sense"));
    }
    if work.disks.len() > DISKS_MAX {
        return Err(format!(
            "{} disks are too many; the most is {DISKS_MAX}",
            work.disks.len()
        ));
    }
    Ok(BackupWork {
        item: ItemId(array("item id", &work.item)?),
        item_name: work.item_name,
        disks: work.disks,
        parent: match work.parent.is_empty() {
            true => None,
            false => Some((
                PointId(array("parent's id", &work.parent)?),
                array("hash of the parent's manifest", &work.parent_manifest)?,
            )),
        },
        parent_harmed: work.parent_harmed,
        keep_until: none_if_empty(work.keep_until),
        allow_live: work.allow_live,
        allow_backing: work.allow_backing,
        helpers: work.helpers,
        lineage: work.lineage.unwrap_or_default().into(),
        machine: work.machine.map(machine::machine_work).transpose()?,
        // Group members have no nested groups, so the recursion ends.
        together: work.together.into_iter().map(backup_work).collect::<Result<_, _>>()?,
    })
}

pub fn beat(
    life: Life,
    wall_ms: i64,
    leases: Vec<LeaseProgress>,
    shares: BTreeMap<String, ShareReport>,
    rooms: Vec<StoreSpace>,
) -> v1::BeatRequest {
    let progress = |lease: LeaseProgress| v1::LeaseProgress {
        id: some_id(lease.id),
        stage: lease.stage.to_owned(),
        bytes_done: lease.bytes_done,
        bytes_total: lease.bytes_total,
        bytes_stored: lease.bytes_stored,
        served: lease.served,
        retried_error: lease.retried_error,
    };
    v1::BeatRequest {
        connections: 0,
        host_ids: Some(crate::host_ids::of_this_host()),
        life: life.0.to_vec().into(),
        wall_ms,
        leases: leases.into_iter().map(progress).collect(),
        shares: shares
            .into_iter()
            .map(|(of, said)| v1::Share {
                of,
                millionths: said.share,
                uses: said.uses,
            })
            .collect(),
        lists: true,
        copies: true,
        key_loans: true,
        protocol_level: tresor_proto::protocol_level::CURRENT,
        rooms: rooms
            .into_iter()
            .map(|room| v1::StoreRoom {
                url: room.url,
                free: room.free,
                total: room.size,
            })
            .collect(),
        apart: Vec::new(),
        unfinished: Vec::new(),
        checks_claims: true,
    }
}

pub(crate) fn beat_answer(message: v1::BeatResponse) -> HeartbeatReply {
    let ids = |ids: Vec<v1::LeaseId>| ids.into_iter().filter_map(|id| id_of(Some(id))).collect();
    HeartbeatReply {
        held: ids(message.held),
        cancelled: ids(message.cancelled),
        drained: message.drained,
        limits: ShareGrants {
            shares: message
                .shares
                .into_iter()
                .map(|share| (share.of, share.millionths))
                .collect(),
            is_pending: message.shares_pending,
        },
        ended: message.ended.into_iter().map(JobId).collect(),
        unknown: message.unknown.into_iter().map(JobId).collect(),
        claim_checks: message.claim_checks,
        yields: id_of(message.yields),
        key_loans: message
            .key_loans
            .iter()
            .filter_map(|(vault, ms)| Some((vault.parse().ok()?, Duration::from_millis(*ms))))
            .collect(),
    }
}

fn rates(limit: &v1::Limit) -> Rates {
    Rates {
        upload: limit.upload,
        download: limit.download,
        // `Rates` counts thousandths of a request.
        requests: limit.requests.map(|requests| u64::from(requests) * 1000),
        concurrency: limit.concurrency,
    }
}

fn limits(message: v1::Limits) -> LimitsUpdate {
    LimitsUpdate {
        rates: message
            .limits
            .into_iter()
            .map(|limit| {
                let rates = rates(&limit);
                (limit.of, rates)
            })
            .collect(),
        jobs: message.jobs,
        lease: Epoch(message.lease),
    }
}

pub fn complete(completion: &Completion) -> v1::CompleteRequest {
    use v1::complete_request::Outcome as Message;
    let ids = |points: &[PointId]| points.iter().map(|point| point.0.to_vec().into()).collect();
    let claim = |claimed: &crate::port::Claimed| v1::Claimed {
        n: claimed.claim.number,
        cluster: claimed.claim.cluster.0,
        header: claimed.header.to_vec().into(),
        points_unreadable: claimed.points_unreadable,
        damage: claimed.damage.to_bytes().into(),
        list: claimed.list.map(sweep::list_name),
        stores: store::named(&claimed.stores),
    };
    let outcome = match &completion.outcome {
        Outcome::Point(made) => Message::Point(point_made(made)),
        Outcome::Findings(findings) => Message::Findings(v1::Findings {
            harmed: ids(&findings.harmed),
            count: findings.count,
            what: findings.what.clone(),
            damage: findings.damage.to_bytes().into(),
            damage_is_all: findings.damage_is_all,
            reading: findings.reading.as_deref().cloned(),
        }),
        Outcome::Claimed(claimed) => Message::Claimed(claim(claimed)),
        Outcome::Site(report, claimed) => Message::Site(v1::SiteReport {
            claimed: claimed.as_ref().map(claim),
            ..*report.clone()
        }),
        Outcome::Slots(listing) => Message::Slots(listing.clone()),
        Outcome::Batch(result) => Message::Batch(result.clone()),
        Outcome::Nothing => Message::Nothing(v1::Nothing {}),
        Outcome::Machines(done) => Message::Machines(machine::machines_made(done)),
        Outcome::Swept(swept) => Message::Swept(sweep::swept(swept)),
        Outcome::Copied(copied) => Message::Copied(store::copied(copied)),
    };
    v1::CompleteRequest {
        id: some_id(completion.id),
        session: completion.session.0,
        counts: Some(completion.counts.into()),
        outcome: Some(outcome),
        report: completion.report.clone(),
        placed: completion.placed.as_ref().map(store::placed),
        source: 0,
    }
}

fn point_made(made: &PointMade) -> v1::PointMade {
    v1::PointMade {
        point: made.point.0.to_vec().into(),
        time: made.time.clone(),
        manifest: made.manifest.to_vec().into(),
        consistency: made.consistency.word().to_owned(),
        // No slots: this worker used its own index, whose answers are as durable as the packs.
        slots: match made.index.slots.is_empty() {
            true => Default::default(),
            false => made.index.slots.to_bytes().to_vec().into(),
        },
        slot_map: made.index.version,
        slots_missing: match made.index.missing.is_empty() {
            true => Default::default(),
            false => made.index.missing.to_bytes().to_vec().into(),
        },
        findings_seen: made.findings_seen,
        harmed: made.harmed.iter().map(|point| point.0.to_vec().into()).collect(),
    }
}

pub fn fail(id: LeaseId, failure: &Failure) -> v1::FailRequest {
    v1::FailRequest {
        bytes_done: failure.bytes_done,
        bytes_total: failure.bytes_total,
        bytes_stored: failure.bytes_stored,
        id: some_id(id),
        kind: v1::FailRequest::word_of(failure.kind).to_owned(),
        message: failure.message.clone(),
        hint: failure.hint.clone(),
        report: Some(v1::Report {
            of_machine: failure.of_machine,
            missed_stores: failure.missed_stores.iter().copied().map(u32::from).collect(),
            counts: Some(v1::Counts::from(Counts {
                requests: failure.requests,
                ..Counts::default()
            })),
            ..Default::default()
        }),
    }
}

/// Reassembles a catalogue from its pieces.
#[derive(Debug)]
pub struct Catalogue {
    content: CatalogueContent,
    state: Vec<u8>,
    state_max: usize,
}

impl Default for Catalogue {
    fn default() -> Self {
        Self {
            content: CatalogueContent::default(),
            state: Vec::new(),
            state_max: STATE_MAX,
        }
    }
}

impl Catalogue {
    pub fn add(&mut self, piece: v1::CataloguePiece) -> Result<(), CallError> {
        if !piece.written_at.is_empty() {
            self.content.written_at = piece.written_at;
        }
        if !piece.site_record.is_empty() {
            (self.content.site_record, self.content.term) = (piece.site_record, piece.term);
        }
        add_hidden(&mut self.content.hidden, piece.hidden).map_err(unreadable)?;
        add_hidden(&mut self.content.overflow.hidden, piece.more_hidden).map_err(unreadable)?;
        if !piece.damage.is_empty() {
            let damage =
                Damage::from_bytes(&piece.damage).map_err(|error| unreadable(format!("known damage {error}")))?;
            self.content.damage = damage;
        }
        add_held(&mut self.content.held, piece.held).map_err(unreadable)?;
        add_held(&mut self.content.overflow.held, piece.more_held).map_err(unreadable)?;
        if let Some(list) = &piece.list {
            self.content.list = Some(sweep::list_id(list));
        }
        self.content.stores.extend(store::to_be_named(piece.stores));
        self.content.protections.extend(piece.protections);
        for undated in &piece.undated {
            self.content.undated.push(logged_point(undated)?);
        }
        let are_too_many = self.content.hidden.len() > HIDDEN_MAX
            || self.content.held.len() > HELD_MAX
            || self.content.overflow.hidden.len().max(self.content.overflow.held.len()) > POINTS_MAX
            || self.content.undated.len() > POINTS_MAX;
        if are_too_many || self.state.len() + piece.state.len() > self.state_max {
            return Err(unreadable("the catalogue is larger than one can be"));
        }
        self.state.extend_from_slice(&piece.state);
        Ok(())
    }

    pub fn finish(self) -> CatalogueContent {
        CatalogueContent {
            state: self.state.into(),
            ..self.content
        }
    }
}

fn add_hidden(all: &mut BTreeMap<PointId, SoftDeletion>, messages: Vec<v1::CatalogueHidden>) -> Result<(), String> {
    for hidden in messages {
        let (item, removed_at) = (ItemId(array("item id", &hidden.item)?), hidden.hidden_at);
        all.insert(
            PointId(array("point id", &hidden.point)?),
            SoftDeletion { item, removed_at },
        );
    }
    Ok(())
}

fn add_held(all: &mut BTreeMap<PointId, String>, messages: Vec<v1::CatalogueHeld>) -> Result<(), String> {
    for held in messages {
        all.insert(PointId(array("point id", &held.point)?), held.reason);
    }
    Ok(())
}

pub(crate) fn logged_point(message: &v1::AgentPoint) -> Result<LoggedPoint, CallError> {
    let read = || {
        Ok::<_, String>(LoggedPoint {
            point: PointId(array("point id", &message.point)?),
            item: ItemId(array("item id", &message.item)?),
            manifest: match message.given_up {
                true => [0; 32],
                false => array("manifest hash", &message.manifest)?,
            },
            hidden_at: none_if_empty(message.hidden_at.clone()),
            given_up: message.given_up.then_some(message.forgotten),
        })
    };
    read().map_err(unreadable)
}

pub fn adopt_points(id: LeaseId, points: &[AdoptedPoint]) -> v1::AdoptPointsRequest {
    let adopted = |point: &AdoptedPoint| v1::AdoptedPoint {
        point: point.point.0.to_vec().into(),
        item: point.item.0.to_vec().into(),
        item_name: point.item_name.clone(),
        time: point.time.clone(),
        keep_until: point.keep_until.clone().unwrap_or_default(),
        manifest: point.manifest.to_vec().into(),
        consistency: point.consistency.word().to_owned(),
        hidden_at: point.hidden_at.clone().unwrap_or_default(),
        held: point.held.clone().unwrap_or_default(),
        lineage: tresor_proto::site::lineage_message(point.lineage),
        session: point.session.map_or(0, |session| session.0),
    };
    v1::AdoptPointsRequest {
        id: some_id(id),
        points: points.iter().map(adopted).collect(),
        ..Default::default()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn message() -> v1::Lease {
        v1::Lease {
            source: None,
            id: Some(v1::LeaseId { job: 3, epoch: 9 }),
            session: 9,
            start_epoch: 0,
            attempt: 1,
            lease_ms: 30_000,
            vault: Some(v1::LeaseVault {
                id: vec![1; 16].into(),
                name: String::from("main"),
                url: String::from("file:///v"),
                region: String::new(),
                profile: String::new(),
                key: vec![2; 32].into(),
                claim: 1,
                cluster: 7,
                header: vec![3; 32].into(),
                ..Default::default()
            }),
            findings: 0,

            limit: Some(v1::Limit {
                of: String::from("job 3"),
                upload: Some(5000),
                requests: Some(2),
                ..Default::default()
            }),
            traceparent: String::from("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
            work: Some(WorkMessage::Backup(v1::BackupWork {
                item: vec![4; 16].into(),
                item_name: String::from("web"),
                disks: vec![v1::Disk {
                    name: String::from("vda"),
                    path: String::from("/vm/web.img"),
                    format: String::new(),
                }],
                ..Default::default()
            })),
        }
    }

    fn read(message: v1::Lease) -> Offer {
        let answer = v1::NextLeaseResponse {
            lease: Some(message),
            look: None,
            connections: None,
        };
        offer(answer).unwrap().unwrap()
    }

    #[test]
    fn a_lease_is_read_and_its_key_is_never_shown() {
        let Offer::Lease(lease) = read(message()) else {
            panic!("it can be read")
        };
        assert_eq!((lease.id.job, lease.id.epoch), (JobId(3), Epoch(9)));
        let limit = lease.limit.unwrap();
        assert_eq!(
            (limit.upload, limit.requests, limit.download),
            (Some(5000), Some(2000), None)
        );
        assert_eq!(
            lease.vault.claim.unwrap().object_name(),
            "cluster/0000000000000001-0000000000000007"
        );
        assert!(matches!(&lease.work, Work::Backup(work) if work.parent.is_none() && work.disks.len() == 1));
        let shown = format!("{lease:?}");
        assert!(shown.contains("Key(…)") && !shown.contains("2, 2, 2"), "{shown}");
        assert!(offer(v1::NextLeaseResponse::default()).unwrap().is_none());
    }

    #[test]
    fn a_lease_that_cannot_be_read_is_named_so_that_its_job_goes_elsewhere() {
        type Edit = fn(&mut v1::Lease);
        let edits: [(&str, Edit); 7] = [
            ("unsupported", |m| m.work = None),
            ("invalid", |m| m.vault = None),
            ("invalid", |m| m.lease_ms = 0),
            ("invalid", |m| m.vault.as_mut().unwrap().key = vec![1; 31].into()),
            ("invalid", |m| m.vault.as_mut().unwrap().header.clear()),
            ("invalid", |m| m.vault.as_mut().unwrap().id.clear()),
            ("invalid", |m| {
                m.work = Some(WorkMessage::Restore(v1::RestoreWork::default()));
            }),
        ];
        for (kind, edit) in edits {
            let mut changed = message();
            edit(&mut changed);
            let Offer::Unreadable { id, failure } = read(changed) else {
                panic!("it cannot be read")
            };
            assert_eq!((id.job, failure.kind.word()), (JobId(3), kind), "{failure}");
        }
        let nameless = v1::NextLeaseResponse {
            lease: Some(v1::Lease { id: None, ..message() }),
            look: None,
            connections: None,
        };
        assert!(offer(nameless).is_err());
    }

    #[test]
    fn terms_that_make_no_sense_are_refused() {
        for (lease_ms, beat_ms, right) in [
            (30_000, 10_000, true),
            (0, 0, false),
            (10_000, 10_000, false),
            (30_000, 1, false),
        ] {
            let message = v1::RegisterResponse {
                name: String::from("a"),
                lease_ms,
                beat_ms,
                ..Default::default()
            };
            assert_eq!(registered(message).is_ok(), right, "{lease_ms} {beat_ms}");
        }
    }

    #[test]
    fn pieces_of_a_catalogue_become_one_and_too_many_are_refused() {
        let hidden = |byte: u8| v1::CatalogueHidden {
            point: vec![byte; 16].into(),
            item: vec![9; 16].into(),
            hidden_at: String::from("2026-01-01T00:00:00Z"),
        };
        let mut catalogue = Catalogue::default();
        let first = v1::CataloguePiece {
            hidden: vec![hidden(1), hidden(2)],
            written_at: String::from("2026-01-02T00:00:00Z"),
            ..Default::default()
        };
        catalogue.add(first).unwrap();
        for part in [&b"ab"[..], b"", b"c"] {
            let piece = v1::CataloguePiece {
                state: part.to_vec().into(),
                ..Default::default()
            };
            catalogue.add(piece).unwrap();
        }
        let content = catalogue.finish();
        assert_eq!((content.hidden.len(), &content.state[..]), (2, &b"abc"[..]));
        assert_eq!(content.written_at, "2026-01-02T00:00:00Z");

        let mut endless = Catalogue {
            state_max: 9,
            ..Catalogue::default()
        };
        let piece = v1::CataloguePiece {
            state: vec![0; 4].into(),
            ..Default::default()
        };
        assert!(endless.add(piece.clone()).is_ok() && endless.add(piece.clone()).is_ok());
        assert!(endless.add(piece).is_err());
        let short = v1::CatalogueHidden {
            point: vec![1; 15].into(),
            ..hidden(1)
        };
        let piece = v1::CataloguePiece {
            hidden: vec![short],
            ..Default::default()
        };
        assert!(Catalogue::default().add(piece).is_err());
    }
}
