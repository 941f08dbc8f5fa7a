//! Converts workers' messages into log commands. Every field is validated, and each error names the field and the rule.

use std::collections::BTreeMap;

use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::capacity::VaultSpace;
use tresor_coordinator_leader::presence::{JobProgress, ReportedLease};
use tresor_coordinator_leader::shares::{ReportedShare, ShareGrant, WHOLE};
use tresor_coordinator_leader::unfinished::{DISKS_MAX, PartialFile, UnfinishedDisk};
use tresor_coordinator_raft::store::ENTRY_BYTES_MAX;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{
    AdoptedPoint, Adoption, CommittedPoint, Completion, CondemnedBatch, DrillReport, Failure, FreedTotals,
    GroupBackupResult, ListName, MachinePoint, Outcome, PackListSummary, PointNote, SweepPartResult, VaultClaim,
    VerifyOutcome, WorkerCapabilities,
};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::key_slots::{ListedSlot, SlotListing};
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_view::fields::{line, path};
use tresor_proto::damage::{DAMAGE_BYTES_MAX, Damage};
use tresor_proto::drill::DrillResult;
use tresor_proto::stored_texts::Hold;
use tresor_proto::v1;
use tresor_proto::v1::complete_request::Outcome as OutcomeMessage;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId};

use super::super::refused::{Answer, Refused};
use super::stores;

/// Maximum length of a name, version, stage or label, in bytes.
const TEXT_BYTES_MAX: usize = 255;
const LABELS_MAX: usize = 64;
/// Maximum concurrent jobs per worker, which is more than any host has cores for.
const PERMITS_MAX: u32 = 1024;
/// Maximum number and length of a worker's store prefixes.
const STORES_MAX: usize = 64;
const STORE_BYTES_MAX: usize = 2048;
/// Maximum length of a stored failure text, in characters. An attempt must fit in one row.
const FAILURE_CHARS_MAX: usize = 1000;
/// Maximum damaged points in one completion. A message carries no more anyway.
const HARMED_MAX: usize = 100_000;
/// A worker reports at most this many damaged points per verify. A list of this length may be truncated.
const HARMED_TOLD_MAX: usize = 10_000;
/// Damaged points per log entry. The rest go into further entries.
pub(super) const HARMED_AN_ENTRY: usize = 5_000;
/// A verify's completion must fit in one entry, with its damage spans. Each number of a span takes at most one byte more than on the wire.
const _: () = assert!(HARMED_AN_ENTRY * 16 + DAMAGE_BYTES_MAX * 2 < ENTRY_BYTES_MAX / 2);
/// Maximum notes that a worker reports per point.
const NOTES_MAX: usize = 16;
/// Maximum length of an adopted item's name, in characters. Another writer chose the name, and the log sanitises it.
const ITEM_NAME_CHARS_MAX: usize = 1000;
/// Maximum length of a hold's reason, which is the log's limit.
const REASON_BYTES_MAX: usize = 255;
/// Maximum adopted points per message.
pub(super) const ADOPTED_MAX: usize = 10_000;

pub(super) fn fixed<const N: usize>(field: &'static str, bytes: &[u8]) -> Answer<[u8; N]> {
    bytes
        .try_into()
        .map_err(|_| Refused::invalid(field, format!("must have {N} bytes")))
}

pub(super) fn life(bytes: &[u8]) -> Answer<[u8; 16]> {
    let life = fixed("life", bytes)?;
    if life == [0; 16] {
        return Err(Refused::invalid("life", "must be drawn at random"));
    }
    Ok(life)
}

/// The incarnation that last used the worker's slot databases, if any.
pub(super) fn kept_life(bytes: &[u8]) -> Answer<Option<[u8; 16]>> {
    match bytes {
        [] => Ok(None),
        bytes => fixed("kept_life", bytes).map(Some),
    }
}

pub(super) fn lease_id(id: Option<&v1::LeaseId>) -> Answer<(JobId, Epoch)> {
    id.map(|id| (JobId(id.job), Epoch(id.epoch)))
        .ok_or_else(|| Refused::invalid("id", "must name the lease"))
}

/// Strips control characters from a worker's text, and truncates it.
pub(super) fn cut(text: &str) -> String {
    cut_at(text, TEXT_BYTES_MAX)
}

