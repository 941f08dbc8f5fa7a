//! Whole images, made byte by byte, are read as Hyper-V would show their disks.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::fs;
use std::path::Path;

use bytes::BytesMut;
use proptest::prelude::*;
use tresor_worker_host::extent::Extent;

use super::overlay::{Change, PAGE};
use super::vhd::build::{differencing, footer, known_as};
use super::vhdx::build::{BLOCK, Block, Build, entry, put_journal};
use crate::source::{self, DiskFormat, ReadStability, SourceError, SourceSpec};

const BASE: [u8; 16] = *b"the base's bytes";
const MIDDLE: [u8; 16] = *b"in the middle...";
const TOP: [u8; 16] = *b"and the top one.";

proptest! {
    #[test]
    fn no_bytes_make_a_parser_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..700), magic in 0..4_usize) {
        // A journal's entry of one sector comes first: its length, and the number 1.
        let magics: [&[u8]; 4] = [b"loge....\0\x10\0\0\0\0\0\0\x01\0\0\0\0\0\0\0", b"regi....\x02\0\0\0", b"metadata\0\0\x05\0", b"conectix"];
        let start = magics[magic];
        if bytes.len() >= start.len() {
            bytes[..start.len()].copy_from_slice(start);
        }
        super::parse_foreign(&bytes);
    }
}

/// A block in which each sector differs from others.
fn block(seed: u8) -> Vec<u8> {
    (0..BLOCK).map(|at| (at / 512 % 251) as u8 ^ seed).collect()
}

fn base() -> Build {
    Build {
        identity: BASE,
        sector: 512,
        blocks: vec![
            Block::Whole(block(1)),
            Block::Whole(block(2)),
            Block::Whole(block(3)),
            Block::State(0),
            Block::Whole(block(4)),
        ],
        parent: None,
    }
}

/// As somebody says it who backs up a checkpoint: its name chooses no format.
fn spec(path: &Path) -> SourceSpec {
    let format = match path.extension().and_then(|extension| extension.to_str()) {
        Some("avhdx") => Some(DiskFormat::Vhdx),
        Some("avhd") => Some(DiskFormat::Vhd),
        _ => None,
    };
    SourceSpec {
        format,
        ..SourceSpec::new(path)
    }
}

async fn read(path: &Path) -> Result<Vec<u8>, SourceError> {
    let source = source::open(&spec(path)).await?;
    let whole = source.read(0, BytesMut::zeroed(source.size() as usize)).await?;
    // Parts of any length and place are parts of the whole, also when they are read side by side.
    let parts = (0..source.size()).step_by(300_007).map(|offset| {
        let length = (source.size() - offset).min(700_001);
        source.read(offset, BytesMut::zeroed(length as usize))
    });
    for (number, part) in futures::future::try_join_all(parts).await?.iter().enumerate() {
        assert!(*part == whole[number * 300_007..][..part.len()], "part {number}");
    }
    // What is not allocated is zeros.
    let mut rest = whole.to_vec();
    for extent in source.allocated(Extent::new(0, u64::MAX)).await? {
        rest[extent.offset as usize..extent.end() as usize].fill(0);
    }
    assert!(rest.iter().all(|byte| *byte == 0), "data outside of what is allocated");
    assert_eq!(source.finish().await?, ReadStability::Steady);
    Ok(whole.to_vec())
}

