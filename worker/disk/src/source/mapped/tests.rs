//! Compares direct reads with `qemu-img convert`.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use proptest::prelude::*;

use super::*;
use crate::source::{buffer, examine};

const SECTOR: u64 = 512;
/// The largest random image has 1 MiB.
const SECTORS: u64 = 2048;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Write,
    /// Keeps the clusters allocated, with their old data.
    Zero,
    Unmap,
    Discard,
    Compress,
}

#[derive(Debug, Clone)]
struct Layer {
    sectors: u64,
    /// The cluster size, and the further options of `qemu-img create`.
    format: (u64, &'static str),
    /// Each round has changes with their first sectors and lengths. An internal snapshot separates two rounds.
    rounds: Vec<Vec<(Change, u64, u64)>>,
    reverts: bool,
}

fn layer() -> impl Strategy<Value = Layer> {
    use Change::{Compress, Discard, Unmap, Write, Zero};
    let formats = vec![
        (512, "compat=1.1"),
        (4096, "compat=0.10"),
        (16_384, "extended_l2=on"),
        (65_536, "compression_type=zstd"),
        (65_536, "extended_l2=on,preallocation=metadata"),
        (131_072, "lazy_refcounts=on"),
    ];
    let kinds = prop::sample::select(vec![Write, Write, Write, Zero, Unmap, Discard, Compress]);
    let round = prop::collection::vec((kinds, 0..SECTORS, 1..400_u64), 1..10);
    (
        256..SECTORS,
        prop::sample::select(formats),
        prop::collection::vec(round, 1..3),
        prop::bool::weighted(0.2),
    )
        .prop_map(|(sectors, format, rounds, reverts)| Layer {
            sectors,
            format,
            rounds,
            reverts,
        })
}

fn qemu_img(folder: &Path, words: &str) {
    let output = Command::new("qemu-img")
        .args(words.split_whitespace())
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
}

fn qemu_io(folder: &Path, image: &str, commands: &[String]) {
    let mut command = Command::new("qemu-io");
    command.args(["-f", "qcow2", "-t", "unsafe", "-d", "unmap", image]);
    command.args(commands.iter().flat_map(|line| ["-c", line]));
    let output = command.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{commands:?}: {output:?}");
}

/// Bytes that compress, and that differ for each tag and position. So a read from a wrong file or offset shows.
fn numbered(tag: u32, length: u64) -> Vec<u8> {
    let words = (0_u32..).flat_map(|at| [tag, at]);
    words.flat_map(u32::to_le_bytes).take(length as usize).collect()
}

/// Makes a chain from the bottom, and returns the name of its top image.
fn create(folder: &Path, raw_bytes: Option<u64>, layers: &[Layer]) -> String {
    let (mut name, mut backing, mut tag) = (String::new(), String::new(), 1);
    if let Some(length) = raw_bytes {
        std::fs::write(folder.join("base"), numbered(tag, length)).unwrap();
        backing = String::from("-F raw -b base");
    }
    for (number, layer) in layers.iter().enumerate() {
        let ((cluster, options), size) = (layer.format, layer.sectors * SECTOR);
        name = format!("{number}.qcow2");
        qemu_img(
            folder,
            &format!("create -f qcow2 -o cluster_size={cluster},{options} {backing} {name} {size}"),
        );
        for (round, changes) in layer.rounds.iter().enumerate() {
            if round > 0 {
                qemu_img(folder, &format!("snapshot -c earlier {name}"));
            }
            let (mut commands, mut compressed) = (Vec::new(), BTreeMap::new());
            for (change, sector, sectors) in changes {
                let offset = sector * SECTOR % size;
                let length = (sectors * SECTOR).min(size - offset);
                tag += 1;
                std::fs::write(folder.join(tag.to_string()), numbered(tag, length)).unwrap();
                match change {
                    // QEMU compresses only into an unallocated cluster, and version 2 cannot discard above a backing file.
                    Change::Compress if options != "compat=0.10" => {
                        let start = offset.min(size - cluster) / cluster * cluster;
                        compressed.insert(start, tag);
                    }
                    Change::Write | Change::Compress => commands.push(format!("write -s {tag} {offset} {length}")),
                    Change::Zero => commands.push(format!("write -z {offset} {length}")),
                    Change::Unmap => commands.push(format!("write -z -u {offset} {length}")),
                    Change::Discard => commands.push(format!("discard {offset} {length}")),
                }
            }
            // These come last. QEMU 10.0 can corrupt an image if it frees a compressed cluster between two compressed writes.
            commands.extend(compressed.keys().map(|start| format!("discard {start} {cluster}")));
            commands.extend(
                compressed
                    .iter()
                    .map(|(start, tag)| format!("write -c -s {tag} {start} {cluster}")),
            );
            qemu_io(folder, &name, &commands);
        }
        if layer.reverts && layer.rounds.len() > 1 {
            qemu_img(folder, &format!("snapshot -a earlier {name}"));
        }
        backing = format!("-F qcow2 -b {name}");
    }
    name
}

fn open(image: &Path) -> MappedImage {
    MappedImage::open(&examine(image, DiskFormat::Qcow2, false, false).unwrap()).unwrap()
}

/// Reads a range as if enough of its window had been read before.
async fn read(image: &MappedImage, range: Extent, size: u64) -> Option<BytesMut> {
    image
        .window(range.offset)
        .bytes_read
        .store(MAP_AFTER, Ordering::Relaxed);
    let mut dirty = buffer(range.length as usize);
    dirty.fill(0xee);
    Some(image.plan(range, size).await?.run(dirty).await.unwrap())
}

#[tokio::main(flavor = "current_thread")]
async fn compare(raw_bytes: Option<u64>, layers: &[Layer], is_cached: bool) {
    let folder = tempfile::tempdir().unwrap();
    let top = create(folder.path(), raw_bytes, layers);
    qemu_img(folder.path(), &format!("convert -f qcow2 -O raw {top} expected"));
    let expected = std::fs::read(folder.path().join("expected")).unwrap();
    let (top, size) = (folder.path().join(top), expected.len() as u64);
    if !is_cached {
        let file = std::fs::File::open(&top).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
    let image = open(&top);
    let mut changes = layers.iter().flat_map(|layer| layer.rounds.iter().flatten());
    let may_need_qemu =
        changes.any(|(change, ..)| *change == Change::Compress) || raw_bytes.is_some_and(|bytes| bytes % SECTOR != 0);
    for length in [4096, 77_777, size] {
        for (offset, expected) in (0..).step_by(length as usize).zip(expected.chunks(length as usize)) {
            match read(&image, Extent::new(offset, expected.len() as u64), size).await {
                Some(found) => assert!(found == expected, "{length} bytes at {offset}"),
                None => assert!(may_need_qemu, "no direct read at {offset}"),
            }
            let mut cached = vec![0xee; expected.len()];
            assert!(
                !image.read_cached(offset, &mut cached) || cached == expected,
                "{length} cached bytes at {offset}"
            );
        }
    }
}

fn compare_random_images(cases: u32) {
    let raw_bytes = prop::option::of(prop_oneof![
        1..SECTORS * SECTOR,
        (1..SECTORS).prop_map(|sectors| sectors * SECTOR)
    ]);
    proptest!(ProptestConfig::with_cases(cases), |(raw_bytes in raw_bytes, layers in prop::collection::vec(layer(), 1..4), is_cached in any::<bool>())| {
        compare(raw_bytes, &layers, is_cached);
    });
}

#[test]
fn random_images_read_as_qemu_converts_them() {
    compare_random_images(20);
}

#[test]
#[ignore = "long tier"]
fn long_many_random_images_read_as_qemu_converts_them() {
    compare_random_images(150);
}

#[tokio::test]
async fn each_window_has_its_own_map_and_a_few_reads_need_none() {
    let (folder, size) = (tempfile::tempdir().unwrap(), 5 * WINDOW + 4096);
    qemu_img(folder.path(), &format!("create -f qcow2 a {size}"));
    let writes = (1..=5).map(|number| format!("write -P {number} {} 8k", number * WINDOW - 4096));
    qemu_io(folder.path(), "a", &Vec::from_iter(writes));
    let image = open(&folder.path().join("a"));
    assert!(image.plan(Extent::new(0, MAP_AFTER), size).await.is_none());
    assert!(image.plan(Extent::new(0, 4096), size).await.is_some());
    for number in [1, 2, 3, 4, 5, 1] {
        let border = u64::from(number) * WINDOW;
        for offset in [border - 4096, border] {
            assert!(read(&image, Extent::new(offset, 4096), size).await.unwrap() == [number; 4096][..]);
        }
        assert!(read(&image, Extent::new(border - 1, 2), size).await.is_none());
    }
    assert_eq!(lock(&image.windows).len(), WINDOWS_KEPT);
}
