//! Stories of homes: opened twice, copied, rolled back, taken over, cut.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;
use tresor_storage::backend::Memory;
use tresor_storage::catalogue::{Catalogue, CatalogueId, SoftDeletion};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::ClusterId;
use tresor_storage::keys::{Key, KeyError, KeyFile, Unlock};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::claim::{Claimant, take_over};
use tresor_storage::vault::create::{NewVault, PreparedVault};
use tresor_storage::vault::header::Redundancy;
use tresor_storage::vault::names;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use zeroize::Zeroizing;

use super::claim::HomeClaim;
use super::*;

/// One machine's home with a vault `main` in a store of its own.
struct Story {
    dir: TempDir,
    url: String,
    store: Memory,
    stores: StoreConfigs,
}

impl Story {
    fn new() -> Self {
        let name = format!("home-{}", PointId::random());
        Self {
            dir: tempfile::tempdir().unwrap(),
            url: format!("memory://{name}"),
            store: Memory::named(&name),
            stores: StoreConfigs::default(),
        }
    }

    async fn with_vault() -> (Self, Home) {
        let story = Self::new();
        let home = story.home("home");
        let (id, key) = (VaultId::random(), Key::random());
        KeyFile::create(&home.key_path(id), id, &key).unwrap();
        story.make(&home, id, Unlock::File(key)).await;
        (story, home)
    }

    /// What a node does when its home makes the vault `main`, and then the home.
    async fn make(&self, home: &Home, id: VaultId, unlock: Unlock) -> VaultEntry {
        let new = NewVault {
            url: self.url.clone(),
            region: String::new(),
            profile: Profile::default().name().to_owned(),
            redundancy: Redundancy::Local,
            holder: host_name(),
            now: now(),
            program: PROGRAM.to_owned(),
            settle: Duration::ZERO,
        };
        let mut prepared = PreparedVault::new(new, id);
        prepared.add_slot("home", unlock);
        let made = Box::pin(prepared.publish(&self.store)).await.unwrap();
        enter_claim(home, id, made.claim).unwrap();
        let entry = VaultEntry {
            name: MAIN.to_owned(),
            id,
            url: self.url.clone(),
            others: Vec::new(),
            added_at: now(),
        };
        home.add_vault(&home.lock_vaults(Duration::ZERO).unwrap(), &entry)
            .unwrap();
        entry
    }

    fn home(&self, folder: &str) -> Home {
        Home::open(&self.dir.path().join(folder), "backup").unwrap()
    }

    async fn write(&self, home: &Home) -> Result<HeldVault, HomeError> {
        open_for_change(home, &home.vault(MAIN)?, &HomeKeys, &self.stores).await
    }

    /// What a node does when its home takes the vault over, and then the home.
    async fn take_over(&self, home: &Home, name: &str, vault: VaultId) {
        let claimant = Claimant {
            vault,
            holder: host_name(),
            now: now(),
            program: PROGRAM.to_owned(),
        };
        let listed = take_over(&self.store, &claimant, ClusterId::random(), Duration::ZERO)
            .await
            .unwrap();
        enter_claim(home, vault, listed).unwrap();
        if home.vault(name).is_err() {
            let entry = VaultEntry {
                name: name.to_owned(),
                id: vault,
                url: self.url.clone(),
                others: Vec::new(),
                added_at: now(),
            };
            home.add_vault(&home.lock_vaults(Duration::ZERO).unwrap(), &entry)
                .unwrap();
        }
    }

    async fn read(&self, home: &Home) -> Points {
        let open = open_for_reading(Some(home), VaultSelector::Named(MAIN), &HomeKeys, &self.stores)
            .await
            .unwrap();
        load_points(&open.vault).await.unwrap()
    }
}

/// What somebody types or names.
struct Given(Unlock);

impl UnlockSource for Given {
    fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
        Ok(vec![self.0.clone()])
    }

    fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        panic!("nobody is asked when something was named")
    }
}

