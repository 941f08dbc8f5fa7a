//! Vaults that lie in several stores.

use tresor_vocabulary::level::Level;
use tresor_worker::agent::port::store::{LeaseStoreState, StoreTask, StoreWork};

use super::sweeps::{Cycle, SAME, SIZE};
use super::*;

impl Cluster {
    fn url(&self, name: &str) -> String {
        format!("file://{}", self.path(name).display())
    }

    /// Adds a store and fills it; its number.
    async fn with_copy(&self, name: &str, is_direct: bool) -> u16 {
        let number = self.fake.add_store(&self.url(name), LeaseStoreState::New, is_direct);
        self.run(self.fake.copying_to(number)).await;
        assert!(self.fake.copied(number).is_compared);
        number
    }

    /// Restores a point, and compares it.
    async fn check(&self, point: PointId, data: &[u8]) {
        let to = self.path("back.img");
        self.run(self.restore(point, &to)).await;
        assert!(std::fs::read(&to).unwrap() == data);
        std::fs::remove_file(&to).unwrap();
    }

    /// Takes everything from a store, and the store itself.
    fn burn(&self, name: &str) {
        std::fs::remove_dir_all(self.path(name)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_store_gets_what_was_there_and_then_every_backup() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;

    let data = noise(2, SIZE);
    std::fs::write(&disk, &data).unwrap();
    let new = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    assert_eq!(cluster.fake.whole_in(new), [0]);
    let before = cluster.fake.copied(second).reached;
    cluster.run(cluster.fake.copying_to(second)).await;
    let copied = cluster.fake.copied(second);
    assert!(copied.reached.level > before.level && copied.lost.is_empty());

    // The first store is lost. Nothing but the second one is asked from here on.
    worker.stop().await;
    cluster.burn("store");
    let worker = cluster.start("worker");
    cluster.check(old, &noise(1, SIZE)).await;
    cluster.check(new, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_to_two_stores_is_whole_in_both_and_goes_on_with_one() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", true).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let both = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    assert_eq!(cluster.fake.whole_in(both), [0, second]);

    // One of them takes nothing more.
    worker.stop().await;
    let packs = cluster.path("second/packs");
    std::fs::rename(&packs, cluster.path("packs")).unwrap();
    std::fs::write(&packs, b"no folder").unwrap();
    let worker = cluster.start("worker");
    let data = noise(2, SIZE);
    std::fs::write(&disk, &data).unwrap();
    let one = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    assert_eq!(cluster.fake.whole_in(one), [0]);

    std::fs::remove_file(&packs).unwrap();
    std::fs::rename(cluster.path("packs"), &packs).unwrap();
    cluster.run(cluster.fake.copying_to(second)).await;
    worker.stop().await;
    cluster.burn("store");
    let worker = cluster.start("worker");
    cluster.check(both, &noise(1, SIZE)).await;
    cluster.check(one, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_was_set_back_is_found_before_anything_relies_on_it() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", true).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    cluster.run(cluster.fake.copying_to(second)).await;
    let last = cluster.names("packs").pop().unwrap();
    let last = last.strip_prefix(&cluster.path("store").display().to_string()).unwrap();
    let pack = tresor_storage::vault::names::parse_pack(last.trim_start_matches('/'));
    cluster.fake.change_store(second, |store| store.last = pack);
    std::fs::remove_file(cluster.path("second").join(last.trim_start_matches('/'))).unwrap();

    let job = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    let failure = cluster.fake.failed(job).await;
    assert_eq!(failure.kind, Kind::Retry);
    assert!(failure.message.contains("set it back"), "{}", failure.message);
    assert_eq!(cluster.fake.doubts()[0].0, second);
    cluster
        .fake
        .change_store(second, |store| store.standing = LeaseStoreState::Doubted);
    cluster.fake.done(job).await;
    assert_eq!(cluster.fake.whole_in(cluster.fake.point_of(job).unwrap()), [0]);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_goes_on_with_a_rolled_back_store_reuses_no_lost_pack() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    cluster.with_copy("second", false).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let packs = cluster.names("packs");
    let last = packs[0].strip_prefix(&format!("{}/", cluster.path("store").display()));
    let last = tresor_storage::vault::names::parse_pack(last.unwrap());
    cluster.fake.change_store(0, |store| store.last = last);
    packs.iter().for_each(|pack| std::fs::remove_file(pack).unwrap());

    // No other store is in sync.
    cluster.fake.trouble("doubt_store", Trouble::Refused);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    cluster.check(point, &noise(1, SIZE)).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_one_store_is_mended_from_the_other() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    let pack = cluster.names("packs").remove(0);
    let mut bytes = std::fs::read(&pack).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&pack, &bytes).unwrap();

    // A restore asks the near store first. It takes the range from the other one, and says what it met.
    let far = String::from("far");
    cluster.fake.change_store(second, |store| store.region = far);
    cluster.check(point, &noise(1, SIZE)).await;
    until("the damage is reported", || !cluster.fake.doubts().is_empty()).await;
    let (store, _, damage) = cluster.fake.doubts().remove(0);
    assert!(store == 0 && !damage.is_empty());

    let verify = |store| {
        let task = StoreTask::Verify(Level::Checks);
        Work::Store(StoreWork { store, task })
    };
    for store in [0, second] {
        let job = cluster.fake.enqueue(verify(store));
        cluster.fake.done(job).await;
        assert_eq!(cluster.fake.job(job).findings.unwrap().count, 0);
    }
    bytes[middle] ^= 1;
    assert!(std::fs::read(&pack).unwrap() == bytes);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verify_shows_no_point_in_a_store_that_lacks_its_data() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    std::fs::write(&disk, noise(2, SIZE)).unwrap();
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let task = StoreTask::Verify(Level::Checks);
    let job = cluster.fake.enqueue(Work::Store(StoreWork { store: second, task }));
    cluster.fake.done(job).await;
    assert!(cluster.fake.job(job).findings.unwrap().count > 0);
    assert_eq!(cluster.names("../second/points").len(), 1);
    worker.stop().await;
}

/// Backs a disk up twice, gives the first point up, and frees its space in the main store. Returns what the second point has.
async fn frees_space_beside(cluster: &Cluster, disk: &Path, old: PointId) -> (PointId, Vec<u8>) {
    let mut data = noise(2, SIZE);
    data[..SAME].copy_from_slice(&noise(1, SIZE)[..SAME]);
    std::fs::write(disk, &data).unwrap();
    let new = cluster.run(cluster.backup(ITEM, disk)).await.unwrap();
    cluster.fake.give_up(old);
    for _ in 0..2 {
        Cycle::begin(cluster).run(false).await;
    }
    (new, data)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn space_is_freed_in_each_store_after_it_has_what_was_moved() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    let packs = |folder: &str| cluster.names(&format!("../{folder}/packs")).len();
    let old_packs = packs("second");

    let (new, data) = frees_space_beside(&cluster, &disk, old).await;
    assert_eq!(packs("second"), old_packs, "only copy jobs delete there");
    cluster.run(cluster.fake.copying_to(second)).await;
    assert_eq!(packs("second"), packs("store"));
    assert_eq!(cluster.names("../second/points").len(), 1);
    assert!(!cluster.names("../second/moved").is_empty());

    worker.stop().await;
    cluster.burn("store");
    let worker = cluster.start("worker");
    cluster.check(new, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_far_behind_gets_what_was_moved_and_not_what_went() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", false).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let (new, data) = frees_space_beside(&cluster, &disk, old).await;
    cluster.run(cluster.fake.copying_to(second)).await;
    let copied = cluster.fake.copied(second);
    assert!(copied.reached.passed > 0 && copied.lost.is_empty(), "{copied:?}");
    assert_eq!(copied.reached.level, copied.reached.done);

    worker.stop().await;
    cluster.burn("store");
    let worker = cluster.start("worker");
    cluster.check(new, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_moved_comes_back_with_the_only_store_that_has_it() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", false).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let (new, data) = frees_space_beside(&cluster, &disk, old).await;

    // The first store goes away, and the second one becomes the main one, before it has anything of that.
    let url = cluster.url("second");
    cluster.fake.change_vault(|vault| vault.url = url);
    cluster
        .fake
        .change_store(0, |store| store.standing = LeaseStoreState::Doubted);
    let from = cluster.fake.copied(second).reached;
    let task = StoreTask::Copy {
        from,
        keeps: true,
        superseded: (0, 0),
    };
    cluster.run(Work::Store(StoreWork { store: 0, task })).await;
    assert!(cluster.fake.copied(0).harmed.is_empty());

    worker.stop().await;
    cluster.burn("store");
    // This one has no index that knows where the data are.
    let worker = cluster.start("another");
    cluster.check(new, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_main_store_that_is_behind_gets_what_another_one_has_moved() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", false).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let (new, data) = frees_space_beside(&cluster, &disk, old).await;

    let url = cluster.url("second");
    cluster.fake.change_vault(|vault| vault.url = url);
    let from = cluster.fake.copied(second).reached;
    let task = StoreTask::Copy {
        from,
        keeps: true,
        superseded: (0, 0),
    };
    cluster.run(Work::Store(StoreWork { store: second, task })).await;
    let copied = cluster.fake.copied(second);
    assert!(copied.lost.is_empty() && copied.harmed.is_empty(), "{copied:?}");

    worker.stop().await;
    cluster.burn("store");
    let worker = cluster.start("another");
    cluster.check(new, &data).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_taken_out_is_emptied() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    cluster
        .fake
        .change_store(second, |store| store.standing = LeaseStoreState::Going);
    let task = StoreTask::Empty;
    cluster.run(Work::Store(StoreWork { store: second, task })).await;
    assert!(!cluster.path("second/vault.pb").exists());
    cluster.check(point, &noise(1, SIZE)).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_url_of_a_store_never_counts_and_nothing_is_deleted_there() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    std::os::unix::fs::symlink(cluster.path("store"), cluster.path("alias")).unwrap();
    let alias = cluster
        .fake
        .add_store(&cluster.url("alias"), LeaseStoreState::New, false);
    let job = cluster.fake.enqueue(cluster.fake.copying_to(alias));
    let failure = cluster.fake.failed(job).await;
    assert!(
        failure.kind == Kind::Invalid && failure.message.contains("same place"),
        "{failure}"
    );
    assert!(!cluster.fake.copied(alias).is_compared);

    let before = cluster.names("packs");
    cluster
        .fake
        .change_store(alias, |store| store.standing = LeaseStoreState::Going);
    let task = StoreTask::Empty;
    let job = cluster.fake.enqueue(Work::Store(StoreWork { store: alias, task }));
    let failure = cluster.fake.failed(job).await;
    assert!(failure.message.contains("nothing was deleted"), "{failure}");
    assert_eq!(cluster.names("packs"), before);
    cluster.check(point, &noise(1, SIZE)).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_set_back_after_its_first_copy_is_found() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    for pack in cluster.names("../second/packs") {
        std::fs::remove_file(pack).unwrap();
    }
    let job = cluster.fake.enqueue(cluster.fake.copying_to(second));
    let failure = cluster.fake.failed(job).await;
    assert!(failure.message.contains("set it back"), "{failure}");
    assert_eq!(cluster.fake.doubts()[0].0, second);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_job_says_of_which_stores_it_knows_the_keys() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = cluster.with_copy("second", false).await;
    let third = cluster.with_copy("third", false).await;
    for silent in [false, true] {
        if silent {
            let keys = cluster.path("third/keys");
            std::fs::remove_dir_all(&keys).unwrap();
            std::fs::write(&keys, b"no folder").unwrap();
        }
        let job = cluster.fake.enqueue(cluster.fake.copying_to(second));
        cluster.fake.done(job).await;
        let known = cluster.fake.job(job).placed.unwrap().whole_in;
        assert_eq!(known.contains(&third), !silent);
        assert!(known.contains(&0) && known.contains(&second));
    }
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_the_disk_of_a_store_is_not_mounted_nothing_is_copied() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let second = cluster.with_copy("second", false).await;
    let (place, disk_of_it) = (cluster.path("second"), cluster.path("unmounted"));
    std::fs::rename(&place, &disk_of_it).unwrap();
    std::fs::create_dir(&place).unwrap();
    cluster.fake.retry_manually();
    let job = cluster.fake.enqueue(cluster.fake.copying_to(second));
    let failure = cluster.fake.failed(job).await;
    assert!(
        failure.kind == Kind::Retry && failure.message.contains("nothing of the vault is left"),
        "{failure}"
    );
    assert_eq!(std::fs::read_dir(&place).unwrap().count(), 0);

    // Unlike a mount, this deletes the empty directory. So no attempt may run meanwhile.
    std::fs::rename(&disk_of_it, &place).unwrap();
    cluster.fake.retry(job);
    cluster.fake.done(job).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_deleted_by_what_a_main_store_says_that_was_set_back() {
    for has_list in [false, true] {
        let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
        let second = cluster.with_copy("second", false).await;
        let disk = cluster.disk("web.img", 1, SIZE);
        cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
        if has_list {
            // The second store does not have the list yet, and the first one loses it, too.
            Cycle::begin(&cluster).run(false).await;
            let lists = cluster.names("lists");
            assert!(!lists.is_empty());
            lists.iter().for_each(|list| std::fs::remove_file(list).unwrap());
        }
        let last = cluster.names("packs").pop().unwrap();
        let name = last.strip_prefix(&cluster.path("store").display().to_string()).unwrap();
        let pack = tresor_storage::vault::names::parse_pack(name.trim_start_matches('/'));
        assert!(pack.is_some());
        cluster.fake.change_store(0, |store| store.last = pack);
        std::fs::remove_file(&last).unwrap();

        let job = cluster.fake.enqueue(cluster.fake.copying_to(second));
        let failure = cluster.fake.failed(job).await;
        assert!(failure.message.contains("set it back"), "{failure}");
        assert_eq!(cluster.fake.doubts()[0].0, 0);
        worker.stop().await;
    }
}
