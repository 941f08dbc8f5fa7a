//! What workers read of cycles that free space: lists of packs, where pieces were moved, and papers.

use tresor_storage::ids::{ClusterId, ListId, Location, PackId};
use tresor_storage::sweep::{List, Moved, PackNeeds, PackStatus, StepResult};
use tresor_vocabulary::ids::{PointId, SessionId};

use super::{PACK_ID, POINT, Parser, WRITER, location, slots};
use crate::random::Random;

pub(super) const PARSERS: &[Parser] = &[
    Parser {
        name: "sweep_list",
        run: list,
        sample: |random| list_sample(random).encode(),
    },
    Parser {
        name: "moved_pieces",
        run: moved,
        sample: |random| moved_sample(random).encode(),
    },
    Parser {
        name: "cycle_paper",
        run: paper,
        sample: |random| paper_sample(random).encode(),
    },
];

const LIST: ListId = ListId {
    cluster: ClusterId(1),
    begin: 9,
    session: SessionId(10),
};

fn list(bytes: &[u8]) {
    if let Ok(list) = List::decode(LIST, bytes) {
        assert_eq!(list.encode(), bytes);
        // A few bytes can name billions of packs, so nobody asks for all of them here.
        assert_eq!(list.is_good(PACK_ID), list.standing(PACK_ID) == PackStatus::Good);
        let _ = (list.explains_absence(PACK_ID), list.counts(POINT, WRITER));
    }
}

fn list_sample(random: &mut Random) -> List {
    let mut list = List::new(LIST);
    list.open.extend((0..random.below(3)).map(SessionId));
    list.former.extend((5..5 + random.below(3)).map(ClusterId));
    list.moves.extend((11..11 + random.below(3)).map(SessionId));
    list.points.extend((0..random.below(4) as u8).map(|n| PointId([n; 16])));
    for seq in (0..30).filter(|_| random.one_in(2)).collect::<Vec<_>>() {
        let pack = PackId { seq, ..PACK_ID };
        let at = random.below(3);
        list.add(
            pack,
            *random.pick(&[PackStatus::Good, PackStatus::Gone, PackStatus::Struck { at }]),
        );
        if random.one_in(4) {
            list.add_forgotten(pack, random.below(3));
        }
    }
    list
}

fn moved(bytes: &[u8]) {
    if let Ok(moved) = Moved::decode(PACK_ID, bytes) {
        assert_eq!(moved.encode(), bytes);
        assert!(moved.places().all(|new| new.pack != PACK_ID));
    }
}

fn moved_sample(random: &mut Random) -> Moved {
    let mut moved = Moved::new(PACK_ID);
    for _ in 0..random.below(9) {
        let old = Location {
            pack: PACK_ID,
            ..location(random)
        };
        let seq = 1 + random.below(3) as u32;
        let pack = PackId { seq, ..PACK_ID };
        let new = location(random);
        moved.insert(old, Location { pack, ..new });
    }
    moved
}

fn paper(bytes: &[u8]) {
    if let Ok(paper) = StepResult::decode(bytes) {
        assert_eq!(paper.encode(), bytes);
    }
}

fn paper_sample(random: &mut Random) -> StepResult {
    let packs = |random: &mut Random| (0..random.below(5) as u32).map(|seq| PackId { seq, ..PACK_ID });
    match random.below(6) {
        0 => StepResult::Packs(slots::pack_list_sample(random)),
        1 => {
            let needs = |pack| {
                let mut needs = PackNeeds::new(pack);
                for frame in 0..3 {
                    let at = Location {
                        pack,
                        frame_offset: 96 + frame * 100,
                        frame_length: 100,
                        place: frame,
                    };
                    needs.add(at, frame == 1, 7).expect("one hint for each frame");
                }
                needs
            };
            StepResult::Needs {
                forgotten: random.below(2),
                packs: packs(random).map(needs).collect(),
            }
        }
        2 => StepResult::Order((0..random.below(9)).map(|_| location(random)).collect()),
        3 => StepResult::Kept(packs(random).collect()),
        4 => StepResult::Points((0..random.below(4) as u8).map(|n| PointId([n; 16])).collect()),
        _ => StepResult::Moved(vec![moved_sample(random)]),
    }
}
