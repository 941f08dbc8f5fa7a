//! Previews a restore. Reads the recipes and inspects the targets, and writes nothing.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tresor_proto::v1::{DiskPlan, RestorePlan};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::ids::PackId;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{VaultReader, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::durable;
use tresor_vocabulary::values::RestoreWay;
use tresor_worker_disk::sink::{self, DiskAccess, SinkError};
use tresor_worker_disk::source::in_use;
use tresor_worker_host::blocking::blocking;

use super::compare::{Sample, sample};
use super::in_place::CloneReservations;
use super::place::{Existing, PlacedDisk, refuse_missing_folder, refuse_wrong_names, refuse_wrong_targets, spec_of};
use super::scan::{RecipeScan, measure};
use super::space_check;
use crate::error::WorkerError;
use tresor_worker_disk::nfs;

/// Time budget for reading recipes. The rest of a larger disk is extrapolated.
const READS_MAX: Duration = Duration::from_secs(12);
/// Time budget for comparing existing targets. The rest is extrapolated.
const COMPARES_MAX: Duration = Duration::from_secs(5);
/// The budget of each in a brief preview.
const BRIEF_MAX: Duration = Duration::from_secs(2);

/// How much a preview reads from the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviewEffort {
    /// It also downloads some data, to measure the link.
    Full,
    /// For one of many VMs. It reads recipes only for a moment.
    Brief,
}

