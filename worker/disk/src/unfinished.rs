//! Tracks disks whose in-place restore has begun but not finished.
//!
//! The **edges** of such a disk (its first 128 KiB and last 64 KiB) are zeroed, so that it cannot boot. Only the first sector holds a text,
//! the **mark**. So no backup on any host takes it for the VM's disk. The edges may be partly present while they are zeroed or written back.
//! The mark is written before that and removed after it.
//!
//! The worker's directory lists these disks for operators. Standalone commands share the list of their home's worker, because each may
//! finish the other's restore. An entry also keeps the original edges:
//! ```text
//! unfinished/ID     a line of JSON, then the edges
//! ```
//! ◆ The mark decides whether a disk is unfinished, not the list. Restoring a disk that was finished or recreated elsewhere would lose later writes.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tresor_storage::chunk::{IdKeys, is_zero};
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{PointId, hex, random_bytes, unhex};

use crate::source::{DiskFormat, first_sector, other_by_name};

#[doc(hidden)]
pub use crate::released::unfinished::*;

/// Bytes at the start of a disk that are written last. They hold partition tables and file system signatures.
pub const HEAD: u64 = 128 << 10;
/// The same at its end, where the second copy of a GPT is.
pub const TAIL: u64 = 64 << 10;
/// The unit of atomic writes.
pub const SECTOR: usize = 512;
const MAGIC: &[u8] = b"Tresor has begun to restore this disk, and has not finished. Restore it again.\n";

/// The content of an unfinished disk's first sector.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Random id of this restore.
    pub id: String,
    /// The point being restored.
    pub point: String,
    /// Start time, RFC 3339.
    pub since: String,
    /// Keyed with a vault key, so that no guest can forge it.
    tag: String,
}

impl Mark {
    pub fn new(point: PointId, ids: &IdKeys) -> Self {
        let id = hex(&random_bytes::<8>());
        Self {
            tag: tag_of(&id, ids),
            id,
            point: point.to_string(),
            since: tresor_worker_host::clock::now(),
        }
    }

    /// Whether a restore from this vault wrote the mark.
    pub fn is_of(&self, ids: &IdKeys) -> bool {
        self.tag == tag_of(&self.id, ids)
    }

    pub fn sector(&self) -> Bytes {
        let mut sector = MAGIC.to_vec();
        sector.extend(serde_json::to_vec(self).expect("three texts"));
        sector.resize(SECTOR, 0);
        sector.into()
    }

    /// Parses the first sector of a disk. `None` means that no restore is unfinished.
    pub fn of(beginning: &[u8]) -> Option<Self> {
        let text = beginning.strip_prefix(MAGIC)?;
        let text = text.split(|byte| *byte == 0).next()?;
        let mark: Self = serde_json::from_slice(text).ok()?;
        // Validate the id, because it becomes a file name.
        unhex::<8>(&mark.id).map(|_| mark)
    }
}

/// Authenticates a mark for a vault by hashing its id like a chunk. No real chunk is that short.
fn tag_of(id: &str, ids: &IdKeys) -> String {
    hex(&ids.chunk(id.as_bytes()).0[..8])
}

/// Whether the edges are zero except for the mark's sector. A guest could forge another vault's mark to escape its backups.
/// But with zeroed edges its disk is useless to it.
pub fn are_blank(head: &[u8], tail: &[u8]) -> bool {
    head.get(SECTOR..).is_some_and(is_zero) && is_zero(tail)
}

/// Describes an unfinished disk for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub mark: Mark,
    pub path: String,
    /// The name of a [`DiskFormat`].
    pub format: String,
    /// The disk's name in the point.
    pub disk: String,
    pub item: String,
}

impl Entry {
    /// The format that a restore to this path has to name. None if it follows from the path.
    pub fn format_to_name(&self) -> Option<&str> {
        let path = Path::new(&self.path);
        let follows = other_by_name(path).is_none() && DiskFormat::of_path(path).name() == self.format;
        (!follows).then_some(self.format.as_str())
    }
}

/// A worker's list of unfinished disks.
#[derive(Debug, Clone)]
pub struct UnfinishedDisks {
    pub(crate) folder: PathBuf,
}

