//! What each verb needs from the node of its home. A new verb needs a new row here, or the code does not compile.

use crate::args::{
    ClusterVerb, CoordinatorVerb, ItemVerb, JobVerb, KeyVerb, LimitVerb, NotifyVerb, PointVerb, PolicyVerb, ReportVerb,
    StoreVerb, VaultVerb, Verb, WorkerVerb,
};
use Founds::{ByTheWay, Needed, No};
use Vaults::{All, Given, Meant, There, Unnamed};
use Wants::{Nothing, State, Worker};
use Without::{Fails, Reads};

/// Which part of the node a verb needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wants {
    /// Nothing. The verb works on files, on vaults directly, or on another cluster.
    Nothing,
    /// The node's state.
    State,
    /// The node's state and its worker.
    Worker,
}

/// Whether a verb makes the node, if the home has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Founds {
    /// The verb only reads.
    No,
    /// The verb writes something, so the home needs a node.
    ByTheWay,
    /// The verb saves something that only a node can keep. The command also prints a note about schedules.
    Needed,
}

/// Which vaults of the home a verb uses. Before a verb writes to a vault, the node takes it over and gets its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vaults<'a> {
    /// None, or one that the node finds itself.
    Unnamed,
    /// All vaults. There must be one.
    All,
    /// The vault with this name, or that of the settings. It must exist.
    There(Option<&'a str>),
    /// The vault of the settings. A home without a vault gets its first one.
    Meant,
    /// The vault that the verb adds or deletes. The verb deals with it, and `--store` may name its store.
    Given,
}

/// What a verb does if it cannot use the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Without {
    /// It fails.
    Fails,
    /// It reads the vault directly. That needs only the store and a key.
    Reads,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row<'a> {
    /// What other processes read about this verb in the lock of the node.
    pub(super) name: &'static str,
    pub(super) wants: Wants,
    pub(super) founds: Founds,
    pub(super) vaults: Vaults<'a>,
    pub(super) without: Without,
}

type Cells<'a> = (&'static str, Wants, Founds, Vaults<'a>, Without);

/// The name of most verbs in the lock.
const COMMAND: &str = "a command";
/// The verb does not use the node.
const APART: Cells<'static> = (COMMAND, Nothing, No, Unnamed, Fails);
/// The verb only reads or changes the node's state.
const CALLS: Cells<'static> = (COMMAND, State, No, Unnamed, Fails);

impl<'a> Row<'a> {
    pub(super) fn of(verb: &'a Verb) -> Self {
        let (name, wants, founds, vaults, without) = cells(verb);
        Self {
            name,
            wants,
            founds,
            vaults,
            without,
        }
    }
}

