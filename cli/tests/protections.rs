//! The table of protections against moves. `docs/reference/protections.md` shows it, and `tests/ransomware/moves.py` tests its cells with the real program.
//!
//! No match here has a default arm. So a new protection, a new move or a new verb does not compile before somebody has decided its cells.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::BTreeSet;
use std::path::Path;

use clap::Parser as _;
use tresor_cli_base::args::{Cli, ClusterVerb, KeyVerb, RecoveryVerb, StoreVerb, VaultVerb, Verb};
use tresor_vocabulary::values::Protection;

/// What gives a vault other stores, keys, packs or another owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Move {
    KeyChange,
    FormatUpgrade,
    Repack,
    NewStore,
    StoreFailover,
    StoreRemoval,
    Takeover,
    Seed,
    ClusterRecovery,
    SiteFailover,
}

/// No protection may end in silence, so there is no value for that.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Stays,
    /// The rule stays, but only its delay approves.
    Delay,
    /// The item is not safe until a user has set the protection anew, or has ended it.
    Asks,
    /// It stays with the former store. A locked point still cannot be removed.
    OldStore,
    /// The new owner has the points, but no settings for new ones. Its items are unprotected.
    Points,
}

fn fate(protection: Protection, of: Move) -> Fate {
    use Move::{
        ClusterRecovery, FormatUpgrade, KeyChange, NewStore, Repack, Seed, SiteFailover, StoreFailover, StoreRemoval,
        Takeover,
    };
    let (has_new_owner, leaves_store) = match of {
        KeyChange | FormatUpgrade | Repack | NewStore | StoreFailover => (false, false),
        StoreRemoval => (false, true),
        Takeover | ClusterRecovery => (true, false),
        Seed | SiteFailover => (true, true),
    };
    match protection {
        Protection::TwoPersonRule if has_new_owner => Fate::Delay,
        Protection::StoreLock if leaves_store => Fate::Asks,
        Protection::PointLock if leaves_store => Fate::OldStore,
        Protection::TwoPersonRule | Protection::StoreLock | Protection::PointLock => Fate::Stays,
        Protection::StorageClass if leaves_store => Fate::OldStore,
        Protection::BackupCopy | Protection::ExcludedDisk if matches!(of, Takeover | Seed) => Fate::Points,
        Protection::BackupCopy if of == SiteFailover => Fate::Asks,
        Protection::StorageClass | Protection::BackupCopy | Protection::ExcludedDisk => Fate::Stays,
        Protection::Tenant
        | Protection::SuspectMark
        | Protection::Hold
        | Protection::KeepUntil
        | Protection::StandbyKey => Fate::Stays,
    }
}

fn move_of_vault(verb: &VaultVerb) -> Option<Move> {
    match verb {
        VaultVerb::Key(KeyVerb::Add(_) | KeyVerb::Rotate(_) | KeyVerb::Remove(_) | KeyVerb::Import)
        | VaultVerb::RecoveryKit(_)
        | VaultVerb::ExportKey { .. } => Some(Move::KeyChange),
        VaultVerb::Upgrade(_) => Some(Move::FormatUpgrade),
        VaultVerb::Sweep(_) => Some(Move::Repack),
        VaultVerb::Store(StoreVerb::Add(_) | StoreVerb::Drain(_) | StoreVerb::Fill(_)) => Some(Move::NewStore),
        VaultVerb::FailOver(_) => Some(Move::StoreFailover),
        VaultVerb::Store(StoreVerb::Remove(_) | StoreVerb::Replace(_)) => Some(Move::StoreRemoval),
        // A removed vault keeps its catalogue for the next takeover.
        VaultVerb::TakeOver { .. } | VaultVerb::Remove(_) => Some(Move::Takeover),
        VaultVerb::Seed(_) => Some(Move::Seed),
        VaultVerb::Standby { .. } => Some(Move::SiteFailover),
        VaultVerb::Key(KeyVerb::List | KeyVerb::Check | KeyVerb::ConfirmSingle)
        | VaultVerb::Store(StoreVerb::List { .. } | StoreVerb::Verify(_) | StoreVerb::Set(_))
        | VaultVerb::Create(_)
        | VaultVerb::List
        | VaultVerb::Show { .. }
        | VaultVerb::Verify(_)
        | VaultVerb::Quota { .. }
        | VaultVerb::AcceptLoss { .. }
        | VaultVerb::Rebuild { .. } => None,
    }
}

