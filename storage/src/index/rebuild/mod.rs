//! Rebuilds an index from the store. It first reads index segments, then the footers of packs that no segment lists.
//! If a footer is unreadable, it reads the pack's frames.
//!
//! A listing of `packs/` decides which packs exist. Segments only save reading their footers.
//! Damage never stops a rebuild: it is reported, and the affected packs are read in another way.
//! A rebuild stops only on errors that a retry, another key or a newer program solves: an unreachable store, or an unknown format version.
//!
//! Garbage collection may delete packs concurrently. The newest pack list tells which packs are missing for that reason.
//!
//! Memory: about 20 B for each listed pack, and two segments, eight footers or one pack at a time.
//!
//! This module rebuilds a complete index. `slots` rebuilds individual slots, and also uses checkpoints.

mod packs;
mod scan;
#[cfg(feature = "rocks")]
pub mod slots;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;

pub use self::packs::PackList;
use self::scan::Scan;
use super::segment::{self, IndexSegmentEntry};
use super::{ChunkIndex, IndexError, MemoryIndex};
use crate::backend::{self, BackendError};
use crate::bounds::{INDEX_SEGMENT_MAX, PACK_MAX};
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId, Writer};
use crate::pack::{Footer, TRAILER};
use crate::seal::{ObjectKind, open_object};
use crate::sweep::ExpectedAbsences;
use crate::tasks::finished;
use crate::vault::{Vault, names};
pub(crate) use packs::UnsortedPacks;

/// Maximum findings that a report keeps. Further ones are only counted.
pub const FINDINGS_MAX: usize = 1000;
const SEGMENTS_AHEAD: usize = 2;
const FOOTERS_AHEAD: usize = 8;

/// The index that a rebuild fills.
#[async_trait]
pub trait Target: Send + Sync {
    /// Adds entries. If an id has several locations, the first one added wins.
    async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError>;

    /// Records that a pack is partly or completely lost.
    async fn add_damage(&self, pack: PackId) -> Result<(), IndexError>;
}

#[async_trait]
impl Target for MemoryIndex {
    async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        self.load(&entries);
        Ok(())
    }

    async fn add_damage(&self, pack: PackId) -> Result<(), IndexError> {
        ChunkIndex::add_damage(self, pack, None).await
    }
}

#[cfg(feature = "rocks")]
#[async_trait]
impl Target for super::rocks::BulkLoad {
    async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        Self::add(self, entries).await
    }

    async fn add_damage(&self, pack: PackId) -> Result<(), IndexError> {
        Self::add_damage(self, pack, None).await
    }
}

/// The data loss that a finding implies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// No loss: the object's information came from elsewhere, or is not needed.
    Nothing,
    /// Some frames of a pack.
    Part,
    /// A whole pack.
    Whole,
}

/// A problem with one object.
#[derive(Debug)]
pub struct Finding {
    /// The object's name.
    pub object: String,
    /// The error that the object caused.
    pub error: Error,
    /// How much data is lost.
    pub loss: Loss,
}

/// What a rebuild did.
#[derive(Debug, Default)]
pub struct Report {
    /// Index segments in the store.
    pub segments_listed: u64,
    /// Packs in the store.
    pub packs_listed: u64,
    /// Segments read.
    pub segments_read: u64,
    /// Packs whose footers came from an index segment.
    pub packs_in_segments: u64,
    /// Footers read one by one.
    pub footers_read: u64,
    /// Packs scanned, because their footers could not be read.
    pub packs_scanned: u64,
    /// Entries found, including duplicate ids.
    pub entries: u64,
    /// The first [`FINDINGS_MAX`] findings.
    pub findings: Vec<Finding>,
    /// Number of all findings.
    pub findings_total: u64,
    /// The newest index segment read. If the vault later lacks this object, the vault was rolled back.
    pub witness: Option<String>,
}

