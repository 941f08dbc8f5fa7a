//! No command gives up the last whole copy of a point, whatever the log believes about the other stores.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde_json::Value;
use tresor_testkit::random::{seeds, seeds_are_fixed};

use crate::common::node::{Node, points};
use crate::common::{Site, files, noise};
use crate::stores::{assert_restores, back_up};

/// The exit code of a refusal.
const HELD: i32 = 6;
const VERIFY: [&str; 5] = ["vault", "verify", "main", "--level", "all"];

/// A home whose vault is in the folders `a` and `b`.
fn two_stores() -> Site {
    let site = Site::new();
    site.json(&[
        "vault",
        "create",
        "main",
        "--store",
        &site.url("a"),
        "--store",
        &site.url("b"),
    ]);
    site
}

fn rename(site: &Site, from: &str, to: &str) {
    std::fs::rename(site.path(from), site.path(to)).unwrap();
}

#[test]
fn a_store_stays_while_the_other_one_is_empty_or_not_mounted() {
    let site = two_stores();
    let point = back_up(&site, 1);
    let before = files(&site.path("a/packs"));
    let remove = ["vault", "store", "remove", "main", "0", "--yes"];
    let delete = [&remove[..], &["--delete-data"]].concat();
    rename(&site, "b", "unmounted");
    site.says(&delete, HELD, &["nothing was changed", "its disk is mounted"]);
    std::fs::create_dir(site.path("b")).unwrap();
    assert_eq!(
        site.json(&["vault", "store", "list", "main"])["stores"][1]["state"],
        "away"
    );
    for command in [
        &delete[..],
        &remove[..],
        &["vault", "fail-over", "main", "--to", &site.url("b")],
    ] {
        site.says(command, HELD, &["nothing was changed"]);
    }
    assert_eq!(files(&site.path("a/packs")), before);
    assert_restores(&site, &point, &[]);
    site.says(&["status", "--check"], 1, &["1 store is in danger"]);
}

#[test]
fn a_store_goes_only_when_the_other_one_has_its_lost_pack_again() {
    let site = two_stores();
    let points = [back_up(&site, 1), back_up(&site, 2)];
    std::fs::remove_file(&files(&site.path("b/packs"))[0]).unwrap();
    let delete = ["vault", "store", "remove", "main", "0", "--delete-data", "--yes"];
    site.says(&delete, HELD, &["cannot restore all points"]);
    site.says(&delete, 0, &["its data are deleted"]);
    assert!(files(&site.path("a")).is_empty());
    for point in &points {
        assert_restores(&site, point, &[]);
    }
}

/// Removes store `a` while its disk is unmounted, so that its deletion waits. Meanwhile `damage` strikes, and a verify finds it.
fn delay_deletion(site: &Site, damage: impl FnOnce()) {
    rename(site, "a", "unmounted");
    let delete = ["vault", "store", "remove", "main", "0", "--delete-data", "--yes"];
    site.says(&delete, 4, &["its disk is mounted"]);
    damage();
    site.says(&VERIFY, 3, &["1 recovery point damaged"]);
    rename(site, "unmounted", "a");
}

fn lose_pack(site: &Site, store: &str) {
    std::fs::remove_file(&files(&site.path(store).join("packs"))[0]).unwrap();
}

/// Flips a bit in the first chunk, which no walk of the recipes reads.
fn corrupt_pack(site: &Site, store: &str) {
    let pack = &files(&site.path(store).join("packs"))[0];
    let mut bytes = std::fs::read(pack).unwrap();
    bytes[1000] ^= 1;
    std::fs::write(pack, bytes).unwrap();
}

#[test]
fn a_delayed_deletion_keeps_a_pack_that_the_log_calls_lost() {
    for damage in [lose_pack, corrupt_pack] {
        let site = two_stores();
        let point = back_up(&site, 1);
        let before = files(&site.path("a/packs"));
        delay_deletion(&site, || damage(&site, "b"));

        // The command first resumes the deletion.
        let remove = ["vault", "store", "remove", "main", "0", "--yes"];
        site.says(&remove, HELD, &["last intact copy"]);
        assert_eq!(files(&site.path("a/packs")), before);
        site.says(&["vault", "store", "list", "main"], 0, &["so it is not emptied"]);

        site.says(
            &["vault", "store", "remove", "main", "0", "--lost"],
            2,
            &["leaves 1 recovery point damaged"],
        );

        site.json(&["vault", "store", "fill", "main", "0"]);
        // Without a running node, the next backup starts the resync. That repairs nothing in the other store.
        site.json(&["backup", &site.file("other.img", noise(2, 4096))]);
        site.says(&remove, HELD, &["last intact copy", "vault verify"]);
        // A copy job may repair the pack before this verify does.
        site.json(&VERIFY);
        let bytes_in = |store: &str| {
            std::fs::read(site.path(store).join(before[0].strip_prefix(site.path("a")).unwrap())).unwrap()
        };
        assert!(bytes_in("b") == bytes_in("a"));
        site.says(
            &[&remove[..], &["--delete-data"]].concat(),
            0,
            &["its data are deleted"],
        );
        assert_restores(&site, &point, &[]);
    }
}

