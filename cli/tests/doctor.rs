//! A running node answers the checks of `tresor doctor`, and a dry run finds what it may not write.

use tresor_worker::doctor::{self, Check, Expectations, Finding, Outcome};

use crate::common::node::{Node, until};
use crate::common::{Site, noise};

fn failures(site: &Site, expected: &Expectations) -> Option<Vec<Finding>> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let findings = runtime
        .block_on(doctor::ask(&site.path(doctor::SOCKET), expected))
        .ok()?;
    assert!(
        findings
            .iter()
            .all(|finding| finding.cure.is_some() == (finding.outcome != Outcome::Ok))
    );
    Some(
        findings
            .into_iter()
            .filter(|finding| finding.outcome == Outcome::Failed)
            .collect(),
    )
}

#[test]
fn a_node_names_a_lost_store_a_missing_target_and_an_unused_libvirt() {
    let site = Site::new();
    site.json(&["vault", "create", "main", "--store", &site.url("store")]);
    let _node = Node::start_in(
        &site,
        &[("RUNTIME_DIRECTORY", &site.text("")), ("TRESOR_MACHINES_URI", "off")],
    );
    until("all checks pass", || {
        failures(&site, &Expectations::default()) == Some(Vec::new())
    });

    std::fs::rename(site.path("store"), site.path("unmounted")).unwrap();
    let expected = Expectations {
        libvirt: true,
        restore_directories: vec![site.path(""), site.path("missing")],
        ..Expectations::default()
    };
    let failed = failures(&site, &expected).unwrap();
    let checks = Vec::from_iter(failed.iter().map(|finding| finding.check));
    assert_eq!(checks, [Check::Stores, Check::Libvirt, Check::Restores], "{failed:?}");
}

#[test]
fn a_dry_run_refuses_a_directory_that_not_even_root_may_write() {
    let site = Site::new();
    site.json(&["backup", &site.file("web.img", noise(1, 4096))]);
    let plan = site.json(&["restore", "web", "--to", "/proc/sys/web.raw", "--dry-run"]);
    assert!(
        plan["refused"]
            .as_str()
            .unwrap()
            .contains("could not write to /proc/sys"),
        "{plan}"
    );
}