fn cut_at(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for c in text.chars().filter(|c| !c.is_control()) {
        if line.len() + c.len_utf8() > bytes_max {
            break;
        }
        line.push(c);
    }
    line
}

pub(super) fn facts(request: v1::RegisterRequest) -> Answer<WorkerCapabilities> {
    if request.labels.len() > LABELS_MAX {
        return Err(Refused::invalid("labels", format!("must be {LABELS_MAX} at most")));
    }
    if request.stores.len() > STORES_MAX {
        return Err(Refused::invalid("stores", format!("must be {STORES_MAX} at most")));
    }
    if request.permits > PERMITS_MAX {
        return Err(Refused::invalid("permits", format!("must be {PERMITS_MAX} at most")));
    }
    let labels = request.labels.into_iter().map(|(key, value)| {
        Ok((
            line("labels", key, TEXT_BYTES_MAX)?,
            line("labels", value, TEXT_BYTES_MAX)?,
        ))
    });
    let stores = request
        .stores
        .into_iter()
        .map(|store| line("stores", store, STORE_BYTES_MAX));
    Ok(WorkerCapabilities {
        host: line("host", request.host, TEXT_BYTES_MAX)?,
        version: line("version", request.version, TEXT_BYTES_MAX)?,
        labels: labels.collect::<Answer<BTreeMap<_, _>>>()?,
        permits: request.permits,
        stores: stores.collect::<Result<_, _>>()?,
        serves: line("serves", request.serves, TEXT_BYTES_MAX)?,
        jobs: !request.no_jobs,
        region: line("region", request.region, TEXT_BYTES_MAX)?,
    })
}

pub(super) fn said(leases: Vec<v1::LeaseProgress>) -> Answer<Vec<ReportedLease>> {
    if leases.len() > PERMITS_MAX as usize {
        return Err(Refused::invalid("leases", format!("must be {PERMITS_MAX} at most")));
    }
    let read = |lease: v1::LeaseProgress| {
        let (job, epoch) = lease_id(lease.id.as_ref())?;
        Ok(ReportedLease {
            job,
            epoch,
            progress: JobProgress {
                stage: line("stage", lease.stage, TEXT_BYTES_MAX)?,
                bytes_done: lease.bytes_done,
                bytes_total: lease.bytes_total,
                bytes_stored: lease.bytes_stored,
                served: lease.served,
                bytes_per_second: 0,
                retried_error: cut(&lease.retried_error),
            },
        })
    };
    leases.into_iter().map(read).collect()
}

fn time(field: &'static str, text: &str) -> Answer<Time> {
    text.parse::<jiff::Timestamp>()
        .map(Time::from)
        .map_err(|_| Refused::invalid(field, "must be RFC 3339"))
}

fn time_or_none(field: &'static str, text: &str) -> Answer<Option<Time>> {
    match text {
        "" => Ok(None),
        text => time(field, text).map(Some),
    }
}

fn consistency(text: &str) -> Answer<Consistency> {
    let rule = "must be crash, filesystem or application";
    Consistency::of(text).ok_or_else(|| Refused::invalid("consistency", rule))
}

pub(super) fn points(field: &'static str, ids: &[bytes::Bytes]) -> Answer<Vec<PointId>> {
    if ids.len() > HARMED_MAX {
        return Err(Refused::invalid(field, format!("must be {HARMED_MAX} at most")));
    }
    ids.iter().map(|id| fixed(field, id).map(PointId)).collect()
}

pub(super) fn damage(bytes: &[u8]) -> Answer<Damage> {
    Damage::from_bytes(bytes).map_err(|error| Refused::invalid("damage", error.to_string()))
}

/// Parses a point that is about to be committed.
fn committed(point: &v1::PointMade, counts: Counts) -> Answer<CommittedPoint> {
    Ok(CommittedPoint {
        point: PointId(fixed("point", &point.point)?),
        time: time("time", &point.time)?,
        manifest: fixed("manifest", &point.manifest)?,
        consistency: consistency(&point.consistency)?,
        slots: point.slots.to_vec(),
        slot_map: point.slot_map,
        slots_missing: point.slots_missing.to_vec(),
        findings_seen: point.findings_seen,
        counts,
    })
}