#[test]
fn the_same_damage_in_both_stores_stops_no_deletion() {
    for damage in [lose_pack, corrupt_pack] {
        let site = two_stores();
        back_up(&site, 1);
        delay_deletion(&site, || {
            damage(&site, "b");
            damage(&site, "unmounted");
        });
        let resumed = site.run(&["vault", "store", "remove", "main", "0", "--delete-data", "--yes"]);
        assert!(files(&site.path("a")).is_empty(), "{resumed}");
    }
}

#[test]
fn a_drained_store_stays_while_a_point_is_damaged_in_the_other_one() {
    let site = two_stores();
    let point = back_up(&site, 1);
    site.json(&["vault", "store", "drain", "main", "0"]);
    rename(&site, "a", "unmounted");
    lose_pack(&site, "b");
    site.run(&VERIFY);
    rename(&site, "unmounted", "a");
    site.says(
        &["vault", "store", "remove", "main", "0", "--yes"],
        HELD,
        &["last intact copy"],
    );
    assert_restores(&site, &point, &[]);
}

#[test]
fn a_removed_store_stays_after_a_restore_has_met_corruption_in_the_other_one() {
    let site = two_stores();
    back_up(&site, 1);
    rename(&site, "a", "unmounted");
    let remove = ["vault", "store", "remove", "main", "0", "--yes"];
    site.says(&[&remove[..], &["--delete-data"]].concat(), 4, &["its disk is mounted"]);
    corrupt_pack(&site, "b");
    site.says(&["restore", "web", "--to", &site.text("back.img")], 3, &["damaged"]);
    rename(&site, "unmounted", "a");
    site.says(&remove, HELD, &["last intact copy"]);
}

#[test]
fn a_store_stays_if_it_was_unmounted_when_its_point_was_marked_as_damaged() {
    let site = two_stores();
    site.json(&["vault", "store", "add", "main", &site.url("c"), "--yes"]);
    let point = back_up(&site, 1);
    site.says(&VERIFY, 0, &[]);
    rename(&site, "a", "unmounted");
    lose_pack(&site, "b");
    site.json(&["vault", "store", "remove", "main", "2", "--lost", "--yes"]);
    rename(&site, "unmounted", "a");
    let remove = ["vault", "store", "remove", "main", "0", "--yes"];
    site.says(&remove, HELD, &["last intact copy of point", &point.0]);
    site.says(&VERIFY, 0, &[]);
    site.says(&remove, 0, &[]);
    assert_restores(&site, &point, &[]);
}

#[test]
fn replacing_a_store_that_has_lost_its_packs_ends_and_reports_the_damage() {
    let site = Site::new();
    site.json(&["vault", "create", "main", "--store", &site.url("a")]);
    back_up(&site, 1);
    for object in ["a/packs", "a/index"]
        .iter()
        .flat_map(|folder| files(&site.path(folder)))
    {
        std::fs::remove_file(object).unwrap();
    }
    site.run(&["vault", "store", "replace", "main", "0", &site.url("b"), "--yes"]);
    site.says(&["status", "--check"], 3, &["damaged"]);
}

#[test]
fn a_running_worker_checks_the_folder_that_is_at_the_url_now() {
    let site = two_stores();
    let node = Node::start(&site);
    let point = back_up(&site, 1);
    rename(&site, "b", "aside");
    for file in files(&site.path("aside")) {
        let name = file.strip_prefix(site.path("aside")).unwrap();
        if !name.starts_with("packs") {
            site.file(&format!("b/{}", name.display()), std::fs::read(&file).unwrap());
        }
    }
    // A copy job may have filled the new folder already. Then the removal is right.
    site.run(&["vault", "store", "remove", "main", "0", "--delete-data", "--yes"]);
    node.stop();
    assert_restores(&site, &point, &[]);
}