fn key_of(home: &Home) -> Given {
    let id = home.vault(MAIN).unwrap().id;
    Given(KeyFile::load(&home.key_path(id), Some(id)).unwrap().unlock())
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Puts a manifest, as whoever writes under the home's claim does.
async fn make_point(held: &HeldVault) -> Manifest {
    let vault = &held.open.vault;
    let manifest = Manifest {
        vault: vault.id,
        item: ItemId([9; 16]),
        item_name: "web".into(),
        point: PointId::random(),
        writer: held.key_stamp().await.unwrap().writer,
        parent: None,
        time: now(),
        keep_until: None,
        consistency: Consistency::Crash,
        consistency_reason: String::new(),
        live: false,
        disks: Vec::new(),
        attachments: Vec::new(),
        bytes_read: 0,
        bytes_new: 0,
        bytes_stored: 0,
        lineage: Default::default(),
    };
    let sealed = manifest.seal(&vault.keyring).unwrap();
    vault.backend.create(&manifest.object_name(), &[sealed]).await.unwrap();
    manifest
}

/// Puts a catalogue that hides these points. Returns its name.
async fn hide(held: &HeldVault, index: u64, points: &[&Manifest]) -> String {
    let vault = &held.open.vault;
    let id = CatalogueId {
        cluster: held.claim.cluster,
        index,
    };
    let hidden = points.iter().map(|manifest| {
        let removed_at = now();
        let item = manifest.item;
        (manifest.point, SoftDeletion { item, removed_at })
    });
    let catalogue = Catalogue {
        hidden: hidden.collect(),
        ..Catalogue::default()
    };
    let sealed = catalogue.seal(&vault.keyring, vault.id, id).unwrap();
    vault.backend.create(&id.object_name(), &[sealed]).await.unwrap();
    id.object_name()
}

#[tokio::test]
async fn a_second_writer_is_refused_with_the_name_of_the_first_and_readers_are_not() {
    let (story, home) = Story::with_vault().await;
    let first = story.write(&home).await.unwrap();
    make_point(&first).await;
    let error = story.write(&story.home("home")).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Fenced);
    assert!(
        error
            .to_string()
            .contains(&format!("process {} (`tresor backup`)", std::process::id())),
        "{error}"
    );
    assert_eq!(story.read(&home).await.points.len(), 1);
    let id = home.vault(MAIN).unwrap().id;
    let busy = home.check_idle(id).unwrap_err();
    assert_eq!(busy.kind(), Kind::Fenced, "nobody takes it over under a running writer");
    drop(first);
    home.check_idle(id).unwrap();
    story.write(&home).await.unwrap();
}

#[tokio::test]
async fn a_copied_home_reads_and_does_not_write_until_it_takes_over() {
    let (story, home) = Story::with_vault().await;
    make_point(&story.write(&home).await.unwrap()).await;
    copy(home.root(), &story.dir.path().join("copy"));
    let other = story.home("copy");
    assert_eq!(story.read(&other).await.points.len(), 1);
    let error = story.write(&other).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Fenced);
    assert!(error.hint().unwrap().contains("tresor vault take-over main"), "{error}");

    story.take_over(&other, MAIN, home.vault(MAIN).unwrap().id).await;
    make_point(&story.write(&other).await.unwrap()).await;
    let fenced = story.write(&home).await.unwrap_err();
    assert_eq!(fenced.kind(), Kind::Fenced);
    assert!(
        matches!(&fenced, HomeError::NotWritable { source, .. } if matches!(**source, ControlError::Fenced { .. })),
        "{fenced:?}"
    );
    assert_eq!(story.read(&home).await.points.len(), 2);
}

#[tokio::test]
async fn a_vault_without_our_claim_is_read_only_and_says_who_writes() {
    let (story, home) = Story::with_vault().await;
    let other = story.home("other");
    let entry = home.vault(MAIN).unwrap();
    other
        .add_vault(&other.lock_vaults(Duration::ZERO).unwrap(), &entry)
        .unwrap();
    copy(&home.root().join("keys"), &other.root().join("keys"));
    let error = story.write(&other).await.unwrap_err();
    assert!(
        matches!(&error, HomeError::NotClaimed { holder, .. } if holder.contains(&host_name())),
        "{error:?}"
    );
    assert!(story.read(&other).await.points.is_empty());
}

#[tokio::test]
async fn a_rolled_back_counter_gives_no_number_again_that_the_vault_shows() {
    let (story, home) = Story::with_vault().await;
    let id = home.vault(MAIN).unwrap().id;
    let counter = home.writer_folder(id).unwrap().join("session");
    let before = {
        let vault = story.write(&home).await.unwrap();
        make_point(&vault).await;
        let kept = std::fs::read(&counter).unwrap();
        make_point(&vault).await;
        make_point(&vault).await;
        kept
    };
    let highest = story.read(&home).await.sessions.into_values().max().unwrap();
    for text in [Some(before), Some(b"garbage".to_vec()), None] {
        match text {
            Some(text) => std::fs::write(&counter, text).unwrap(),
            None => std::fs::remove_file(&counter).unwrap(),
        }
        let vault = story.write(&home).await.unwrap();
        assert!(make_point(&vault).await.writer.session.0 > highest);
    }
}