/// Parses a job's per-VM results. Also returns the points to mark as damaged after the commit.
fn machines(done: &v1::MachinesMade, counts: Counts) -> Answer<(GroupBackupResult, Vec<PointId>)> {
    let mut harmed = Vec::new();
    let mut made = Vec::with_capacity(done.made.len());
    for machine in &done.made {
        let point = machine.point.as_ref();
        let point = point.ok_or_else(|| Refused::invalid("machines.made.point", "is missing"))?;
        harmed.extend(points("harmed", &point.harmed)?);
        let notes: Vec<String> = machine.notes.iter().take(NOTES_MAX).map(|line| cut(line)).collect();
        made.push(MachinePoint {
            item: ItemId(fixed("machines.made.item", &machine.item)?),
            point: committed(point, machine.counts.unwrap_or_default().into())?,
            note: PointNote {
                less: cut(&machine.less).into(),
                moment: machine.moment,
                more: notes.join("\n").into(),
                ..PointNote::default()
            },
            read_all: machine.read_all,
            lied: machine.bitmap_lied,
        });
    }
    let failed = done.failed.iter().map(|failed| {
        let failure = failure(&v1::FailRequest {
            kind: failed.kind.clone(),
            message: failed.message.clone(),
            hint: failed.hint.clone(),
            ..v1::FailRequest::default()
        });
        Ok((ItemId(fixed("machines.failed.item", &failed.item)?), failure))
    });
    let done = GroupBackupResult {
        made,
        failed: failed.collect::<Answer<_>>()?,
        // The report's handler sets this.
        retry_at: None,
        counts,
    };
    Ok((done, harmed))
}

fn list_said(said: v1::ListSaid) -> PackListSummary {
    let struck = |struck: v1::Struck| CondemnedBatch {
        at: struck.at,
        packs: struck.packs,
        bytes: struck.bytes,
    };
    PackListSummary {
        stored: said.stored,
        needed: said.needed,
        struck: said.struck.into_iter().map(struck).collect(),
        gone: said.gone,
        moved: said.moved,
        forgotten: said.forgotten,
        has_marks: said.marks,
    }
}

fn freed(freed: &v1::Freed) -> Answer<FreedTotals> {
    Ok(FreedTotals {
        packs: freed.packs,
        bytes: freed.bytes,
        points: freed.points,
        damage: damage(&freed.damage)?,
    })
}

/// Parses a successful attempt's completion. Also returns the points to mark as damaged after the commit.
pub(super) fn completion(request: v1::CompleteRequest) -> Answer<(Completion, Vec<PointId>)> {
    let (job, epoch) = lease_id(request.id.as_ref())?;
    let counts = Counts::from(request.counts.unwrap_or_default());
    let mut harmed_after = Vec::new();
    let outcome = match request.outcome {
        Some(OutcomeMessage::Point(point)) => {
            harmed_after = points("harmed", &point.harmed)?;
            Outcome::Backup(committed(&point, counts)?)
        }
        Some(OutcomeMessage::Machines(done)) => {
            let (done, harmed) = machines(&done, counts)?;
            harmed_after = harmed;
            Outcome::Machines(done)
        }
        Some(OutcomeMessage::Findings(findings)) => {
            let mut harmed = points("harmed", &findings.harmed)?;
            // Points beyond one entry are reported right afterwards, which marks them again.
            let is_all = harmed.len() < HARMED_TOLD_MAX;
            harmed_after = harmed.split_off(harmed.len().min(HARMED_AN_ENTRY));
            let found = VerifyOutcome {
                counts,
                harmed,
                findings: findings.count,
                is_all,
                damage: damage(&findings.damage)?,
                damage_is_all: findings.damage_is_all,
            };
            match &findings.reading {
                Some(reading) => Outcome::Inspected(found, Box::new(Tagged(super::integrity::reading(reading)?))),
                None => Outcome::Examined(found),
            }
        }
        Some(OutcomeMessage::Claimed(claimed)) => claim(claimed)?,
        Some(OutcomeMessage::Site(report)) => Outcome::Site(
            Box::new(super::sites::result(&report)?),
            report.claimed.map(claim).transpose()?.map(Box::new),
        ),
        Some(OutcomeMessage::Copied(copied)) => Outcome::Copied {
            counts,
            copied: stores::copied(&copied)?,
        },
        Some(OutcomeMessage::Swept(swept)) => Outcome::Swept(SweepPartResult {
            counts,
            list: swept.list.map(list_said),
            freed: swept.freed.as_ref().map(freed).transpose()?,
        }),
        Some(OutcomeMessage::Batch(result)) => Outcome::Batch(counts, result.to_vec()),
        Some(OutcomeMessage::Slots(listing)) => Outcome::Slots(slot_listing(&listing)),
        Some(OutcomeMessage::Nothing(v1::Nothing {})) => Outcome::Done { counts },
        None => return Err(Refused::invalid("outcome", "must say what was made")),
    };
    let completion = Completion {
        job,
        epoch,
        session: SessionId(request.session),
        outcome,
    };
    Ok((completion, harmed_after))
}

