//! Disks of every format are written as QEMU reads them, appear only when complete, and leave nothing when they are not.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::disks::{
    Holder, Loop, SmallDisk, converted, esxi_snapshot, eventually, folder, noise, processes, read_all, run, text,
};
use bytes::{Bytes, BytesMut};
use tresor_vocabulary::failure::Kind;
use tresor_worker::sink::{self, DiskSink, Extent, SinkError, SinkSpec};
use tresor_worker::source::{self, DiskFormat, SourceSpec};

const SIZE: usize = 24 << 20;

/// Pieces of a disk, out of order, of which some overlap the next step's zeros.
fn pieces(size: usize) -> Vec<(usize, usize)> {
    vec![
        (size / 2 / 512 * 512, 3 << 20),
        (0, 512),
        (8 << 20, 1 << 20),
        (1 << 20, 65_536),
        (size - size % 512 - 1024, 1024 + size % 512),
    ]
}

/// Writes a disk side by side and gives what must be in it.
async fn fill(sink: &Arc<dyn DiskSink>, seed: u64) -> Vec<u8> {
    let size = sink.size() as usize;
    let mut model = vec![0; size];
    let mut writes = Vec::new();
    for (i, (start, length)) in pieces(size).into_iter().enumerate() {
        let data = Bytes::from(noise(seed + i as u64, length));
        model[start..start + length].copy_from_slice(&data);
        // Cut unevenly, as chunks are.
        let cut = length / 3;
        let parts = vec![data.slice(..cut), Bytes::new(), data.slice(cut..)];
        let sink = Arc::clone(sink);
        writes.push(tokio::spawn(async move { sink.write(start as u64, parts).await }));
    }
    for write in writes {
        write.await.unwrap().unwrap();
    }
    for hole in [
        Extent::new((8 << 20) + 4096, 500_000),
        Extent::new(1 << 20, 512),
        Extent::new(5 << 20, 1 << 20),
    ] {
        sink.zero(hole).await.unwrap();
        model[hole.offset as usize..hole.end() as usize].fill(0);
    }
    model
}

