#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use proptest::prelude::*;
use tresor_vocabulary::failure::Kind;

use super::*;
use crate::ids::{Location, PartId, Writer};
use crate::sweep::read_names;
use crate::sweep::test_vault::{CLUSTER, History, TestVault};
use crate::vault::claim::ListedClaim;

const MIB: u32 = 1 << 20;
const ID: ListId = ListId {
    cluster: CLUSTER,
    begin: 100,
    session: SessionId(101),
};
/// The entry at which the list before counted.
const COUNTED: u64 = 60;

fn pack(session: u64, seq: u32) -> PackId {
    PackId::new(Writer::new(CLUSTER, SessionId(session), PartId(1)), seq)
}

/// Needs of so many thousandths of a pack with that length.
fn needs(pack: PackId, length: u32, thousandths: u32) -> PackNeeds {
    let mut needs = PackNeeds::new(pack);
    let at = Location {
        pack,
        frame_offset: 96,
        frame_length: length,
        place: 0,
    };
    // The live grains end the frame, so they show its length.
    let grains = length / crate::bounds::GRAIN;
    let live = grains * thousandths / 1000;
    needs
        .add(
            Location {
                place: grains - live,
                ..at
            },
            false,
            live,
        )
        .unwrap();
    needs
}

/// What a case of a plan is made of. The defaults stand in no pack's way.
struct Case {
    packs: Vec<(PackId, u32)>,
    needs: Vec<(u64, PackNeeds)>,
    before: Option<List>,
    open: BTreeSet<SessionId>,
    ripe: u64,
    moved: BTreeSet<PackId>,
    moves_max: u64,
    young: BTreeSet<PackId>,
    damaged: BTreeSet<PackId>,
    limits: RepackLimits,
}

impl Case {
    fn new(packs: impl IntoIterator<Item = (PackId, u32)>) -> Self {
        Self {
            packs: packs.into_iter().collect(),
            needs: Vec::new(),
            before: None,
            open: BTreeSet::new(),
            ripe: u64::MAX,
            moved: BTreeSet::new(),
            moves_max: u64::MAX,
            young: BTreeSet::new(),
            damaged: BTreeSet::new(),
            limits: RepackLimits::NONE,
        }
    }

    /// Points need so many thousandths of a pack.
    fn need(mut self, seq: u32, thousandths: u32) -> Self {
        let (pack, length) = self.packs[seq as usize];
        self.needs.push((NEEDED, needs(pack, length, thousandths)));
        self
    }

    fn plan(self) -> Result<PlannedList> {
        let names = VaultListing {
            packs: self.packs.into_iter().collect(),
            ..VaultListing::default()
        };
        let input = PlanInput {
            id: ID,
            names: &names,
            before: self.before.as_ref().map(|before| (before, COUNTED)),
            open: &self.open,
            ripe: self.ripe,
            moved: &|pack| self.moved.contains(&pack),
            moves_max: self.moves_max,
            young: &|pack| self.young.contains(&pack),
            damaged: &|pack| self.damaged.contains(&pack),
        };
        plan_list_within(&input, self.limits, self.needs.into_iter().map(Ok))
    }

    /// The numbers of packs that are struck by this list.
    fn struck(self) -> Vec<u32> {
        let planned = self.plan().unwrap();
        let struck = planned.list.struck().filter(|(at, _)| *at == 0);
        struck.map(|(_, pack)| pack.seq).collect()
    }
}

/// Full packs of a session that has ended.
fn full(count: u32) -> impl Iterator<Item = (PackId, u32)> {
    (0..count).map(|seq| (pack(50, seq), 32 * MIB))
}

#[test]
fn a_pack_is_struck_if_much_of_it_is_not_needed() {
    let case = Case::new(full(5)).need(1, 1000).need(2, 720).need(3, 690);
    assert_eq!(case.struck(), [0, 3, 4]);
}

#[test]
fn prices_and_a_budget_hold_back_only_what_merely_saves_space() {
    let struck = |live_share, bytes| {
        let mut case = Case::new(full(6))
            .need(1, 100)
            .need(2, 300)
            .need(3, 600)
            .need(4, 900)
            .need(5, 900);
        case.damaged.insert(pack(50, 4));
        case.needs.push((7, needs(pack(50, 5), 32 * MIB, 1000)));
        Case {
            limits: RepackLimits { live_share, bytes },
            ..case
        }
        .struck()
    };
    assert_eq!(struck(1000, u64::MAX), [0, 1, 2, 3, 4, 5]);
    assert_eq!(struck(338, u64::MAX), [0, 1, 2, 4, 5]);
    assert_eq!(struck(338, 64 * u64::from(MIB)), [0, 1, 4, 5]);
    assert_eq!(struck(0, 0), [0, 4, 5], "garbage, damage and forgotten data still go");
}