fn slot_listing(listing: &v1::SlotListing) -> SlotListing {
    let slot = |slot: &v1::KeySlot| ListedSlot {
        name: cut(&slot.slot),
        kind: cut(&slot.kind),
        grant: cut(&slot.grant),
        created_at: cut(&slot.created_at),
        manager: cut(&slot.key_manager),
        secret: slot.secret_id.first_chunk().copied(),
    };
    SlotListing {
        revision: listing.revision,
        generation: listing.generation,
        slots: listing.slots.iter().map(slot).collect(),
        old_revisions: listing.old_revisions,
        is_upgraded: listing.upgraded,
    }
}

pub(super) fn drill(report: &v1::DrillReport) -> DrillReport {
    let check = |check: &v1::CheckResult| (cut(&check.check), DrillResult::of(&check.result));
    DrillReport {
        result: DrillResult::of(&report.result),
        reason: cut_at(&report.reason, 3 * TEXT_BYTES_MAX),
        checks: report.checks.iter().map(check).collect(),
        recovery_ms: report.recovery_ms,
        memory: report.memory,
        machine: cut(&report.machine),
        screenshot: cut(&report.screenshot),
        screenshot_hash: cut(&report.screenshot_hash),
    }
}

pub(super) fn failure(request: &v1::FailRequest) -> Failure {
    // Truncate and sanitise the texts, because a bad text must never lose the report.
    let clean = |text: &str| -> String {
        let plain = text.chars().map(|c| if c.is_control() { ' ' } else { c });
        plain.take(FAILURE_CHARS_MAX).collect()
    };
    Failure {
        kind: request.kind(),
        message: clean(&request.message),
        hint: clean(&request.hint),
    }
}

/// The adopted points that the catalogue lists as held, with their reasons.
pub(super) fn held(points: &[v1::AdoptedPoint]) -> Answer<Vec<(PointId, String)>> {
    let held = points.iter().filter(|point| !point.held.is_empty());
    // The site that made a failover releases its hold with the commit.
    let held = held.filter(|point| Hold::of(&point.held) != Hold::Failover);
    let read = |point: &v1::AdoptedPoint| {
        let mut reason: String = point
            .held
            .chars()
            .filter(|c| !c.is_control())
            .take(REASON_BYTES_MAX)
            .collect();
        while reason.len() > REASON_BYTES_MAX {
            reason.pop();
        }
        let reason = if reason.is_empty() {
            String::from("held")
        } else {
            reason
        };
        Ok((PointId(fixed("point", &point.point)?), reason))
    };
    held.map(read).collect()
}

/// Points found in a vault that was taken over.
pub(super) fn adopted(points: Vec<v1::AdoptedPoint>) -> Answer<Vec<AdoptedPoint>> {
    if points.len() > ADOPTED_MAX {
        return Err(Refused::invalid(
            "points",
            format!("must be {ADOPTED_MAX} at most in one call"),
        ));
    }
    let read = |point: v1::AdoptedPoint| {
        Ok(AdoptedPoint {
            point: PointId(fixed("point", &point.point)?),
            item: ItemId(fixed("item", &point.item)?),
            item_name: point.item_name.chars().take(ITEM_NAME_CHARS_MAX).collect(),
            time: time("time", &point.time)?,
            keep_until: time_or_none("keep_until", &point.keep_until)?,
            manifest: fixed("manifest", &point.manifest)?,
            consistency: consistency(&point.consistency)?,
            hidden: time_or_none("hidden_at", &point.hidden_at)?,
        })
    };
    points.into_iter().map(read).collect()
}

