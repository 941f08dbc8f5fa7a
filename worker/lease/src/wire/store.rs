//! Messages about vaults with several stores.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_storage::backend::{AttemptPlacement, PackRun, WriterOutput};
use tresor_storage::catalogue::NamedStore;
use tresor_storage::ids::{ClusterId, PackId, PartId, Writer};
use tresor_vocabulary::ids::SessionId;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values;

use super::super::port::store::{
    CopyJobResult, LeaseBacklogRow, LeaseStoreState, ReplicaProgress, StoreTask, StoreWork, VaultStore,
};
use super::super::port::{CallError, LeaseId};
use super::{logged_point, some_id, unreadable};

const STORES_MAX: usize = 64;
/// Bounds the processes that write for one session, and the runs of packs on which it relies.
const PLACED_MAX: usize = 1 << 16;

pub(crate) fn pack_name(pack: PackId) -> v1::PackName {
    v1::PackName {
        cluster: pack.writer.cluster.0,
        session: pack.writer.session.0,
        part: pack.writer.part.0,
        pack: pack.seq,
    }
}

pub(crate) fn pack_id(name: &v1::PackName) -> PackId {
    let writer = Writer::new(ClusterId(name.cluster), SessionId(name.session), PartId(name.part));
    PackId::new(writer, name.pack)
}

fn number(number: u32) -> Result<u16, String> {
    u16::try_from(number).map_err(|_| format!("no store has the number {number}"))
}

pub(super) fn vault_stores(stores: Vec<v1::VaultStore>) -> Result<Vec<VaultStore>, String> {
    if stores.len() > STORES_MAX {
        return Err(format!("{} stores are too many", stores.len()));
    }
    stores.into_iter().map(vault_store).collect()
}

fn vault_store(store: v1::VaultStore) -> Result<VaultStore, String> {
    let standing = LeaseStoreState::of(&store.standing);
    Ok(VaultStore {
        number: number(store.number)?,
        standing: standing.ok_or_else(|| format!("no store is {:?}", store.standing))?,
        since: store.since,
        url: store.url,
        region: store.region,
        is_direct: store.direct,
        is_away: store.away,
        last: store.last.as_ref().map(pack_id),
        has_parent: store.has_parent,
        damage: Arc::new(Damage::from_bytes(&store.damage).map_err(|error| format!("known damage {error}"))?),
        relays: store.relays,
        is_needed: store.needed,
    })
}

pub(super) fn store_work(work: &v1::StoreWork) -> Result<StoreWork, String> {
    let task = match work.task() {
        Some(values::StoreTask::Copy) => StoreTask::Copy {
            from: ReplicaProgress {
                done: work.done,
                level: work.whole,
                passed: work.passed,
                swept: work.swept,
            },
            keeps: work.keeps,
            superseded: (work.superseded_term, work.superseded_before),
        },
        Some(values::StoreTask::Verify) => {
            let level = Level::of(&work.level);
            StoreTask::Verify(level.ok_or_else(|| format!("this version knows no verify level {:?}", work.level))?)
        }
        Some(values::StoreTask::Test) => StoreTask::Test,
        Some(values::StoreTask::Empty) => StoreTask::Empty,
        Some(values::StoreTask::Check) => StoreTask::Check,
        None => return Err(format!("nobody does {:?} in a store", work.task)),
    };
    Ok(StoreWork {
        store: number(work.store)?,
        task,
    })
}

/// A helper also sends this message to the worker that requested a range.
pub fn placed(placed: &AttemptPlacement) -> v1::Placed {
    let part = |put: &WriterOutput| v1::PartPut {
        part: put.writer.part.0,
        packs: put.packs,
        segments: put.segments,
    };
    let run = |run: &PackRun| v1::PackRun {
        first: Some(pack_name(run.first)),
        count: run.count,
    };
    v1::Placed {
        whole_in: placed.whole_in.iter().map(|number| u32::from(*number)).collect(),
        parts: placed.parts.iter().map(part).collect(),
        relies: placed.relies.iter().map(run).collect(),
    }
}

/// Decodes the record of the objects that a session wrote.
pub fn placed_of(message: &v1::Placed, (cluster, session): (ClusterId, SessionId)) -> Result<AttemptPlacement, String> {
    if message.parts.len() > PLACED_MAX || message.relies.len() > PLACED_MAX {
        return Err(String::from("a session has put too much"));
    }
    let part = |put: &v1::PartPut| WriterOutput {
        writer: Writer::new(cluster, session, PartId(put.part)),
        packs: put.packs,
        segments: put.segments,
    };
    let run = |run: &v1::PackRun| {
        let first = run.first.as_ref().map(pack_id);
        let first = first.filter(|first| first.seq.checked_add(run.count).is_some());
        Ok::<_, String>(PackRun {
            first: first.ok_or("packs without a name")?,
            count: run.count,
        })
    };
    Ok(AttemptPlacement {
        whole_in: message
            .whole_in
            .iter()
            .map(|store| number(*store))
            .collect::<Result<BTreeSet<u16>, _>>()?,
        parts: message.parts.iter().map(part).collect(),
        relies: message.relies.iter().map(run).collect::<Result<_, _>>()?,
    })
}

