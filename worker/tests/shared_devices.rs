//! Another host writes to a block device that this host has cached. A loop device stands for the LUN, and its file for that host.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use tresor_worker::sink::{self, SinkSpec};
use tresor_worker::source::{self, DiskFormat, SourceSpec};

use crate::disks::{Loop, folder, noise, run, spec, text};

/// The device ends inside a block of direct I/O.
const SIZE: usize = (2 << 20) + 512;

struct Lun {
    /// The kernel keeps a device's cache only while it is open.
    holder: File,
    device: Loop,
    file: PathBuf,
}

impl Lun {
    fn new(folder: &Path) -> Option<Self> {
        let file = folder.join("lun");
        fs::write(&file, noise(1, SIZE)).unwrap();
        let device = Loop::or_skipped(&file)?;
        let holder = File::open(&device.0).unwrap();
        Some(Self { holder, device, file })
    }

    fn path(&self) -> &Path {
        Path::new(&self.device.0)
    }

    fn write_behind_cache(&self, bytes: &[u8]) {
        self.holder.read_exact_at(&mut vec![0; SIZE], 0).unwrap();
        let file = File::options().write(true).open(&self.file).unwrap();
        file.write_all_at(bytes, 0).unwrap();
    }
}

#[tokio::test]
async fn every_range_of_a_raw_device_has_the_new_bytes() {
    let folder = folder();
    let Some(lun) = Lun::new(folder.path()) else { return };
    let source = source::open(&spec(lun.path())).await.unwrap();
    let new = noise(2, SIZE);
    lun.write_behind_cache(&new);
    for range in [0..1 << 20, 513..9000, 1 << 20..SIZE] {
        let read = source.read(range.start as u64, source::buffer(range.len())).await;
        assert!(read.unwrap() == new[range.clone()], "{range:?}");
    }
}

#[tokio::test]
async fn an_image_on_a_device_has_its_new_header_and_data() {
    let folder = folder();
    let Some(lun) = Lun::new(folder.path()) else { return };
    let (raw, image, new) = (
        folder.path().join("raw"),
        folder.path().join("image"),
        noise(2, 1 << 20),
    );
    fs::write(&raw, &new).unwrap();
    run(
        "qemu-img",
        &["convert", "-f", "raw", "-O", "qcow2", text(&raw), text(&image)],
    );
    lun.write_behind_cache(&fs::read(image).unwrap());
    let qcow2 = SourceSpec {
        format: Some(DiskFormat::Qcow2),
        ..spec(lun.path())
    };
    let source = source::open(&qcow2).await.unwrap();
    assert!(source.read(0, source::buffer(new.len())).await.unwrap() == new);
}

#[tokio::test]
async fn a_restore_in_place_compares_with_the_new_bytes() {
    let folder = folder();
    let Some(lun) = Lun::new(folder.path()) else { return };
    let new = noise(2, SIZE);
    lun.write_behind_cache(&new);
    let sink = sink::open_in_place(&SinkSpec::new(lun.path(), SIZE as u64))
        .await
        .unwrap();
    assert!(sink.read(0, BytesMut::zeroed(SIZE)).await.unwrap() == new);
}