fn cells(verb: &Verb) -> Cells<'_> {
    match verb {
        Verb::Backup(_) => ("backup", Worker, ByTheWay, Meant, Fails),
        Verb::Restore(_) => ("restore", Worker, No, There(None), Reads),
        // It lasts, and other commands need a worker meanwhile.
        Verb::Serve(_) => ("serve", Worker, No, There(None), Reads),
        // It serves all vaults of the home, and makes the first one itself.
        Verb::Console(_) => ("console", Worker, ByTheWay, Unnamed, Fails),
        Verb::Status { .. } => (COMMAND, State, No, All, Reads),
        Verb::Item(ItemVerb::Protect(_)) => (COMMAND, State, Needed, Meant, Fails),
        // The worker sees them.
        Verb::Item(ItemVerb::Discover(_)) => (COMMAND, Worker, No, Unnamed, Fails),
        Verb::Item(_) => CALLS,
        Verb::Policy(PolicyVerb::Create(_)) => (COMMAND, State, Needed, Unnamed, Fails),
        Verb::Policy(_) => CALLS,
        Verb::Vault(VaultVerb::Create(_) | VaultVerb::TakeOver { .. }) => ("vault", Worker, ByTheWay, Given, Fails),
        Verb::Vault(VaultVerb::Verify(args)) => ("vault", Worker, ByTheWay, There(args.name.as_deref()), Reads),
        // Stopping a deletion needs no key.
        Verb::Vault(VaultVerb::Sweep(args)) if args.only_sets() => CALLS,
        Verb::Vault(VaultVerb::Sweep(args)) => ("vault", Worker, ByTheWay, There(args.name.as_deref()), Fails),
        Verb::Vault(VaultVerb::Store(verb)) => match verb {
            StoreVerb::List { .. } | StoreVerb::Drain(_) | StoreVerb::Fill(_) | StoreVerb::Set(_) => CALLS,
            StoreVerb::Add(_) | StoreVerb::Remove(_) | StoreVerb::Replace(_) | StoreVerb::Verify(_) => {
                ("vault", Worker, ByTheWay, There(verb.vault()), Fails)
            }
        },
        Verb::Vault(VaultVerb::FailOver(args)) => ("vault", Worker, ByTheWay, There(Some(args.name.as_str())), Fails),
        Verb::Vault(VaultVerb::Seed(_)) => APART,
        // The worker must not run, because this process needs its index.
        Verb::Vault(VaultVerb::Rebuild { name }) => ("vault", State, ByTheWay, There(name.as_deref()), Fails),
        Verb::Vault(VaultVerb::Remove(args)) if args.delete_data => ("vault", Worker, ByTheWay, Given, Fails),
        Verb::Vault(VaultVerb::Remove(_)) => ("vault", State, No, Unnamed, Fails),
        Verb::Vault(VaultVerb::RecoveryKit(args)) => ("vault", Worker, ByTheWay, There(args.name.as_deref()), Fails),
        // The vault tells most of it, and the node how its space is freed.
        Verb::Vault(VaultVerb::Show { name }) => (COMMAND, State, No, There(name.as_deref()), Reads),
        Verb::Vault(VaultVerb::List | VaultVerb::Key(KeyVerb::List)) => APART,
        Verb::Vault(VaultVerb::Key(_)) => ("vault", Worker, ByTheWay, There(None), Fails),
        Verb::Point(PointVerb::List(_) | PointVerb::Show { .. }) => (COMMAND, State, No, There(None), Reads),
        Verb::Point(PointVerb::Hold { .. } | PointVerb::Release(_) | PointVerb::Remove(_) | PointVerb::Undelete(_)) => {
            (COMMAND, State, ByTheWay, There(None), Fails)
        }
        Verb::Point(PointVerb::Diff(_)) => APART,
        // They read many points, or much data. Without a worker, backups of that time would fail.
        Verb::Files(_) => ("files", Worker, No, There(None), Reads),
        Verb::Job(JobVerb::Watch(_) | JobVerb::Retry(_)) => ("job", Worker, No, Unnamed, Fails),
        Verb::Job(_) => ("job", State, No, Unnamed, Fails),
        Verb::Explain(_) => CALLS,
        Verb::Cluster(ClusterVerb::Init(_)) => APART,
        Verb::Cluster(_) => CALLS,
        Verb::Coordinator(CoordinatorVerb::Start(_)) => APART,
        Verb::Coordinator(_) => CALLS,
        Verb::Worker(
            WorkerVerb::Start(_) | WorkerVerb::Clean(_) | WorkerVerb::Hook | WorkerVerb::Guard | WorkerVerb::Serve,
        ) => APART,
        Verb::Worker(_) => CALLS,
        Verb::Limit(LimitVerb::Set(_)) => (COMMAND, State, ByTheWay, Unnamed, Fails),
        Verb::Limit(_) => CALLS,
        Verb::Notify(NotifyVerb::Add(_)) => (COMMAND, State, ByTheWay, Unnamed, Fails),
        Verb::Notify(_) => CALLS,
        Verb::Report(ReportVerb::Protection(_) | ReportVerb::Capacity(_)) => (COMMAND, State, No, All, Reads),
        Verb::Report(ReportVerb::Audit(_)) => CALLS,
        Verb::SupportBundle(_) => (COMMAND, State, No, All, Reads),
        Verb::Audit(_) => CALLS,
        Verb::Node(_) | Verb::Login(_) | Verb::Logout(_) | Verb::Config(_) => APART,
        Verb::Completion { .. } | Verb::Man { .. } | Verb::Reference => APART,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    fn verb(line: &str) -> Verb {
        Cli::parse_from(line.split(' ')).verb
    }

    #[test]
    fn who_only_reads_makes_no_node_and_whoever_writes_does() {
        for line in [
            "tresor restore web --to /t",
            "tresor status",
            "tresor point list",
            "tresor files ls web",
            "tresor report capacity",
        ] {
            let verb = verb(line);
            let row = Row::of(&verb);
            assert_eq!((row.without, row.founds), (Reads, No), "{line}");
        }
        for line in [
            "tresor backup /vm/web.img",
            "tresor item protect web /vm/web.img",
            "tresor vault create other",
            "tresor vault create other --passphrase",
            // What it finds is noted, so that the next backup stores it again.
            "tresor vault verify",
            "tresor vault sweep --now",
            "tresor point remove web",
            "tresor vault key rotate",
            "tresor vault recovery-kit",
            "tresor vault remove main --delete-data",
            "tresor limit set store main --upload 1MB/s",
        ] {
            assert_ne!(Row::of(&verb(line)).founds, No, "{line}");
        }
    }

    #[test]
    fn who_reads_for_long_runs_a_worker_for_other_commands() {
        for line in [
            "tresor restore web --to /t",
            "tresor serve web",
            "tresor files find web hosts",
            "tresor files tar web /",
            "tresor console",
        ] {
            assert_eq!(Row::of(&verb(line)).wants, Worker, "{line}");
        }
    }

    #[test]
    fn a_vault_is_the_one_that_the_verb_names() {
        for line in [
            "tresor vault verify site-2",
            "tresor vault sweep site-2",
            "tresor vault show site-2",
        ] {
            assert_eq!(Row::of(&verb(line)).vaults, There(Some("site-2")), "{line}");
        }
    }
}
