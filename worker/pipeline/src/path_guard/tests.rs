use std::os::unix::fs::symlink;

use tempfile::TempDir;
use tresor_testkit::released::RELEASES;

use super::*;

const PACK: &str = "packs/8d/77358dfa80970bc9-0000000000000071-7ccbd83464788cac/00000000";

struct Host(TempDir);

impl Host {
    /// A host with a store and these files.
    fn with(files: &[&str]) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        for name in files.iter().chain(&["store/vault.pb", "store/keys/1"]) {
            std::fs::create_dir_all(host.path(name).parent().unwrap()).unwrap();
            std::fs::write(host.path(name), "data").unwrap();
        }
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    fn link(&self, name: &str, target: &str) {
        symlink(target, self.path(name)).unwrap();
    }

    fn owner(&self, name: &str, write: Write) -> Option<Owner> {
        check(&self.path(name), write).err().map(|refusal| refusal.owner)
    }

    /// A guard that sees this mount table, in which `@` is the host's directory.
    fn mounted(&self, table: &str) -> PathGuard {
        let table = table.replace('@', self.path("").to_str().unwrap());
        PathGuard {
            mounts: Mounts::parse(table.as_bytes(), &self.path("sys")),
            ..PathGuard::load()
        }
    }
}

#[test]
fn every_file_of_a_released_store_coordinator_and_kit_is_protected() {
    for release in RELEASES {
        for part in [
            "stored/store",
            "stored/coordinator",
            "stored/cluster-backup",
            "stored/kit.txt",
        ] {
            for file in links::tree(&release.path(part)).filter(|path| !path.is_dir()) {
                assert!(check(&file, Write::Replace).is_err(), "{}", file.display());
            }
        }
    }
}

#[test]
fn no_spelling_of_a_path_reaches_into_a_store() {
    let far = format!("far/{PACK}");
    let host = Host::with(&["plain/file", &far]);
    host.link("plain/keys", "../store/keys");
    host.link("chain", "plain/keys");
    host.link("dangling", "store/keys/2");
    host.link("store/packs", "../far/packs");
    host.link("circle", "circle");
    for name in [
        "store/vault.pb",
        "store/VAULT.PB",
        "store/lists",
        "store/keys/new/deeper",
        "plain/../store/keys/1",
        "missing/../store/./keys/1",
        "chain/1",
        "chain/../vault.pb",
        "dangling",
        "store/packs",
        "chain/../packs/new",
        &far,
    ] {
        assert_eq!(host.owner(name, Write::Replace), Some(Owner::Store), "{name}");
    }
    for name in [
        "store",
        "store/web.raw",
        "store/keys/../web.raw",
        "chain/../../web.raw",
        "keys/1",
        "plain/file",
        "circle",
    ] {
        assert_eq!(host.owner(name, Write::InPlace), None, "{name}");
    }
}

#[test]
fn a_hard_link_may_be_replaced_but_not_written() {
    let host = Host::with(&["web.raw"]);
    protect_store(&host.path("store"));
    std::fs::hard_link(host.path("store/keys/1"), host.path("key")).unwrap();
    std::fs::hard_link(host.path("web.raw"), host.path("disk")).unwrap();
    assert_eq!(host.owner("key", Write::InPlace), Some(Owner::Store));
    assert_eq!(host.owner("key", Write::Replace), None);
    assert_eq!(host.owner("disk", Write::InPlace), None);
}

#[test]
fn a_bind_mount_does_not_hide_a_store() {
    let host = Host::with(&[]);
    let mut guard = host.mounted(
        "1 0 8:1 / / rw - ext4 none rw\n\
         2 1 8:1 @store/keys @a\\040b rw shared:1 - ext4 none rw\n\
         3 1 8:2 @store/keys @other rw - ext4 none rw\n",
    );
    assert!(guard.check(&host.path("a b/1"), Write::Replace).is_err());
    guard.check(&host.path("other/1"), Write::Replace).unwrap();
}

#[test]
fn the_image_under_a_writable_file_system_is_protected() {
    let host = Host::with(&["disk.img", "sys/loop0/loop/backing_file", "sys/loop0/p1/partition"]);
    let image = host.path("disk.img");
    std::fs::write(
        host.path("sys/loop0/loop/backing_file"),
        format!("{}\n", image.display()),
    )
    .unwrap();
    std::fs::create_dir_all(host.path("sys/253:0/slaves")).unwrap();
    host.link("sys/253:0/slaves/p1", "../../loop0/p1");
    for (options, is_refused) in [("rw", true), ("ro", false)] {
        let mut guard = host.mounted(&format!("1 0 253:0 / /mnt ro - ext4 none {options}"));
        assert_eq!(guard.check(&image, Write::Replace).is_err(), is_refused);
    }
}

