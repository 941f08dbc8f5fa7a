//! Reads a vault's objects, and collects findings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_vocabulary::level::Level;

use super::examine::{Depth, Verdict, examine};
use super::finding::{DamageSite, Fault, FindingCollector, FindingKind};
use super::names::{CollectedPacks, IndexedPacks, Names, cut_pack};
use super::progress::{Phase, Progress};
use super::{Target, VerifyTotals, small};
use crate::backend::{Backend, BackendError, ListedObject, salvage_range, uncached};
use crate::batches::Divider;
use crate::bounds::{PACK_MAX, READ_REQUEST_MAX};
use crate::error::{Error, FormatError, Result};
use crate::ids::{PackId, Writer};
use crate::manifest::Manifest;
use crate::pack::Footer;
use crate::seal::{OBJECT_HEADER, ObjectHeader};
use crate::sweep::ExpectedAbsences;
use crate::tasks::finished;
use crate::vault::{Vault, listing, names};

/// Packs read at once: with the largest packs this is most of verifying's memory.
pub(super) const PACKS_AT_ONCE: usize = 2;
/// Requests of one pack in flight, 8 MiB each.
const REQUESTS_OF_PACK: usize = 3;
/// Small objects read at once, and what counts as small.
pub(super) const SMALL_AT_ONCE: usize = 16;
pub(super) const SMALL: u64 = 1 << 20;
/// How often the pack list is reloaded without explaining a missing pack. After that, unexplained packs count as lost.
const VAIN_LOOKS_MAX: u32 = 16;
/// After this many consecutive unreadable objects, the store counts as unavailable.
const PATIENCE: u32 = 8;

/// Distinguishes an unavailable store from single unreadable objects.
#[derive(Debug, Default)]
pub(super) struct UnreadableStreak {
    run: u32,
}

impl UnreadableStreak {
    /// Counts a fault. Fails after too many consecutive unreadable objects.
    pub(super) fn met(&mut self, fault: &Fault) -> Result<()> {
        if fault.kind != FindingKind::Unreadable {
            self.run = 0;
            return Ok(());
        }
        self.run += 1;
        if self.run < PATIENCE {
            return Ok(());
        }
        let source = format!("{PATIENCE} objects one after another, the last: {}", fault.what);
        Err(BackendError::unavailable("read", fault.spot.object(), source).into())
    }

    fn read(&mut self) {
        self.run = 0;
    }
}

pub(super) struct Scan<'a> {
    pub(super) target: &'a Target,
    /// The BLAKE3 that manifests must have.
    pub(super) manifests: &'a BTreeMap<PointId, [u8; 32]>,
    /// Set once the listing has shown that the vault is worth dividing.
    pub(super) divider: Option<&'a Divider>,
    pub(super) progress: &'a Progress,
    pub(super) names: Names,
    /// The packs that index segments list, once those were read.
    pub(super) segments: Option<IndexedPacks>,
    /// The newest pack list's record of deleted packs, if there are keys for it.
    pub(super) absences: Option<ExpectedAbsences>,
    /// How often a newer list did not explain why a pack is missing.
    vain_looks: u32,
    /// Packs that were garbage collected during this verify.
    pub(super) packs_let_go: u64,
    pub(super) drafts: FindingCollector,
    pub(super) notes: Vec<String>,
    pub(super) checked: VerifyTotals,
    /// Packs in which recipes expect pieces that only duplicates have.
    pub(super) replaced: BTreeSet<PackId>,
    patience: UnreadableStreak,
}

impl<'a> Scan<'a> {
    pub(super) fn new(target: &'a Target, manifests: &'a BTreeMap<PointId, [u8; 32]>, progress: &'a Progress) -> Self {
        Self {
            target,
            manifests,
            progress,
            names: Names::default(),
            divider: None,
            segments: None,
            absences: None,
            vain_looks: 0,
            packs_let_go: 0,
            drafts: FindingCollector::default(),
            notes: Vec::new(),
            checked: VerifyTotals::default(),
            replaced: BTreeSet::new(),
            patience: UnreadableStreak::default(),
        }
    }