/// Parses a worker's shares of shared limits. Limits that no longer exist are ignored.
pub(super) fn shares(state: &State, said: &[v1::Share]) -> BTreeMap<LimitSubject, ReportedShare> {
    let said: BTreeMap<&str, &v1::Share> = said.iter().map(|share| (share.of.as_str(), share)).collect();
    let known = state.limits().iter().filter_map(|(subject, _)| {
        let share = said.get(subject.to_string().as_str())?;
        let said = ReportedShare {
            share: share.millionths.min(WHOLE),
            uses: share.uses,
        };
        Some((subject.clone(), said))
    });
    known.collect()
}

/// The capabilities that a worker reports.
pub(super) fn skills(lists: bool, copies: bool, keys: bool) -> Capabilities {
    Capabilities {
        lists,
        stores: copies,
        keys,
    }
}

/// Maps the free space that a worker reports per store to vaults. Other stores are ignored.
pub(super) fn rooms(state: &State, said: &[v1::StoreRoom]) -> Vec<(VaultId, VaultSpace)> {
    let said: BTreeMap<&str, VaultSpace> = said
        .iter()
        .map(|room| {
            let (free, total) = (room.free, room.total);
            (room.url.as_str(), VaultSpace { free, total })
        })
        .collect();
    if said.is_empty() {
        return Vec::new();
    }
    let vaults = state.vaults().iter();
    vaults
        .filter_map(|(id, vault)| Some((*id, *said.get(vault.spec.url.as_str())?)))
        .collect()
}

/// Parses a worker's unfinished disks. An invalid entry is skipped instead of failing the heartbeat, which also renews leases.
pub(super) fn unfinished(said: &[v1::UnfinishedDisk]) -> Vec<UnfinishedDisk> {
    let read = |said: &v1::UnfinishedDisk| {
        Some(UnfinishedDisk {
            // Do not truncate these: a shorter path or name would identify another disk.
            path: path("unfinished.path", &said.path).ok()?,
            format: line("unfinished.format", said.format.clone(), TEXT_BYTES_MAX).ok()?,
            disk: line("unfinished.disk", said.disk.clone(), TEXT_BYTES_MAX).ok()?,
            item: cut(&said.item),
            point: PointId::from_slice(&said.point).ok()?,
            since: time("unfinished.since", &said.since).ok()?,
        })
    };
    said.iter().take(DISKS_MAX).filter_map(read).collect()
}

/// Parses the partial files among a worker's unfinished disks.
pub(super) fn partial_files(said: &[v1::UnfinishedDisk]) -> Vec<PartialFile> {
    let read = |said: &v1::UnfinishedDisk| {
        Some(PartialFile {
            path: path("unfinished.partial_file", &said.partial_file).ok()?,
            target: path("unfinished.path", &said.path).ok()?,
            bytes: said.bytes,
        })
    };
    said.iter().take(DISKS_MAX).filter_map(read).collect()
}

/// Points that were given up and whose manifests are deleted.
pub(super) fn deleted(points: &[bytes::Bytes]) -> Answer<Vec<PointId>> {
    if points.len() > ADOPTED_MAX {
        let rule = format!("must be {ADOPTED_MAX} at most in one call");
        return Err(Refused::invalid("deleted", rule));
    }
    points.iter().map(|id| fixed("deleted", id).map(PointId)).collect()
}

pub(super) fn share((subject, given): (&LimitSubject, &ShareGrant)) -> v1::Share {
    v1::Share {
        of: subject.to_string(),
        millionths: given.share,
        uses: 0,
    }
}

