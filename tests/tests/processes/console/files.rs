//! Single files of a recovery point, read and saved in a browser.

use std::time::Duration;

use tresor_tests::browser::Browser;

use super::team::{certificate, console, sign_in, token};
use super::{assert_usable, saved};
use crate::guest_files::image_or_skipped;
use crate::processes::cluster::Cluster;
use crate::processes::files::disk;

/// The time that a worker gives the machine which reads the files, on a host without KVM. And a minute, in which the page tells why the worker gave up.
const BOOT_MAX: Duration = Duration::from_secs(6 * 60);

#[test]
#[ignore = "long tier"]
fn long_a_file_is_found_and_saved_by_clicks() {
    let (Some(_), Some(mut browser)) = (image_or_skipped(), Browser::start_or_skipped()) else {
        return;
    };
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    // Without an fstab nobody knows that this is the root of the machine, and paths begin with the disk.
    let files = [
        ("etc/fstab", "/dev/vda / ext4 defaults 0 1\n"),
        ("etc/hostname", "web-03\n"),
        ("srv/<b>&\"'.txt", "markup\n"),
    ];
    let bytes = disk(&cluster, &files);
    cluster.protect("web", &bytes);
    let job = cluster.begin_backup("web");
    cluster.job_is(job, "done");

    let door = certificate(&cluster);
    let console = console(&cluster, &door.each_ref().map(String::as_str));
    browser.open(&console.at("/item?name=web"));
    sign_in(&mut browser, &token(&cluster, "restorer"));
    browser.click("File-level restore…");
    browser.click_within(BOOT_MAX, "etc");
    browser.reads("hostname");
    assert_eq!(saved(&mut browser, "hostname"), "web-03\n");
    browser.fill("Part of a name", "txt");
    browser.click("Search");
    browser.reads("/srv/<b>&\"'.txt");
    assert_eq!(saved(&mut browser, "/srv/<b>&\"'.txt"), "markup\n");

    let here = browser.eval("location.pathname + location.search");
    assert_usable(&mut browser, &console, &[here.as_str().unwrap()]);
    let audited = cluster.audited("/etc/hostname");
    assert_eq!(audited.len(), 1, "{audited:?}");
}
