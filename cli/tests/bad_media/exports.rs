//! Damage that a command meets while it exports a point itself.

use std::process::Command;

use super::{CHECK, Fault, VERIFY, assert_restores_alone, first_in, home};
use crate::common::Site;
use crate::serve::{is_equal, serve};
use crate::stores::back_up;

/// Exports the newest point, compares it with its disk, and ends the export.
fn is_export_equal(site: &Site) -> bool {
    let (mut child, address) = serve(site, &["serve", "web"]);
    let is_equal = is_equal(&address, &site.text("web.img"));
    let interrupted = Command::new("kill").args(["-INT", &child.id().to_string()]).status();
    assert!(interrupted.unwrap().success() && child.wait().unwrap().success());
    is_equal
}

#[test]
fn corruption_that_an_export_meets_changes_the_verdict() {
    let site = home(&["a"]);
    back_up(&site, 1);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 30);
    assert!(!is_export_equal(&site));
    site.says(&CHECK, 3, &["damaged"]);
    assert_restores_alone(&site, "a", &back_up(&site, 1));
}

#[test]
fn an_export_takes_corrupt_data_from_a_replica_and_no_point_is_marked() {
    let site = home(&["a", "b"]);
    let point = back_up(&site, 1);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 30);
    assert!(is_export_equal(&site));
    assert_eq!(site.json(&["point", "show", &point.0])["harmed"], false);
    site.says(
        &[&VERIFY[..], &["--point", &point.0]].concat(),
        0,
        &["a store has a corrupt copy"],
    );
    site.says(&CHECK, 1, &["has damage"]);
    back_up(&site, 2);
    assert_restores_alone(&site, "a", &point);
}