#[tokio::test]
async fn a_checkpoint_is_read_with_all_below_it() {
    for sector in [512_u32, 4096] {
        let folder = tempfile::tempdir().unwrap();
        let base = Build { sector, ..base() };
        fs::write(folder.path().join("web.vhdx"), base.image()).unwrap();
        // Sectors of the third block: every second group of three is of the checkpoint.
        let bits: Vec<u8> = (0..BLOCK / sector as usize / 8)
            .map(|at| [0b0011_1000, 0b1000_1110, 0b1110_0011][at % 3])
            .collect();
        let middle = Build {
            identity: MIDDLE,
            sector,
            blocks: vec![
                Block::State(0),
                Block::Whole(block(11)),
                Block::Some(block(12), bits.clone()),
                Block::Some(block(13), bits.clone()),
                Block::State(0),
                // The disk has grown.
                Block::State(0),
            ],
            parent: Some((BASE, vec![("relative_path", r".\web.vhdx")])),
        };
        fs::write(folder.path().join("web_1.avhdx"), middle.image()).unwrap();
        let top = Build {
            identity: TOP,
            sector,
            blocks: vec![
                Block::State(2),
                Block::State(0),
                Block::State(0),
                Block::State(0),
                Block::State(3),
                Block::Some(block(21), bits.clone()),
            ],
            parent: Some((MIDDLE, vec![("absolute_win32_path", r"\\?\C:\vm\web_1.avhdx")])),
        };
        let path = folder.path().join("web_2.avhdx");
        fs::write(&path, top.image()).unwrap();

        let mixed = |new: &[u8], old: &[u8]| -> Vec<u8> {
            let is_new = |at: usize| bits[at / sector as usize / 8] >> (at / sector as usize % 8) & 1 == 1;
            (0..BLOCK)
                .map(|at| if is_new(at) { new[at] } else { old[at] })
                .collect()
        };
        let zeros = vec![0; BLOCK];
        let model = [
            zeros.clone(),
            block(11),
            mixed(&block(12), &block(3)),
            mixed(&block(13), &zeros),
            zeros.clone(),
            mixed(&block(21), &zeros),
        ]
        .concat();
        assert!(read(&path).await.unwrap() == model, "sectors of {sector} bytes");
        let source = source::open(&spec(&path)).await.unwrap();
        let held = source.allocated(Extent::new(0, u64::MAX)).await.unwrap();
        let mib = |from: u64, to: u64| Extent::between(from << 20, to << 20);
        assert_eq!(held, [mib(1, 4), mib(5, 6)]);
    }
}

#[test]
fn a_checkpoint_needs_its_own_parent_and_no_other_file() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let checkpoint = |parent: [u8; 16], path: &'static str| Build {
        identity: TOP,
        parent: Some((parent, vec![("relative_path", path)])),
        ..base()
    };
    for name in ["web.vhdx", "oldweb.vhdx", "other.vhdx"] {
        fs::write(at(name), base().image()).unwrap();
    }
    fs::write(at("old.avhdx"), checkpoint(BASE, r".\oldweb.vhdx").image()).unwrap();
    // Of a disk that was there before under this name.
    fs::write(at("other.avhdx"), checkpoint(MIDDLE, r".\other.vhdx").image()).unwrap();
    let above = |name: &str| source::image_above(&at(name)).unwrap().map(|above| above.path);
    assert_eq!(above("oldweb.vhdx"), Some(at("old.avhdx")));
    assert_eq!(above("web.vhdx"), None);
    assert_eq!(above("other.vhdx"), None);
}

#[tokio::test]
async fn a_differencing_vhd_is_read_with_its_parent() {
    let folder = tempfile::tempdir().unwrap();
    let size = 3 * BLOCK as u64;
    let (fixed, child) = (known_as(footer(2, b"win ", size), &BASE), footer(4, b"win ", size));
    let base = [block(1), block(2), block(3)].concat();
    fs::write(folder.path().join("web.vhd"), [&base, &fixed[..]].concat()).unwrap();
    // Here the first sector of eight has the highest bit.
    let bits: Vec<u8> = (0..BLOCK / 512 / 8)
        .map(|at| [0b1100_0001, 0b0000_1110][at % 2])
        .collect();
    let is_new = |at: usize| bits[at / 4096] << (at / 512 % 8) & 0x80 != 0;
    let blocks = [
        None,
        Some((bits.clone(), block(12))),
        Some((vec![0xff; BLOCK / 4096], block(13))),
    ];
    let path = folder.path().join("web_1.avhd");
    fs::write(&path, differencing(child, &BASE, r".\web.vhd", &blocks)).unwrap();
    let (old, new) = (block(2), block(12));
    let middle = (0..BLOCK)
        .map(|at| if is_new(at) { new[at] } else { old[at] })
        .collect();
    assert!(read(&path).await.unwrap() == [block(1), middle, block(13)].concat());

    fs::write(&path, differencing(child, &TOP, r"..\web.vhd", &blocks)).unwrap();
    let other = read(&path).await.unwrap_err();
    assert!(
        matches!(other, SourceError::Reference { permissible: false, .. }),
        "{other}"
    );
}

