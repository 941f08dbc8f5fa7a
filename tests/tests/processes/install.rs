//! The packages on hosts with a real systemd, the container image, and the demo's cluster.

use std::path::Path;
use std::process::Command;

use super::program::program;

fn script(name: &str) -> Command {
    Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name))
}

fn passes(scenario: &str) -> bool {
    script("scripts/test-install.sh")
        .arg(program())
        .arg(scenario)
        .status()
        .unwrap()
        .success()
}

#[test]
#[ignore = "long tier"]
fn long_a_backup_server_protects_restores_and_drills_for_hypervisors_without_a_store() {
    assert!(passes("server"));
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_is_protected_by_five_commands_and_the_doctor_names_each_undone_step() {
    assert!(passes("cluster"));
}

#[test]
#[ignore = "long tier"]
fn long_hosts_that_were_set_up_by_hand_are_upgraded_and_adopted() {
    assert!(passes("upgrade"));
}

#[test]
#[ignore = "long tier"]
fn long_the_rpm_and_the_tarball_make_a_standalone_host_and_leave_nothing() {
    assert!(passes("packages"));
}

#[test]
#[ignore = "long tier"]
fn long_setup_prints_a_link_that_signs_a_browser_in_once() {
    assert!(passes("browser"));
}

#[test]
#[ignore = "long tier"]
fn long_the_manual_alone_replaces_a_lost_first_host() {
    assert!(passes("lost_host"));
}

#[test]
#[ignore = "long tier"]
fn long_a_service_starts_without_its_mounts_and_resumes_by_itself() {
    assert!(passes("late_mount"));
}

#[test]
#[ignore = "long tier"]
fn long_a_release_has_four_files_with_checksums_and_its_image_restores_a_disk() {
    let folder = tempfile::tempdir().unwrap();
    let mut dist = script("scripts/dist.sh");
    dist.env("TRESOR_DEB_COMPRESSION", "none")
        .arg(program())
        .arg(folder.path());
    assert!(dist.status().unwrap().success());
    let checked = Command::new("sha256sum")
        .args(["--check", "SHA256SUMS"])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert_eq!(
        String::from_utf8_lossy(&checked.stdout).matches(": OK").count(),
        4,
        "{checked:?}"
    );
}

#[test]
#[ignore = "long tier"]
fn long_the_demo_cluster_survives_its_kills() {
    let folder = tempfile::tempdir().unwrap();
    let mut demo = script("scripts/demo-cluster.sh");
    demo.arg("story").arg(program()).arg(folder.path()).arg("/bin/sh");
    assert!(demo.status().unwrap().success());
}
