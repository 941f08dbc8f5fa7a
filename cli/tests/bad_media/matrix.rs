//! The damage matrix: object × fault × stores × finder × following command × format, through the real program. Three rules hold:
//!
//! 1. If a full verify passes, each store that is in sync restores its points with the kit alone.
//! 2. No command or job lowers the number of restorable points in silence.
//! 3. After a finding, the next point restores, and the printed cure ends the alarm.
//!
//! The whole product has 16,000 cells of several seconds each. So the suite `media` runs each object × fault × stores, and chooses the
//! other three dimensions to cover most pairs. The gate and the soak test draw from all cells.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::Value;
use tresor_testkit::random::{Random, for_seeds};

use super::{CHECK, Fault, SWEEP, VERIFY, copy_folder, end_wrong_answers, home, set_day, take_over};
use crate::common::{Ran, Site, files, noise};

#[derive(Debug, Clone, Copy)]
enum Object {
    Header,
    Keys,
    Spare,
    Claim,
    RepackedPack,
    NewestPack,
    IndexSegment,
    Manifest,
    Catalogue,
    PackList,
    MovedRecord,
}

const OBJECTS: [Object; 11] = [
    Object::Header,
    Object::Keys,
    Object::Spare,
    Object::Claim,
    Object::RepackedPack,
    Object::NewestPack,
    Object::IndexSegment,
    Object::Manifest,
    Object::Catalogue,
    Object::PackList,
    Object::MovedRecord,
];
const FAULTS: [Fault; 6] = [
    Fault::FlippedBit,
    Fault::BadSector,
    Fault::Truncation,
    Fault::Loss,
    Fault::WrongBytes,
    Fault::WrongAbsence,
];

#[derive(Debug, Clone, Copy)]
enum Mishap {
    In(Object, Fault),
    /// The store returns to its state before the newest point.
    Rollback,
}

/// The stores that have the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stores {
    Only,
    Main,
    Replica,
    Both,
}

const STORES: [Stores; 4] = [Stores::Only, Stores::Main, Stores::Replica, Stores::Both];

