//! The exit codes. Scripts rely on them, so all of them are defined here.

use tresor_vocabulary::failure::Kind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Done = 0,
    /// A failure that no other code covers.
    Failed = 1,
    /// The command line or the configuration is wrong.
    Usage = 2,
    /// Stored data is missing or corrupt.
    Damage = 3,
    /// An object that the user named does not exist.
    NotFound = 4,
    /// No permission, or the wrong key.
    Denied = 5,
    /// Another process, home or cluster holds the resource, or has changed it.
    Held = 6,
    /// The store or the cluster did not answer.
    Unreachable = 7,
    Full = 8,
    /// The configuration differs from its files.
    Drift = 9,
    Interrupted = 130,
}

impl Code {
    #[cfg(test)]
    pub(crate) const ALL: [Self; 11] = [
        Self::Done,
        Self::Failed,
        Self::Usage,
        Self::Damage,
        Self::NotFound,
        Self::Denied,
        Self::Held,
        Self::Unreachable,
        Self::Full,
        Self::Drift,
        Self::Interrupted,
    ];

    pub const fn number(self) -> u8 {
        self as u8
    }
}

/// The class of an error, which decides the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    Usage,
    Interrupted,
    /// An error of a vault or its store.
    Vault(Kind),
    /// An error of a disk or another file on the host.
    Machine(Kind),
    /// A part of the vault is missing or damaged, and a recovery point needs it.
    Damage,
}

impl Failure {
    pub const fn code(self) -> Code {
        match self {
            Self::Usage => Code::Usage,
            Self::Interrupted => Code::Interrupted,
            Self::Damage => Code::Damage,
            Self::Vault(kind) | Self::Machine(kind) => match kind {
                Kind::Missing => Code::NotFound,
                Kind::Denied => Code::Denied,
                Kind::Fenced => Code::Held,
                Kind::Full => Code::Full,
                // An unreadable disk must not look like an unreachable store, nor a broken image like a damaged vault.
                Kind::Retry | Kind::Lost if matches!(self, Self::Vault(_)) => Code::Unreachable,
                Kind::Corrupt if matches!(self, Self::Vault(_)) => Code::Damage,
                Kind::Retry
                | Kind::Lost
                | Kind::Corrupt
                | Kind::Invalid
                | Kind::Cancelled
                | Kind::Unsupported
                | Kind::Bug => Code::Failed,
            },
        }
    }

    /// The label in `--json` and in metrics.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Usage => "usage",
            Self::Interrupted => "interrupted",
            Self::Damage => "damage",
            Self::Vault(kind) | Self::Machine(kind) => match kind {
                // The caller may retry, whatever happened to the worker.
                Kind::Lost => Kind::Retry.word(),
                Kind::Cancelled => Kind::Invalid.word(),
                kind => kind.word(),
            },
        }
    }

    /// Every label that [`word`](Self::word) can return.
    pub(crate) const WORDS: [&'static str; 12] = [
        "usage",
        "interrupted",
        "damage",
        "retry",
        "invalid",
        "missing",
        "corrupt",
        "unsupported",
        "fenced",
        "full",
        "denied",
        "bug",
    ];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_failure_has_the_code_that_the_documentation_promises() {
        for (failure, code) in [
            (Failure::Usage, 2),
            (Failure::Interrupted, 130),
            (Failure::Damage, 3),
            (Failure::Vault(Kind::Retry), 7),
            (Failure::Vault(Kind::Invalid), 1),
            (Failure::Vault(Kind::Missing), 4),
            (Failure::Vault(Kind::Corrupt), 3),
            (Failure::Vault(Kind::Unsupported), 1),
            (Failure::Vault(Kind::Fenced), 6),
            (Failure::Vault(Kind::Full), 8),
            (Failure::Vault(Kind::Denied), 5),
            (Failure::Vault(Kind::Bug), 1),
            (Failure::Vault(Kind::Lost), 7),
            (Failure::Vault(Kind::Cancelled), 1),
            (Failure::Machine(Kind::Retry), 1),
            (Failure::Machine(Kind::Invalid), 1),
            (Failure::Machine(Kind::Missing), 4),
            (Failure::Machine(Kind::Corrupt), 1),
            (Failure::Machine(Kind::Unsupported), 1),
            (Failure::Machine(Kind::Fenced), 6),
            (Failure::Machine(Kind::Full), 8),
            (Failure::Machine(Kind::Denied), 5),
            (Failure::Machine(Kind::Bug), 1),
        ] {
            assert_eq!(failure.code().number(), code, "{failure:?}");
        }
    }

    #[test]
    fn no_two_codes_share_a_number() {
        let numbers: std::collections::BTreeSet<u8> = Code::ALL.iter().map(|code| code.number()).collect();
        assert_eq!(numbers.len(), Code::ALL.len());
    }

    #[test]
    fn every_failures_word_is_listed_once() {
        let mut words: Vec<&str> = Kind::ALL.iter().map(|kind| Failure::Vault(*kind).word()).collect();
        words.extend([Failure::Usage, Failure::Interrupted, Failure::Damage].map(Failure::word));
        words.sort_unstable();
        words.dedup();
        let mut listed = Failure::WORDS;
        listed.sort_unstable();
        assert_eq!(words, listed);
    }
}
