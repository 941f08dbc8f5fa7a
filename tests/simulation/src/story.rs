//! Draws a story from a seed. Pure: a story does not depend on what happens in it, so any of its steps can be left out.

use tresor_testkit::random::Random;

pub(crate) struct Story {
    pub(crate) coordinators: usize,
    /// The stores that the vault begins with.
    pub(crate) stores: usize,
    /// The retention keeps this many points of each item.
    pub(crate) kept: usize,
    pub(crate) has_backup_copies: bool,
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DamageKind {
    FlippedBit,
    BadSector,
    Truncation,
    Loss,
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

const STEPS: usize = 60;
/// The share of steps that are nights, in percent.
const NIGHTS: u64 = 35;

/// Each action, with its weight in the stories that have it.
const ACTIONS: [(Action, usize); 36] = [
    (Action::Command(Command::Backup), 4),
    (Action::Command(Command::Restore), 2),
    (Action::Command(Command::Hold), 2),
    (Action::Command(Command::Release), 1),
    (Action::Command(Command::RemovePoint), 4),
    (Action::Command(Command::Verify), 3),
    (Action::Command(Command::VerifyStore), 2),
    (Action::Command(Command::Sweep), 4),
    (Action::Command(Command::AddStore), 3),
    (Action::Command(Command::DrainStore), 1),
    (Action::Command(Command::FillStore), 1),
    (Action::Command(Command::RemoveStore), 3),
    (Action::Command(Command::FailOver), 1),
    (Action::Command(Command::RotateKey), 1),
    (Action::Command(Command::UpgradeFormat), 1),
    (Action::Command(Command::BackUpCluster), 1),
    (Action::Damage(DamageKind::FlippedBit), 4),
    (Action::Damage(DamageKind::BadSector), 3),
    (Action::Damage(DamageKind::Truncation), 2),
    (Action::Damage(DamageKind::Loss), 2),
    (Action::Damage(DamageKind::Rollback), 2),
    (Action::StoreTrouble(TroubleKind::Outage), 1),
    (Action::StoreTrouble(TroubleKind::Slow), 1),
    (Action::StoreTrouble(TroubleKind::Full), 2),
    (Action::StoreTrouble(TroubleKind::LostAnswers), 1),
    (Action::StoreTrouble(TroubleKind::LateWrites), 1),
    (Action::StoreTrouble(TroubleKind::ShortListings), 2),
    (Action::StoreTrouble(TroubleKind::WrongAnswers), 1),
    (Action::HostFault(HostFault::Crash), 2),
    (Action::HostFault(HostFault::Pause), 1),
    (Action::HostFault(HostFault::Partition), 1),
    (Action::HostFault(HostFault::ResetConnections), 1),
    (Action::HostFault(HostFault::SlowLinks), 1),
    (Action::HostFault(HostFault::ClockStep), 1),
    (Action::Disaster(Disaster::TakeOver), 1),
    (Action::Disaster(Disaster::Recover), 1),
];

impl Story {
    /// Each story has a random half of the actions. A story with all of them would rarely repeat one often enough.
    pub(crate) fn of(seed: u64) -> Self {
        let mut random = Random::seeded(seed);
        let chosen = ACTIONS.into_iter().filter(|_| random.one_in(2));
        let mut actions = Vec::from_iter(chosen.flat_map(|(action, weight)| vec![action; weight]));
        actions.push(Action::Night);
        let mut steps = Vec::new();
        // The number of steps until the present faults end.
        let mut faults_last: Option<u64> = None;
        while steps.len() < STEPS {
            let action = match faults_last {
                Some(0) => Action::Heal,
                _ if random.below(100) < NIGHTS => Action::Night,
                _ => *random.pick(&actions),
            };
            faults_last = match (action, faults_last) {
                (Action::StoreTrouble(_), None) => Some(1 + random.below(6)),
                (Action::HostFault(_), None) => Some(random.below(3)),
                (_, steps) => steps.and_then(|steps| steps.checked_sub(1)),
            };
            steps.push(Step {
                action,
                seed: random.bits(),
                next_after_ms: random.one_in(4).then(|| random.below(2000)),
            });
        }
        Self {
            coordinators: if random.one_in(4) { 3 } else { 1 },
            stores: 1 + random.place(3),
            kept: 1 + random.place(4),
            has_backup_copies: random.one_in(5),
            steps,
        }
    }
}