#[test]
fn a_new_store_shares_no_entry_with_other_data() {
    let seeded = format!("seeded/{PACK}");
    let host = Host::with(&[
        "all/cluster/a/vault.pb",
        "h/worker/identity/node.crt",
        "store/index/old/vault.pb",
        &seeded,
    ]);
    for name in ["store/packs", "store/keys/new", "all", "h", "h/worker"] {
        assert!(host.owner(name, Write::Store).is_some(), "{name}");
    }
    for name in [
        "",
        "store",
        "store/second",
        "store/index/old",
        "h/stores/new",
        "h/new",
        "seeded",
    ] {
        assert_eq!(host.owner(name, Write::Store), None, "{name}");
    }
    for write in [Write::Home, Write::Node] {
        assert_eq!(host.owner("store", write), Some(Owner::Store));
        assert_eq!(host.owner("h", write), None);
    }
}

#[test]
fn the_settings_of_this_process_are_protected_behind_their_links() {
    let host = Host::with(&["etc/config.toml", "etc/secret", "h/web.raw"]);
    host.link("h/config.toml", "../etc/config.toml");
    protect_home(&host.path("h"));
    protect([host.path("etc/secret")]);
    assert_eq!(host.owner("etc/config.toml", Write::Replace), Some(Owner::Home));
    assert_eq!(host.owner("etc/secret", Write::Replace), Some(Owner::Settings));
    assert_eq!(host.owner("h/keys/new", Write::Replace), Some(Owner::Keys));
    assert_eq!(host.owner("h/keys/new", Write::NewSecret), None);
    assert_eq!(host.owner("h/web.raw", Write::InPlace), None);
}

#[test]
fn a_new_store_covers_neither_a_home_that_resembles_a_store_nor_a_cluster_backup() {
    let host = Host::with(&[
        "h/worker/identity/node.crt",
        "h/keys/main",
        "h/packs/a",
        "h/points/a",
        "s/cluster/prod",
    ]);
    assert!(host.owner("h", Write::Store).is_some());
    assert_eq!(host.owner("s", Write::Store), None);
    std::fs::write(host.path("s/cluster/prod"), "tresor state 1\n").unwrap();
    assert_eq!(host.owner("s", Write::Store), Some(Owner::ClusterBackup));
}

#[test]
fn nothing_is_written_below_a_missing_mount_even_if_the_sandbox_binds_its_directory() {
    let fstab = b"# /dev/old /old ext4\nUUID=1 / ext4\n/dev/sda2 none swap\nnas:/b /srv/backup nfs nofail\nnas:/i /srv/my\\040images/ nfs\n\
        /dev/sdb /late xfs\nnas:/a /auto nfs x-systemd.automount\n/same /same none bind\n/dev/sdc /pool/var btrfs subvol=var\n";
    let unit = mount_points::of_unit("[Mount]\nWhat=nas:/u\nWhere = /mnt/unit\n");
    let table = b"1 0 8:1 / / ro - ext4 /dev/sda1 rw\n\
        2 1 8:1 /srv/backup /srv/backup rw - ext4 /dev/sda1 rw\n\
        3 1 8:1 /late /late rw - ext4 /dev/sda1 rw\n\
        4 3 8:16 / /late rw - xfs /dev/sdb rw\n\
        5 1 0:40 / /auto rw - autofs systemd-1 rw\n\
        6 1 0:41 / /pool rw - btrfs /dev/sdc rw,subvol=/\n\
        7 6 0:41 /var /pool/var rw - btrfs /dev/sdc rw,subvolid=256,subvol=/var\n";
    let configured = mount_points::of_fstab(fstab).into_iter().chain(unit);
    let unmounted = mount_points::missing(configured, &Mounts::parse(table, Path::new("/nonexistent")));
    let is_refused = |path: &str| refuse_below(&unmounted, Path::new(path)).is_err();

    for path in [
        "/srv/backup",
        "/srv/backup/main",
        "/srv/my images/web.img",
        "/mnt/unit/a",
        "/srv/x/../backup/a",
    ] {
        assert!(is_refused(path), "{path}");
    }
    for path in ["/srv/backups", "/old/a", "/late/a", "/auto/a", "/same/a", "/pool/var/a"] {
        assert!(!is_refused(path), "{path}");
    }
    let refusal = refuse_below(&unmounted, Path::new("/srv/backup/main")).unwrap_err();
    assert!(
        refusal.to_string().starts_with("/srv/backup is not mounted; mount it"),
        "{refusal}"
    );
}