fn move_of_cluster(verb: &ClusterVerb) -> Option<Move> {
    match verb {
        ClusterVerb::Restore(_) | ClusterVerb::Recover(_) => Some(Move::ClusterRecovery),
        ClusterVerb::Init(_)
        | ClusterVerb::Status
        | ClusterVerb::JoinToken(_)
        | ClusterVerb::ApiToken(_)
        | ClusterVerb::SignIn(_)
        | ClusterVerb::ConfirmClock(_)
        | ClusterVerb::ConfirmKey
        | ClusterVerb::Zone { .. }
        | ClusterVerb::Backup(_)
        | ClusterVerb::VaultKey(_) => None,
    }
}

fn move_of_plan(verb: &RecoveryVerb) -> Option<Move> {
    match verb {
        RecoveryVerb::Failover(_) | RecoveryVerb::Failback(_) | RecoveryVerb::Release { .. } => {
            Some(Move::SiteFailover)
        }
        RecoveryVerb::Drill(_)
        | RecoveryVerb::Set(_)
        | RecoveryVerb::Apply { .. }
        | RecoveryVerb::List
        | RecoveryVerb::Show { .. }
        | RecoveryVerb::Check(_)
        | RecoveryVerb::Remove { .. }
        | RecoveryVerb::Continue { .. }
        | RecoveryVerb::Cancel(_)
        | RecoveryVerb::Commit(_)
        | RecoveryVerb::Forget { .. }
        | RecoveryVerb::Adopt { .. } => None,
    }
}

/// The name of a move, and a command that makes it.
fn row(of: Move) -> (&'static str, &'static str) {
    match of {
        Move::KeyChange => ("key change", "vault key rotate"),
        Move::FormatUpgrade => ("format upgrade", "vault upgrade main"),
        Move::Repack => ("repack", "vault sweep main"),
        Move::NewStore => ("new or resynced store", "vault store fill main 1"),
        Move::StoreFailover => ("store failover", "vault fail-over main --to 1"),
        Move::StoreRemoval => ("store removal", "vault store remove main 0"),
        Move::Takeover => ("takeover", "vault take-over main"),
        Move::Seed => ("seed and takeover", "vault seed s3://old s3://new"),
        Move::ClusterRecovery => (
            "cluster recovery",
            "cluster restore FILE --cluster-key KEY --address c1:7700",
        ),
        Move::SiteFailover => ("site failover", "recovery failover shop"),
    }
}

const MOVES: [Move; 10] = [
    Move::KeyChange,
    Move::FormatUpgrade,
    Move::Repack,
    Move::NewStore,
    Move::StoreFailover,
    Move::StoreRemoval,
    Move::Takeover,
    Move::Seed,
    Move::ClusterRecovery,
    Move::SiteFailover,
];

#[test]
#[expect(clippy::wildcard_enum_match_arm, reason = "other nouns do not change vaults")]
fn each_move_has_a_command() {
    let made = MOVES.map(|of| {
        match Cli::try_parse_from(format!("tresor {}", row(of).1).split(' '))
            .unwrap()
            .verb
        {
            Verb::Vault(verb) => move_of_vault(&verb),
            Verb::Cluster(verb) => move_of_cluster(&verb),
            Verb::Recovery(verb) => move_of_plan(&verb),
            _ => None,
        }
    });
    assert_eq!(made, MOVES.map(Some));
    assert_eq!(BTreeSet::from(MOVES).len(), MOVES.len());
}

#[test]
fn the_manual_shows_every_cell() {
    let word = |fate| match fate {
        Fate::Stays => "stays",
        Fate::Delay => "delay",
        Fate::Asks => "asks",
        Fate::OldStore => "old store",
        Fate::Points => "points",
    };
    let rows = MOVES.map(|of| {
        format!(
            "| {} | {} |",
            row(of).0,
            Protection::ALL.map(|protection| word(fate(protection, of))).join(" | ")
        )
    });
    let table = format!(
        "| move | {} |\n|{}\n{}\n",
        Protection::WORDS.join(" | "),
        "---|".repeat(Protection::ALL.len() + 1),
        rows.join("\n")
    );
    let page = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/protections.md"));
    assert!(
        page.unwrap().contains(&table),
        "docs/reference/protections.md needs this table:\n{table}"
    );
}
