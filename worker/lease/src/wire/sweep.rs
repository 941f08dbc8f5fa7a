//! Messages about garbage collection runs and pack lists.

use std::collections::BTreeSet;

use tresor_proto::v1;
use tresor_storage::ids::{ClusterId, ListId};
use tresor_storage::sweep::CondemnedTotals;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_worker_pipeline::control::lists::{KnownList, LogLists};

use super::super::port::LeaseId;
use super::super::port::sweep::{
    DeletionTotals, ItemShare, PackListReport, StepResultRef, SweepJobResult, SweepStep, SweepWork,
};
use super::{array, some_id};

/// Step results per run: those of its own jobs, and those of an earlier run.
const PAPERS_MAX: usize = 1 << 14;

pub(crate) fn list_id(message: &v1::ListName) -> ListId {
    ListId {
        cluster: ClusterId(message.cluster),
        begin: message.begin,
        session: SessionId(message.session),
    }
}

pub(super) fn list_name(id: ListId) -> v1::ListName {
    v1::ListName {
        cluster: id.cluster.0,
        begin: id.begin,
        session: id.session.0,
        ..Default::default()
    }
}

pub(super) fn lists(message: &v1::LeaseVault) -> LogLists {
    let newest = message.list.as_ref().map(|list| KnownList {
        id: list_id(list),
        number: list.number,
        counted: list.counted,
    });
    LogLists {
        newest,
        ended: message.lists_known,
        cycle: message.cycle,
        uncounted: message.lists_uncounted.clone(),
    }
}

fn step(word: &str) -> Result<SweepStep, String> {
    SweepStep::of(word).ok_or_else(|| format!("garbage collection has no phase {word:?}"))
}

pub(super) fn sweep_work(work: v1::SweepWork) -> Result<SweepWork, String> {
    if work.papers.len() > PAPERS_MAX {
        return Err(format!("{} phase results are too many", work.papers.len()));
    }
    if work.number >= work.parts.max(1) {
        return Err(format!("it is share {} of {}", work.number, work.parts));
    }
    let paper = |paper: &v1::PaperOf| {
        Ok::<_, String>(StepResultRef {
            step: step(&paper.part)?,
            begin: paper.begin,
            session: SessionId(paper.session),
        })
    };
    let locked = |point: &v1::AgentPoint| {
        Ok::<_, String>((
            ItemId(array("item id", &point.item)?),
            PointId(array("point id", &point.point)?),
        ))
    };
    Ok(SweepWork {
        begin: work.begin,
        step: step(&work.part)?,
        share: ItemShare {
            number: work.number,
            parts: work.parts,
        },
        open: work.open.into_iter().map(SessionId).collect::<BTreeSet<_>>(),
        papers: work.papers.iter().map(paper).collect::<Result<_, _>>()?,
        ripe: work.ripe,
        young: work.young,
        moves_max: work.moves_max,
        dry: work.dry,
        urgent: work.urgent,
        returned: work.returned,
        spared: work.spared.iter().copied().map(SessionId).collect(),
        locked: work.locked.iter().map(locked).collect::<Result<_, _>>()?,
    })
}

pub(super) fn swept(swept: &SweepJobResult) -> v1::Swept {
    v1::Swept {
        list: swept.list.as_ref().map(list_said),
        freed: swept.freed.as_ref().map(freed),
    }
}

fn list_said(said: &PackListReport) -> v1::ListSaid {
    let struck = |struck: &CondemnedTotals| v1::Struck {
        at: struck.at,
        packs: struck.packs,
        bytes: struck.bytes,
    };
    let numbers = &said.numbers;
    v1::ListSaid {
        stored: numbers.stored,
        needed: numbers.needed,
        struck: numbers.struck.iter().map(struck).collect(),
        gone: numbers.gone,
        forgotten: numbers.forgotten,
        moved: said.bytes_moved,
        marks: said.has_marks,
    }
}

fn freed(freed: &DeletionTotals) -> v1::Freed {
    v1::Freed {
        packs: freed.packs,
        bytes: freed.bytes,
        points: freed.points,
        damage: freed.damage.to_bytes().into(),
    }
}

pub fn points_of(id: LeaseId, share: ItemShare) -> v1::AgentPointsRequest {
    v1::AgentPointsRequest {
        id: some_id(id),
        number: share.number,
        parts: share.parts,
        given_up: true,
        ..Default::default()
    }
}

pub fn drop_points(id: LeaseId, points: &[PointId]) -> v1::AdoptPointsRequest {
    v1::AdoptPointsRequest {
        id: some_id(id),
        deleted: points.iter().map(|point| point.0.to_vec().into()).collect(),
        ..Default::default()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn message() -> v1::SweepWork {
        v1::SweepWork {
            begin: 40,
            part: String::from("mark"),
            number: 1,
            parts: 4,
            open: vec![39, 35],
            papers: vec![v1::PaperOf {
                part: String::from("names"),
                number: 0,
                begin: 40,
                session: 41,
            }],
            ripe: u64::MAX,
            ..Default::default()
        }
    }

    #[test]
    fn a_part_is_read_with_its_share_and_the_papers_of_others() {
        let work = sweep_work(message()).unwrap();
        assert_eq!(
            (work.step, work.share.number, work.share.parts),
            (SweepStep::Mark, 1, 4)
        );
        assert_eq!(work.open.first(), Some(&SessionId(35)));
        assert_eq!(
            (work.papers[0].step, work.papers[0].session),
            (SweepStep::Names, SessionId(41))
        );
        for word in ["alone", "names", "mark", "move", "list", "delete"] {
            assert!(SweepStep::of(word).is_some(), "{word}");
        }
    }

    #[test]
    fn parts_of_a_later_version_and_shares_that_make_no_sense_are_refused() {
        let part = String::from("tidy");
        assert!(sweep_work(v1::SweepWork { part, ..message() }).is_err());
        assert!(sweep_work(v1::SweepWork { number: 4, ..message() }).is_err());
        let mut strange = message();
        strange.papers[0].part.clear();
        assert!(sweep_work(strange).is_err());
    }

    #[test]
    fn a_lease_without_a_list_knows_none() {
        assert_eq!(lists(&v1::LeaseVault::default()), LogLists::default());
        let list = |number, counted| v1::ListName {
            cluster: 7,
            begin: 40,
            session: 42,
            number,
            counted,
        };
        let known = lists(&v1::LeaseVault {
            list: Some(list(43, 50)),
            lists_known: 20,
            cycle: 40,
            ..Default::default()
        });
        let newest = known.newest.unwrap();
        assert_eq!(
            (newest.number, newest.counted, known.ended, known.cycle),
            (43, 50, 20, 40)
        );
        assert_eq!(list_name(newest.id), list(0, 0));
    }
}
