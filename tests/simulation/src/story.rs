//! Draws a story from a seed. Pure: a story does not depend on what happens in it, so any of its steps can be left out.

use tresor_testkit::random::Random;

pub(crate) struct Story {
    pub(crate) coordinators: usize,
    /// The stores that the vault begins with.
    pub(crate) stores: usize,
    /// The retention keeps this many points of each item.
    pub(crate) kept: usize,
    pub(crate) has_backup_copies: bool,
    /// The operator waives the billed read before the removal of a store.
    pub(crate) skips_reads: bool,
    pub(crate) has_versioned_stores: bool,
    /// Items move between the main vault and a second one.
    pub(crate) has_second_vault: bool,
    /// A source worker makes all backups, through gateways.
    pub(crate) has_source: bool,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// Seeds the step's choices, such as which point or store it means.
    pub(crate) seed: u64,
    /// The next step follows after this time, while jobs still run. `None`: it waits for them.
    pub(crate) next_after_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// The guests write, and the clocks jump to the next scheduled backups.
    Night,
    /// Seven nights. All but the last wait for their jobs.
    Week,
    /// The guests write, and the clocks jump by some hours.
    Hours,
    /// All faults end, except damage.
    Heal,
    Command(Command),
    Damage(DamageKind),
    StoreTrouble(TroubleKind),
    HostFault(HostFault),
    Disaster(Disaster),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Command {
    Backup,
    Restore,
    Hold,
    Release,
    RemovePoint,
    Verify,
    VerifyStore,
    Sweep,
    AddStore,
    DrainStore,
    FillStore,
    RemoveStore,
    FailOver,
    RotateKey,
    UpgradeFormat,
    BackUpCluster,
    LockStore,
    MoveItem,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DamageKind {
    FlippedBit,
    BadSector,
    Truncation,
    Loss,
    /// An older object's bytes take its place, as after a misdirected write.
    Stale,
    /// Takes a snapshot of a store, or returns the store to its snapshot.
    Rollback,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TroubleKind {
    Outage,
    Slow,
    Full,
    LostAnswers,
    LateWrites,
    ShortListings,
    WrongAnswers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostFault {
    Crash,
    Pause,
    Partition,
    ResetConnections,
    SlowLinks,
    ClockStep,
}

/// All hosts are lost with their disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disaster {
    /// A new cluster takes the vault over.
    TakeOver,
    /// The cluster is restored from its last backup.
    Recover,
}

/// Actions with their weights.
type Feature = &'static [(Action, usize)];

const STEPS: usize = 60;
/// From this seed on, every third story has a source worker. Lower seeds keep the course with which they have found a fault.
const SOURCE_SEEDS: u64 = 3_000_000;
/// Each story has these.
const ORDINARY_USE: Feature = &[(Action::Command(Command::Backup), 4), (Action::Hours, 1)];

/// Each feature, with the share of the stories that have it, in percent. Its actions need each other to reach most states.
const FEATURES: [(Feature, u64); 11] = [
    (
        &[
            (Action::Command(Command::Restore), 2),
            (Action::Command(Command::Hold), 2),
            (Action::Command(Command::Release), 1),
        ],
        35,
    ),
    (
        &[
            (Action::Command(Command::Sweep), 4),
            (Action::Command(Command::RemovePoint), 2),
        ],
        45,
    ),
    (
        &[
            (Action::Command(Command::Verify), 3),
            (Action::Command(Command::VerifyStore), 2),
        ],
        50,
    ),
    (
        &[
            (Action::Command(Command::AddStore), 3),
            (Action::Command(Command::DrainStore), 3),
            (Action::Command(Command::FillStore), 1),
            (Action::Command(Command::RemoveStore), 3),
            (Action::Command(Command::FailOver), 1),
        ],
        45,
    ),
    (
        &[
            (Action::Command(Command::RotateKey), 1),
            (Action::Command(Command::UpgradeFormat), 1),
        ],
        20,
    ),
    (&[(Action::Command(Command::LockStore), 2)], 20),
    (&[(Action::Command(Command::MoveItem), 1)], 15),
    (
        &[
            (Action::Damage(DamageKind::FlippedBit), 4),
            (Action::Damage(DamageKind::BadSector), 2),
            (Action::Damage(DamageKind::Truncation), 1),
            (Action::Damage(DamageKind::Loss), 1),
            (Action::Damage(DamageKind::Rollback), 2),
        ],
        55,
    ),
    (
        &[
            (Action::StoreTrouble(TroubleKind::Outage), 1),
            (Action::StoreTrouble(TroubleKind::Slow), 1),
            (Action::StoreTrouble(TroubleKind::Full), 2),
            (Action::StoreTrouble(TroubleKind::LostAnswers), 1),
            (Action::StoreTrouble(TroubleKind::LateWrites), 1),
            (Action::StoreTrouble(TroubleKind::ShortListings), 2),
            (Action::StoreTrouble(TroubleKind::WrongAnswers), 1),
        ],
        45,
    ),
    (
        &[
            (Action::HostFault(HostFault::Crash), 2),
            (Action::HostFault(HostFault::Pause), 1),
            (Action::HostFault(HostFault::Partition), 1),
            (Action::HostFault(HostFault::ResetConnections), 1),
            (Action::HostFault(HostFault::SlowLinks), 1),
            (Action::HostFault(HostFault::ClockStep), 1),
        ],
        30,
    ),
    (
        &[
            (Action::Disaster(Disaster::TakeOver), 2),
            (Action::Disaster(Disaster::Recover), 1),
            (Action::Command(Command::BackUpCluster), 1),
        ],
        25,
    ),
];

/// A story has one of these shares of nights among its steps, in percent.
const NIGHTS: [u64; 3] = [15, 35, 70];
/// A story has one of these shares of steps that do not wait for the jobs, in percent.
const HASTE: [u64; 4] = [0, 10, 30, 70];
/// Most jobs end within the first of these times. A job in a slow store takes the second.
const PAUSES_MS: [u64; 2] = [2000, 8000];

impl Story {
    /// One coordinator and one store, without steps.
    pub(crate) fn plain() -> Self {
        Self {
            coordinators: 1,
            stores: 1,
            kept: 1,
            has_versioned_stores: false,
            has_backup_copies: false,
            skips_reads: false,
            has_second_vault: false,
            has_source: false,
            steps: Vec::new(),
        }
    }

    /// Each story has some of the features, and most of their actions. With all of them, it would rarely repeat one often enough.
    pub(crate) fn of(seed: u64) -> Self {
        let mut random = Random::seeded(seed);
        let mut weighted = ORDINARY_USE.to_vec();
        for (feature, share) in FEATURES {
            if random.below(100) < share {
                weighted.extend(feature.iter().filter(|_| !random.one_in(5)));
            }
        }
        let actions = Vec::from_iter(weighted.into_iter().flat_map(|(action, weight)| vec![action; weight]));
        let mut story = Self {
            steps: draw_steps(&actions, &mut random),
            coordinators: if random.one_in(4) { 3 } else { 1 },
            stores: 1 + random.place(3),
            kept: 1 + random.place(4),
            has_backup_copies: random.one_in(5),
            skips_reads: random.one_in(2),
            has_versioned_stores: actions.contains(&Action::Command(Command::LockStore)),
            has_second_vault: actions.contains(&Action::Command(Command::MoveItem)),
            has_source: seed >= SOURCE_SEEDS && seed.is_multiple_of(3),
        };
        if random.one_in(2) {
            add_reactions(&mut story.steps, &actions, &mut random);
            add_removals(&mut story.steps, &mut random);
        }
        if random.one_in(4) {
            add_stale_objects(&mut story.steps, &mut random);
        }
        if random.one_in(12) {
            add_weeks(&mut story.steps, &mut random);
        }
        story
    }
}

fn add_stale_objects(steps: &mut [Step], random: &mut Random) {
    for step in steps {
        if matches!(step.action, Action::Damage(kind) if kind != DamageKind::Rollback) && random.one_in(2) {
            step.action = Action::Damage(DamageKind::Stale);
        }
    }
}

/// Makes a story last for months, so that scrubs, locks and certificates reach their periods.
fn add_weeks(steps: &mut [Step], random: &mut Random) {
    for step in steps {
        if step.action == Action::Night && random.one_in(2) {
            step.action = Action::Week;
        }
    }
}

/// What tends to follow an action. Operators react to faults, and one store's trouble makes them tend the others.
fn reactions(action: Action) -> &'static [Action] {
    const BACKUP: Action = Action::Command(Command::Backup);
    const DRAIN: Action = Action::Command(Command::DrainStore);
    const FILL: Action = Action::Command(Command::FillStore);
    const REMOVE: Action = Action::Command(Command::RemoveStore);
    const SWEEP: Action = Action::Command(Command::Sweep);
    const VERIFY: Action = Action::Command(Command::Verify);
    const VERIFY_STORE: Action = Action::Command(Command::VerifyStore);
    const ROT: Action = Action::Damage(DamageKind::FlippedBit);
    match action {
        Action::Damage(_) => &[VERIFY, VERIFY_STORE, SWEEP],
        Action::StoreTrouble(TroubleKind::Full) => &[SWEEP],
        Action::StoreTrouble(TroubleKind::Slow | TroubleKind::Outage) => &[BACKUP, DRAIN],
        VERIFY | VERIFY_STORE => &[REMOVE],
        SWEEP => &[SWEEP, BACKUP],
        BACKUP => &[BACKUP, ROT, DRAIN],
        DRAIN => &[BACKUP, ROT, FILL],
        FILL => &[BACKUP],
        _ => &[],
    }
}

/// Replaces most steps by a reaction to the step before. Independent steps rarely form the longer chains that lose data.
fn add_reactions(steps: &mut [Step], actions: &[Action], random: &mut Random) {
    // Any operator may type a command, but a story keeps to its own faults.
    let is_possible = |action: &&Action| matches!(action, Action::Command(_)) || actions.contains(action);
    for number in 1..steps.len() {
        let possible = Vec::from_iter(reactions(steps[number - 1].action).iter().filter(is_possible));
        if !possible.is_empty() && steps[number].action != Action::Heal && !random.one_in(3) {
            steps[number].action = **random.pick(&possible);
        }
    }
}

/// While a store is full, the operator also removes points to make room.
fn add_removals(steps: &mut [Step], random: &mut Random) {
    let mut is_full = false;
    for step in steps {
        match step.action {
            Action::StoreTrouble(TroubleKind::Full) => is_full = true,
            Action::Heal => is_full = false,
            _ if is_full && random.one_in(3) => step.action = Action::Command(Command::RemovePoint),
            _ => {}
        }
    }
}

fn draw_steps(actions: &[Action], random: &mut Random) -> Vec<Step> {
    let (nights, haste) = (*random.pick(&NIGHTS), *random.pick(&HASTE));
    let mut steps = Vec::new();
    // The number of steps until the present faults end.
    let mut faults_last: Option<u64> = None;
    while steps.len() < STEPS {
        let action = match faults_last {
            Some(0) => Action::Heal,
            _ if random.below(100) < nights => Action::Night,
            _ => *random.pick(actions),
        };
        faults_last = match (action, faults_last) {
            (Action::StoreTrouble(_), None) => Some(1 + random.below(8)),
            (Action::HostFault(_), None) => Some(random.below(3)),
            (_, steps) => steps.and_then(|steps| steps.checked_sub(1)),
        };
        let pause_ms = *random.pick(&PAUSES_MS);
        steps.push(Step {
            action,
            seed: random.bits(),
            next_after_ms: (random.below(100) < haste).then(|| random.below(pause_ms)),
        });
    }
    steps
}