impl Report {
    fn find(&mut self, object: String, error: Error, loss: Loss) {
        tracing::warn!(
            object,
            error = chain(&error),
            ?loss,
            "finding while the index is rebuilt"
        );
        self.findings_total += 1;
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(Finding { object, error, loss });
        }
    }

    #[cfg(feature = "rocks")]
    fn add_findings(&mut self, other: Self) {
        self.findings_total += other.findings_total;
        let room = FINDINGS_MAX.saturating_sub(self.findings.len());
        self.findings.extend(other.findings.into_iter().take(room));
    }
}

/// Fills a new index from the vault's store. `progress` is called after each segment and pack.
///
/// Segments, footers and recipe frames need `K_meta`; scanning a pack also needs `K_data`.
///
/// # Errors
/// Errors of the store (but not missing or incomplete objects), errors of the target, and [`Kind::Unsupported`]. The target is then unfinished.
pub async fn rebuild(
    vault: &Arc<Vault>,
    target: &dyn Target,
    progress: &mut (dyn FnMut(&Report) + Send),
) -> Result<Report> {
    let mut report = Report::default();
    // Keep this order. A segment is written after its packs, so a pack that is missing in the later listing is gone.
    let segments = list_segments(vault, &mut report).await?;
    let (mut packs, is_all) = list_packs(vault, &mut report).await?;
    let mut absences = match ExpectedAbsences::read(vault).await {
        Ok(absences) => absences,
        Err(error) if stops(&error) => return Err(error),
        Err(error) => {
            report.find(names::LISTS.to_owned(), error, Loss::Nothing);
            ExpectedAbsences::default()
        }
    };
    progress(&report);

    let reads = segments.into_iter().map(|id| {
        let vault = vault.clone();
        async move { (id, read_segment(&vault, id).await) }
    });
    let mut reads = stream::iter(reads).buffered(SEGMENTS_AHEAD);
    while let Some((id, read)) = reads.next().await {
        match read {
            Ok(mut entries) => {
                report.segments_read += 1;
                // A store that did not answer may have a pack that the others lack.
                let is_lost = |pack| is_all && !absences.explain(pack);
                entries.retain(|entry| packs.get(entry.pack).is_some() || is_lost(entry.pack));
                // Sorted, so this is the last one of the highest session. If there are several clusters, any of them will do.
                let newest = |name: &String| names::parse_index_segment(name).is_some_and(|old| age(old) > age(id));
                report.witness = report
                    .witness
                    .take()
                    .filter(newest)
                    .or_else(|| Some(names::index_segment(id)));
                take_segment(target, &mut packs, &mut report, id, entries).await?;
            }
            Err(error) if stops(&error) => return Err(error),
            Err(error) => report.find(names::index_segment(id), error, Loss::Nothing),
        }
        progress(&report);
    }

    let reads = packs.into_rest().map(|(id, length)| {
        let vault = vault.clone();
        async move {
            let footer = vault.footer(id, Some(length)).await;
            (id, length, footer)
        }
    });
    let mut reads = stream::iter(reads).buffered(FOOTERS_AHEAD);
    while let Some((id, length, read)) = reads.next().await {
        let read = read.and_then(|(_, footer, _)| Ok((check_inside(&footer, length)?, footer)));
        match read {
            Ok(((), footer)) => {
                report.footers_read += 1;
                add(target, &mut report, footer.entries(id).collect()).await?;
            }
            Err(error) if stops(&error) => return Err(error),
            Err(error) => {
                if !went_meanwhile(vault, &mut absences, id, &error).await {
                    take_frames(vault, target, &mut report, id, error).await?;
                }
            }
        }
        progress(&report);
    }
    Ok(report)
}

/// Whether garbage collection has deleted a pack since packs were listed.
async fn went_meanwhile(vault: &Vault, absences: &mut ExpectedAbsences, pack: PackId, error: &Error) -> bool {
    if !error.is_missing() || absences.explain(pack) {
        return error.is_missing();
    }
    absences.renew(vault).await.is_ok() && absences.explain(pack)
}