fn names(folder: &Path) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(folder)
        .unwrap()
        .map(|e| e.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_format_holds_what_was_written_and_can_be_changed_in_place() {
    for (extension, qemu, size) in [
        ("img", "raw", SIZE + 777),
        ("qcow2", "qcow2", SIZE),
        ("qcow2", "qcow2", SIZE + 777),
        ("vhdx", "vhdx", SIZE),
        ("vhdx", "vhdx", SIZE + 512),
        ("vhd", "vpc", SIZE + 512),
        ("vmdk", "vmdk", SIZE + 512),
        ("vdi", "vdi", SIZE + 512),
    ] {
        let folder = folder();
        let path = folder.path().join(format!("web.{extension}"));
        let spec = SinkSpec {
            // No name chooses this format.
            format: (extension == "vdi").then_some(DiskFormat::Vdi),
            ..SinkSpec::new(&path, size as u64)
        };
        let sink = sink::create(&spec).await.unwrap();
        assert!(sink.is_zeroed());
        assert!(!path.exists(), "{extension}: visible before it is complete");
        let mut model = fill(&sink, 1).await;
        let read = sink.read(1 << 20, BytesMut::zeroed(100_000)).await.unwrap();
        assert!(read == model[1 << 20..(1 << 20) + 100_000]);
        sink.finish().await.unwrap();
        assert_eq!(names(folder.path()), [format!("web.{extension}")]);
        assert!(matches!(sink.finish().await, Err(SinkError::Finished(_))));
        assert!(matches!(
            sink.write(0, vec![Bytes::from_static(&[0; 512])]).await,
            Err(SinkError::Finished(_))
        ));

        let check = |model: &[u8]| {
            let plain = folder.path().join("model");
            let mut padded = model.to_vec();
            padded.resize(
                if qemu == "raw" {
                    size
                } else {
                    size.next_multiple_of(512)
                },
                0,
            );
            fs::write(&plain, &padded).unwrap();
            run(
                "qemu-img",
                &["compare", "-f", "raw", "-F", qemu, text(&plain), text(&path)],
            );
            if qemu == "raw" {
                assert!(fs::read(&path).unwrap() == model);
            } else {
                assert!(converted(&path, qemu) == padded, "{extension}");
            }
            if matches!(qemu, "qcow2" | "vhdx" | "vmdk") {
                run("qemu-img", &["check", "-f", qemu, text(&path)]);
            }
            fs::remove_file(plain).unwrap();
        };
        check(&model);
        assert!(
            fs::metadata(&path).unwrap().blocks() * 512 < 17 << 20,
            "{extension}: holes take space"
        );
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let sink = sink::open_in_place(&spec).await.unwrap();
        assert!(!sink.is_zeroed());
        let read = sink.read(8 << 20, BytesMut::zeroed(1 << 20)).await.unwrap();
        assert!(read == model[8 << 20..9 << 20], "{extension}");
        sink.write(3 << 20, vec![Bytes::from(noise(77, 70_656))]).await.unwrap();
        model[3 << 20..(3 << 20) + 70_656].copy_from_slice(&noise(77, 70_656));
        sink.zero(Extent::new((12 << 20) + 512, 1 << 20)).await.unwrap();
        model[(12 << 20) + 512..(13 << 20) + 512].fill(0);
        sink.finish().await.unwrap();
        check(&model);
        drop(sink);
        eventually("the servers end", || {
            processes("qemu-nbd", text(folder.path())).is_empty()
        });

        let other = SinkSpec {
            size: size as u64 + (1 << 20),
            ..spec
        };
        assert!(
            matches!(sink::open_in_place(&other).await, Err(SinkError::Size { .. })),
            "{extension}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_vhd_is_what_azure_takes() {
    let folder = folder();
    let path = folder.path().join("web.vhd");
    let spec = SinkSpec {
        format: Some(DiskFormat::VhdFixed),
        ..SinkSpec::new(&path, SIZE as u64 + 512)
    };
    let sink = sink::create(&spec).await.unwrap();
    assert!(sink.warnings()[0].contains("1048064 more bytes"));
    let mut model = fill(&sink, 1).await;
    sink.finish().await.unwrap();
    // The disk's bytes and nothing else, of whole MiB, and then the footer.
    let disk = SIZE + (1 << 20);
    model.resize(disk, 0);
    let file = fs::read(&path).unwrap();
    assert_eq!(file.len(), disk + 512);
    assert!(file[..disk] == model);
    let footer = &file[disk..];
    assert!(footer.starts_with(b"conectix"));
    assert_eq!(footer[48..56], (disk as u64).to_be_bytes());
    assert_eq!(footer[60..64], 2_u32.to_be_bytes());
    assert!(
        fs::metadata(&path).unwrap().blocks() * 512 < 17 << 20,
        "holes take space"
    );

    let sink = sink::open_in_place(&spec).await.unwrap();
    sink.write(0, vec![Bytes::from(noise(7, 4096))]).await.unwrap();
    model[..4096].copy_from_slice(&noise(7, 4096));
    sink.finish().await.unwrap();
    let source = source::open(&SourceSpec::new(&path)).await.unwrap();
    assert!(read_all(&*source).await.0 == model);
}

#[tokio::test]
async fn a_sink_that_is_dropped_leaves_nothing() {
    for extension in ["img", "qcow2", "vhdx", "vhd", "vmdk"] {
        let folder = folder();
        let path = folder.path().join(format!("web.{extension}"));
        let sink = sink::create(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
        fill(&sink, 1).await;
        assert_eq!(names(folder.path()).len(), 1);
        drop(sink);
        assert!(names(folder.path()).is_empty());
        eventually("the server ends", || {
            processes("qemu-nbd", text(folder.path())).is_empty()
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sink_that_is_given_up_writes_nothing_more_and_leaves_no_new_file() {
    for extension in ["raw", "qcow2"] {
        let folder = folder();
        let path = folder.path().join(format!("disk.{extension}"));
        let spec = SinkSpec::new(&path, SIZE as u64);
        let sink = sink::create(&spec).await.unwrap();
        let late = Arc::clone(&sink);
        sink.write(0, vec![Bytes::from(noise(1, 4096))]).await.unwrap();
        sink.abandon().await;
        sink.abandon().await;
        assert_eq!(names(folder.path()), [""; 0], "{extension}");
        let data = vec![Bytes::from(noise(2, 4096))];
        let refused = late.write(4096, data.clone()).await;
        assert!(matches!(refused, Err(SinkError::Finished(_))), "{refused:?}");
        assert!(matches!(late.finish().await, Err(SinkError::Finished(_))));

        // In place: what was written stays, and nothing follows it.
        let model = fill(&sink::create(&spec).await.unwrap(), 3).await;
        assert_eq!(names(folder.path()), [""; 0], "it was dropped: {extension}");
        let sink = sink::create(&spec).await.unwrap();
        fill(&sink, 3).await;
        sink.finish().await.unwrap();
        let sink = sink::open_in_place(&spec).await.unwrap();
        sink.abandon().await;
        assert!(sink.write(0, data).await.is_err());
        drop(sink);
        let after = sink::open_in_place(&spec).await.unwrap();
        let there = after.read(0, BytesMut::zeroed(SIZE)).await.unwrap();
        assert!(there == model[..], "{extension}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_new_file_that_is_given_up_while_it_is_finished_is_whole_or_gone_by_then() {
    for extension in ["raw", "qcow2"] {
        for wait_ms in [0, 1, 3, 10, 30, 100] {
            let folder = folder();
            let name = format!("disk.{extension}");
            let sink = sink::create(&SinkSpec::new(folder.path().join(&name), SIZE as u64))
                .await
                .unwrap();
            fill(&sink, 1).await;
            let finishing = Arc::clone(&sink);
            let finishing = tokio::spawn(async move { finishing.finish().await });
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            // What it began goes on in the background.
            finishing.abort();
            sink.abandon().await;
            let left = names(folder.path());
            assert!(left.is_empty() || left == [name], "after {wait_ms} ms: {left:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert_eq!(names(folder.path()), left, "after {wait_ms} ms");
        }
    }
}

#[tokio::test]
async fn what_is_there_is_replaced_only_if_asked_and_only_by_a_whole_disk() {
    let folder = folder();
    for name in ["web.img", "web.qcow2"] {
        let path = folder.path().join(name);
        fs::write(&path, "precious").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let spec = SinkSpec::new(&path, SIZE as u64);
        let error = sink::create(&spec).await.err().unwrap();
        assert!(matches!(error, SinkError::Exists(_)), "{error:?}");
        assert!(error.hint().unwrap().contains("--overwrite"));
        let spec = SinkSpec {
            overwrite: true,
            ..spec
        };
        drop(sink::create(&spec).await.unwrap());
        assert_eq!(fs::read(&path).unwrap(), b"precious");
        let sink = sink::create(&spec).await.unwrap();
        sink.finish().await.unwrap();
        assert!(fs::metadata(&path).unwrap().len() > 100_000);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    }
}

#[tokio::test]
async fn a_backup_of_the_old_file_keeps_nobody_from_replacing_it() {
    use tresor_worker::source::{self, SourceSpec};
    let folder = folder();
    for (name, format) in [("web.qcow2", "qcow2"), ("web.vmdk", "vmdk"), ("web.img", "raw")] {
        let path = folder.path().join(name);
        run("qemu-img", &["create", "-q", "-f", format, text(&path), "24M"]);
        let spec = SinkSpec {
            overwrite: true,
            ..SinkSpec::new(&path, SIZE as u64)
        };
        let backup = source::open(&SourceSpec::new(&path)).await.unwrap();
        let begun = sink::create(&spec).await.unwrap();
        begun.finish().await.unwrap();
        assert_eq!(backup.size(), SIZE as u64);
    }
}

#[tokio::test]
async fn a_file_that_is_replaced_keeps_its_owner() {
    if !tresor_testkit::needs::root() {
        return;
    }
    let folder = folder();
    for name in ["web.img", "web.qcow2"] {
        let path = folder.path().join(name);
        fs::write(&path, "old").unwrap();
        std::os::unix::fs::chown(&path, Some(107), Some(108)).unwrap();
        let spec = SinkSpec {
            overwrite: true,
            ..SinkSpec::new(&path, SIZE as u64)
        };
        sink::create(&spec).await.unwrap().finish().await.unwrap();
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.uid(), found.gid()), (107, 108), "{name}");
    }
}

#[tokio::test]
async fn a_disk_that_is_settled_has_no_name_yet_takes_nothing_more_and_is_finished_in_a_moment() {
    for extension in ["img", "qcow2"] {
        let folder = folder();
        let name = format!("web.{extension}");
        let path = folder.path().join(&name);
        let sink = sink::create(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
        let model = fill(&sink, 1).await;
        sink.settle().await.unwrap();
        sink.settle().await.unwrap();
        assert!(!path.exists(), "{extension}");
        assert!(
            processes("qemu-nbd", text(folder.path())).is_empty(),
            "it has written all"
        );
        sink.finish().await.unwrap();
        assert_eq!(names(folder.path()), [name]);
        let reopened = sink::open_in_place(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
        assert!(reopened.read(0, BytesMut::zeroed(SIZE)).await.unwrap() == model[..]);
    }
}

/// Everything in a folder.
fn contents(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let read = |name: String| (name.clone(), fs::read(folder.join(name)).unwrap());
    names(folder).into_iter().map(read).collect()
}

#[tokio::test]
async fn images_that_qemu_would_damage_are_not_written_to_in_place() {
    const MIB: u64 = 1 << 20;
    let folder = folder();
    let at = |name: &str| folder.path().join(name);
    let make = |name: &str, options: &str, size: &str| {
        run(
            "qemu-img",
            &["create", "-q", "-f", "vmdk", "-o", options, text(&at(name)), size],
        );
    };
    make("stream.vmdk", "subformat=streamOptimized", "1M");
    // Two tables of 32 MiB each, of which the second one is not there.
    make("sparse.vmdk", "subformat=monolithicSparse", "64M");
    let mut sparse = fs::read(at("sparse.vmdk")).unwrap();
    for directory in [48, 56] {
        let sector = u64::from_le_bytes(sparse[directory..directory + 8].try_into().unwrap()) as usize;
        sparse[sector * 512 + 4..sector * 512 + 8].fill(0);
    }
    fs::write(at("sparse.vmdk"), sparse).unwrap();
    esxi_snapshot(folder.path());

    // A backup reads it with its base.
    let source = source::open(&SourceSpec::new(at("esxi-000001.vmdk"))).await.unwrap();
    assert!(read_all(&*source).await.0 == noise(1, MIB as usize));
    drop(source);
    eventually("the server ends", || {
        processes("qemu-nbd", text(folder.path())).is_empty()
    });

    let before = contents(folder.path());
    for (name, size) in [
        ("stream.vmdk", MIB),
        ("sparse.vmdk", 64 * MIB),
        ("esxi-000001.vmdk", MIB),
    ] {
        let error = sink::open_in_place(&SinkSpec::new(at(name), size)).await.err().unwrap();
        assert!(matches!(error, SinkError::NotWritable { .. }), "{name}: {error:?}");
        assert_eq!(error.kind(), Kind::Invalid);
        assert!(error.hint().unwrap().contains("--overwrite"));
    }
    assert!(contents(folder.path()) == before, "something was written");

    // Replaced as a whole it is a good target, and the rest of its chain is as it was.
    let spec = SinkSpec {
        overwrite: true,
        ..SinkSpec::new(at("esxi-000001.vmdk"), MIB)
    };
    let sink = sink::create(&spec).await.unwrap();
    sink.write(0, vec![Bytes::from(noise(2, 4096))]).await.unwrap();
    sink.finish().await.unwrap();
    assert!(converted(&at("esxi-000001.vmdk"), "vmdk")[..4096] == noise(2, 4096)[..]);
    let others = |all: Vec<(String, Vec<u8>)>| -> Vec<(String, Vec<u8>)> {
        all.into_iter().filter(|(name, _)| name != "esxi-000001.vmdk").collect()
    };
    assert!(others(contents(folder.path())) == others(before));
}

#[tokio::test]
async fn an_image_on_which_others_stand_is_left_alone_and_the_newest_one_is_written() {
    let folder = folder();
    let at = |name: &str| folder.path().join(name);
    run(
        "qemu-img",
        &["create", "-q", "-f", "qcow2", text(&at("web.qcow2")), "24M"],
    );
    run(
        "qemu-io",
        &["-f", "qcow2", "-c", "write -P 7 0 1M", text(&at("web.qcow2"))],
    );
    let snapshot = ["create", "-q", "-f", "qcow2", "-b", "web.qcow2", "-F", "qcow2"];
    run("qemu-img", &[&snapshot[..], &[text(&at("web.snap1"))]].concat());
    let before = contents(folder.path());
    let spec = |name: &str| SinkSpec {
        overwrite: true,
        format: Some(tresor_worker::source::DiskFormat::Qcow2),
        ..SinkSpec::new(at(name), SIZE as u64)
    };
    for error in [
        sink::create(&spec("web.qcow2")).await.err().unwrap(),
        sink::open_in_place(&spec("web.qcow2")).await.err().unwrap(),
    ] {
        assert!(matches!(error, SinkError::Below { .. }), "{error:?}");
        assert!(error.to_string().contains("web.snap1 needs"), "{error}");
    }
    let sink = sink::open_in_place(&spec("web.snap1")).await.unwrap();
    sink.zero(Extent::new(0, 65_536)).await.unwrap();
    sink.write(65_536, vec![Bytes::from(noise(1, 65_536))]).await.unwrap();
    sink.finish().await.unwrap();
    let disk = converted(&at("web.snap1"), "qcow2");
    assert!(disk[..65_536].iter().all(|byte| *byte == 0) && disk[65_536..131_072] == noise(1, 65_536)[..]);
    assert_eq!(disk[131_072], 7);
    assert!(
        contents(folder.path())[0] == before[0],
        "the image below was written to"
    );
}

#[tokio::test]
async fn no_vm_starts_on_a_disk_that_is_written_in_place() {
    let folder = folder();
    let path = folder.path().join("web.img");
    fs::write(&path, vec![0; 1 << 20]).unwrap();
    let start = || {
        let mut qemu = std::process::Command::new("qemu-io");
        qemu.args(["-f", "raw", "-c", "write 0 512", text(&path)]);
        qemu.output().unwrap().status.success()
    };
    let sink = sink::open_in_place(&SinkSpec::new(&path, 1 << 20)).await.unwrap();
    assert!(!start());
    sink.finish().await.unwrap();
    assert!(start());
}

#[tokio::test]
async fn a_target_that_appears_meanwhile_is_kept() {
    let folder = folder();
    let path = folder.path().join("web.img");
    let sink = sink::create(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
    fs::write(&path, "precious").unwrap();
    assert!(matches!(sink.finish().await, Err(SinkError::Exists(_))));
    drop(sink);
    assert_eq!(fs::read(&path).unwrap(), b"precious");
    assert_eq!(names(folder.path()), ["web.img"]);
}

#[tokio::test]
async fn what_a_killed_restore_left_goes_and_what_another_one_works_on_stays() {
    let folder = folder();
    let path = folder.path().join("web.img");
    let abandoned = ".web.img.tresor-0123456789abcdef";
    let foreign = [".web.img.tresor-notes", ".web.img2.tresor-0123456789abcdef"];
    for name in foreign.iter().chain([&abandoned]) {
        fs::write(folder.path().join(name), "x").unwrap();
    }
    let first = sink::create(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
    assert!(!folder.path().join(abandoned).exists());
    let second = sink::create(&SinkSpec::new(&path, SIZE as u64)).await.unwrap();
    assert_eq!(names(folder.path()).len(), 4);
    first.finish().await.unwrap();
    assert!(matches!(second.finish().await, Err(SinkError::Exists(_))));
    for name in foreign {
        assert!(folder.path().join(name).exists());
    }
}

#[tokio::test]
async fn a_disk_that_a_vm_uses_is_not_written_to() {
    let folder = folder();
    for (name, format) in [("web.img", "raw"), ("web.qcow2", "qcow2")] {
        let path = folder.path().join(name);
        run("qemu-img", &["create", "-q", "-f", format, text(&path), "24M"]);
        let _holder = Holder::of(&path, format);
        let spec = SinkSpec {
            overwrite: true,
            ..SinkSpec::new(&path, SIZE as u64)
        };
        for error in [
            sink::create(&spec).await.err().unwrap(),
            sink::open_in_place(&spec).await.err().unwrap(),
        ] {
            assert!(matches!(error, SinkError::InUse { .. }), "{error:?}");
            assert_eq!(error.kind(), Kind::Fenced);
        }
    }
}

#[tokio::test]
async fn targets_that_cannot_be_are_refused_by_name() {
    let folder = folder();
    let at = |name: &str| folder.path().join(name);
    let create = async |name: &str, size| sink::create(&SinkSpec::new(at(name), size)).await.err().unwrap();
    assert!(matches!(create("nowhere/web.img", 4096).await, SinkError::NoFolder(_)));
    assert!(matches!(
        create("nowhere/web.qcow2", 4096).await,
        SinkError::NoFolder(_)
    ));
    assert!(matches!(
        create("web.vhd", (2040 << 30) + 512).await,
        SinkError::Unsupported { .. }
    ));
    fs::create_dir(at("folder.img")).unwrap();
    let spec = SinkSpec {
        overwrite: true,
        ..SinkSpec::new(at("folder.img"), 4096)
    };
    assert!(matches!(sink::create(&spec).await, Err(SinkError::NotADisk(_))));
    for name in ["nothing.img", "nothing.vmdk"] {
        let opened = sink::open_in_place(&SinkSpec::new(at(name), 4096)).await;
        assert!(matches!(opened, Err(SinkError::Missing { .. })));
    }
    let sink = sink::create(&SinkSpec::new(at("web.img"), 4096)).await.unwrap();
    for (offset, length) in [(4096, 512), (3584, 1024), (u64::MAX, 512)] {
        let wrote = sink.write(offset, vec![Bytes::from(vec![0; length])]).await;
        assert!(matches!(wrote, Err(SinkError::Range { .. })));
    }
    assert_eq!(
        names(folder.path()).len(),
        2,
        "only the folder and the file being written"
    );
}

#[tokio::test]
async fn no_space_left_is_told_as_that() {
    let folder = folder();
    let Some(small) = SmallDisk::or_skipped(folder.path().join("small")) else {
        return;
    };
    let mount = &small.0;
    let mut kinds = Vec::new();
    for name in ["web.img", "web.qcow2"] {
        let sink = sink::create(&SinkSpec::new(mount.join(name), SIZE as u64))
            .await
            .unwrap();
        for i in 0..3 {
            if let Err(error) = sink
                .write(i * (4 << 20), vec![Bytes::from(noise(i + 1, 4 << 20))])
                .await
            {
                kinds.push(error.kind());
                break;
            }
        }
        drop(sink);
        eventually("the server ends", || processes("qemu-nbd", text(mount)).is_empty());
    }
    let left = names(mount);
    assert_eq!(kinds, [Kind::Full, Kind::Full]);
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn a_block_device_is_written_and_read() {
    use tresor_worker::source::{ReadStability, SourceKind};
    let folder = folder();
    let file = folder.path().join("device");
    fs::write(&file, noise(5, SIZE + 4096)).unwrap();
    let Some(device) = Loop::or_skipped(&file) else {
        return;
    };
    let path = Path::new(&device.0);
    let spec = SinkSpec::new(path, SIZE as u64);
    assert!(matches!(sink::create(&spec).await, Err(SinkError::Exists(_))));
    let too_large = SinkSpec {
        overwrite: true,
        ..SinkSpec::new(path, SIZE as u64 + 8192)
    };
    assert!(matches!(sink::create(&too_large).await, Err(SinkError::Size { .. })));
    let image = SinkSpec {
        overwrite: true,
        format: Some(DiskFormat::Qcow2),
        ..spec.clone()
    };
    assert!(matches!(sink::create(&image).await, Err(SinkError::Unsupported { .. })));

    let sink = sink::create(&SinkSpec {
        overwrite: true,
        ..spec
    })
    .await
    .unwrap();
    assert!(!sink.is_zeroed());
    sink.zero(Extent::new(0, SIZE as u64)).await.unwrap();
    let model = fill(&sink, 1).await;
    sink.finish().await.unwrap();
    drop(sink);

    let source = source::open(&SourceSpec::new(path)).await.unwrap();
    assert_eq!(source.description().kind, SourceKind::BlockDevice);
    assert_eq!(source.size(), SIZE as u64 + 4096);
    assert_eq!(source.allocated(Extent::new(0, 5)).await.unwrap(), [Extent::new(0, 5)]);
    let read = source.read(0, BytesMut::zeroed(SIZE)).await.unwrap();
    assert!(read == model);
    assert_eq!(source.finish().await.unwrap(), ReadStability::Steady);
    run(
        "dd",
        &[
            "if=/dev/zero",
            &format!("of={}", device.0),
            "bs=4096",
            "count=1",
            "conv=fsync",
            "status=none",
        ],
    );
    assert!(matches!(source.finish().await.unwrap(), ReadStability::Changed { .. }));
}

#[tokio::test]
async fn a_device_that_a_machine_has_open_under_a_name_of_its_own_is_not_written_to() {
    let folder = folder();
    let file = folder.path().join("device");
    fs::write(&file, noise(5, SIZE)).unwrap();
    let Some(device) = Loop::or_skipped(&file) else {
        return;
    };
    let machine = Holder::of(&device.other_name(folder.path()), "raw");
    let spec = SinkSpec {
        overwrite: true,
        ..SinkSpec::new(&device.0, SIZE as u64)
    };
    for opened in [sink::create(&spec).await, sink::open_in_place(&spec).await] {
        let error = opened.err().expect("a machine runs on it");
        assert!(matches!(error, SinkError::InUse { .. }), "{error:?}");
        assert!(error.to_string().contains("qemu-storage"), "{error}");
    }
    assert!(fs::read(&file).unwrap() == noise(5, SIZE), "somebody wrote to it");
    drop(machine);
    let sink = sink::create(&spec).await.unwrap();
    // The first process of some machines hides its files from everybody, and then nobody knows.
    let hides = fs::read_link("/proc/1/fd/0").is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    assert_eq!(sink.warnings().len(), usize::from(hides), "{:?}", sink.warnings());
    sink.finish().await.unwrap();
}