#[tokio::test]
async fn a_parent_is_what_it_was_and_where_it_may_be() {
    let folder = tempfile::tempdir().unwrap();
    let vm = folder.path().join("vm");
    fs::create_dir(&vm).unwrap();
    let child = |places| Build {
        identity: TOP,
        parent: Some((BASE, places)),
        blocks: vec![Block::State(0); 5],
        ..base()
    };
    let path = vm.join("web_1.avhdx");
    fs::write(&path, child(vec![("relative_path", r"..\web.vhdx")]).image()).unwrap();
    let gone = read(&path).await.unwrap_err();
    assert!(matches!(gone, SourceError::Missing { .. }), "{gone}");

    // Outside of the folder it has to be allowed.
    fs::write(folder.path().join("web.vhdx"), base().image()).unwrap();
    let outside = read(&path).await.unwrap_err();
    assert!(
        matches!(outside, SourceError::Reference { permissible: true, .. }),
        "{outside}"
    );
    let trusted = SourceSpec {
        allow_backing: true,
        ..spec(&path)
    };
    assert_eq!(source::open(&trusted).await.unwrap().size(), 5 << 20);

    // A file of that name beside the child is taken, if it is the same disk.
    fs::rename(folder.path().join("web.vhdx"), vm.join("web.vhdx")).unwrap();
    let above = |path: &Path| source::image_above(path).unwrap().map(|above| above.path);
    assert_eq!(above(&vm.join("web.vhdx")), Some(path.canonicalize().unwrap()));
    assert_eq!(above(&path), None);
    let model = [block(1), block(2), block(3), vec![0; BLOCK], block(4)].concat();
    assert!(read(&path).await.unwrap() == model);
    let written = Build {
        identity: MIDDLE,
        ..base()
    };
    fs::write(vm.join("web.vhdx"), written.image()).unwrap();
    let other = read(&path).await.unwrap_err();
    assert!(other.to_string().contains("written to it since"), "{other}");

    let circle = Build {
        identity: BASE,
        ..child(vec![("relative_path", "web_1.avhdx")])
    };
    fs::write(&path, circle.image()).unwrap();
    let circle = read(&path).await.unwrap_err();
    assert!(circle.to_string().contains("circle"), "{circle}");
}

#[tokio::test]
async fn what_is_only_in_the_journal_is_read_and_the_image_stays_as_it_is() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("web.vhdx");
    let whole = base().image();
    // The table was to name a new block, the last one, when the host lost power: neither the entry nor the end of the file has arrived.
    let table = 2 << 20;
    let page = Change::Page(table as u64, Box::new(whole[table..table + PAGE].try_into().unwrap()));
    let mut image = whole[..whole.len() - BLOCK / 2].to_vec();
    image[table..table + PAGE].fill(0);
    let sizes = [image.len() as u64, whole.len() as u64];
    put_journal(&mut image, &TOP, 255, &[entry(&TOP, 1, 255, sizes, &[page])]);
    fs::write(&path, &image).unwrap();
    let mut model = [block(1), block(2), block(3), vec![0; BLOCK], block(4)].concat();
    model[4 * BLOCK + BLOCK / 2..].fill(0);
    assert!(read(&path).await.unwrap() == model);
    assert!(fs::read(&path).unwrap() == image);

    // Without a whole journal nobody knows what is missing.
    image[(2 << 20) - PAGE + 100] ^= 1;
    fs::write(&path, &image).unwrap();
    let damaged = read(&path).await.unwrap_err();
    assert!(damaged.to_string().contains("its journal is damaged"), "{damaged}");
}