/// Whether an error must stop the rebuild. A retry, another key or a newer program helps then, and continuing would leave the index incomplete.
fn stops(error: &Error) -> bool {
    match error {
        Error::While(_, source) => stops(source),
        Error::Format(error) => error.kind() == Kind::Unsupported,
        Error::Backend(error) => !matches!(error.kind(), Kind::Missing | Kind::Corrupt),
        // No revision has these keys. The header may be damaged, or the revision may be newer.
        Error::Key(_) => false,
        Error::Index(_) | Error::Vault(_) => true,
    }
}

fn age(segment: PackId) -> (u64, u64, u32) {
    let Writer { session, part, .. } = segment.writer;
    (session.0, part.0, segment.seq)
}

async fn add(target: &dyn Target, report: &mut Report, entries: Vec<(ChunkId, Location)>) -> Result<()> {
    let count = entries.len() as u64;
    target.add(entries).await?;
    report.entries += count;
    Ok(())
}

/// The packs of a store, grouped by writer, so that a writer's 24 bytes are stored once.
#[derive(Default)]
struct Packs(BTreeMap<Writer, BTreeMap<u32, ListedPack>>);

struct ListedPack {
    length: u32,
    done: bool,
}

impl Packs {
    fn get(&mut self, id: PackId) -> Option<&mut ListedPack> {
        self.0.get_mut(&id.writer)?.get_mut(&id.seq)
    }

    /// Removes a pack if it is done.
    #[cfg(feature = "rocks")]
    fn take_done(&mut self, id: PackId) -> bool {
        let Some(packs) = self.0.get_mut(&id.writer) else {
            return false;
        };
        packs.get(&id.seq).is_some_and(|listed| listed.done) && packs.remove(&id.seq).is_some()
    }

    fn into_rest(self) -> impl Iterator<Item = (PackId, u64)> + Send {
        let of_writer = |(writer, packs): (Writer, BTreeMap<u32, ListedPack>)| {
            let rest = packs.into_iter().filter(|(_, listed)| !listed.done);
            rest.map(move |(seq, listed)| (PackId { writer, seq }, u64::from(listed.length)))
        };
        self.0.into_iter().flat_map(of_writer)
    }
}

async fn list_segments(vault: &Vault, report: &mut Report) -> Result<Vec<PackId>> {
    let mut segments = Vec::new();
    let note = |listed: backend::ListedObject| match names::parse_index_segment(&listed.name) {
        Some(id) => segments.push(id),
        None => report.find(listed.name, no_name("index segment"), Loss::Nothing),
    };
    vault.list_each(names::INDEX, note).await?;
    segments.sort_unstable();
    segments.dedup();
    report.segments_listed = segments.len() as u64;
    Ok(segments)
}

/// Lists the packs, and returns whether all stores answered.
async fn list_packs(vault: &Vault, report: &mut Report) -> Result<(Packs, bool)> {
    let mut packs = Packs::default();
    let note = |listed: backend::ListedObject| {
        let Some(id) = names::parse_pack(&listed.name) else {
            return report.find(listed.name, no_name("pack"), Loss::Nothing);
        };
        // Of an oversized object only the trailer is read, and its check rejects the object.
        let length = u32::try_from(listed.length).unwrap_or(u32::MAX);
        let of_writer = packs.0.entry(id.writer).or_default();
        let pack = of_writer.entry(id.seq).or_insert_with(|| {
            report.packs_listed += 1;
            ListedPack { length, done: false }
        });
        // One of several copies may be truncated.
        pack.length = length.max(pack.length);
    };
    let is_all = vault.list_each(names::PACKS, note).await?;
    Ok((packs, is_all))
}

fn no_name(what: &'static str) -> Error {
    FormatError::Malformed(what, "has a name that none has").into()
}

