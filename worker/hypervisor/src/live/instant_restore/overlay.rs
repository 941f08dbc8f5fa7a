//! Creates qcow2 overlays backed by NBD exports. The guest writes to the overlay, and reads unwritten ranges from the export.
//!
//! Holes of the recovery point are marked as zero clusters up front, so they are never fetched or written.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::{NodeSource, Root, Tree};
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::qcow2::{CLUSTER, COPIED, COUNTS, ENTRIES, Header};
use tresor_worker_disk::qemu::{self, Secret};
use tresor_worker_disk::source::{BackingState, EXTENSION_FILLED, SourceError, look_below};

use crate::live::LiveError;

/// L2 entry flag: the cluster reads as zeros.
const ZEROS: u64 = 1;
const BACKING_FORMAT: u32 = 0xe279_2aca;
const ENCRYPTION_HEADER: u32 = 0x0537_be77;
/// Segments whose nodes are read at once.
const SEGMENTS_AT_ONCE: u64 = 4096;
/// Seconds that QEMU waits for a lost server to return. After that, a guest that reads is paused.
pub(super) const RECONNECT: u32 = 3600;

/// A LUKS header with its passphrase.
pub struct Luks {
    pub secret: Secret,
    /// The header without its unused key slots, which are zeros.
    start: Vec<u8>,
    length: u64,
}

impl Luks {
    pub async fn new(secret: Secret) -> Result<Self, LiveError> {
        let header = qemu::luks_header(&secret)
            .await
            .map_err(|error| LiveError::Secret(io::Error::other(error)))?;
        let used = header.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        Ok(Self {
            secret,
            start: header[..used].to_vec(),
            length: header.len() as u64,
        })
    }
}

/// QEMU's backing file name for a disk served at `socket`.
pub fn below(socket: &str, disk: &str) -> String {
    let server = json!({ "type": "unix", "path": socket });
    let served = json!({ "driver": "nbd", "server": server, "export": disk, "reconnect-delay": RECONNECT });
    format!("json:{}", json!({ "driver": "raw", "file": served }))
}

/// Ranges of a disk that are holes, as far as the upper nodes of its recipe tell.
pub(super) async fn holes(reader: &Arc<VaultReader>, root: Root) -> tresor_storage::Result<Vec<Range<u64>>> {
    let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
    let tree = Tree::new(root, reader.vault().ids.clone(), source);
    let (mut holes, mut end, mut at) = (Vec::new(), 0, 0);
    while at < root.segments() {
        for (segment, _) in tree.present(at..at + SEGMENTS_AT_ONCE).await? {
            let start = segment * SEGMENT;
            if end < start {
                holes.push(end..start);
            }
            end = start + SEGMENT;
        }
        at += SEGMENTS_AT_ONCE;
    }
    if end < root.size {
        holes.push(end..root.size);
    }
    Ok(holes)
}

/// Cluster offsets in an image. The order is header, refcount table, refcount blocks, L1 table, LUKS header, L2 tables.
struct Layout {
    counts: u64,
    first_level: u64,
    second_level: u64,
}

impl Layout {
    /// A layout with space for `tables` L2 tables and `extra` other clusters.
    fn of(tables: u64, extra: u64) -> Self {
        let first_level = (tables * 8).div_ceil(CLUSTER).max(1);
        let mut counts = 1_u64;
        loop {
            let layout = Self {
                counts: 1 + (counts * 8).div_ceil(CLUSTER),
                first_level: 1 + (counts * 8).div_ceil(CLUSTER) + counts,
                second_level: 1 + (counts * 8).div_ceil(CLUSTER) + counts + first_level,
            };
            if layout.second_level + extra + tables <= counts * COUNTS {
                return layout;
            }
            counts += 1;
        }
    }
}

/// The first cluster.
fn header(size: u64, below: &str, layout: &Layout, luks: Option<&Luks>) -> Vec<u8> {
    let encryption = luks.map(|luks| {
        [
            &ENCRYPTION_HEADER.to_be_bytes()[..],
            &16_u32.to_be_bytes(),
            &(layout.second_level * CLUSTER).to_be_bytes(),
            &luks.length.to_be_bytes(),
        ]
        .concat()
    });
    let extensions = [
        &BACKING_FORMAT.to_be_bytes()[..],
        &3_u32.to_be_bytes(),
        b"raw\0\0\0\0\0",
        &EXTENSION_FILLED.to_be_bytes(),
        &8_u32.to_be_bytes(),
        &size.to_be_bytes(),
        &encryption.unwrap_or_default(),
    ]
    .concat();
    let header = Header {
        size,
        l1_cluster: layout.first_level,
        refcount_table_clusters: 1..layout.counts,
        is_luks: luks.is_some(),
        extensions: &extensions,
        backing_file: below,
    };
    header.encode()
}