#[tokio::test]
async fn a_home_whose_vault_was_taken_over_from_it_hears_of_it_before_it_changes_anything_more() {
    let (story, home) = Story::with_vault().await;
    let vault = story.write(&home).await.unwrap();
    vault.check_claim().await.unwrap();
    let other = story.home("other");
    copy(&home.root().join("keys"), &other.root().join("keys"));
    story.take_over(&other, "mine", vault.open.vault.id).await;
    let error = vault.check_claim().await.unwrap_err();
    assert!(
        matches!(&error, ControlError::Fenced { holder, .. } if *holder == host_name()),
        "{error:?}"
    );
    let mine = other.vault("mine").unwrap();
    let theirs = open_for_change(&other, &mine, &HomeKeys, &story.stores).await.unwrap();
    make_point(&theirs).await;
}

#[tokio::test]
async fn a_damaged_catalogue_is_told_and_the_one_before_it_counts() {
    let (story, home) = Story::with_vault().await;
    let vault = story.write(&home).await.unwrap();
    let points = [make_point(&vault).await, make_point(&vault).await];
    hide(&vault, 10, &[&points[0]]).await;
    let newest = hide(&vault, 11, &[&points[0], &points[1]]).await;
    assert_eq!(story.read(&home).await.visible().count(), 0);
    story.store.replace(&newest, Bytes::from_static(b"damaged"));
    let found = story.read(&home).await;
    assert_eq!((found.points.len(), found.damaged.len()), (2, 1));
    assert_eq!(found.damaged[0].name, newest);
    let visible: Vec<PointId> = found.visible().map(|point| point.manifest.point).collect();
    assert_eq!(visible, [points[1].point]);
}

#[tokio::test]
async fn of_points_of_one_second_the_newest_is_of_the_last_session() {
    let (story, home) = Story::with_vault().await;
    let made: Vec<PointId> = {
        let vault = story.write(&home).await.unwrap();
        let mut made = Vec::new();
        for _ in 0..12 {
            made.push(make_point(&vault).await.point);
        }
        made
    };
    // Twelve points are made in two seconds at most: some share one.
    let found = story.read(&home).await;
    let newest_first: Vec<PointId> = found.points.iter().map(|point| point.manifest.point).collect();
    assert_eq!(newest_first, made.into_iter().rev().collect::<Vec<_>>());
}

#[tokio::test]
async fn a_damaged_manifest_hides_no_other() {
    let (story, home) = Story::with_vault().await;
    let (good, bad) = {
        let vault = story.write(&home).await.unwrap();
        (make_point(&vault).await, make_point(&vault).await)
    };
    let whole = story.store.objects()[&bad.object_name()].clone();
    let mut flipped = whole.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    let damages = [
        Bytes::new(),
        whole.slice(..whole.len() / 2),
        flipped.into(),
        story.store.objects()[&good.object_name()].clone(),
    ];
    for damaged in damages {
        story.store.replace(&bad.object_name(), damaged);
        let found = story.read(&home).await;
        assert_eq!(
            found.points.iter().map(|p| p.manifest.point).collect::<Vec<_>>(),
            [good.point]
        );
        assert_eq!(
            (found.damaged_total, found.damaged[0].name.as_str()),
            (1, bad.object_name().as_str())
        );
    }
}

#[tokio::test]
async fn a_vault_is_readable_with_nothing_but_its_store_and_its_key() {
    let (story, home) = Story::with_vault().await;
    let point = make_point(&story.write(&home).await.unwrap()).await;
    let key = key_of(&home);
    std::fs::remove_dir_all(home.root()).unwrap();
    let open = open_for_reading(None, VaultSelector::Url(&story.url), &key, &story.stores)
        .await
        .unwrap();
    let found = load_points(&open.vault).await.unwrap();
    assert_eq!(found.points[0].manifest, point);
    let without = open_for_reading(None, VaultSelector::Url(&story.url), &HomeKeys, &story.stores)
        .await
        .unwrap_err();
    assert_eq!(without.kind(), Kind::Denied);
}

#[tokio::test]
async fn what_one_store_has_damaged_is_read_from_another_one() {
    let (story, home) = Story::with_vault().await;
    let point = make_point(&story.write(&home).await.unwrap()).await;
    let second = format!("home-{}", PointId::random());
    for (name, bytes) in story.store.objects() {
        Memory::named(&second).replace(&name, bytes);
    }
    let entry = VaultEntry {
        others: vec![format!("memory://{second}")],
        ..home.vault(MAIN).unwrap()
    };
    home.note_stores(&entry).unwrap();
    for name in [names::HEADER, &point.object_name()] {
        story.store.replace(name, &b"damaged"[..]);
    }
    let found = story.read(&home).await;
    assert_eq!((found.points[0].manifest.point, found.damaged_total), (point.point, 0));
    // The first store does not open the vault any more, so the second one is read alone.
    let alone = open_for_reading(Some(&home), VaultSelector::Alone(MAIN), &HomeKeys, &story.stores).await;
    assert_eq!(alone.unwrap().url, entry.others[0]);
}

