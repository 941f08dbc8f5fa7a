//! What each command needs from the node of its home. Each command group declares this in its own file.

/// Which part of the node a verb needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRequirement {
    /// The verb works on files, on vaults directly, or on another cluster.
    Nothing,
    State,
    /// The node's state and its worker.
    Worker,
}

/// Whether a verb creates the node, if the home has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCreation {
    /// The verb only reads.
    No,
    /// The verb writes something, so the home needs a node.
    ByTheWay,
    /// The verb saves something that only a node can keep. The command also prints a note about schedules.
    Needed,
}

/// Which vaults of the home a verb uses. Before a verb writes to a vault, the node takes it over and gets its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VaultScope<'a> {
    /// None, or one that the node finds itself.
    Unnamed,
    /// All vaults. There must be one.
    All,
    /// The vault with this name, or that of the settings. It must exist.
    There(Option<&'a str>),
    /// The vault of the settings. If the home has no vault, the command creates the first one.
    Meant,
    /// The vault that the verb adds or deletes. The verb handles it itself, and `--store` may name its store.
    Given,
}

/// What a verb does if it cannot use the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFallback {
    Fails,
    /// The verb reads the vault directly, which needs only the store and a key.
    Reads,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Needs<'a> {
    /// The command's name in the node's lock file, which other processes read.
    pub name: &'static str,
    pub wants: NodeRequirement,
    pub founds: NodeCreation,
    pub vaults: VaultScope<'a>,
    pub without: NodeFallback,
}

impl<'a> Needs<'a> {
    /// The verb does not use the node.
    pub(super) const NOTHING: Self = Self {
        name: "a command",
        wants: NodeRequirement::Nothing,
        founds: NodeCreation::No,
        vaults: VaultScope::Unnamed,
        without: NodeFallback::Fails,
    };
    /// The verb only reads or changes the node's state.
    pub(super) const STATE: Self = Self {
        wants: NodeRequirement::State,
        ..Self::NOTHING
    };
    pub(super) const WORKER: Self = Self {
        wants: NodeRequirement::Worker,
        ..Self::NOTHING
    };

    pub(super) fn named(self, name: &'static str) -> Self {
        Self { name, ..self }
    }

    pub(super) fn founds(self, founds: NodeCreation) -> Self {
        Self { founds, ..self }
    }

    pub(super) fn vaults(self, vaults: VaultScope<'a>) -> Self {
        Self { vaults, ..self }
    }

    pub(super) fn or_reads(self) -> Self {
        Self {
            without: NodeFallback::Reads,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::{NodeCreation::*, NodeFallback::*, NodeRequirement::*, VaultScope::*};
    use crate::args::{Cli, Verb};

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
            let row = verb.needs();
            assert_eq!((row.without, row.founds), (Reads, No), "{line}");
        }
        for line in [
            "tresor backup /vm/web.img",
            "tresor item protect web /vm/web.img",
            "tresor vault create other",
            "tresor vault create other --passphrase",
            // Verify errors are recorded, so that the next backup stores the damaged data again.
            "tresor vault verify",
            "tresor vault sweep --now",
            "tresor point remove web",
            "tresor vault key rotate",
            "tresor vault recovery-kit",
            "tresor vault remove main --delete-data",
            "tresor limit set store main --upload 1MB/s",
        ] {
            assert_ne!(verb(line).needs().founds, No, "{line}");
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
            assert_eq!(verb(line).needs().wants, Worker, "{line}");
        }
    }

    #[test]
    fn a_vault_is_the_one_that_the_verb_names() {
        for line in [
            "tresor vault verify site-2",
            "tresor vault sweep site-2",
            "tresor vault show site-2",
        ] {
            assert_eq!(verb(line).needs().vaults, There(Some("site-2")), "{line}");
        }
    }
}