#[test]
fn whoever_calls_a_store_lost_is_told_what_the_other_one_lacks() {
    let site = two_stores();
    let (point, _) = back_up(&site, 1);
    std::fs::remove_dir_all(site.path("b/packs")).unwrap();
    let remove = ["vault", "store", "remove", "main", "0", "--lost"];
    site.says(&remove, 2, &["leaves 1 recovery point damaged", "of web"]);
    let removed = site.json(&[&remove[..], &["--yes"]].concat());
    assert_eq!(removed["damaged"][0]["point"], point.as_str(), "{removed}");
    site.says(&["status", "--check"], 3, &["1 recovery point is damaged"]);
}

#[test]
fn removing_a_lost_store_names_the_points_that_are_corrupt_in_all_others() {
    for others in [&["b"][..], &["b", "c"]] {
        let site = two_stores();
        for store in &others[1..] {
            site.json(&["vault", "store", "add", "main", &site.url(store), "--yes"]);
        }
        let (damaged, _) = back_up(&site, 1);
        for store in others {
            corrupt_pack(&site, store);
        }
        let intact = back_up(&site, 2);
        rename(&site, "a", "unmounted");
        site.says(&VERIFY, 3, &["1 recovery point damaged"]);

        let remove = ["vault", "store", "remove", "main", "0", "--lost"];
        site.says(&remove, 2, &["leaves 1 recovery point damaged"]);
        let removed = site.json(&[&remove[..], &["--yes"]].concat());
        assert_eq!(removed["damaged"][0]["point"], damaged.as_str(), "{removed}");
        site.says(&["status", "--check"], 3, &["1 recovery point is damaged"]);
        assert_restores(&site, &intact, &[]);
    }
}

#[test]
fn the_next_backup_stores_data_again_that_a_verify_found_damaged_in_both_stores() {
    for is_missing in [false, true] {
        let site = two_stores();
        back_up(&site, 1);
        corrupt_pack(&site, "a");
        corrupt_pack(&site, "b");
        let packs = [files(&site.path("a/packs")), files(&site.path("b/packs"))].concat();
        // A store that lacks its newest pack counts as rolled back, so add a newer one.
        site.json(&["backup", &site.file("other.img", noise(2, 4096))]);
        for pack in packs.iter().filter(|_| is_missing) {
            std::fs::remove_file(pack).unwrap();
        }
        site.says(&VERIFY, 3, &["the next backup stores lost data again"]);
        assert_restores(&site, &back_up(&site, 1), &[]);
    }
}

#[test]
fn corruption_in_both_stores_is_not_forgotten_with_the_store_in_which_a_verify_found_it() {
    for (change, code) in [
        (&["set", "main", "1", "--role", "follows"][..], 0),
        (&["drain", "main", "1"], 0),
        (&["remove", "main", "1", "--yes"], HELD),
        (&["remove", "main", "1", "--yes", "--lost"], 0),
    ] {
        let site = two_stores();
        back_up(&site, 1);
        corrupt_pack(&site, "a");
        corrupt_pack(&site, "b");
        site.says(&["vault", "store", "verify", "main", "1"], 3, &["corrupt"]);
        site.says(&[&["vault", "store"], change].concat(), code, &[]);
        site.says(&["status", "--check"], 3, &["damage"]);
        assert_restores(&site, &back_up(&site, 1), &[]);
    }
}

#[test]
fn a_corrupt_store_can_leave_if_the_other_one_is_intact() {
    let site = two_stores();
    let point = back_up(&site, 1);
    corrupt_pack(&site, "a");
    assert_restores(&site, &point, &[]);
    site.json(&["vault", "store", "remove", "main", "0", "--delete-data", "--yes"]);
    site.says(&["status", "--check"], 0, &[]);
    assert_restores(&site, &point, &[]);
}

#[test]
fn known_corruption_stops_no_failover_to_the_only_reachable_store() {
    let site = two_stores();
    back_up(&site, 1);
    corrupt_pack(&site, "b");
    rename(&site, "a", "unmounted");
    site.says(&VERIFY, 3, &["corrupt"]);
    site.run(&["vault", "fail-over", "main", "--to", "1"]);
    site.json(&["vault", "fail-over", "main", "--to", "1", "--now"]);
    assert_restores(&site, &back_up(&site, 1), &[]);
}