#[tokio::test]
async fn a_key_file_that_does_not_open_its_vault_is_named() {
    let (story, home) = Story::with_vault().await;
    let id = home.vault(MAIN).unwrap().id;
    let path = home.key_path(id);
    std::fs::remove_file(&path).unwrap();
    KeyFile::create(&path, id, &Key::random()).unwrap();
    let error = story.write(&home).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("key file {} does not open vault {id}", path.display())
    );
}

#[tokio::test]
async fn a_passphrase_opens_a_vault_without_a_key_file() {
    struct Asked;
    impl UnlockSource for Asked {
        fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
            Ok(Vec::new())
        }
        fn passphrase(&self, vault: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
            assert_eq!(vault, MAIN);
            // As a file with a blank at the end of its line is read.
            Ok(["correct horse ", "correct horse"]
                .map(|text| Zeroizing::new(String::from(text)))
                .into())
        }
    }
    let story = Story::new();
    let home = story.home("home");
    let passphrase = Unlock::Passphrase(Zeroizing::new("correct horse".into()));
    let entry = story.make(&home, VaultId::random(), passphrase).await;
    let open = open_for_change(&home, &entry, &Asked, &story.stores).await.unwrap();
    assert!(
        matches!(&open.open.unlock, Unlock::Passphrase(text) if text.as_str() == "correct horse"),
        "keys are changed with what has opened the vault"
    );
    drop(open);
    assert!(matches!(story.write(&home).await, Err(HomeError::NoKey { .. })));
}

#[tokio::test]
async fn names_are_taken_once_and_forgotten() {
    let (story, home) = Story::with_vault().await;
    let entry = home.vault(MAIN).unwrap();
    let again = home.add_vault(&home.lock_vaults(Duration::ZERO).unwrap(), &entry);
    assert!(matches!(again, Err(HomeError::NameTaken(_))));
    assert_eq!(home.default_vault().unwrap().unwrap().name, MAIN);
    let error = home.vault("site-1").unwrap_err();
    assert_eq!(error.hint().unwrap(), "the vaults are: main");
    let id = home.forget_vault(MAIN).unwrap().id;
    assert!(home.vaults().unwrap().is_empty() && home.has_key(id));
    assert!(story.store.objects().contains_key(names::HEADER));
    story.take_over(&home, "back", id).await;
    let back = home.vault("back").unwrap();
    open_for_change(&home, &back, &HomeKeys, &story.stores).await.unwrap();
}

#[tokio::test]
async fn another_vault_at_the_place_of_ours_is_refused() {
    let (story, home) = Story::with_vault().await;
    let entry = home.vault(MAIN).unwrap();
    let wrong = VaultEntry {
        name: "wrong".into(),
        id: VaultId([1; 16]),
        ..entry
    };
    home.add_vault(&home.lock_vaults(Duration::ZERO).unwrap(), &wrong)
        .unwrap();
    let error = open_for_reading(Some(&home), VaultSelector::Named("wrong"), &HomeKeys, &story.stores)
        .await
        .unwrap_err();
    assert!(matches!(error, HomeError::OtherVault { .. }), "{error:?}");
}

#[tokio::test]
async fn a_claim_that_cannot_be_read_stops_a_writer() {
    let (story, home) = Story::with_vault().await;
    let id = home.vault(MAIN).unwrap().id;
    let path = home.writer_folder(id).unwrap().join("claim");
    let claim = HomeClaim::load(&path, id).unwrap().unwrap();
    assert_eq!(claim.listed.number, 1);
    std::fs::write(&path, "").unwrap();
    assert_eq!(story.write(&home).await.unwrap_err().kind(), Kind::Corrupt);
    story.take_over(&home, MAIN, id).await;
    story.write(&home).await.unwrap();
}

#[test]
fn the_vaults_of_a_home_are_changed_by_one_process_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let home = Home::open(dir.path(), "vault").unwrap();
    let held = home.lock_vaults(Duration::ZERO).unwrap();
    assert!(matches!(
        home.lock_vaults(Duration::ZERO),
        Err(ControlError::Busy { .. })
    ));
    drop(held);
    home.lock_vaults(Duration::ZERO).unwrap();
}