    fn backend(&self) -> &'a dyn Backend {
        self.target.backend.as_ref()
    }

    pub(super) fn add(&mut self, fault: Fault) {
        if !self.drafts.has(&fault.spot) {
            self.progress.now().findings += 1;
        }
        self.drafts.add(fault);
    }

    /// Records an error at a spot as a finding. Passes the error on if it says nothing about the object.
    fn blame(&mut self, spot: DamageSite, error: Error) -> Result<()> {
        let fault = Fault::of(spot, error)?;
        self.patience.met(&fault)?;
        // A damaged manifest affects its own point.
        let point = match &fault.spot {
            DamageSite::Object(name) => names::parse_point(name),
            _ => None,
        };
        let spot = fault.spot.clone();
        self.add(fault);
        if let Some((_, point)) = point {
            self.drafts.harm(&spot, point);
        }
        Ok(())
    }

    pub(super) fn missing(&mut self, spot: DamageSite, what: &str) {
        self.add(Fault::new(spot, FindingKind::Missing, what.to_owned()));
    }

    pub(super) fn corrupt(&mut self, spot: DamageSite, what: &str) {
        self.add(Fault::new(spot, FindingKind::Corrupt, what.to_owned()));
    }

    pub(super) async fn list(&mut self, folders: &[&str]) -> Result<()> {
        let (backend, progress) = (self.backend(), self.progress);
        let mut note = |listed| {
            self.names.add(listed);
            progress.add_done(1, 0);
            !progress.is_stopped()
        };
        for folder in folders {
            listing::visit(backend, folder, &mut note).await?;
            if progress.is_stopped() {
                break;
            }
        }
        Ok(())
    }

    /// Looks up one object by name, and adds it to the listing.
    pub(super) async fn find(&mut self, spot: DamageSite, what: &str) -> Result<()> {
        let name = spot.object();
        match self.backend().length(&name).await {
            Ok(length) => {
                self.names.add(ListedObject { name, length });
                self.names
                    .screened
                    .doubted
                    .extend(spot.pack().filter(|_| self.divider.is_some()));
            }
            Err(BackendError::NotFound(..)) => {
                let was_let_go = match spot.pack() {
                    Some(pack) => self.was_let_go(pack).await,
                    None => false,
                };
                match was_let_go {
                    true => self.notes.push(format!("{name} was deleted by garbage collection")),
                    false => self.missing(spot, what),
                }
            }
            Err(error) => self.blame(spot, error.into())?,
        }
        Ok(())
    }

    /// Whether the store answers "not found" for this object. Other errors are reported when the object is read.
    pub(super) async fn is_deleted(&self, name: &str) -> Result<bool> {
        Ok(matches!(
            self.backend().length(name).await,
            Err(BackendError::NotFound(..))
        ))
    }

    /// Reads which packs were garbage collected, if there are keys. Call this after listing the packs.
    pub(super) async fn read_lists(&mut self) -> Result<()> {
        let Some(vault) = &self.target.vault else { return Ok(()) };
        if !self.names.has_lists() {
            // The first pack list may be written during this verify.
            self.absences = Some(ExpectedAbsences::default());
            return Ok(());
        }
        match ExpectedAbsences::read(vault).await {
            Ok(absences) => self.absences = Some(absences),
            Err(error) => self.blame(DamageSite::Object(names::LISTS.to_owned()), error)?,
        }
        Ok(())
    }

    pub(super) fn let_go(&self) -> CollectedPacks<'_> {
        match &self.absences {
            Some(absences) => CollectedPacks::These(absences),
            None if self.names.has_lists() => CollectedPacks::Unknown,
            None => CollectedPacks::Nothing,
        }
    }

    /// Whether a pack is missing because garbage collection deleted it, possibly during this verify.
    async fn was_let_go(&mut self, pack: PackId) -> bool {
        if !self.let_go().has(pack)
            && self.vain_looks < VAIN_LOOKS_MAX
            && let (Some(absences), Some(vault)) = (&mut self.absences, &self.target.vault)
        {
            if let Err(error) = absences.renew(vault).await {
                tracing::warn!(error = chain(&error), "cannot read which packs were let go");
            }
            self.vain_looks += u32::from(!self.let_go().has(pack));
        }
        self.let_go().has(pack)
    }

    /// Reads all index segments, if there are keys for it.
    pub(super) async fn read_segments(&mut self) -> Result<()> {
        let Some(vault) = &self.target.vault else { return Ok(()) };
        let mut say = IndexedPacks::default();
        let wanted = self.names.unscreened_segments();
        let backend = self.backend();
        let read = |id: PackId| async move { (id, backend.read(&names::index_segment(id), small::LENGTH_MAX).await) };
        let mut reads = futures::stream::iter(wanted).map(read).buffer_unordered(2);
        while let Some((id, bytes)) = reads.next().await {
            let name = names::index_segment(id);
            let entries = bytes
                .map_err(Error::from)
                .and_then(|bytes| small::open_segment(vault, &name, &bytes));
            match entries {
                Ok(entries) => {
                    self.patience.read();
                    for entry in entries {
                        if let Some(found) = self.names.pack_length(entry.pack)
                            && found < entry.length
                        {
                            let footer = Footer::decode(&entry.footer).unwrap_or_default();
                            cut_pack(entry.pack, found, &footer)
                                .into_iter()
                                .for_each(|fault| self.add(fault));
                        }
                        say.packs.insert(entry.pack, entry.length);
                    }
                }
                Err(error) => {
                    say.unread.insert(id.writer);
                    // Garbage collection deletes an index segment once all its packs are gone.
                    if !(error.is_missing() && self.names.has_lists()) {
                        self.blame(DamageSite::Object(name), error)?;
                    }
                }
            }
            if self.progress.is_stopped() {
                return Ok(());
            }
        }
        self.segments = Some(say);
        Ok(())
    }

    pub(super) async fn judge_names(&mut self) -> Result<()> {
        let suspects = self.names.suspects(self.segments.as_ref(), &self.let_go());
        self.screen_manifests(&suspects).await?;
        let finished = if suspects.is_empty() {
            BTreeSet::new()
        } else {
            self.finished(&suspects).await
        };
        let let_go = self.let_go();
        let (faults, notes) = self.names.judge(&suspects, &finished, self.segments.as_ref(), &let_go);
        let compared = self
            .segments
            .as_ref()
            .map(|say| self.names.compare(say, &let_go))
            .unwrap_or_default();
        self.notes.extend(notes);
        faults.into_iter().chain(compared).for_each(|fault| self.add(fault));
        self.notes.extend(self.names.notes());
        if !self
            .names
            .small()
            .keys()
            .any(|name| names::parse_key_revision(name).is_some())
        {
            self.missing(
                DamageSite::Object(names::KEYS.to_owned()),
                "there is no key revision, so nobody can open the vault",
            );
        }
        Ok(())
    }

    /// Looks for packs that the newest list calls good. If a pack vanished together with its index segment, no other name shows the gap.
    pub(super) async fn find_good_packs(&mut self) -> Result<()> {
        let absences = self.absences.iter().filter(|_| !self.names.is_copy);
        let unlisted = absences.flat_map(ExpectedAbsences::good);
        let unlisted: Vec<PackId> = unlisted
            .filter(|pack| self.names.pack_length(*pack).is_none())
            .collect();
        for pack in unlisted.into_iter().take(super::FINDINGS_MAX) {
            self.find(DamageSite::Pack(pack), "the list of packs names it").await?;
        }
        Ok(())
    }

    /// Whether a point's recipe root or small file is in a pack that is missing, although garbage collection did not delete it.
    pub(super) async fn lacks_a_root(&mut self, points: &BTreeMap<ItemId, Vec<PointId>>) -> Result<bool> {
        let Some(vault) = &self.target.vault else {
            return Ok(false);
        };
        for (item, points) in points {
            if self.progress.is_stopped() {
                break;
            }
            if self.names.screened.has_manifests(*item) {
                continue;
            }
            for manifest in self.manifests(vault, *item, points).await? {
                if root_packs(&manifest).any(|pack| self.lacks(pack)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether a pack is missing, although garbage collection did not delete it.
    pub(super) fn lacks(&self, pack: PackId) -> bool {
        self.names.pack_length(pack).is_none() && !self.let_go().has(pack)
    }

    /// The suspects that made a recovery point, according to the plaintext headers of manifests.
    async fn finished(&self, suspects: &BTreeSet<Writer>) -> BTreeSet<Writer> {
        let backend = self.backend();
        let points = self.names.points().iter();
        let points = points.filter(|(item, _)| !self.names.screened.has_manifests(**item));
        let points = points.flat_map(|(item, points)| points.keys().map(|point| names::point(*item, *point)));
        let read = |name: String| async move {
            let bytes = backend.read_range(&name, 0..OBJECT_HEADER as u64).await.ok()?;
            ObjectHeader::parse(&bytes).ok()
        };
        futures::stream::iter(points.collect::<Vec<_>>())
            .map(read)
            .buffer_unordered(SMALL_AT_ONCE)
            .filter_map(async |header| {
                header
                    .map(|header| header.writer)
                    .filter(|writer| suspects.contains(writer))
            })
            .collect()
            .await
    }

    /// Checks objects other than packs, given by name and length.
    pub(super) async fn check_small(&mut self, objects: Vec<(String, u64)>, level: Level) -> Result<()> {
        self.progress.begin(
            Phase::Objects,
            objects.len() as u64,
            objects.iter().map(|(_, length)| length).sum(),
        );
        // The progress of a divided verify continues where its batches have left it.
        let (packs, bytes) = self.screened_packs();
        self.progress.add_total(packs, bytes);
        self.progress.skip(packs, bytes);
        let (light, heavy): (Vec<_>, Vec<_>) = objects.into_iter().partition(|(_, length)| *length <= SMALL);
        let backend = self.backend();
        for (objects, at_once) in [(light, SMALL_AT_ONCE), (heavy, 2)] {
            let read = |(name, length): (String, u64)| async move {
                let bytes = backend.read(&name, small::LENGTH_MAX).await;
                (name, length, bytes)
            };
            let mut reads = futures::stream::iter(objects).map(read).buffer_unordered(at_once);
            while let Some((name, length, bytes)) = reads.next().await {
                let checked = match bytes {
                    Ok(bytes) => match &self.target.vault {
                        Some(vault) if level.opens() => small::open(vault, &name, &bytes),
                        _ => small::check(self.target.id, &name, &bytes).map_err(Error::from),
                    }
                    .and_then(|()| Ok(small::check_manifest(self.manifests, &name, &bytes)?)),
                    // Revisions, catalogues, checkpoints and points may be deleted during a verify. So may index segments whose packs are gone.
                    Err(BackendError::NotFound(..))
                        if name != names::HEADER
                            && (names::parse_index_segment(&name).is_none() || self.names.has_lists()) =>
                    {
                        self.notes.push(format!("{name} was deleted meanwhile"));
                        Ok(())
                    }
                    Err(error) => Err(error.into()),
                };
                match checked {
                    Ok(()) => {
                        self.patience.read();
                        self.checked.small += 1;
                    }
                    Err(error) => self.blame(DamageSite::Object(name), error)?,
                }
                self.checked.bytes += length;
                self.progress.add_done(1, length);
                if self.progress.is_stopped() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads and examines whole packs. With keys, packs are grouped by index segment, whose footer copies replace unreadable footers.
    pub(super) async fn check_packs(&mut self, mut packs: BTreeMap<PackId, u64>, level: Level) -> Result<()> {
        self.progress.add_total(packs.len() as u64, packs.values().sum());
        let depth = if level.opens() { Depth::Contents } else { Depth::Checks };
        if let Some(vault) = self.target.vault.clone() {
            let writers: BTreeSet<Writer> = packs.keys().map(|pack| pack.writer).collect();
            let segments: Vec<PackId> = self
                .names
                .segments()
                .map(|(id, _)| id)
                .filter(|id| writers.contains(&id.writer))
                .collect();
            for id in segments {
                let name = names::index_segment(id);
                // An unreadable segment is reported elsewhere, and its packs are checked with the others.
                let Ok(bytes) = self.backend().read(&name, small::LENGTH_MAX).await else {
                    continue;
                };
                let Ok(entries) = small::open_segment(&vault, &name, &bytes) else {
                    continue;
                };
                let group = entries.into_iter().filter_map(|entry| {
                    packs
                        .remove(&entry.pack)
                        .map(|length| (entry.pack, length, Some(entry.footer)))
                });
                self.check_group(group.collect(), depth, Some(&name)).await?;
                if self.progress.is_stopped() {
                    return Ok(());
                }
            }
        }
        self.check_group(
            packs.into_iter().map(|(pack, length)| (pack, length, None)).collect(),
            depth,
            None,
        )
        .await
    }

    async fn check_group(
        &mut self,
        packs: Vec<(PackId, u64, Option<Bytes>)>,
        depth: Depth,
        segment: Option<&str>,
    ) -> Result<()> {
        let target = self.target;
        let check = |(pack, length, listed)| async move {
            (
                pack,
                length,
                check_pack_twice(target, pack, length, depth, listed).await,
            )
        };
        let mut checks = futures::stream::iter(packs).map(check).buffer_unordered(PACKS_AT_ONCE);
        let mut missing = Vec::new();
        while let Some((pack, length, verdict)) = checks.next().await {
            match verdict {
                Ok(verdict) => {
                    self.patience.read();
                    self.checked.packs += 1;
                    self.checked.frames += verdict.frames;
                    self.checked.pieces += verdict.pieces;
                    if verdict.segment_differs
                        && let Some(segment) = segment
                    {
                        let what = format!("lists another footer for pack {pack} than the pack has");
                        self.add(Fault::new(
                            DamageSite::Object(segment.to_owned()),
                            FindingKind::Corrupt,
                            what,
                        ));
                    }
                    verdict.faults.into_iter().for_each(|fault| self.add(fault));
                }
                Err(error) if error.is_missing() => missing.push((pack, error)),
                Err(error) => self.blame(DamageSite::Pack(pack), error)?,
            }
            self.checked.bytes += length;
            self.progress.add_done(1, length);
            if self.progress.is_stopped() {
                break;
            }
        }
        drop(checks);
        for (pack, error) in missing {
            match self.was_let_go(pack).await {
                true => self.packs_let_go += 1,
                false => self.blame(DamageSite::Pack(pack), error)?,
            }
        }
        Ok(())
    }

    /// Opens the manifests of an item, oldest first; those that do not open are findings.
    pub(super) async fn manifests(&mut self, vault: &Vault, item: ItemId, points: &[PointId]) -> Result<Vec<Manifest>> {
        let backend = self.backend();
        let read = |point: PointId| async move {
            let name = names::point(item, point);
            let bytes = backend.read(&name, small::LENGTH_MAX).await;
            (name, bytes)
        };
        let mut reads = futures::stream::iter(points.iter().copied())
            .map(read)
            .buffer_unordered(SMALL_AT_ONCE);
        let mut manifests = Vec::new();
        while let Some((name, bytes)) = reads.next().await {
            let opened = match bytes {
                Err(BackendError::NotFound(..)) => continue,
                Err(error) => Err(error.into()),
                Ok(bytes) => small::check_manifest(self.manifests, &name, &bytes)
                    .map_err(Error::from)
                    .and_then(|()| Manifest::open(&vault.keyring, &vault.ids, vault.profile, vault.id, &name, &bytes)),
            };
            match opened {
                Ok(manifest) => manifests.push(manifest),
                Err(error) => self.blame(DamageSite::Object(name), error)?,
            }
        }
        manifests.sort_by(|a, b| (&a.time, a.point).cmp(&(&b.time, b.point)));
        Ok(manifests)
    }

    /// The readable footers of these packs, from the pack itself or from an index segment.
    pub(super) async fn footers(&self, vault: &Vault, packs: &BTreeSet<PackId>) -> BTreeMap<PackId, Footer> {
        let mut footers = BTreeMap::new();
        for pack in packs {
            let length = self.names.pack_length(*pack);
            if let Ok((_, footer, _)) =
                crate::pack::read_footer(self.backend(), &vault.keyring, vault.id, *pack, length).await
            {
                footers.insert(*pack, footer);
            }
        }
        let writers: BTreeSet<Writer> = packs
            .iter()
            .filter(|pack| !footers.contains_key(*pack))
            .map(|pack| pack.writer)
            .collect();
        for (id, _) in self.names.segments().filter(|(id, _)| writers.contains(&id.writer)) {
            let name = names::index_segment(id);
            let Ok(bytes) = self.backend().read(&name, small::LENGTH_MAX).await else {
                continue;
            };
            let Ok(entries) = small::open_segment(vault, &name, &bytes) else {
                continue;
            };
            for entry in entries.into_iter().filter(|entry| packs.contains(&entry.pack)) {
                if !footers.contains_key(&entry.pack)
                    && let Ok(footer) = Footer::decode(&entry.footer)
                {
                    footers.insert(entry.pack, footer);
                }
            }
        }
        footers
    }
}

/// Reads a pack again before it counts as damaged. One wrong answer is no damage.
async fn check_pack_twice(
    target: &Target,
    pack: PackId,
    length: u64,
    depth: Depth,
    listed: Option<Bytes>,
) -> Result<Verdict> {
    let first = check_pack(target, pack, length, depth, listed.clone()).await;
    if !first
        .as_ref()
        .map_or_else(Error::is_lost, |verdict| !verdict.faults.is_empty())
    {
        return first;
    }
    if let Some(vault) = &target.vault
        && let Some(verdict) = Box::pin(check_replicas(vault, pack, depth, listed.as_ref())).await
    {
        return Ok(verdict);
    }
    check_pack(target, pack, length, depth, listed).await
}

/// A verify that reads from several stores takes any intact copy, as a restore does. The vault collects the damage for the job's report.
async fn check_replicas(vault: &Vault, pack: PackId, depth: Depth, listed: Option<&Bytes>) -> Option<Verdict> {
    for member in vault.copies()?.members() {
        let there = Target::opened(Arc::new(vault.in_store(Arc::clone(&member.backend))), None);
        if let Ok(length) = member.backend.length(&names::pack(pack)).await
            && let Ok(verdict) = check_pack(&there, pack, length, depth, listed.cloned()).await
            && verdict.faults.is_empty()
        {
            return vault.check_pack(pack).await.is_ok().then_some(verdict);
        }
    }
    None
}

pub(super) async fn check_pack(
    target: &Target,
    pack: PackId,
    length: u64,
    depth: Depth,
    listed: Option<Bytes>,
) -> Result<Verdict> {
    let bytes = read_pack(target.backend.as_ref(), pack, length).await?;
    let (id, vault): (_, Option<Arc<Vault>>) = (target.id, target.vault.clone());
    // Hashing and opening a pack takes tens of milliseconds.
    let examine = move || examine(id, pack, &bytes, depth, vault.as_deref(), listed.as_deref());
    finished(tresor_runtime::spawn_blocking(examine).await).ok_or(crate::vault::VaultError::Stopped)?
}

/// The packs with a point's recipe roots and small files.
pub(super) fn root_packs(manifest: &Manifest) -> impl Iterator<Item = PackId> {
    let roots = manifest.disks.iter().filter_map(|disk| disk.root.child);
    let files = manifest.attachments.iter().map(|part| part.hint.pack);
    roots.map(|root| root.hint.pack).chain(files)
}

async fn read_pack(backend: &dyn Backend, pack: PackId, length: u64) -> Result<BytesMut> {
    FormatError::check_bound("pack", length, PACK_MAX)?;
    let name = &names::pack(pack);
    let ranges = (0..length)
        .step_by(READ_REQUEST_MAX as usize)
        .map(|start| start..(start + READ_REQUEST_MAX).min(length));
    let mut reads = futures::stream::iter(ranges)
        .map(|range| uncached(salvage_range(backend, name, range)))
        .buffered(REQUESTS_OF_PACK);
    let mut bytes = BytesMut::with_capacity(length as usize);
    while let Some(read) = reads.next().await {
        bytes.extend_from_slice(&read?);
    }
    Ok(bytes)
}