#[test]
fn corruption_in_both_stores_stays_in_the_status_after_a_resync_and_a_removal() {
    for options in [&["--yes"][..], &["--yes", "--lost"]] {
        let site = two_stores();
        let (point, _) = back_up(&site, 1);
        corrupt_pack(&site, "a");
        corrupt_pack(&site, "b");
        site.says(&["vault", "store", "verify", "main", "1"], 3, &["corrupt"]);
        site.json(&["vault", "store", "drain", "main", "1"]);
        site.json(&["vault", "store", "fill", "main", "1"]);
        // Without a running node, the next backup starts the resync.
        site.json(&["backup", &site.file("other.img", noise(2, 4096))]);
        site.says(&["status", "--check"], 3, &["damage"]);

        // Damage in one store has had the other one read, so the point is marked before the removal.
        let marked = &site.json(&["point", "list", "web"])["points"][0];
        assert!(
            marked["point"] == point.as_str() && marked["harmed"] == true,
            "{marked}"
        );
        site.json(&[&["vault", "store", "remove", "main", "0"], options].concat());
        site.says(&["status", "--check"], 3, &["1 recovery point is damaged"]);
    }
}

#[test]
fn a_store_in_memory_replaces_none() {
    let site = Site::new();
    let point = back_up(&site, 1);
    let replace = ["vault", "store", "replace", "main", "0", "memory://x", "--yes"];
    site.says(&replace, 2, &["must be a directory or a bucket"]);
    site.says(
        &["vault", "create", "other", "--store", "memory://x"],
        2,
        &["must be a directory or a bucket"],
    );
    assert_restores(&site, &point, &[]);
}

#[test]
fn whoever_forgets_a_point_reads_its_date_and_that_it_is_the_last() {
    let site = Site::new();
    let image = site.file("web.img", noise(1, 4096));
    let kept = site.json(&["backup", &image, "--keep-until", "2100-01-01"]);
    let (other, _) = back_up(&site, 2);
    let plain = site.says(&["point", "remove", &other, "--forget", "--yes"], 0, &["is given up"]);
    assert!(!plain.stdout.contains("although"), "{plain}");
    let forget = ["point", "remove", kept["point"].as_str().unwrap(), "--forget"];
    let words = ["kept until 2100-01-01", "the last point of its item"];
    site.says(&forget, 2, &words);
    site.says(&[&forget[..], &["--yes"]].concat(), 0, &words);
}

#[test]
fn a_former_holder_is_fenced_and_what_it_acknowledged_returns_with_its_store() {
    let (old, new) = (Site::new(), Site::new());
    let (a, b, kit) = (old.url("a"), old.url("b"), old.text("kit"));
    old.json(&["vault", "create", "main", "--store", &a]);
    old.json(&["vault", "store", "add", "main", &b, "--role", "follows"]);
    old.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    let mut acknowledged = vec![back_up(&old, 1)];
    rename(&old, "b", "cut off");
    acknowledged.extend([back_up(&old, 2), back_up(&old, 3)]);
    rename(&old, "cut off", "b");

    rename(&old, "a", "cut off");
    new.json(&["vault", "take-over", "main", "--store", &b, "--recovery-kit", &kit]);
    acknowledged.push(back_up(&new, 4));
    let sweep = ["vault", "sweep", "main", "--now", "--yes"];
    new.says(&sweep, 1, &["needs a resync first"]);
    rename(&old, "cut off", "a");
    // The higher claim is only in the store that follows.
    old.says(&["backup", &old.text("web.img")], HELD, &["took the vault over"]);
    old.says(&["status", "--check"], 1, &["was taken over"]);

    new.json(&sweep);
    let restored = points(&new).into_iter().map(|point| {
        let copy = new.text("back.img");
        new.json(&[
            "restore",
            point["point"].as_str().unwrap(),
            "--to",
            &copy,
            "--overwrite",
        ]);
        blake3::hash(&std::fs::read(copy).unwrap()).to_string()
    });
    let expected = acknowledged.iter().map(|(_, bytes)| blake3::hash(bytes).to_string());
    assert_eq!(restored.collect::<BTreeSet<_>>(), expected.collect::<BTreeSet<_>>());
}