/// Previews a restore of these disks to `to`. Fails if the point is unreadable.
pub async fn outlook(
    reader: &Arc<VaultReader>,
    point: &Manifest,
    disks: &[PlacedDisk<'_>],
    to: &Path,
    existing: Existing,
    merge_gap: u64,
) -> Result<RestorePlan, WorkerError> {
    let access = vec![DiskAccess::default(); disks.len()];
    outlook_with(
        reader,
        point,
        (disks, &access),
        to,
        existing,
        (merge_gap, PreviewEffort::Full),
    )
    .await
}

/// As [`outlook`]. `access` says for each disk how to open its target in place.
pub async fn outlook_with(
    reader: &Arc<VaultReader>,
    point: &Manifest,
    (disks, access): (&[PlacedDisk<'_>], &[DiskAccess]),
    to: &Path,
    existing: Existing,
    (merge_gap, effort): (u64, PreviewEffort),
) -> Result<RestorePlan, WorkerError> {
    let (reads_max, compares_max) = match effort {
        PreviewEffort::Full => (READS_MAX, COMPARES_MAX),
        PreviewEffort::Brief => (BRIEF_MAX, BRIEF_MAX),
    };
    let begun = Instant::now();
    let mut plan = RestorePlan::default();
    let place = refuse_missing_folder(disks, to);
    let refused = match place.and_then(|()| refuse_wrong_targets(disks, existing)) {
        Ok(()) => refuse_wrong_names(reader, disks).await,
        refused => refused,
    };
    note_refusal(&mut plan, refused.err());
    let (mut first, mut comparing) = (Vec::new(), Duration::ZERO);
    let (mut reading, mut promised) = (Duration::ZERO, CloneReservations::default());
    for ((placed, access), number) in disks.iter().zip(access).zip(1..) {
        let root = placed.disk.root;
        // Each disk gets its share of the time, and what the earlier ones have left.
        let until = (begun + reads_max * number / disks.len() as u32).max(Instant::now() + Duration::from_millis(1));
        let measured = Box::pin(measure(reader, root, merge_gap, Some(until))).await?;
        let all = |part: u64| scaled(part, root.segments(), measured.segments);
        if measured.segments < root.segments() {
            let percent = measured.segments * 100 / root.segments();
            let name = &placed.disk.name;
            plan.warnings.push(format!(
                "the numbers of disk {name} are estimates from its first {percent} %"
            ));
        }
        let RecipeScan { preview, .. } = &measured;
        let mut disk = DiskPlan {
            name: placed.disk.name.clone(),
            size: root.size,
            path: placed.target.path.display().to_string(),
            format: placed.target.format.name().to_owned(),
            exists: placed.exists,
            way: String::new(),
            bytes_data: all(preview.bytes_data),
            bytes_fetched: all(preview.bytes_fetched),
            requests: all(preview.requests),
            packs: all(preview.packs),
            bytes_needed: 0,
            bytes_free: None,
            bytes_written: Some(all(preview.bytes_data)),
        };
        match access.rbd {
            Some(_) => disk.way = RestoreWay::InPlace.into(),
            None => look(&mut plan, &mut disk, placed, existing).await,
        }
        if existing == Existing::InPlace && plan.refused.is_empty() {
            let error = Box::pin(access.check_in_place(&spec_of(placed, false))).await.err();
            note_refusal(&mut plan, error.map(|source| WorkerError::sink(&disk.name, source)));
        }
        if existing == Existing::InPlace && placed.exists && plan.refused.is_empty() {
            let until = Instant::now() + compares_max.saturating_sub(comparing);
            let found = Box::pin(sample(reader, (placed, access), until))
                .await
                .unwrap_or_else(|error| {
                    // The restore itself reports the error.
                    tracing::debug!(error = chain(&error), "could not compare a disk for a plan");
                    Sample::default()
                });
            comparing += found.took;
            reading += leave_out(&mut plan, &mut disk, found, root.segments());
            let differ = differing(found, root.segments());
            if RestoreWay::of(&disk.way) == Some(RestoreWay::Clone)
                && !promised.takes(&placed.target.path, differ).await
            {
                // The restore uses the same fallback.
                disk.way = RestoreWay::InPlace.into();
            }
        }
        if placed.exists && existing != Existing::Refuse {
            plan.warnings.push(format!(
                "{} becomes as it was at {}; what was written to it since then is lost",
                disk.path, point.time
            ));
        }
        plan.disks.push(disk);
        first.extend(measured.first);
    }
    let fetched: u64 = plan.disks.iter().map(|disk| disk.bytes_fetched).sum();
    plan.seconds = reading.as_secs();
    if effort == PreviewEffort::Full
        && let Some(rate) = rate(reader, first).await
    {
        plan.seconds += fetched.div_ceil(rate);
        plan.bytes_per_second = rate;
    }
    Ok(plan)
}

/// Scales a plan down to the sampled share of differing segments. Returns the estimated time to compare the whole disk.
fn leave_out(plan: &mut RestorePlan, disk: &mut DiskPlan, found: Sample, segments: u64) -> Duration {
    if found.seen == 0 {
        return Duration::ZERO;
    }
    let numbers = [&mut disk.bytes_fetched, &mut disk.requests, &mut disk.packs];
    for number in numbers.into_iter().chain(&mut disk.bytes_written) {
        *number = scaled(*number, found.differ, found.seen);
    }
    if found.seen < segments {
        let percent = found.differ * 100 / found.seen;
        plan.warnings.push(format!(
            "the numbers of disk {} are estimates: about {percent} % of it differs",
            disk.name
        ));
    }
    found.took.mul_f64(segments as f64 / found.seen as f64)
}

/// Estimates the differing bytes, as a restore counts them. Without a sample, all bytes differ.
fn differing(found: Sample, segments: u64) -> u64 {
    let differ = match found.seen {
        0 => segments,
        seen => scaled(found.differ, segments, seen),
    };
    differ * SEGMENT
}

/// Extrapolates `part` from `seen` segments to `of` segments.
fn scaled(part: u64, of: u64, seen: u64) -> u64 {
    let all = u128::from(part) * u128::from(of) / u128::from(seen.max(1));
    u64::try_from(all).unwrap_or(u64::MAX)
}

/// Keeps the first reason why the restore would not begin.
fn note_refusal(plan: &mut RestorePlan, error: Option<WorkerError>) {
    if let Some(error) = error.filter(|_| plan.refused.is_empty()) {
        plan.refused = chain(&error);
        if let WorkerError::Sink { source, .. } = &error {
            plan.hint = source.hint().unwrap_or_default().to_owned();
        }
    }
}

/// Inspects a target: its write mode, whether it is in use, and the free space.
async fn look(plan: &mut RestorePlan, disk: &mut DiskPlan, placed: &PlacedDisk<'_>, existing: Existing) {
    let (path, format, exists) = (placed.target.path.clone(), placed.target.format, placed.exists);
    let (way, obstacle, free) = blocking(move || {
        let is_device = sink::is_device(&path);
        let way = match existing {
            _ if is_device => RestoreWay::InPlace,
            Existing::InPlace if sink::would_be_cloned(&path) => RestoreWay::Clone,
            Existing::InPlace => RestoreWay::InPlace,
            Existing::Overwrite if exists => RestoreWay::Replace,
            Existing::Overwrite | Existing::Refuse => RestoreWay::New,
        };
        let user = nfs::open(&path).ok().filter(|_| exists && existing != Existing::Refuse);
        let user = user.and_then(|file| in_use::user(&file, format).ok().flatten());
        let user = user.map(|why| SinkError::InUse {
            path: path.clone(),
            why: why.into(),
        });
        // A new file replaces an old one by a rename, so only its directory counts.
        let resolved = path.canonicalize().unwrap_or_else(|_| path.clone());
        let written = if way.writes_differences() {
            &resolved
        } else {
            durable::folder_of(&resolved)
        };
        let obstacle = user.or(sink::check_writable(written).err());
        (way, obstacle, space_check::free(&path, existing))
    })
    .await;
    disk.way = way.into();
    disk.bytes_free = free;
    if !way.writes_differences() {
        disk.bytes_needed = disk.bytes_data.min(disk.size);
    }
    let lacks = free
        .filter(|free| *free < disk.bytes_needed)
        .map(|free| SinkError::NoRoom {
            path: placed.target.path.clone(),
            need: disk.bytes_needed,
            free,
        });
    let error = obstacle.or(lacks);
    note_refusal(plan, error.map(|source| WorkerError::sink(&disk.name, source)));
}

/// Measures bytes per second with the restore's first requests. `None` if there are none, or they fail; the restore reports that error.
async fn rate(reader: &Arc<VaultReader>, first: Vec<(PackId, Range<u64>)>) -> Option<u64> {
    let begun = Instant::now();
    let reads = first.into_iter().map(|(pack, range)| async move {
        let name = names::pack(pack);
        reader.vault().backend.read_range(&name, range).await
    });
    let reads: Vec<_> = reads.collect();
    let bytes: u64 = try_join_all(reads)
        .await
        .ok()?
        .iter()
        .map(|read| read.len() as u64)
        .sum();
    let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
    Some(bytes.saturating_mul(1_000_000) / micros).filter(|rate| *rate > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_leaves_out_what_is_there_and_says_where_it_guesses() {
        let planned = |differ, seen| {
            let mut plan = RestorePlan::default();
            let mut disk = DiskPlan {
                bytes_fetched: 4000,
                requests: 40,
                packs: 4,
                bytes_written: Some(8000),
                ..DiskPlan::default()
            };
            let took = Duration::from_secs(2);
            let reading = leave_out(&mut plan, &mut disk, Sample { differ, seen, took }, 100);
            (
                disk.bytes_fetched,
                disk.requests,
                disk.packs,
                disk.bytes_written.unwrap_or_default(),
                reading.as_secs(),
                plan.warnings.len(),
            )
        };
        assert_eq!(planned(0, 100), (0, 0, 0, 0, 2, 0));
        assert_eq!(planned(25, 100), (1000, 10, 1, 2000, 2, 0));
        assert_eq!(planned(5, 10), (2000, 20, 2, 4000, 20, 1));
        assert_eq!(planned(0, 0), (4000, 40, 4, 8000, 0, 0));
    }

    #[test]
    fn a_clone_needs_room_for_all_segments_that_differ() {
        let needed = |differ, seen| {
            let took = Duration::ZERO;
            differing(Sample { differ, seen, took }, 1000) / SEGMENT
        };
        assert_eq!([needed(0, 250), needed(25, 250), needed(1000, 1000)], [0, 100, 1000]);
        assert_eq!(needed(0, 0), 1000, "nobody knows better");
    }
}