#[test]
fn where_downloads_are_costly_only_tiny_packs_are_merged() {
    let struck = |length| {
        let case = Case::new((0..4).map(|seq| (pack(50, seq), length)));
        let limits = RepackLimits {
            live_share: 338,
            ..RepackLimits::NONE
        };
        Case {
            limits,
            ..(0..4).fold(case, |case, seq| case.need(seq, 1000))
        }
        .struck()
        .len()
    };
    assert_eq!([struck(MIB / 2), struck(4 * MIB)], [4, 0]);
}

#[test]
fn no_more_is_struck_than_can_be_moved_and_the_emptiest_first() {
    let case = || Case::new(full(4)).need(0, 400).need(1, 100).need(2, 200);
    let moves_max = |moves_max| Case { moves_max, ..case() }.struck();
    assert_eq!(moves_max(0), [3], "that costs no move");
    assert_eq!(moves_max(1), [1, 3]);
    assert_eq!(moves_max(4 * u64::from(MIB)), [1, 2, 3]);
    // What waits to be moved counts.
    let mut before = List::new(ListId { begin: 55, ..ID });
    before.add(pack(50, 0), PackStatus::Struck { at: 58 });
    (1..4).for_each(|seq| before.add(pack(50, seq), PackStatus::Good));
    let waiting = Case {
        before: Some(before),
        moves_max: 10 * u64::from(MIB),
        ..case()
    };
    assert_eq!(waiting.struck(), [3]);
}

#[test]
fn small_packs_go_together_or_with_others_that_fill_a_pack() {
    let small = |count| (0..count).map(|seq| (pack(50, seq), MIB));
    let all = |case: Case, count| (0..count).fold(case, |case, seq| case.need(seq, 1000));
    assert!(all(Case::new(small(3)), 3).struck().is_empty());
    assert_eq!(all(Case::new(small(4)), 4).struck(), [0, 1, 2, 3]);
    let beside = small(1).chain((1..5).map(|seq| (pack(50, seq), 32 * MIB)));
    let beside = (1..5).fold(Case::new(beside).need(0, 1000), |case, seq| case.need(seq, 400));
    assert_eq!(beside.struck(), [0, 1, 2, 3, 4]);
}

#[test]
fn young_packs_are_spared_and_damaged_ones_struck_first() {
    let case = Case::new(full(3)).need(0, 1000).need(1, 1000);
    let case = Case {
        young: BTreeSet::from([pack(50, 2)]),
        damaged: BTreeSet::from([pack(50, 1)]),
        ..case
    };
    assert_eq!(case.struck(), [1]);
}

#[test]
fn what_only_forgotten_points_needed_is_struck_and_remembered_until_it_is_gone() {
    let mut case = Case::new(full(3)).need(0, 900);
    case.needs.push((30, needs(pack(50, 0), 32 * MIB, 1000)));
    case.needs.push((NEEDED, needs(pack(50, 1), 32 * MIB, 900)));
    case.needs.push((30, needs(pack(50, 1), 32 * MIB, 800)));
    case.needs.push((40, needs(pack(50, 2), 32 * MIB, 10)));
    let planned = case.plan().unwrap();
    let struck: Vec<_> = planned.list.struck().map(|(_, pack)| pack.seq).collect();
    assert_eq!(struck, [0, 2]);
    assert_eq!(planned.said.forgotten, 30);
    let forgotten: Vec<_> = planned
        .list
        .forgotten()
        .map(|(entry, pack)| (entry, pack.seq))
        .collect();
    assert_eq!(forgotten, [(30, 0), (40, 2)]);

    // The manifests are gone, and the list before remembers. The first pack was not moved yet.
    let next = Case {
        before: Some(planned.list),
        ..Case::new(full(3)).need(0, 900).need(1, 900)
    };
    let planned = next.plan().unwrap();
    assert_eq!(planned.list.standing(pack(50, 2)), PackStatus::Gone);
    assert_eq!(planned.said.forgotten, 30);
    let last = Case {
        before: Some(planned.list),
        moved: BTreeSet::from([pack(50, 0)]),
        ..Case::new(full(2)).need(0, 900).need(1, 900)
    };
    assert_eq!(last.plan().unwrap().said.forgotten, 0);
}