#[test]
fn foreign_names_in_any_folder_end_no_command() {
    let site = Site::new();
    let point = back_up(&site, 1);
    let (url, kit) = (site.url("home/stores/main"), site.text("kit"));
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    for folder in [
        "", "points", "keys", "packs", "index", "cluster", "catalog", "lists", "cycles", "moved",
    ] {
        for name in [".DS_Store", "._0.pb", "@eaDir/x@SynoEAStream", "0.pb (1)"] {
            site.file(&format!("home/stores/main/./{folder}/{name}"), "x");
        }
    }
    let with_kit = ["--home", &site.text("other"), "--store", &url, "--recovery-kit", &kit];
    assert_restores(&site, &point, &with_kit);
    for command in [
        &["status", "--check"][..],
        &["vault", "verify"],
        &["vault", "sweep", "main", "--now", "--yes"],
    ] {
        let ran = site.says(command, 0, &[]);
        assert!(!ran.stderr.contains("WARN"), "{ran}");
    }
    site.json(&["vault", "store", "add", "main", &site.url("second"), "--yes"]);
    site.json(&[&["vault", "take-over", "main"], &with_kit[..]].concat());
}

#[test]
fn a_vault_without_its_header_is_not_called_absent_and_none_is_made_over_it() {
    let site = Site::new();
    back_up(&site, 1);
    let (url, kit) = (site.url("home/stores/main"), site.text("kit"));
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    std::fs::remove_dir_all(site.path("home/stores/main/spares")).unwrap();
    std::fs::remove_file(site.path("home/stores/main/vault.pb")).unwrap();
    let words = ["its header vault.pb is gone", "do not make a new vault"];
    site.says(
        &[
            "restore",
            "web",
            "--to",
            "back.img",
            "--store",
            &url,
            "--recovery-kit",
            &kit,
        ],
        4,
        &words,
    );
    let other = Site::new();
    other.says(&["vault", "create", "main", "--store", &url], 4, &words);
    // After that failure, a backup does not quietly go to the local disk.
    let backup = other.run(&["backup", &site.text("web.img")]);
    assert!(backup.code != 0 && !other.path("home/stores/main").exists(), "{backup}");
}

/// A home, and what is really in the folders of its stores.
struct World {
    site: Site,
    dice: blake3::OutputReader,
    /// Each point with its bytes, and the objects that it needs. No two points share data.
    points: BTreeMap<String, (Vec<u8>, Vec<PathBuf>)>,
    folders: usize,
    /// Stores that have left the vault.
    removals: usize,
}

impl World {
    fn below(&mut self, end: usize) -> usize {
        let mut byte = [0];
        self.dice.fill(&mut byte);
        usize::from(byte[0]) % end
    }

    /// The folders of the vault's stores.
    fn stores(&self) -> Vec<String> {
        let entry = &self.site.json(&["vault", "store", "list", "main"]);
        let several = entry["stores"]
            .as_array()
            .unwrap()
            .iter()
            .map(|store| store["url"].clone());
        let mut urls: Vec<Value> = several.collect();
        if urls.is_empty() {
            urls.push(self.site.json(&["vault", "list"])["vaults"][0]["url"].clone());
        }
        urls.iter()
            .map(|url| url.as_str().unwrap().rsplit('/').next().unwrap().to_owned())
            .collect()
    }

    fn objects(&self, folder: &str) -> BTreeSet<PathBuf> {
        let root = self.site.path(folder);
        let all = if root.exists() { files(&root) } else { Vec::new() };
        all.iter()
            .map(|path| path.strip_prefix(&root).unwrap().to_owned())
            .collect()
    }

    /// The points that one of these stores restores alone, each with that folder. An unmounted disk still has its data.
    fn whole(&self, stores: &[String]) -> BTreeMap<String, String> {
        let mut whole = BTreeMap::new();
        for folder in stores
            .iter()
            .flat_map(|store| [store.clone(), format!("{store}.unmounted")])
        {
            let objects = self.objects(&folder);
            let opens =
                objects.contains(&PathBuf::from("vault.pb")) && objects.iter().any(|name| name.starts_with("keys"));
            let has_all = |needs: &[PathBuf]| opens && needs.iter().all(|name| objects.contains(name));
            let points = self.points.iter().filter(|(_, (_, needs))| has_all(needs));
            whole.extend(points.map(|(point, _)| (point.clone(), folder.clone())));
        }
        whole
    }

    fn back_up(&mut self, stores: &[String]) {
        let all = |world: &Self| {
            stores
                .iter()
                .flat_map(|store| world.objects(store))
                .collect::<BTreeSet<_>>()
        };
        let (before, mut bytes) = (all(self), vec![0; 50_000]);
        self.dice.fill(&mut bytes);
        let made = self.site.run(&["--json", "backup", &self.site.file("web.img", &bytes)]);
        if made.code == 0 {
            let is_needed = |name: &&PathBuf| name.starts_with("packs") || name.starts_with("points");
            let needs = all(self).difference(&before).filter(is_needed).cloned().collect();
            self.points
                .insert(made.value()["point"].as_str().unwrap().to_owned(), (bytes, needs));
        }
    }

