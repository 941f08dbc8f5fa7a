//! What any job finds out about a store reaches `status`, the lists and the reports.

use crate::common::{Site, files};
use crate::stores::{assert_restores, back_up};

const CHECK: [&str; 2] = ["status", "--check"];

#[test]
fn an_item_whose_only_point_is_corrupt_is_called_safe_nowhere() {
    let site = Site::new();
    back_up(&site, 1);
    site.json(&[
        "policy",
        "create",
        "nightly",
        "--schedule",
        "daily 02:00",
        "--retention",
        "daily 7",
        "--yes",
    ]);
    site.json(&["item", "protect", "web", "--policy", "nightly"]);
    site.says(&CHECK, 0, &["your item is safe"]);
    let pack = files(&site.path("home/stores/main/packs")).remove(0);
    let mut bytes = std::fs::read(&pack).unwrap();
    bytes[200_000] ^= 1;
    std::fs::remove_file(&pack).unwrap();
    std::fs::write(&pack, bytes).unwrap();
    site.says(&["vault", "verify", "main", "--level", "all"], 3, &[]);

    site.says(&CHECK, 3, &["1 recovery point is damaged; your item is not safe"]);
    assert_eq!(site.json(&["status"])["verdict"]["state"], "damaged");
    assert_eq!(site.json(&["item", "list"])["items"][0]["state"], "damaged");
    site.says(&["report", "protection"], 0, &["0 of 1 protected items"]);

    let again = back_up(&site, 1);
    assert_restores(&site, &again, &[]);
    assert_eq!(site.json(&["item", "list"])["items"][0]["state"], "ok");
}

#[test]
fn a_loss_that_a_backup_meets_marks_the_points_without_any_verify_by_hand() {
    let site = Site::new();
    let (first, _) = back_up(&site, 1);
    let pack = files(&site.path("home/stores/main/packs")).remove(0);
    back_up(&site, 2);
    std::fs::remove_file(pack).unwrap();
    back_up(&site, 3);
    site.says(&CHECK, 3, &["1 recovery point is damaged"]);
    let listed = site.run(&["point", "list"]).stdout;
    let harmed: Vec<&str> = listed.lines().filter(|line| line.contains("DAMAGED")).collect();
    assert!(matches!(harmed[..], [line] if line.contains(&first[..12])), "{listed}");
}

#[test]
fn no_backup_relies_on_a_pack_that_a_restore_has_missed() {
    let site = Site::new();
    let (first, _) = back_up(&site, 1);
    let pack = files(&site.path("home/stores/main/packs")).remove(0);
    back_up(&site, 2);
    back_up(&site, 3);
    std::fs::remove_file(pack).unwrap();
    site.says(&["restore", &first, "--to", "first.img"], 3, &[]);
    assert_ne!(site.run(&CHECK).code, 0);
    assert_restores(&site, &back_up(&site, 1), &[]);
}

#[test]
fn a_backup_that_finds_its_only_store_empty_fails_its_item_and_endangers_the_store() {
    let site = Site::new();
    back_up(&site, 1);
    std::fs::rename(site.path("home/stores/main"), site.path("unmounted")).unwrap();
    std::fs::create_dir(site.path("home/stores/main")).unwrap();
    site.says(&["backup", &site.text("web.img")], 4, &[]);
    site.says(&CHECK, 1, &["your item is not safe; 1 store is in danger"]);
    std::fs::remove_dir(site.path("home/stores/main")).unwrap();
    std::fs::rename(site.path("unmounted"), site.path("home/stores/main")).unwrap();
    back_up(&site, 2);
    site.says(&CHECK, 0, &["your item is safe"]);
}

#[test]
fn status_names_a_cycle_that_has_failed() {
    let site = Site::new();
    back_up(&site, 1);
    // No list can be put below a file.
    site.file("home/stores/main/lists", "x");
    let sweep = site.run(&["vault", "sweep", "main", "--now", "--yes"]);
    assert_ne!(sweep.code, 0, "{sweep}");
    site.says(&["status"], 0, &["failed", "lists"]);
}

#[test]
fn a_home_without_its_key_file_is_not_safe_until_the_printed_cure_has_run() {
    let site = Site::new();
    back_up(&site, 1);
    site.says(&["vault", "recovery-kit", "--out", "kit.txt"], 0, &[]);
    std::fs::remove_file(files(&site.path("home/keys")).remove(0)).unwrap();
    let status = site.run(&CHECK);
    assert_eq!(status.code, 1, "{}", status.stdout);

    let (_, cure) = status.stdout.split_once("or run `tresor ").unwrap();
    let cure = cure.split_once('`').unwrap().0.replace("KIT", "kit.txt");
    site.says(&Vec::from_iter(cure.split(' ')), 0, &[]);
    assert_restores(&site, &back_up(&site, 2), &[]);
    site.says(&CHECK, 0, &["your item is safe"]);
}

#[test]
fn a_home_whose_store_lacks_the_newest_point_is_not_safe() {
    let site = Site::new();
    back_up(&site, 1);
    std::fs::remove_dir_all(site.path("home/stores/main/points")).unwrap();
    site.says(&CHECK, 1, &["the store lacks the newest point of 1 item"]);
}

#[test]
fn the_backup_of_a_small_unchanged_disk_notices_that_its_recipe_is_lost() {
    let site = Site::new();
    back_up(&site, 1);
    for folder in ["packs", "index"] {
        std::fs::remove_dir_all(site.path("home/stores/main").join(folder)).unwrap();
    }
    site.run(&["backup", &site.text("web.img")]);
    assert_ne!(site.run(&CHECK).code, 0);
}

#[test]
fn explain_and_its_cure_name_the_vault_of_an_item_whose_name_is_ambiguous() {
    let site = Site::new();
    back_up(&site, 1);
    site.json(&["vault", "create", "other"]);
    site.json(&[
        "item",
        "protect",
        "web",
        &site.text("web.img"),
        "--vault",
        "other",
        "--also",
    ]);
    let explain = ["explain", "item", "web", "--vault", "other"];
    site.says(&explain, 0, &["tresor backup --item web --vault other"]);
}