#[tokio::test]
async fn a_needed_pack_that_is_missing_is_an_error_unless_it_came_late() {
    let stage = TestVault::new();
    let case = || {
        let mut case = Case::new(full(1)).need(0, 1000);
        case.needs.push((NEEDED, needs(pack(50, 7), 32 * MIB, 1000)));
        case.needs.push((NEEDED, needs(pack(120, 0), 32 * MIB, 1000)));
        case
    };
    let error = case().plan().unwrap().checked(&stage.vault).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Missing, "{error}");
    let known = Case {
        damaged: BTreeSet::from([pack(50, 7)]),
        ..case()
    };
    known.plan().unwrap().checked(&stage.vault).await.unwrap();
    stage.store.replace(&names::pack(pack(50, 7)), "it came");
    let (list, _) = case().plan().unwrap().checked(&stage.vault).await.unwrap();
    assert!(!list.is_good(pack(50, 7)), "marks of others do not protect it");
    assert!(list.is_good(pack(120, 0)), "its session had not ended");
}

#[test]
fn clusters_with_lower_claims_have_ended() {
    let claim = |number, cluster| ListedClaim {
        number,
        cluster: ClusterId(cluster),
    };
    let names = VaultListing {
        claims: vec![claim(4, 9), claim(3, 7), claim(2, 5), claim(1, 6)],
        ..VaultListing::default()
    };
    let before = List::new(ListId {
        cluster: ClusterId(4),
        ..ID
    });
    let none = BTreeSet::new();
    let input = PlanInput {
        id: ID,
        names: &names,
        before: Some((&before, COUNTED)),
        open: &none,
        ripe: 0,
        moved: &|_| false,
        moves_max: 0,
        young: &|_| false,
        damaged: &|_| false,
    };
    assert_eq!(former(&input), BTreeSet::from([4, 5, 6].map(ClusterId)));
}

#[test]
fn moves_empty_the_emptiest_of_the_packs_that_may_go() {
    let mut before = List::new(ListId { begin: 55, ..ID });
    for (seq, at) in [(0, 58), (1, 0), (2, 0), (3, 0)] {
        before.add(pack(50, seq), PackStatus::Struck { at });
    }
    before.add(pack(50, 4), PackStatus::Good);
    let plan = |open: &[u64], ripe, moves_max| -> Vec<u32> {
        let open = open.iter().copied().map(SessionId).collect();
        let needs =
            [(0, 300), (1, 200), (2, 100), (4, 10)].map(|(seq, share)| (NEEDED, needs(pack(50, seq), MIB, share)));
        let chosen = plan_moves(ID, &before, COUNTED, &open, ripe, needs.into_iter().map(Ok), moves_max);
        chosen.unwrap().into_iter().map(|pack| pack.seq).collect()
    };
    assert_eq!(plan(&[], u64::MAX, u64::MAX), [0, 1, 2]);
    assert_eq!(
        plan(&[59], u64::MAX, u64::MAX),
        [0],
        "a session opened before the others were struck"
    );
    assert_eq!(plan(&[], 58, u64::MAX), [0], "people still have time for the others");
    assert_eq!(plan(&[], u64::MAX, 1), [2]);
    assert_eq!(plan(&[], u64::MAX, 0), [] as [u32; 0]);
}

fn standings() -> impl Strategy<Value = Vec<(u64, u32, u8, u32, bool)>> {
    // Session, number, standing before, thousandths that are needed, whether that was moved.
    let pack = (prop_oneof![Just(40u64), Just(58), Just(90), Just(120)], 0..4u32);
    let rest = (0..5u8, prop_oneof![Just(0u32), 1..1000u32], any::<bool>());
    proptest::collection::btree_map(pack, rest, 0..16).prop_map(|packs| {
        let row = |((session, seq), (before, needed, is_moved))| (session, seq, before, needed, is_moved);
        packs.into_iter().map(row).collect()
    })
}