    fn harm(&mut self, store: &str) {
        let (folder, disk) = (self.site.path(store), self.site.path(&format!("{store}.unmounted")));
        if disk.exists() {
            // The disk is mounted again, and hides what was written to its mount point.
            let _ = std::fs::remove_dir_all(&folder);
            return std::fs::rename(disk, folder).unwrap();
        }
        match self.below(5) {
            0 => {
                std::fs::remove_dir_all(&folder).unwrap();
                std::fs::create_dir(&folder).unwrap();
            }
            how @ (1 | 2) => {
                std::fs::rename(&folder, disk).unwrap();
                if how == 1 {
                    std::fs::create_dir(&folder).unwrap();
                }
            }
            how => {
                // Objects have random names, so the order is that of the points' bytes.
                let needs: BTreeMap<_, _> = self.points.values().cloned().collect();
                let rest = ["vault.pb", "keys", "cluster", "catalog", "index"].map(PathBuf::from);
                for prey in needs
                    .into_values()
                    .flatten()
                    .chain(rest.into_iter().filter(|_| how == 3))
                {
                    if self.below(3) == 0 {
                        let names = self.objects(store).into_iter().filter(|name| name.starts_with(&prey));
                        names.for_each(|name| std::fs::remove_file(folder.join(name)).unwrap());
                    }
                }
            }
        }
    }

    /// Runs a command that changes the stores, and checks the property.
    fn change(&mut self, stores: &[String], store: &str) {
        self.folders += 1;
        let (url, new) = (self.site.url(store), self.site.url(&format!("s{}", self.folders)));
        let command: &[&str] = match self.below(if stores.len() > 1 { 8 } else { 2 }) {
            0 => &["store", "add", "main", &new, "--yes"],
            1 => &["store", "replace", "main", &url, &new, "--yes"],
            2 => &["store", "remove", "main", &url, "--yes"],
            3 | 4 => &["store", "remove", "main", &url, "--delete-data", "--yes"],
            5 => &["store", "remove", "main", &url, "--lost", "--yes"],
            6 => &["fail-over", "main", "--to", &url],
            _ => &["fail-over", "main", "--to", &url, "--now"],
        };
        let before = self.whole(stores);
        let ran = self.site.run(&[&["--json", "vault"], command].concat());
        eprintln!("{ran}");
        let left = self.stores();
        self.removals += stores.iter().filter(|store| !left.contains(store)).count();
        let after = self.whole(&left);
        for point in before.keys().filter(|point| !after.contains_key(*point)) {
            let is_told = command.contains(&"--lost") && ran.stdout.contains(point);
            assert!(
                is_told,
                "point {point} was whole in {}, and is not in {left:?}: {ran}",
                before[point]
            );
        }
    }
}

/// Harms stores and changes them in a random order. Returns how many stores have left the vault.
fn play(seed: u64) -> usize {
    eprintln!("seed {seed}");
    let mut world = World {
        site: two_stores(),
        dice: blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof(),
        points: BTreeMap::new(),
        folders: 0,
        removals: 0,
    };
    let mut stores = world.stores();
    world.back_up(&stores);
    for _ in 0..12 {
        let store = stores[world.below(stores.len())].clone();
        match world.below(6) {
            0 => world.back_up(&stores),
            1 | 2 => world.harm(&store),
            _ => {
                world.change(&stores, &store);
                stores = world.stores();
            }
        }
    }
    // What this test calls whole is whole.
    let key = files(&world.site.path("home/keys")).remove(0);
    for (point, folder) in world.whole(&stores) {
        let options = ["--store", &world.site.url(&folder), "--key-file", key.to_str().unwrap()];
        assert_restores(&world.site, &(point.clone(), world.points[&point].0.clone()), &options);
    }
    world.removals
}

fn play_all(fixed: std::ops::Range<u64>) {
    let removals: usize = seeds(fixed).into_iter().map(play).sum();
    assert!(removals > 0 || !seeds_are_fixed(), "no store ever left");
}

#[test]
fn whatever_happens_to_the_stores_one_whole_copy_stays_or_the_user_is_told() {
    play_all(1..3);
}

#[test]
fn a_loss_that_a_backup_reports_stops_a_delayed_deletion() {
    play(1_798_832_923_000_058);
}

#[test]
#[ignore = "long tier"]
fn long_one_whole_copy_stays_with_more_seeds() {
    play_all(3..67);
}
