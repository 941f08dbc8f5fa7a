//! Damage that a command meets while it exports a point itself.

use std::process::Command;

use super::{CHECK, Fault, assert_restores_alone, first_in, home};
use crate::common::noise;
use crate::serve::{is_equal, serve};
use crate::stores::back_up;

#[test]
fn corruption_that_an_export_meets_changes_the_verdict() {
    let site = home(&["a"]);
    let image = site.file("web.img", noise(1, 256 << 10));
    site.json(&["backup", &image]);
    Fault::FlippedBit.inject(&site, &first_in(&site, "a/packs"), 30);
    let (mut child, address) = serve(&site, &["serve", "web"]);
    assert!(!is_equal(&address, &image));
    let interrupted = Command::new("kill").args(["-INT", &child.id().to_string()]).status();
    assert!(interrupted.unwrap().success() && child.wait().unwrap().success());

    site.says(&CHECK, 3, &["damaged"]);
    assert_restores_alone(&site, "a", &back_up(&site, 1));
}