impl Stores {
    fn all(self) -> &'static [&'static str] {
        if self == Self::Only { &["a"] } else { &["a", "b"] }
    }

    fn faulty(self) -> &'static [&'static str] {
        match self {
            Self::Only | Self::Main => &["a"],
            Self::Replica => &["b"],
            Self::Both => &["a", "b"],
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Finder {
    Nobody,
    Verify,
    Scrub,
    Restore,
    BackupCopy,
}

const FINDERS: [Finder; 5] = [
    Finder::Nobody,
    Finder::Verify,
    Finder::Scrub,
    Finder::Restore,
    Finder::BackupCopy,
];

#[derive(Debug, Clone, Copy)]
enum Follower {
    Backup,
    GarbageCollection,
    StoreRemoval,
    StoreReplacement,
    ItemMove,
    Takeover,
}

const FOLLOWERS: [Follower; 6] = [
    Follower::Backup,
    Follower::GarbageCollection,
    Follower::StoreRemoval,
    Follower::StoreReplacement,
    Follower::ItemMove,
    Follower::Takeover,
];

#[derive(Debug, Clone, Copy)]
struct Cell {
    mishap: Mishap,
    stores: Stores,
    finder: Finder,
    follower: Follower,
    format: u8,
}

impl Cell {
    /// All cells with this mishap.
    fn all(mishap: Mishap, stores: Stores) -> Vec<Self> {
        let commands = FINDERS
            .into_iter()
            .flat_map(|finder| FOLLOWERS.map(|follower| (finder, follower)));
        commands
            .flat_map(|(finder, follower)| {
                [1, 2].map(|format| Self {
                    mishap,
                    stores,
                    finder,
                    follower,
                    format,
                })
            })
            .collect()
    }

    fn pairs(self) -> Vec<(String, String)> {
        let mut values = vec![
            format!("{:?}", self.stores),
            format!("{:?}", self.finder),
            format!("{:?}", self.follower),
            self.format.to_string(),
        ];
        values.extend(match self.mishap {
            Mishap::In(object, fault) => [
                format!("{object:?}"),
                format!("{fault:?}"),
                format!("{object:?} {:?}", self.stores),
            ]
            .to_vec(),
            Mishap::Rollback => vec![String::from("Rollback"), format!("Rollback {:?}", self.stores)],
        });
        values
            .iter()
            .flat_map(|a| values.iter().map(|b| (a.clone(), b.clone())))
            .collect()
    }
}

/// A rollback counts as often as an object does.
fn mishaps() -> Vec<Mishap> {
    let in_objects = OBJECTS
        .into_iter()
        .flat_map(|object| FAULTS.map(|fault| Mishap::In(object, fault)));
    in_objects.chain([Mishap::Rollback; FAULTS.len()]).collect()
}

fn cells_of_suite() -> Vec<Cell> {
    let (mut cells, mut covered) = (Vec::new(), BTreeSet::new());
    for stores in STORES {
        for mishap in mishaps() {
            let mut choices = Cell::all(mishap, stores);
            let turn = cells.len() * 7 % choices.len();
            choices.rotate_left(turn);
            let best = choices
                .into_iter()
                .max_by_key(|cell| cell.pairs().iter().filter(|pair| !covered.contains(*pair)).count())
                .unwrap();
            covered.extend(best.pairs());
            cells.push(best);
        }
    }
    cells
}

/// The versions of the disk share most of their data.
fn disk(version: u64) -> Vec<u8> {
    [noise(0, 256 << 10), noise(version, 8 << 10)].concat()
}

/// The version of the newest point.
const NEWEST: u64 = 3;

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// A home with every kind of object, which can be reset.
struct Story {
    site: Site,
    /// The points of the versions from 1 on.
    points: Vec<String>,
}

impl Story {
    fn new(stores: Stores, format: u8) -> Self {
        let site = home(stores.all());
        if format == 2 {
            site.json(&["vault", "upgrade", "--yes"]);
        }
        site.json(&["vault", "create", "archive", "--store", &site.url("archive")]);
        site.json(&["vault", "recovery-kit", "archive", "--out", "archive-kit"]);
        let back_up =
            |version| text(&site.json(&["backup", &site.file("web.img", disk(version)), "--vault", "main"])["point"]);
        let mut points = vec![back_up(1), back_up(2)];
        site.json(&["point", "hold", &points[0], "--reason", "audit", "--vault", "main"]);
        // Four small packs are repacked together.
        for seed in [10, 11] {
            site.json(&["backup", &site.file("other.img", noise(seed, 4096)), "--vault", "main"]);
        }
        site.json(&SWEEP);
        for store in stores.all() {
            copy_folder(&site, store, &format!("older/{store}"));
        }
        points.push(back_up(NEWEST));
        site.json(&VERIFY);
        for folder in [stores.all(), &["home", "archive"]].concat() {
            copy_folder(&site, folder, &format!("healthy/{folder}"));
        }
        Self { site, points }
    }

    fn reset(&self) {
        set_day(&self.site, 0);
        for folder in ["a", "b", "c", "home", "archive", "bad", "absent"] {
            let _ = std::fs::remove_dir_all(self.site.path(folder));
            if self.site.path("healthy").join(folder).exists() {
                copy_folder(&self.site, &format!("healthy/{folder}"), folder);
            }
        }
    }

    fn run(&self, args: &[&str]) -> Ran {
        let ran = self.site.run(args);
        eprintln!("{ran}");
        ran
    }

    fn path_of(&self, object: Object, store: &str) -> PathBuf {
        let all = |folder| files(&self.site.path(store).join(folder)).into_iter();
        // A pack's folder has the name of its session.
        let session = |pack: &PathBuf| pack.parent().unwrap().file_name().unwrap().to_owned();
        let found = match object {
            Object::Header => Some(self.site.path(store).join("vault.pb")),
            Object::Keys => all("keys").next_back(),
            Object::Spare => all("spares").next_back(),
            Object::Claim => all("cluster").next(),
            Object::RepackedPack => all("packs").max_by_key(|pack| pack.metadata().unwrap().len()),
            Object::NewestPack => all("packs").max_by_key(session),
            Object::IndexSegment => all("index").next_back(),
            Object::Manifest => all("points").find(|name| name.ends_with(format!("{}.pb", self.points[0]))),
            Object::Catalogue => all("catalog").next_back(),
            Object::PackList => all("lists").next_back(),
            Object::MovedRecord => all("moved").next(),
        };
        found.unwrap()
    }

    /// The vault's stores, each with whether it is in sync.
    fn stores(&self) -> Vec<(String, bool)> {
        let listed = self.site.json(&["vault", "store", "list", "main"]);
        let stores = listed["stores"].as_array().unwrap();
        if stores.is_empty() {
            let vaults = self.site.json(&["vault", "list"]);
            let main = vaults["vaults"]
                .as_array()
                .unwrap()
                .iter()
                .find(|vault| vault["vault"] == "main");
            return vec![(text(&main.unwrap()["url"]), true)];
        }
        stores
            .iter()
            .map(|store| {
                (
                    text(&store["url"]),
                    store["state"] == "whole" && store["behind_points"] == 0,
                )
            })
            .collect()
    }

    fn listed_points(&self, vault: &str) -> Vec<Value> {
        self.site.json(&["point", "list", "--vault", vault])["points"]
            .as_array()
            .unwrap()
            .clone()
    }

    /// The oracle: a restore on a host without a home.
    fn restore_alone(&self, point: &str, url: &str) -> Option<Vec<u8>> {
        let kit = if url == self.site.url("archive") {
            "archive-kit"
        } else {
            "kit"
        };
        let ran = self.site.run(&[
            "restore",
            point,
            "--to",
            "oracle.img",
            "--overwrite",
            "--store",
            url,
            "--recovery-kit",
            kit,
            "--home",
            "no-home",
        ]);
        (ran.code == 0).then(|| std::fs::read(self.site.path("oracle.img")).unwrap())
    }

    /// The versions of the disk that these points and stores restore.
    fn restorable(&self, points: &[String], urls: &[String]) -> BTreeSet<u64> {
        let restored = points
            .iter()
            .filter_map(|point| urls.iter().find_map(|url| self.restore_alone(point, url)));
        restored
            .map(|bytes| {
                (1..=NEWEST)
                    .find(|version| disk(*version) == bytes)
                    .expect("a restore returned wrong bytes")
            })
            .collect()
    }

    fn find(&self, finder: Finder) {
        match finder {
            Finder::Nobody => {}
            Finder::Verify => drop(self.run(&VERIFY)),
            Finder::Scrub => {
                set_day(&self.site, 29);
                // The second command confirms the step of the clock.
                for _ in 0..2 {
                    self.run(&["backup", "other.img", "--vault", "main"]);
                }
            }
            Finder::Restore => {
                for point in [&self.points[0], &self.points[2]] {
                    self.run(&["restore", point, "--to", "back.img", "--overwrite", "--vault", "main"]);
                }
            }
            Finder::BackupCopy => {
                drop(self.run(&["point", "copy", &self.points[2], "--to", "archive", "--vault", "main"]));
            }
        }
    }

    /// Gives up the intact store, where there is one.
    fn follow(&self, cell: Cell) -> Ran {
        let (leaving, new) = (if cell.stores == Stores::Main { "1" } else { "0" }, self.site.url("c"));
        match cell.follower {
            Follower::Backup => self.run(&["backup", "web.img", "--vault", "main"]),
            Follower::GarbageCollection => {
                for seed in 20..23 {
                    self.run(&[
                        "backup",
                        &self.site.file("other.img", noise(seed, 4096)),
                        "--vault",
                        "main",
                    ]);
                }
                self.run(&SWEEP)
            }
            Follower::StoreRemoval => {
                if cell.stores == Stores::Only {
                    self.run(&["vault", "store", "add", "main", &new, "--yes"]);
                }
                self.run(&["vault", "store", "remove", "main", leaving, "--delete-data", "--yes"])
            }
            Follower::StoreReplacement => self.run(&["vault", "store", "replace", "main", leaving, &new, "--yes"]),
            Follower::ItemMove => self.run(&["item", "move", "web", "--to", "archive", "--yes", "--vault", "main"]),
            Follower::Takeover => {
                let taken = take_over(&self.site, cell.stores.faulty()[0]);
                eprintln!("{taken}");
                self.run(&SWEEP);
                taken
            }
        }
    }

    fn play(&self, cell: Cell) {
        self.reset();
        let urls = Vec::from_iter(cell.stores.all().iter().map(|store| self.site.url(store)));
        for store in cell.stores.faulty() {
            match cell.mishap {
                Mishap::In(object, fault) => fault.inject(&self.site, &self.path_of(object, store), 50),
                Mishap::Rollback => copy_folder(&self.site, &format!("older/{store}"), store),
            }
        }
        let before = match cell.mishap {
            Mishap::In(_, Fault::WrongBytes | Fault::WrongAbsence) => (1..=NEWEST).collect(),
            _ => self.restorable(&self.points, &urls),
        };
        self.find(cell.finder);
        let followed = self.follow(cell);
        end_wrong_answers(&self.site);

        let after = match cell.follower {
            // The new home may know only the faulty store.
            Follower::Takeover => {
                assert!(
                    followed.code == 0 || take_over(&self.site, cell.stores.faulty()[0]).code == 0,
                    "no takeover works"
                );
                self.restorable(&self.points, &urls)
            }
            Follower::ItemMove if followed.code == 0 => {
                let ids = |vault| {
                    Vec::from_iter(
                        self.listed_points(vault)
                            .iter()
                            .filter(|point| point["item"] == "web")
                            .map(|point| text(&point["point"])),
                    )
                };
                &self.restorable(&ids("archive"), &[self.site.url("archive")]) | &self.restorable(&ids("main"), &urls)
            }
            _ => self.restorable(
                &self.points,
                &Vec::from_iter(self.stores().into_iter().map(|(url, _)| url)),
            ),
        };
        assert!(after.is_superset(&before), "rule 2: {before:?} became {after:?}");
        self.assert_verify_is_true();
        self.assert_cure_works();
    }

    fn assert_verify_is_true(&self) {
        if self.run(&VERIFY).code == 0 {
            self.assert_each_store_restores();
        }
    }

    fn assert_each_store_restores(&self) {
        let points = self.listed_points("main");
        for (url, _) in self.stores().iter().filter(|(_, is_in_sync)| *is_in_sync) {
            for point in points.iter().filter(|point| point["item"] == "web") {
                assert!(
                    self.restore_alone(&text(&point["point"]), url).is_some(),
                    "rule 1: {url} lacks {point}"
                );
            }
        }
    }

    fn assert_cure_works(&self) {
        let mut next = self.run(&["backup", "web.img", "--vault", "main"]);
        if next.stderr.contains("item web exists already in vault archive") {
            // The same data must still be safe in the faulty vault.
            next = self.run(&["backup", &self.site.file("twin.img", disk(NEWEST)), "--vault", "main"]);
        }
        if next.code != 0 && next.stderr.contains("take the vault over again") {
            for item in ["web", "other"] {
                self.run(&["item", "unprotect", item, "--yes", "--vault", "main"]);
            }
            self.run(&["vault", "remove", "main", "--yes", "main"]);
            self.run(&[
                "vault",
                "take-over",
                "main",
                "--store",
                &self.site.url("a"),
                "--recovery-kit",
                "kit",
            ]);
            next = self.run(&["backup", "web.img", "--vault", "main"]);
        }
        assert_eq!(next.code, 0, "rule 3: the next backup fails");
        let urls = Vec::from_iter(self.stores().into_iter().map(|(url, _)| url));
        assert!(
            self.restorable(&[next.stdout.trim().to_owned()], &urls)
                .contains(&NEWEST),
            "rule 3: the next point is damaged"
        );
        for _ in 0..3 {
            let status = self.run(&CHECK);
            if status.code == 0 {
                return self.assert_each_store_restores();
            }
            self.follow_cures(&status.stdout);
        }
        panic!("rule 3: the alarm stays");
    }

    /// Does what the status says, and nothing else.
    fn follow_cures(&self, status: &str) {
        if status.contains("Back up") || status.contains("tresor backup") || status.contains("failing") {
            self.run(&["backup", "other.img", "--vault", "main"]);
        }
        for printed in BTreeSet::from_iter(
            status
                .split("tresor ")
                .skip(1)
                .filter_map(|rest| rest.split(['.', '`', '\n']).next()),
        ) {
            if printed.starts_with("vault verify") || printed.starts_with("vault store verify") {
                self.run(&Vec::from_iter(printed.split(' ')));
            }
        }
        if status.contains("tresor vault accept-loss main") {
            self.run(&["vault", "accept-loss", "main", "--yes"]);
        }
        if status.contains("tresor point remove POINT --forget") {
            for point in self
                .listed_points("main")
                .iter()
                .filter(|point| point["harmed"] == true)
            {
                let id = text(&point["point"]);
                assert!(
                    self.stores()
                        .iter()
                        .all(|(url, _)| self.restore_alone(&id, url).is_none()),
                    "rule 2: the cure gives up the intact point {id}"
                );
                if !point["held"].is_null() {
                    self.run(&["point", "release", &id, "--vault", "main"]);
                }
                self.run(&["point", "remove", &id, "--forget", "--yes", "--vault", "main"]);
            }
        }
        if status.contains("tresor vault sweep main --now") {
            let swept = self.run(&SWEEP).stderr;
            if swept.contains("delete it if the point is lost") {
                let object = swept
                    .split([' ', ','])
                    .find(|word| word.starts_with("points/") && word.ends_with(".pb"))
                    .unwrap();
                for store in ["a", "b"] {
                    let _ = std::fs::remove_file(self.site.path(store).join(object));
                }
            }
            self.run(&VERIFY);
        }
    }
}

/// `TEST_CELLS` selects cells by a part of their description. A `|` separates several parts.
fn play_suite(stores: Stores) {
    let (stories, wanted) = (
        [1, 2].map(|format| Story::new(stores, format)),
        std::env::var("TEST_CELLS").unwrap_or_default(),
    );
    let mut failed = Vec::new();
    for cell in cells_of_suite() {
        if cell.stores == stores && wanted.split('|').any(|part| format!("{cell:?}").contains(part)) {
            eprintln!("=== {cell:?}");
            if std::panic::catch_unwind(|| stories[usize::from(cell.format) - 1].play(cell)).is_err() {
                failed.push(cell);
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn random_cells_keep_the_three_rules() {
    for_seeds(0..3, |seed| {
        let mut random = Random::seeded(seed);
        let cells = Cell::all(*random.pick(&mishaps()), *random.pick(&STORES));
        let cell = *random.pick(&cells);
        eprintln!("=== {cell:?}");
        Story::new(cell.stores, cell.format).play(cell);
    });
}

#[test]
fn a_takeover_resyncs_a_replica_that_shares_the_damage_of_a_small_object() {
    let story = Story::new(Stores::Both, 2);
    for object in [Object::Keys, Object::PackList] {
        story.play(Cell {
            mishap: Mishap::In(object, Fault::Truncation),
            stores: Stores::Both,
            finder: Finder::Nobody,
            follower: Follower::Takeover,
            format: 2,
        });
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_new_replica_gets_a_point_whose_lost_data_were_stored_again() {
    let story = Story::new(Stores::Only, 2);
    let older_points = story.listed_points("main");
    story.play(Cell {
        mishap: Mishap::In(Object::RepackedPack, Fault::Loss),
        stores: Stores::Only,
        finder: Finder::Nobody,
        follower: Follower::StoreReplacement,
        format: 2,
    });
    // The cure has backed up the disk of `other` again, which had not changed since its last point.
    let replica = story.site.url("c");
    let mut of_other = older_points.iter().filter(|point| point["item"] == "other");
    let restore = |point: &Value| story.restore_alone(&text(&point["point"]), &replica);
    assert!(of_other.any(|point| restore(point) == Some(noise(11, 4096))));
}

#[test]
#[ignore = "long tier"]
fn long_faults_in_the_only_store() {
    play_suite(Stores::Only);
}

#[test]
#[ignore = "long tier"]
fn long_faults_in_the_main_store() {
    play_suite(Stores::Main);
}

#[test]
#[ignore = "long tier"]
fn long_faults_in_a_replica() {
    play_suite(Stores::Replica);
}

#[test]
#[ignore = "long tier"]
fn long_faults_in_two_stores_at_once() {
    play_suite(Stores::Both);
}