proptest! {
    #[test]
    fn nothing_goes_that_is_needed_or_that_a_session_may_come_to_need(
        packs in standings(),
        open in proptest::collection::btree_set(prop_oneof![Just(45u64), Just(59), Just(61), Just(90)], 0..3),
        ripe in prop_oneof![Just(0u64), Just(58), Just(u64::MAX)],
        moves_max: u32,
    ) {
        let mut before = List::new(ListId { begin: 59, ..ID });
        let (mut case, mut had) = (Case::new([]), BTreeMap::new());
        for (session, seq, standing, needed, is_moved) in &packs {
            let pack = pack(*session, *seq);
            case.packs.push((pack, 32 * MIB));
            let standing = match standing {
                0 => Some(PackStatus::Good),
                1 => Some(PackStatus::Struck { at: 0 }),
                2 => Some(PackStatus::Struck { at: 44 }),
                // Marks follow what was moved out of it.
                3 if *needed == 0 => Some(PackStatus::Gone),
                // The list lacks it.
                _ => None,
            };
            if let Some(standing) = standing {
                before.add(pack, standing);
            }
            had.insert(pack, before.standing(pack));
            if *needed != 0 {
                case.needs.push((NEEDED, needs(pack, 32 * MIB, (*needed).max(6))));
                case.moved.extend(is_moved.then_some(pack));
            }
        }
        case.open = open.iter().copied().map(SessionId).collect();
        (case.ripe, case.moves_max) = (ripe, u64::from(moves_max));
        let (moved, open) = (case.moved.clone(), case.open.clone());
        let needed: BTreeSet<PackId> = case.needs.iter().map(|(_, needs)| needs.pack).collect();
        case.before = Some(before);
        let planned = case.plan().unwrap();
        for (pack, had) in had {
            let session = pack.writer.session;
            let now = planned.list.standing(pack);
            if session.0 >= ID.begin || open.contains(&session) {
                prop_assert_eq!(now, PackStatus::Good);
                prop_assert!(!planned.list.good().any(|good| good == pack), "the list says nothing of it");
                continue;
            }
            let since = match had {
                PackStatus::Struck { at: 0 } => COUNTED,
                PackStatus::Struck { at } => at,
                PackStatus::Good => 0,
                PackStatus::Gone => { prop_assert_eq!(now, PackStatus::Gone); continue; }
            };
            match now {
                PackStatus::Gone => {
                    prop_assert!(since != 0 && since <= ripe && open.iter().all(|open| open.0 > since));
                    prop_assert!(!needed.contains(&pack) || moved.contains(&pack));
                }
                PackStatus::Good => prop_assert!(since == 0 && needed.contains(&pack)),
                PackStatus::Struck { at } => prop_assert_eq!(at, since),
            }
        }
        let struck: u64 = planned.said.struck.iter().map(|struck| struck.packs).sum();
        prop_assert_eq!(struck, planned.list.struck().count() as u64);
    }
}

/// One thing that happens to a vault.
#[derive(Debug, Clone)]
enum Step {
    /// Some segments change, and the disk is backed up. It may follow the newest point.
    BackUp(Vec<(prop::sample::Index, u8)>, bool),
    /// A point is given up.
    Forget(prop::sample::Index),
    /// A cycle runs.
    Cycle,
}

fn step() -> impl Strategy<Value = Step> {
    let edits = proptest::collection::vec((any::<prop::sample::Index>(), 0..9u8), 0..4);
    prop_oneof![
        3 => (edits, any::<bool>()).prop_map(|(edits, follows)| Step::BackUp(edits, follows)),
        2 => any::<prop::sample::Index>().prop_map(Step::Forget),
        3 => Just(Step::Cycle),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn any_history_of_cycles_keeps_what_points_need_and_frees_the_rest(steps in proptest::collection::vec(step(), 1..25)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let mut history = History::new();
            let mut disk = vec![1; 5];
            for step in steps {
                match step {
                    Step::BackUp(edits, follows) => {
                        for (at, value) in edits {
                            let at = at.index(disk.len());
                            disk[at] = value;
                        }
                        history.back_up(&disk, follows).await;
                    }
                    Step::Forget(at) if !history.points.is_empty() => {
                        let at = at.index(history.points.len());
                        history.forget(at).await;
                    }
                    Step::Forget(_) => {}
                    Step::Cycle => history.cycle().await,
                }
                history.check().await;
            }
            // When nobody needs anything, three cycles delete everything.
            history.points.clear();
            for _ in 0..3 {
                history.cycle().await;
            }
            let left = read_names(&history.stage.vault).await.unwrap();
            assert!(left.packs.is_empty() && left.moved.is_empty(), "{left:?}");
        });
    }
}