pub(crate) fn owed_row(row: &v1::OwedRow) -> Result<LeaseBacklogRow, CallError> {
    let of = (ClusterId(row.cluster), SessionId(row.session));
    let put = row.placed.as_ref().map(|put| placed_of(put, of)).transpose();
    Ok(LeaseBacklogRow {
        index: row.index,
        points: row.points.iter().map(logged_point).collect::<Result<_, _>>()?,
        placed: put.map_err(unreadable)?.unwrap_or_default(),
        is_list: row.list,
    })
}

pub fn copied(copied: &CopyJobResult) -> v1::Copied {
    let ReplicaProgress {
        done,
        level,
        passed,
        swept,
    } = copied.reached;
    v1::Copied {
        done,
        whole: level,
        passed,
        swept,
        compared: copied.is_compared,
        last: copied.last.map(pack_name),
        lost: copied.lost.to_bytes().into(),
        harmed: copied.harmed.iter().map(|point| point.0.to_vec().into()).collect(),
        mended: copied.mended.to_bytes().into(),
    }
}

pub fn doubt_store(id: LeaseId, store: u16, (why, damage): (&str, &Damage)) -> v1::DoubtStoreRequest {
    v1::DoubtStoreRequest {
        id: some_id(id),
        store: store.into(),
        why: why.to_owned(),
        damage: damage.to_bytes().into(),
    }
}

/// Encodes the stores named in the catalogue of a vault that was taken over.
pub(super) fn named(stores: &[NamedStore]) -> Vec<v1::VaultStore> {
    let store = |store: &NamedStore| v1::VaultStore {
        url: store.url.clone(),
        region: store.region.clone(),
        direct: !store.follows,
        ..Default::default()
    };
    stores.iter().map(store).collect()
}

/// Decodes the stores to record in a catalogue.
pub(super) fn to_be_named(stores: Vec<v1::VaultStore>) -> Vec<NamedStore> {
    let named = |store: v1::VaultStore| NamedStore {
        url: store.url,
        region: store.region,
        follows: !store.direct,
    };
    stores.into_iter().map(named).collect()
}

/// A class of a newer version is left out, so its packs get the bucket's default class.
pub(super) fn storage_classes(names: BTreeMap<String, String>) -> BTreeMap<String, StorageClass> {
    let known = names
        .into_iter()
        .filter_map(|(url, name)| StorageClass::of_store(&url, &name).ok().map(|class| (url, class)));
    known.collect()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const OF: (ClusterId, SessionId) = (ClusterId(7), SessionId(50));

    fn pack(session: u64, seq: u32) -> PackId {
        PackId::new(Writer::new(ClusterId(7), SessionId(session), PartId(3)), seq)
    }

    #[test]
    fn what_was_put_survives_the_wire() {
        let put = AttemptPlacement {
            whole_in: BTreeSet::from([0, 2]),
            parts: vec![WriterOutput {
                writer: pack(50, 0).writer,
                packs: 9,
                segments: 1,
            }],
            relies: vec![PackRun {
                first: pack(40, 5),
                count: 3,
            }],
        };
        assert_eq!(placed_of(&placed(&put), OF).unwrap(), put);
        let beyond = v1::Placed {
            whole_in: vec![1 << 16],
            ..Default::default()
        };
        assert!(placed_of(&beyond, OF).is_err());
        let endless = v1::PackRun {
            first: Some(pack_name(pack(40, 5))),
            count: u32::MAX,
        };
        let endless = v1::Placed {
            relies: vec![endless],
            ..Default::default()
        };
        assert!(placed_of(&endless, OF).is_err());
    }

    #[test]
    fn stores_and_work_of_later_versions_are_refused() {
        let store = v1::VaultStore {
            number: 1,
            url: String::from("file:///b"),
            standing: String::from("counts"),
            direct: true,
            last: Some(pack_name(pack(50, 8))),
            ..Default::default()
        };
        let read = vault_stores(vec![store.clone()]).unwrap();
        assert!(read[0].is_written() && read[0].last == Some(pack(50, 8)));
        let strange = v1::VaultStore {
            standing: String::from("of tomorrow"),
            ..store
        };
        assert!(vault_stores(vec![strange]).is_err());

        let work = v1::StoreWork {
            store: 1,
            task: String::from("copy"),
            done: 9,
            whole: 8,
            ..Default::default()
        };
        let read = store_work(&work).unwrap();
        let from = ReplicaProgress {
            done: 9,
            level: 8,
            ..ReplicaProgress::default()
        };
        assert_eq!(
            read.task,
            StoreTask::Copy {
                from,
                keeps: false,
                superseded: (0, 0)
            }
        );
        for (task, level) in [("paint", ""), ("verify", "of tomorrow")] {
            let strange = v1::StoreWork {
                task: task.to_owned(),
                level: level.to_owned(),
                ..work.clone()
            };
            assert!(store_work(&strange).is_err());
        }
    }
}
