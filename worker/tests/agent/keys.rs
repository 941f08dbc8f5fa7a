//! The keys of a vault that lies in several stores.

use tresor_storage::backend::{StoreConfig, open};
use tresor_storage::ids::{ClusterId, PartId, Writer};
use tresor_storage::keys::{Change, NewKeySlot, ObjectHash, PassphraseCost, Stamp, Unlock};
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::revisions::{draft_change, open_keys};
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::level::Level;
use tresor_worker::agent::port::store::{LeaseStoreState, StoreTask, StoreWork};

use super::*;

/// A command changes the keys of the vault, and a worker writes them. `change` hears the name of the slot that opens it now, and `proof` opens it then. Returns the
/// hash of the vault's header.
async fn change_keys(cluster: &Cluster, proof: &Unlock, change: impl FnOnce(String) -> Change) -> ObjectHash {
    let (vault, store) = (cluster.fake.vault(), cluster.store());
    let (_, header) = open_header(store.as_ref(), &vault.url).await.unwrap();
    let now = Unlock::File(vault.key.clone());
    let keys = open_keys(store.as_ref(), vault.id, &header, &now).await.unwrap();
    let stamp = Stamp {
        writer: Writer::new(ClusterId(9), SessionId(1), PartId(1)),
        claim: vault.claim.unwrap().number,
        now: String::from("2026-03-10T12:00:00Z"),
    };
    let change = change(keys.slot.clone());
    let next = draft_change(&keys, &stamp, proof, &change).await.unwrap();
    let (name, revision) = (next.name, next.bytes);
    cluster
        .run(Work::Plain(tresor_proto::v1::lease::Work::Keys(
            tresor_proto::v1::KeysWork {
                allows_single: false,
                change: None,
                managed: None,
                name,
                revision,
            },
        )))
        .await;
    header
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_was_replaced_opens_none_of_the_stores() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = format!("file://{}", cluster.path("second").display());
    let number = cluster.fake.add_store(&second, LeaseStoreState::New, false);
    cluster.run(cluster.fake.copying_to(number)).await;

    let vault = cluster.fake.vault();
    let (old, new) = (Unlock::File(vault.key.clone()), Unlock::File(Key::random()));
    let replace = |slot| Change::Replace {
        slot,
        unlock: new.clone(),
        cost: PassphraseCost::default(),
        compromised: false,
    };
    let header = change_keys(&cluster, &new, replace).await;

    for url in [vault.url.as_str(), second.as_str()] {
        let store = open(url, &StoreConfig::default()).unwrap().backend;
        let opens = async |unlock: &Unlock| open_keys(store.as_ref(), vault.id, &header, unlock).await.is_ok();
        assert_eq!((opens(&new).await, opens(&old).await), (true, false), "{url}");
    }
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_keys_that_an_interrupted_change_left_in_a_store_go_with_the_next_copy() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let second = format!("file://{}", cluster.path("second").display());
    let number = cluster.fake.add_store(&second, LeaseStoreState::New, false);
    cluster.run(cluster.fake.copying_to(number)).await;
    let old = cluster.names("../second/keys").remove(0);
    let bytes = std::fs::read(&old).unwrap();

    let people = NewKeySlot::full("people", Unlock::File(Key::random()));
    let proof = Unlock::File(cluster.fake.vault().key.clone());
    change_keys(&cluster, &proof, |_| Change::Add(people)).await;
    assert!(!Path::new(&old).exists());
    // The worker was killed after it had put the new keys there.
    std::fs::write(&old, bytes).unwrap();
    cluster.run(cluster.fake.copying_to(number)).await;
    assert!(!Path::new(&old).exists());
    assert_eq!(cluster.names("../second/keys").len(), 1);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_bit_in_a_store_is_found_without_the_key() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    cluster.run(cluster.backup(ITEM, &disk)).await;
    let second = format!("file://{}", cluster.path("second").display());
    let store = cluster.fake.add_store(&second, LeaseStoreState::New, false);
    cluster.run(cluster.fake.copying_to(store)).await;

    // This is what a worker hears while nobody lends the key.
    cluster.fake.change_vault(|vault| vault.key = Key::from_bytes([0; 32]));
    let task = StoreTask::Verify(Level::Checks);
    let reads = || cluster.fake.enqueue(Work::Store(StoreWork { store, task }));
    let whole = reads();
    cluster.fake.done(whole).await;
    assert_eq!(cluster.fake.job(whole).findings.unwrap().count, 0);

    let pack = cluster.names("../second/packs").remove(0);
    let mut bytes = std::fs::read(&pack).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&pack, &bytes).unwrap();
    let damaged = reads();
    cluster.fake.done(damaged).await;
    let found = cluster.fake.job(damaged).findings.unwrap();
    assert!(found.count == 1 && !found.damage.is_empty(), "{found:?}");
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_store_gets_old_keys_back_because_the_new_ones_are_damaged_in_another_one() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let mut numbers = Vec::new();
    for name in ["second", "third"] {
        let url = format!("file://{}", cluster.path(name).display());
        let number = cluster.fake.add_store(&url, LeaseStoreState::New, false);
        cluster.run(cluster.fake.copying_to(number)).await;
        // Within a region, readers begin with the store that has answered fastest. They have to begin with the first one here.
        cluster
            .fake
            .change_store(number, |store| store.region = name.to_owned());
        numbers.push(number);
    }
    let old = cluster.names("../third/keys").remove(0);
    let bytes = std::fs::read(&old).unwrap();
    let people = NewKeySlot::full("people", Unlock::File(Key::random()));
    let proof = Unlock::File(cluster.fake.vault().key.clone());
    change_keys(&cluster, &proof, |_| Change::Add(people)).await;

    // The third store was away then, and the new keys are damaged in the first one.
    std::fs::remove_file(cluster.names("../third/keys").remove(0)).unwrap();
    std::fs::write(&old, bytes).unwrap();
    let damaged = cluster.names("keys").remove(0);
    let bytes = std::fs::read(&damaged).unwrap();
    std::fs::write(&damaged, &bytes[..bytes.len() / 2]).unwrap();

    let has = cluster.names("../second/keys");
    let job = cluster.fake.enqueue(cluster.fake.copying_to(numbers[0]));
    cluster.fake.done(job).await;
    assert_eq!(cluster.names("../second/keys"), has);
    assert_eq!(cluster.fake.job(job).placed.unwrap().whole_in.len(), 0);
    worker.stop().await;
}
