//! Limits that one command keeps to, and those of a home's node where no job does the work.

use crate::common::{Site, noise};
use serde_json::Value;

/// Two seconds of [`RATE`].
const BYTES: usize = 16 << 20;
const RATE: &str = "8MiB/s";
/// What has to pass at least, milliseconds: a tenth of a second may be saved up.
const TOOK_MIN: u64 = 1800;

#[track_caller]
fn assert_slow(made: &Value) {
    assert!(made["elapsed_ms"].as_u64().unwrap() >= TOOK_MIN, "{made}");
}

#[test]
#[ignore = "long tier"]
fn long_a_command_keeps_to_its_own_limits_whether_a_job_does_the_work_or_not() {
    for has_key_file in [true, false] {
        let site = Site::new();
        let bytes = noise(1, BYTES);
        let (image, back) = (site.file("web.img", &bytes), site.text("back.img"));
        let word = site.file("word", "correct horse battery staple\n");
        let mut key = Vec::new();
        if !has_key_file {
            key.extend(["--passphrase-file", &word]);
            site.json(&[&["vault", "create", "main", "--passphrase"], &key[..]].concat());
        }
        let made = site.json(&[&["backup", &image, "--limit-upload", RATE], &key[..]].concat());
        assert!(made["job"].is_u64(), "{made}");
        assert_slow(&made);
        let restore = ["restore", "web", "--to", &back, "--limit-download", RATE];
        let made = site.json(&[&restore[..], &key].concat());
        assert_eq!(
            made["job"].is_u64(),
            has_key_file,
            "who has the key reads by itself: {made}"
        );
        assert_slow(&made);
        assert!(std::fs::read(&back).unwrap() == bytes);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_restore_that_is_no_job_keeps_to_the_limits_of_the_node() {
    let site = Site::new();
    let images = [1, 2].map(|seed| site.file(&format!("vd{seed}.img"), noise(seed, BYTES / 2)));
    site.json(&["backup", &images[0], &images[1], "--item", "web"]);
    let host = tresor_worker::home::host_name();
    for (at, of) in [["store", "main"], ["host", &host]].into_iter().enumerate() {
        site.json(&[&["limit", "set"], &of[..], &["--download", RATE]].concat());
        let folder = site.text(&format!("back-{at}"));
        let made = site.json(&["restore", "web", "--disk", "vd1", "--disk", "vd2", "--to", &folder]);
        assert!(made["job"].is_null(), "{made}");
        assert_slow(&made);
        site.json(&[&["limit", "remove"], &of[..]].concat());
    }
}
