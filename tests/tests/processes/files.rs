//! People read single files of a point from a worker, and the audit trail names what they read.

use std::process::Command;

use super::cluster::Cluster;
use crate::guest_files::image_or_skipped;

/// A disk with one file system and these files.
pub(super) fn disk(cluster: &Cluster, files: &[(&str, &str)]) -> Vec<u8> {
    let (tree, disk) = (cluster.path("tree"), cluster.path("disk"));
    for (name, text) in files {
        let path = tree.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    let mut mke2fs = Command::new("mke2fs");
    mke2fs.env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin");
    let made = mke2fs
        .args(["-q", "-t", "ext4", "-d"])
        .arg(&tree)
        .arg(&disk)
        .arg("32M")
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    std::fs::read(disk).unwrap()
}

#[test]
#[ignore = "long tier"]
fn long_a_worker_hands_single_files_over_also_after_it_was_killed() {
    if image_or_skipped().is_none() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    let files = [
        ("etc/fstab", "/dev/vda / ext4 defaults 0 1\n"),
        ("etc/hostname", "web-03\n"),
    ];
    let bytes = disk(&cluster, &files);
    cluster.protect("web", &bytes);
    let job = cluster.begin_backup("web");
    cluster.job_is(job, "done");

    let listed = cluster.verb(&["files", "ls", "web", "/etc"]);
    let names: Vec<&str> = listed["files"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|file| file["path"].as_str())
        .collect();
    assert_eq!(names, ["/etc/fstab", "/etc/hostname"]);
    let to = cluster.text("back");
    let planned = cluster.verb(&["files", "get", "web", "/etc/fstab", "--to", &to, "--dry-run"]);
    assert!(
        planned["refused"].is_null() && !cluster.path("back").exists(),
        "{planned}"
    );
    let got = cluster.verb(&["files", "get", "web", "/etc/hostname", "--to", &to]);
    assert_eq!(got["bytes"], 7, "{got}");
    assert_eq!(
        std::fs::read_to_string(cluster.path("back/hostname")).unwrap(),
        "web-03\n"
    );
    let missing = cluster.run(&["files", "ls", "web", "/etc/passwd"], &[]);
    assert_eq!(missing.code, 4, "{missing}");
    let audited = cluster.audited("/etc/hostname");
    assert_eq!(audited.len(), 1, "{audited:?}");

    cluster.kill("w1");
    cluster.restart("w1");
    let found = cluster.verb(&["files", "find", "web", "HOST*"]);
    assert_eq!(found["files"][0]["path"], "/etc/hostname", "{found}");
}

#[test]
#[ignore = "long tier"]
fn long_a_source_worker_hands_single_files_over() {
    if image_or_skipped().is_none() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_worker("g1");
    cluster.add_source("hv1");
    cluster.make_vault();
    let bytes = disk(&cluster, &[("srv/index", "hello")]);
    cluster.protect_on("web", "hv1", &bytes);
    cluster.job_is(cluster.begin_backup("web"), "done");

    let to = cluster.text("back");
    cluster.verb(&["files", "get", "web", "/srv/index", "--to", &to, "--worker", "hv1"]);
    assert_eq!(std::fs::read_to_string(cluster.path("back/index")).unwrap(), "hello");
}

#[test]
#[ignore = "long tier"]
fn long_paths_follow_bind_mounts_and_need_no_name_of_the_only_file_system() {
    if image_or_skipped().is_none() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    let fstab = "/dev/vda / ext4 defaults 0 1\n/data/www /var/www none bind\nnas:/home /home nfs rw\n";
    let plain = [("data/www/index", "hello")];
    let system = [plain[0], ("var/www/.hidden", ""), ("etc/fstab", fstab)];
    for (item, files, path) in [("plain", &plain[..], "/data/www"), ("system", &system, "/var/www")] {
        let bytes = disk(&cluster, files);
        std::fs::remove_file(cluster.path("disk")).unwrap();
        cluster.protect(item, &bytes);
        cluster.job_is(cluster.begin_backup(item), "done");
        let listed = cluster.run(&["files", "ls", item, path], &[]);
        assert_eq!(listed.value()["files"][0]["path"], format!("{path}/index"), "{listed}");
        assert_eq!(
            listed.stderr.contains("nas:/home at /home"),
            item == "system",
            "{listed}"
        );
    }
}