/// Writes an overlay of `size` bytes into an empty file. Holes become zero clusters, and the rest stays unallocated.
pub fn write(file: &File, size: u64, below: &str, holes: &[Range<u64>], luks: Option<&Luks>) -> io::Result<()> {
    let clusters = size.div_ceil(CLUSTER);
    let tables = clusters.div_ceil(ENTRIES);
    let extra = luks.map_or(0, |luks| luks.length.div_ceil(CLUSTER));
    let layout = Layout::of(tables, extra);
    if let Some(luks) = luks {
        file.write_all_at(&luks.start, layout.second_level * CLUSTER)?;
    }
    // A cluster is zero if a hole covers all of it, or all of it up to the end of the disk.
    let zeros = holes.iter().map(|hole| {
        let end = if hole.end >= size { clusters } else { hole.end / CLUSTER };
        hole.start.div_ceil(CLUSTER)..end
    });
    let zeros: Vec<Range<u64>> = zeros.filter(|zeros| !zeros.is_empty()).collect();
    let mut first_level = Vec::with_capacity(tables as usize * 8);
    let mut end = layout.second_level + extra;
    let mut next = 0;
    for table in 0..tables {
        let covered = table * ENTRIES..(table + 1) * ENTRIES;
        let mut entries = vec![0; ENTRIES as usize];
        while let Some(zeros) = zeros.get(next).filter(|zeros| zeros.start < covered.end) {
            let (from, to) = (zeros.start.max(covered.start), zeros.end.min(covered.end));
            entries[(from - covered.start) as usize..(to - covered.start) as usize].fill(ZEROS);
            if zeros.end > covered.end {
                break;
            }
            next += 1;
        }
        if entries.iter().all(|entry| *entry == 0) {
            first_level.extend(0_u64.to_be_bytes());
            continue;
        }
        let entries: Vec<u8> = entries.iter().flat_map(|entry: &u64| entry.to_be_bytes()).collect();
        file.write_all_at(&entries, end * CLUSTER)?;
        first_level.extend(((end * CLUSTER) | COPIED).to_be_bytes());
        end += 1;
    }
    file.write_all_at(&first_level, layout.first_level * CLUSTER)?;
    // Every cluster of the file has a refcount of 1.
    let counts: Vec<u8> = (0..end).flat_map(|_| 1_u16.to_be_bytes()).collect();
    file.write_all_at(&counts, layout.counts * CLUSTER)?;
    let of_counts = (layout.counts..layout.first_level).flat_map(|cluster| (cluster * CLUSTER).to_be_bytes());
    file.write_all_at(&of_counts.collect::<Vec<_>>(), CLUSTER)?;
    file.write_all_at(&header(size, below, &layout, luks), 0)?;
    file.set_len(end * CLUSTER)
}

