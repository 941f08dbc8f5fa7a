//! Reads and writes of qcow2 images that bypass QEMU.

use std::fs;

use bytes::{Bytes, BytesMut};
use tresor_worker::sink::{self, SinkSpec};
use tresor_worker::source::{self, SourceSpec};

use crate::disks::{eventually, folder, noise, processes, run, spec, text};
use crate::sources::{is_changed, let_file_times_advance};

/// The bytes that a process has read from files and sockets.
fn bytes_read_by(process: i32) -> usize {
    let counters = fs::read_to_string(format!("/proc/{process}/io")).unwrap();
    counters
        .lines()
        .find_map(|line| line.strip_prefix("rchar: "))
        .unwrap()
        .parse()
        .unwrap()
}

#[tokio::test]
async fn plain_clusters_bypass_qemu_unless_the_image_may_be_in_use() {
    const LENGTH: usize = 4 << 20;
    let folder = folder();
    let (raw, image) = (folder.path().join("web.img"), folder.path().join("web.qcow2"));
    let bytes = noise(1, LENGTH);
    fs::write(&raw, &bytes).unwrap();
    run("qemu-img", &["convert", "-O", "qcow2", text(&raw), text(&image)]);
    for allow_live in [false, true] {
        eventually("the last server ends", || {
            processes("qemu-nbd", text(&image)).is_empty()
        });
        let source = source::open(&SourceSpec {
            allow_live,
            ..spec(&image)
        })
        .await
        .unwrap();
        for _ in 0..10 {
            assert!(source.read(0, BytesMut::zeroed(LENGTH)).await.unwrap() == bytes);
        }
        let by_qemu = bytes_read_by(processes("qemu-nbd", text(&image))[0]) / LENGTH;
        assert_eq!(by_qemu, if allow_live { 10 } else { 3 });
        assert!(!is_changed(&source.finish().await.unwrap()));

        let_file_times_advance();
        run("qemu-img", &["snapshot", "-c", &allow_live.to_string(), text(&image)]);
        assert!(is_changed(&source.finish().await.unwrap()));
    }
}

#[tokio::test]
async fn a_new_qcow2_image_takes_writes_in_any_order_and_qemu_can_fill_its_gaps() {
    let folder = folder();
    let paths = ["web.img", "web.qcow2"].map(|name| folder.path().join(name));
    let (size, table) = (3_u64 << 30, 512_u64 << 20);
    for path in &paths {
        let sink = sink::create(&SinkSpec::new(path, size)).await.unwrap();
        assert!(processes("qemu-nbd", text(folder.path())).is_empty());
        // The runs lie on both sides of the borders of three L2 tables.
        let run_at = |number: u64| {
            let offset = (number % 3 * 2 + 1) * table - (3 << 20) + number * 17 % 31 * (200 << 10);
            (
                offset,
                vec![Bytes::from(noise(number, 4096 * (1 + number as usize * 7 % 50)))],
            )
        };
        for first in (0..60).step_by(6) {
            sink.write_runs((first..first + 6).map(run_at).collect()).await.unwrap();
        }
        sink.finish().await.unwrap();
    }
    let [raw, image] = paths.each_ref().map(|path| text(path));
    let check = || {
        run("qemu-img", &["check", image]);
        run("qemu-img", &["compare", "-f", "raw", raw, image]);
    };
    check();
    run("qemu-img", &["snapshot", "-c", "restored", image]);
    for (format, path) in [("raw", raw), ("qcow2", image)] {
        run(
            "qemu-io",
            &[
                "-f",
                format,
                "-c",
                "write -P 7 490M 21M",
                "-c",
                "write -P 8 2G 1k",
                path,
            ],
        );
    }
    check();
}