fn claim(claimed: v1::Claimed) -> Answer<Outcome> {
    let claim = VaultClaim {
        n: claimed.n,
        cluster: claimed.cluster,
        header: fixed("header", &claimed.header)?,
    };
    let outcome = match (damage(&claimed.damage)?, claimed.list) {
        (damage, Some(list)) => Outcome::Adopted(Adoption {
            claim,
            damage,
            list: ListName {
                cluster: list.cluster,
                begin: list.begin,
                session: SessionId(list.session),
            },
        }),
        (damage, None) if damage.is_empty() => Outcome::Claimed(claim),
        (damage, None) => Outcome::TakenOver { claim, damage },
    };
    Ok(match stores::inherited(claimed.stores) {
        stores if stores.is_empty() => outcome,
        stores => Outcome::Inherited {
            outcome: Box::new(outcome),
            stores,
        },
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_view::RequestError;

    #[test]
    fn a_long_or_odd_text_of_a_failure_is_cleaned_and_not_refused() {
        let failure = failure(&v1::FailRequest {
            kind: String::from("retry"),
            message: format!("a\nb\0{}", "ü".repeat(5000)),
            ..v1::FailRequest::default()
        });
        assert!(failure.message.starts_with("a b "));
        assert_eq!(failure.message.chars().count(), FAILURE_CHARS_MAX);
    }

    #[test]
    fn what_does_not_fit_is_refused_by_its_field() {
        let field = |refused: Refused| match refused {
            Refused::Request(RequestError::Invalid { field, .. }) => field,
            other => panic!("{other:?}"),
        };
        assert_eq!(field(life(&[1; 15]).unwrap_err()), "life");
        assert_eq!(field(life(&[0; 16]).unwrap_err()), "life");
        assert_eq!(field(lease_id(None).unwrap_err()), "id");
        let register = |change: &dyn Fn(&mut v1::RegisterRequest)| {
            let mut request = v1::RegisterRequest::default();
            change(&mut request);
            facts(request)
        };
        assert!(register(&|_| {}).is_ok());
        assert_eq!(field(register(&|r| r.host = "x".repeat(256)).unwrap_err()), "host");
        assert_eq!(
            field(register(&|r| r.version = String::from("a\n")).unwrap_err()),
            "version"
        );
        assert_eq!(
            field(register(&|r| r.permits = PERMITS_MAX + 1).unwrap_err()),
            "permits"
        );
        assert_eq!(
            field(register(&|r| r.stores = vec![String::new(); STORES_MAX + 1]).unwrap_err()),
            "stores"
        );
        let many = |n: usize| (0..n).map(|n| (n.to_string(), String::new())).collect();
        assert_eq!(
            field(register(&|r| r.labels = many(LABELS_MAX + 1)).unwrap_err()),
            "labels"
        );
    }

    fn point_made() -> v1::PointMade {
        v1::PointMade {
            point: vec![1; 16].into(),
            time: String::from("2026-11-20T02:00:00Z"),
            manifest: vec![2; 32].into(),
            consistency: String::from("filesystem"),
            ..v1::PointMade::default()
        }
    }

    fn complete(outcome: OutcomeMessage) -> Result<(Completion, Vec<PointId>), Refused> {
        completion(v1::CompleteRequest {
            source: 0,
            placed: None,
            report: None,
            id: Some(v1::LeaseId { job: 5, epoch: 6 }),
            session: 6,
            counts: Some(v1::Counts {
                bytes_read: 7,
                took_ms: 8,
                ..v1::Counts::default()
            }),
            outcome: Some(outcome),
        })
    }

    #[test]
    fn a_point_is_read_with_its_numbers() {
        let mut made = point_made();
        made.harmed = vec![vec![9; 16].into()];
        let (completion, harmed) = complete(OutcomeMessage::Point(made)).unwrap();
        assert_eq!(
            (completion.job, completion.epoch, completion.session),
            (JobId(5), Epoch(6), SessionId(6))
        );
        let Outcome::Backup(point) = completion.outcome else {
            panic!("it is a backup");
        };
        assert_eq!(point.time.to_string(), "2026-11-20T02:00:00Z");
        assert_eq!(point.consistency, Consistency::Filesystem);
        assert_eq!((point.counts.bytes_read, point.counts.took_ms), (7, 8));
        assert_eq!(harmed, [PointId([9; 16])]);
    }

    #[test]
    fn a_point_with_a_wrong_field_is_no_point() {
        for change in [
            &|p: &mut v1::PointMade| p.point = vec![1; 15].into(),
            &|p: &mut v1::PointMade| p.time = String::from("yesterday"),
            &|p: &mut v1::PointMade| p.manifest = Vec::new().into(),
            &|p: &mut v1::PointMade| p.consistency = String::from("Crash"),
            &|p: &mut v1::PointMade| p.harmed = vec![vec![1].into()],
        ] as [&dyn Fn(&mut v1::PointMade); 5]
        {
            let mut made = point_made();
            change(&mut made);
            assert!(complete(OutcomeMessage::Point(made)).is_err());
        }
    }
}