#[tokio::test]
async fn damage_is_found_before_anything_is_read() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("web.vhdx");
    let whole = base().image();
    let changed = |at: usize, bytes: &[u8]| {
        let mut image = whole.clone();
        image[at..at + bytes.len()].copy_from_slice(bytes);
        image
    };
    for (why, image) in [
        ("cut", whole[..whole.len() - 1].to_vec()),
        (
            "a block in the metadata",
            changed(2 << 20, &((3_u64 << 20) | 6).to_le_bytes()),
        ),
        ("a block without a known state", changed(2 << 20, &4_u64.to_le_bytes())),
        (
            "a block that is below no disk",
            changed(2 << 20, &((5_u64 << 20) | 7).to_le_bytes()),
        ),
        ("no size", changed((3 << 20) + 64, &[0; 32])),
    ] {
        fs::write(&path, image).unwrap();
        let refused = read(&path).await.unwrap_err();
        let is_cut = matches!(refused, SourceError::Cut { missing: 1, .. });
        assert!(
            is_cut || matches!(refused, SourceError::Malformed { .. }),
            "{why}: {refused}"
        );
        assert_eq!(is_cut, why == "cut", "{refused}");
    }
    // One header and one region table are enough.
    let mut image = changed(64 << 10, b"x");
    image[192 << 10] = b'x';
    fs::write(&path, image).unwrap();
    assert!(read(&path).await.unwrap()[..BLOCK] == block(1));
}

#[tokio::test]
async fn a_new_image_gets_wide_sectors_with_its_blocks_beyond_the_first_chunk() {
    // With sectors of 512 bytes, the table has the entry of a bitmap after each 4 GiB.
    const SIZE: u64 = 9 << 30;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("wide.vhdx");
    let wide = crate::sink::SinkSpec {
        sector_size: Some(4096),
        durable: false,
        ..crate::sink::SinkSpec::new(&path, SIZE)
    };
    let places = [(1, 0), (2, 4 << 30), (3, SIZE - 4096)];
    let sink = crate::sink::create(&wide).await.unwrap();
    for (byte, offset) in places {
        sink.write(offset, vec![vec![byte; 4096].into()]).await.unwrap();
    }
    sink.finish().await.unwrap();
    let source = crate::source::open(&spec(&path)).await.unwrap();
    assert_eq!((source.size(), source.sector_size()), (SIZE, Some(4096)));
    for (byte, offset) in places {
        let read = source.read(offset, crate::source::buffer(4096)).await.unwrap();
        assert!(read.iter().all(|found| *found == byte), "{offset}");
    }
}

#[tokio::test]
async fn a_given_parent_replaces_the_windows_path_but_must_have_the_right_identity() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, build: Build| {
        let path = folder.path().join(name);
        fs::write(&path, build.image()).unwrap();
        path
    };
    let child = |identity, parent| Build {
        identity,
        blocks: vec![Block::State(0)],
        parent: Some((parent, vec![("absolute_win32_path", r"D:\elsewhere.vhdx")])),
        ..base()
    };
    let top = spec(&write("top.vhdx", child(TOP, MIDDLE)));
    let middle = write("middle.vhdx", child(MIDDLE, BASE));
    let bottom = write("base.vhdx", base());

    let too_few = source::open_with_parents(&top, vec![middle.clone()]).await;
    assert!(matches!(too_few, Err(SourceError::Missing(_))));
    let wrong = source::open_with_parents(&top, vec![bottom.clone()]).await;
    assert!(matches!(wrong, Err(SourceError::Reference { .. })));
    let raw = source::open_with_parents(&SourceSpec::new("top.raw"), vec![bottom.clone()]).await;
    assert!(matches!(raw, Err(SourceError::Unsupported { .. })));
    let source = source::open_with_parents(&top, vec![middle, bottom]).await.unwrap();
    assert!(source.read(0, source::buffer(BLOCK)).await.unwrap() == block(1));
}