/// The backing state of an image; `None` if the file does not exist.
pub(super) fn stands_on(image: &Path) -> Result<Option<BackingState>, SourceError> {
    match look_below(image) {
        Err(SourceError::Missing(_)) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::process::Command;

    use super::*;
    use tresor_worker_disk::source::{DiskFormat, is_filled};

    fn qemu_img(words: &[&str]) -> String {
        let output = Command::new("qemu-img").args(words).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{words:?}: {said}{output:?}");
        said
    }

    /// QEMU reads an image above a file, with zeros where the holes are.
    #[test]
    fn qemu_takes_such_images_of_every_size() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let (base, want, image) = (at("base.raw"), at("want.raw"), at("overlay.qcow2"));
        let mib = 1 << 20;
        for (size, holes) in [
            (512, &[][..]),
            (512, &[(0, 512)]),
            (3 * CLUSTER + 512, &[(CLUSTER, 3 * CLUSTER + 512)]),
            // A table of the second level has 512 MiB.
            (1300 * mib, &[(4 * mib, 600 * mib), (1000 * mib, 1004 * mib)]),
        ] {
            let holes: Vec<Range<u64>> = holes.iter().map(|(start, end)| *start..*end).collect();
            let (below, seen) = (File::create(&base).unwrap(), File::create(&want).unwrap());
            below.set_len(size).unwrap();
            seen.set_len(size).unwrap();
            let edges = holes.iter().flat_map(|hole| [hole.start, hole.end]);
            for edge in edges.chain([0, size]) {
                for sector in [edge.saturating_sub(512), edge]
                    .into_iter()
                    .filter(|sector| *sector < size)
                {
                    below.write_all_at(&[7; 512], sector).unwrap();
                    if !holes.iter().any(|hole| hole.contains(&sector)) {
                        seen.write_all_at(&[7; 512], sector).unwrap();
                    }
                }
            }
            write(
                &File::create(&image).unwrap(),
                size,
                base.to_str().unwrap(),
                &holes,
                None,
            )
            .unwrap();
            let named = base.to_str().unwrap().to_owned();
            assert_eq!(stands_on(&image).unwrap(), Some(BackingState::Named(named)));
            let (image, want) = (image.to_str().unwrap(), want.to_str().unwrap());
            let checked = qemu_img(&["check", image]);
            assert!(checked.contains("No errors"), "{checked}");
            qemu_img(&["compare", "-f", "qcow2", "-F", "raw", image, want]);
        }
    }

    #[tokio::test]
    async fn an_image_that_lost_what_is_below_it_is_put_on_it_again() {
        let folder = tempfile::tempdir().unwrap();
        let image = folder.path().join("vda.qcow2");
        assert_eq!(stands_on(&image).unwrap(), None);
        let (served, mib) = (below("/run/a,b/s", "vda"), 1 << 20);
        write(&File::create(&image).unwrap(), 2 * mib, &served, &[mib..2 * mib], None).unwrap();
        let stands = Some(BackingState::Named(served.clone()));
        assert_eq!(stands_on(&image).unwrap(), stands);
        assert!(!is_filled(&image).unwrap(), "it lacks a half");
        let path = image.to_str().unwrap();
        let let_go = ["rebase", "-u", "-f", "qcow2", "-b", "", path];
        qemu_img(&let_go);
        assert_eq!(stands_on(&image).unwrap(), Some(BackingState::Torn));
        let refused = tresor_worker_disk::source::examine(&image, DiskFormat::Qcow2, false, false).unwrap_err();
        assert!(refused.to_string().contains("before all data were moved"), "{refused}");
        tresor_worker_disk::qemu::stand_on(&image, &served, None).await.unwrap();
        assert_eq!(stands_on(&image).unwrap(), stands);

        // It is complete as soon as the other half is there, also when it grows later.
        qemu_img(&let_go);
        for (order, found) in [
            ("write 0 960k", BackingState::Torn),
            ("write -z 960k 64k", BackingState::Nothing),
        ] {
            let written = Command::new("qemu-io")
                .args(["-f", "qcow2", "-c", order, path])
                .output();
            assert!(written.unwrap().status.success());
            assert_eq!(stands_on(&image).unwrap(), Some(found), "{order}");
        }
        tresor_worker_disk::qemu::stand_on(&image, &served, None).await.unwrap();
        assert_eq!(stands_on(&image).unwrap(), stands);
        assert!(is_filled(&image).unwrap(), "it can let go now");
        qemu_img(&let_go);
        qemu_img(&["resize", "-q", "-f", "qcow2", path, "1G"]);
        assert_eq!(stands_on(&image).unwrap(), Some(BackingState::Nothing));
    }

    /// Whoever copies an image by its content has another one, which needs nothing of ours.
    #[test]
    fn a_copy_of_an_image_is_not_ours() {
        let folder = tempfile::tempdir().unwrap();
        let [image, copy] = ["vda.qcow2", "copy.qcow2"].map(|name| folder.path().join(name));
        write(
            &File::create(&image).unwrap(),
            1 << 20,
            &below("/run/s", "vda"),
            &[],
            None,
        )
        .unwrap();
        let [from, to] = [&image, &copy].map(|path| path.to_str().unwrap());
        qemu_img(&["rebase", "-u", "-f", "qcow2", "-b", "", from]);
        qemu_img(&["convert", "-f", "qcow2", "-O", "qcow2", from, to]);
        let found = [image, copy].map(|path| stands_on(&path).unwrap().unwrap());
        assert_eq!(found, [BackingState::Torn, BackingState::Nothing]);
    }

    #[test]
    fn counts_have_room_for_all_clusters() {
        for tables in [1, 2, 8192, 32_000, 3 << 20] {
            let layout = Layout::of(tables, 0);
            let counts = layout.first_level - layout.counts;
            assert!(layout.second_level + tables <= counts * COUNTS, "{tables}");
            assert!((layout.counts - 1) * ENTRIES >= counts, "{tables}");
        }
    }
}