async fn read_segment(vault: &Vault, id: PackId) -> Result<Vec<IndexSegmentEntry>> {
    let name = names::index_segment(id);
    let open = |bytes: &Bytes| {
        let (header, plain) = open_object(&vault.keyring, ObjectKind::Segment, vault.id, &name, bytes)?;
        header.expect(ObjectKind::Segment, vault.id, Some((id.writer, id.seq)))?;
        Ok::<_, Error>(segment::decode(&plain.into())?)
    };
    let read = vault.read_small(&name, INDEX_SEGMENT_MAX, open).await;
    read.doing(|| format!("read index segment {name}"))
}

/// Adds the footers in a segment, for packs that exist with the length that the segment states.
async fn take_segment(
    target: &dyn Target,
    packs: &mut Packs,
    report: &mut Report,
    segment: PackId,
    entries: Vec<IndexSegmentEntry>,
) -> Result<()> {
    for IndexSegmentEntry { pack, length, footer } in entries {
        let Some(listed) = packs.get(pack) else {
            let name = names::pack(pack);
            let error = BackendError::NotFound(name.clone());
            report.find(name, error.into(), Loss::Whole);
            target.add_damage(pack).await?;
            continue;
        };
        // A different length means damage, which reading the footer or scanning will report.
        if listed.done || u64::from(listed.length) != length {
            continue;
        }
        let read = Footer::decode(&footer).and_then(|footer| Ok((check_inside(&footer, length)?, footer)));
        match read {
            Ok(((), footer)) => {
                listed.done = true;
                report.packs_in_segments += 1;
                add(target, report, footer.entries(pack).collect()).await?;
            }
            Err(error) if error.kind() == Kind::Unsupported => {
                return Err(error).doing(|| format!("read index segment {}", names::index_segment(segment)));
            }
            Err(error) => report.find(names::index_segment(segment), error.into(), Loss::Nothing),
        }
    }
    Ok(())
}

/// Refuses a footer that lists frames beyond the pack's end.
fn check_inside(footer: &Footer, length: u64) -> Result<(), FormatError> {
    let end = footer
        .frames
        .last()
        .map_or(0, |frame| u64::from(frame.offset) + u64::from(frame.length));
    if end + TRAILER as u64 > length {
        return Err(FormatError::truncated("pack", end + TRAILER as u64, length));
    }
    Ok(())
}

/// Salvages the frames of a pack whose footer is unreadable because of `why`. Returns the loss.
async fn take_frames(
    vault: &Arc<Vault>,
    target: &dyn Target,
    report: &mut Report,
    id: PackId,
    why: Error,
) -> Result<Loss> {
    let name = names::pack(id);
    let scanned = match vault.backend.read(&name, PACK_MAX).await {
        Ok(pack) => scan(vault, id, pack).await,
        Err(error) => Err(error.into()),
    };
    match scanned.doing(|| format!("scan pack {id}")) {
        Ok(Scan {
            entries,
            frames,
            damaged,
            first_damage,
        }) => {
            report.packs_scanned += 1;
            add(target, report, entries).await?;
            let loss = match (damaged.is_empty(), frames) {
                (true, _) => Loss::Nothing,
                (false, 0) => Loss::Whole,
                (false, _) => Loss::Part,
            };
            if loss != Loss::Nothing {
                target.add_damage(id).await?;
            }
            report.find(name, first_damage.unwrap_or(why), loss);
            Ok(loss)
        }
        Err(error) if stops(&error) => Err(error),
        Err(error) => {
            target.add_damage(id).await?;
            report.find(name, error, Loss::Whole);
            Ok(Loss::Whole)
        }
    }
}

/// Scans on a blocking thread, because a scan decrypts and hashes tens of megabytes.
async fn scan(vault: &Arc<Vault>, id: PackId, pack: Bytes) -> Result<Scan> {
    let vault = vault.clone();
    let scanned = tresor_runtime::spawn_blocking(move || scan::scan(&vault, id, &pack));
    finished(scanned.await).ok_or_else(|| IndexError::given_up("scan"))?
}

#[cfg(test)]
mod tests;