impl UnfinishedDisks {
    pub fn of(worker: &Path) -> Self {
        Self {
            folder: worker.join("unfinished"),
        }
    }

    /// Durably records a disk with its current edges.
    pub fn enter(&self, entry: &Entry, edges: &[u8]) -> std::io::Result<()> {
        durable::make_folder(&self.folder)?;
        let mut bytes = serde_json::to_vec(entry)?;
        bytes.push(b'\n');
        bytes.extend(edges);
        durable::replace(&self.folder.join(&entry.mark.id), &bytes)
    }

    fn read(path: &Path) -> Option<(Entry, Vec<u8>)> {
        let mut bytes = std::fs::read(path).ok()?;
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let entry = serde_json::from_slice(&bytes[..end]).ok()?;
        bytes.drain(..=end);
        Some((entry, bytes))
    }

    /// The saved edges of a disk, if the list has it.
    pub fn edges(&self, mark: &Mark) -> Option<Vec<u8>> {
        Self::read(&self.folder.join(&mark.id)).map(|(_, edges)| edges)
    }

    /// The entries of disks that still have a mark, the oldest first.
    pub fn all(&self) -> Vec<Entry> {
        let mut entries = self.noted();
        entries.retain(is_marked);
        entries
    }

    /// All recorded entries, the oldest first. Reads none of the disks.
    pub fn noted(&self) -> Vec<Entry> {
        let files = std::fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let entries = files.filter_map(|file| Some(Self::read(&file.path())?.0));
        let mut entries: Vec<Entry> = entries.collect();
        entries.sort_by(|one, other| one.mark.since.cmp(&other.mark.since));
        entries
    }

    /// Removes the entries of a disk whose restore is complete.
    pub fn leave(&self, path: &Path) {
        let path = path.to_string_lossy();
        let files = std::fs::read_dir(&self.folder).into_iter().flatten().flatten();
        for file in files {
            let is_of_it = Self::read(&file.path()).is_some_and(|(entry, _)| entry.path == path);
            if is_of_it && let Err(error) = durable::remove(&file.path()) {
                tracing::warn!(%error, "could not remove the note of an unfinished disk");
            }
        }
    }
}

