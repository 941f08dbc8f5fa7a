//! No path that a user names lets a command harm Tresor's own data.

use std::os::unix::fs::symlink;
use std::path::Path;

use tresor_worker::home::host_name;
use tresor_worker::path_guard::{self, Write};

use crate::common::node::{Node, comes_back};
use crate::common::{Site, files, noise};

const REFUSAL: &str = "choose another path";

fn disk() -> Vec<u8> {
    noise(1, 4096)
}

/// A home with the item `web`, in a vault at `store`.
fn site() -> Site {
    let site = Site::new();
    site.json(&["vault", "create", "main", "--store", &site.url("store")]);
    site.json(&["backup", &site.file("web.img", disk())]);
    site
}

fn first_file(site: &Site, folder: &str) -> String {
    files(&site.path(folder))[0].to_str().unwrap().to_owned()
}

#[track_caller]
fn assert_refused(site: &Site, command: &str) {
    let ran = site.run(&Vec::from_iter(command.split(' ')));
    assert!(ran.code != 0 && ran.stderr.contains(REFUSAL), "{ran}");
}

#[test]
fn a_restore_overwrites_no_store_home_key_or_credential() {
    let (site, other) = (site(), site());
    site.json(&["vault", "recovery-kit", "--out", "kit.txt"]);
    site.json(&["vault", "key", "add", "spare", "--new-key-file", "spare.key"]);
    let secret = site.file("secret", "hunter2\n");
    let table = format!("[stores.\"s3://unused\"]\naccess_key_id = \"id\"\nsecret_access_key_file = {secret:?}\n");
    site.file("home/config.toml", table);
    symlink("store/keys", site.path("link")).unwrap();
    for target in [
        &first_file(&site, "store/keys"),
        &first_file(&other, "store/packs"),
        &first_file(&other, "home/keys"),
        &other.text("home/node/coordinator/raft/CURRENT"),
        "link/../vault.pb",
        "home/vaults/main.toml",
        "home/config.toml",
        "kit.txt",
        "spare.key",
        "secret",
    ] {
        let before = std::fs::read(site.path(target)).unwrap();
        assert_refused(&site, &format!("restore web --overwrite --format raw --to {target}"));
        assert!(std::fs::read(site.path(target)).unwrap() == before, "{target}");
    }
    site.says(&["restore", "web", "--to", "link", "--dry-run"], 0, &[REFUSAL]);
    for harmless in ["home/web.raw", "store/web.raw", "link/../../web.raw"] {
        site.json(&["restore", "web", "--to", harmless]);
        site.json(&["restore", "web", "--to", harmless, "--in-place"]);
    }
    comes_back(&site, "web", &disk());
}

#[test]
fn a_worker_refuses_restores_into_a_store_and_their_dry_runs_say_so() {
    let site = site();
    let node = Node::start(&site);
    let cluster = format!("--cluster unix:{}", site.text("home/node/socket"));
    for (target, options) in [
        (first_file(&site, "store/keys"), "--overwrite --format raw"),
        (site.text("store/vault.pb"), "--in-place --format raw"),
        (site.text("store/keys/new/"), "--format qcow2"),
    ] {
        let restore = format!("{cluster} restore web --to {}:{target} {options}", host_name());
        assert_refused(&site, &restore);
        site.says(&Vec::from_iter(restore.split(' ').chain(["--dry-run"])), 0, &[REFUSAL]);
    }
    assert!(!site.path("store/keys/new").exists());
    node.stop();
    comes_back(&site, "web", &disk());
}

#[test]
fn a_restore_in_place_reaches_no_pack_through_a_hard_link_or_an_extent() {
    let site = site();
    let pack = first_file(&site, "store/packs");
    std::fs::hard_link(&pack, site.path("link.raw")).unwrap();
    assert_refused(&site, "restore web --in-place --to link.raw");
    let extent = Path::new(&pack).strip_prefix(site.path("")).unwrap();
    let head = "# Disk DescriptorFile\nversion=1\nCID=fffffffe\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"";
    site.file("web.vmdk", format!("{head}\nRW 8 FLAT {extent:?} 0\n"));
    assert_refused(&site, "restore web --in-place --to web.vmdk");
    comes_back(&site, "web", &disk());
}

#[test]
fn no_other_command_writes_into_a_store() {
    let site = site();
    let (store, nested) = (site.url("store"), site.url("store/keys/new"));
    let before = std::fs::read(site.path("store/vault.pb")).unwrap();
    for command in [
        "report protection --format html --output store/vault.pb",
        "support-bundle --output store/vault.pb",
        "audit follow --cursor store/vault.pb",
        "cluster backup store/keys/new",
        "cluster init test --address localhost:7420 --data store/keys/new",
        "files get web /etc --to store/keys/new",
        "man store/keys/new",
        "serve web --listen store/vault.pb",
        "vault export-key main store/keys/new",
        "vault key add spare --new-key-file store/keys/new",
        "vault recovery-kit --out store/keys/new",
        "--home store vault list",
        &format!("vault seed {store} {nested}"),
        &format!("vault create nested --store {nested}"),
        &format!("vault create around --store {}", site.url("home")),
    ] {
        assert_refused(&site, command);
    }
    site.says(
        &["backup", "web.img", "--metrics-file", "store/vault.pb"],
        0,
        &[REFUSAL],
    );
    assert_refused(&site, &format!("vault store add main {nested} --yes"));
    assert!(!site.path("store/keys/new").exists());
    assert_eq!(std::fs::read(site.path("store/vault.pb")).unwrap(), before);
}

/// Fails if a new kind of file is missing from the guard's layouts.
#[test]
fn the_guard_knows_every_file_of_a_home_and_a_worker() {
    let site = site();
    // Outside the home, only the layout of a cluster's worker protects these files.
    std::fs::rename(site.path("home/node/worker"), site.path("worker")).unwrap();
    site.file("worker/identity/node.crt", "");
    for file in ["home", "store", "worker"]
        .map(|folder| files(&site.path(folder)))
        .concat()
    {
        assert!(path_guard::check(&file, Write::Replace).is_err(), "{}", file.display());
    }
}