/// Whether a disk still has a mark. An unreadable disk counts as marked, unless it no longer exists.
fn is_marked(entry: &Entry) -> bool {
    let path = Path::new(&entry.path);
    let format = entry.format.parse::<DiskFormat>();
    let format = format.unwrap_or_else(|_| DiskFormat::of_path(path));
    match first_sector(path, format) {
        Ok(sector) => Mark::of(&sector).is_some(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::sink::{self, SinkSpec};
    use tresor_storage::keys::Keyring;

    fn ids() -> IdKeys {
        IdKeys::new(&Keyring::generate())
    }

    #[test]
    fn a_sector_says_what_its_disk_is_and_no_other_one_does() {
        let ids = ids();
        let mark = Mark::new(PointId([7; 16]), &ids);
        assert!(mark.is_of(&ids) && !mark.is_of(&self::ids()));
        let sector = mark.sector();
        assert_eq!(sector.len(), SECTOR);
        assert_eq!(Mark::of(&sector), Some(mark));
        assert_eq!(&sector[510..], [0, 0], "no BIOS boots it");
        for other in [&[0; SECTOR][..], b"", MAGIC, &sector[1..]] {
            assert_eq!(Mark::of(other), None);
        }
    }

    fn entry(path: &Path, format: DiskFormat) -> Entry {
        Entry {
            mark: Mark::new(PointId([1; 16]), &ids()),
            path: path.display().to_string(),
            format: format.name().to_owned(),
            disk: String::from("vda"),
            item: String::from("web"),
        }
    }

    #[test]
    fn an_entry_keeps_the_edges_of_a_disk_until_it_is_complete() {
        let folder = tempfile::tempdir().unwrap();
        let list = UnfinishedDisks::of(folder.path());
        assert!(list.all().is_empty());
        let [raw, other] = ["web.raw", "db.raw"].map(|name| entry(&folder.path().join(name), DiskFormat::Raw));
        for entry in [&raw, &other] {
            std::fs::write(&entry.path, entry.mark.sector()).unwrap();
            list.enter(entry, b"edges\n").unwrap();
        }
        assert_eq!(list.all().len(), 2);
        assert_eq!(list.edges(&raw.mark).unwrap(), b"edges\n");
        list.leave(Path::new(&raw.path));
        assert_eq!((list.all(), list.edges(&raw.mark)), (vec![other], None));
    }

    /// Writes the first sector of a disk.
    async fn begin_with(spec: &SinkSpec, sector: Bytes) {
        let disk = sink::open_in_place(spec).await.unwrap();
        disk.write(0, vec![sector]).await.unwrap();
        disk.finish().await.unwrap();
    }

    /// ◆ Whoever obeys a list with a disk that is complete loses what its machine has written since.
    #[tokio::test]
    async fn a_disk_of_any_format_is_unfinished_as_long_as_it_has_a_mark() {
        const SIZE: u64 = 8 << 20;
        let folder = tempfile::tempdir().unwrap();
        let list = UnfinishedDisks::of(folder.path());
        let kinds = [
            (DiskFormat::Raw, "size=8M"),
            (DiskFormat::Qcow2, "size=8M"),
            (DiskFormat::Qcow2, "size=8M,extended_l2=on"),
            (DiskFormat::Vhd, "size=8M,force_size=on"),
            (DiskFormat::VhdFixed, "size=8M,force_size=on,subformat=fixed"),
            (DiskFormat::Vhdx, "size=8M"),
            (DiskFormat::Vmdk, "size=8M"),
            (DiskFormat::Vmdk, "size=8M,subformat=monolithicFlat"),
            (DiskFormat::Vmdk, "size=8M,subformat=twoGbMaxExtentSparse"),
            (DiskFormat::Vdi, "size=8M"),
        ];
        for (number, (format, options)) in kinds.into_iter().enumerate() {
            let path = folder.path().join(format!("{number}.{}", format.extension()));
            let make = || {
                let words = ["create", "-q", "-f", format.qemu_name(), "-o", options];
                let made = std::process::Command::new("qemu-img").args(words).arg(&path).status();
                assert!(made.unwrap().success(), "{format} {options}");
            };
            make();
            let entry = entry(&path, format);
            list.enter(&entry, b"edges").unwrap();
            assert_eq!(list.all(), [], "{format} {options}: it was never begun");
            let spec = SinkSpec {
                format: Some(format),
                ..SinkSpec::new(&path, SIZE)
            };
            begin_with(&spec, entry.mark.sector()).await;
            assert_eq!(list.all(), std::slice::from_ref(&entry), "{format} {options}");
            begin_with(&spec, Bytes::from_static(&[7; SECTOR])).await;
            assert_eq!(list.all(), [], "{format} {options}: somebody has finished it");

            begin_with(&spec, entry.mark.sector()).await;
            assert_eq!(list.all().len(), 1, "{format} {options}");
            std::fs::remove_file(&path).unwrap();
            assert_eq!(list.all(), [], "{format} {options}: it is gone");
            make();
            assert_eq!(list.all(), [], "{format} {options}: another one has its name");
        }
    }

    #[test]
    fn a_format_is_named_where_the_path_tells_another_one() {
        for (path, format, named) in [
            ("/vm/web.raw", DiskFormat::Raw, None),
            ("/dev/vg/web", DiskFormat::Raw, None),
            ("/vm/web.qcow2", DiskFormat::Qcow2, None),
            ("/vm/web.snap1", DiskFormat::Qcow2, Some("qcow2")),
            ("/vm/web.qcow2", DiskFormat::Raw, Some("raw")),
            ("/vm/web.vhd", DiskFormat::VhdFixed, Some("vhd-fixed")),
            // This name needs a format in any case.
            ("/vm/web.vdi", DiskFormat::Raw, Some("raw")),
        ] {
            assert_eq!(entry(Path::new(path), format).format_to_name(), named, "{path}");
        }
    }
}
