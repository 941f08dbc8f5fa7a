//! The codec for facts that released logs, catalogues and peers carry as English. No other module reads our own sentences.
//!
//! Stored rows cannot gain a field, and older peers send no typed value. So these texts are part of the format, and **never change**.
//! Every other message may be reworded freely.

use std::fmt;

use tresor_vocabulary::human::{CLEAN_HOLD, MISSING_SECRET};
use tresor_vocabulary::ids::{PointId, VaultId};
use tresor_vocabulary::values::{AuditAction, FailureCause};

use crate::site::UNCONFIRMED;
use crate::v1;

pub const FAILOVER_HOLD: &str = "a failover started from it";
pub const BRANCH_HOLD: &str = "branch point: it has writes that a failover left behind";
const BRANCH_PREFIX: &str = "branch point:";
const SAVED_PREFIX: &str = "saved from a returning store";
/// The stage of an instant recovery whose VM has crashed, or was stopped.
pub const VM_DOWN: &str = "serving, but the VM does not run";
/// The suffix of a restore's format for `--decrypt`.
pub const DECRYPT: &str = "+decrypt";
/// The next suffix of a restore's format, for `--allow-damage`.
const ALLOW_DAMAGE: &str = "+damage";
/// The last suffix, for `--allow-backing`.
const ALLOW_BACKING: &str = "+backing";
/// Marks a libvirt pool among the directories of a plan's storage mappings.
const POOL: &str = "pool:";
const SHAREABLE: &str = " (shareable)";
const EVICTED: &str = "the store was full, so chunks may stay in packs of other points: ";
const LONG_RUN: &str = "In the long run";

/// Why a point is held. A row stores only the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold<'t> {
    /// A person's reason.
    Person(&'t str),
    /// A failover started from the point. Its commit releases the hold.
    Failover,
    /// The point has writes that a failover left behind.
    Branch,
    /// The point is the last one before a suspect change.
    LastClean,
}

impl<'t> Hold<'t> {
    pub fn of(text: &'t str) -> Self {
        match text {
            FAILOVER_HOLD => Self::Failover,
            CLEAN_HOLD => Self::LastClean,
            _ if text.starts_with(BRANCH_PREFIX) || text.starts_with(SAVED_PREFIX) => Self::Branch,
            reason => Self::Person(reason),
        }
    }

    pub fn text(self) -> &'t str {
        match self {
            Self::Person(reason) => reason,
            Self::Failover => FAILOVER_HOLD,
            Self::Branch => BRANCH_HOLD,
            Self::LastClean => CLEAN_HOLD,
        }
    }

    /// The text of a branch point that was saved from a returning store, under a new id.
    pub fn saved_from(point: PointId) -> String {
        format!("{SAVED_PREFIX}; was point {point}")
    }
}

/// The phrase that marks a cause in a failure's message.
fn mark(cause: FailureCause) -> &'static str {
    match cause {
        FailureCause::NeedsApproval => "needs an approval. Repeat",
        FailureCause::WrongKey => "does not open vault",
        FailureCause::Unconfirmed => UNCONFIRMED,
        FailureCause::VaultUnreadable => "a worker could not read the vault",
    }
}

/// The cause of an older coordinator's refusal.
pub fn refusal_cause(message: &str) -> Option<FailureCause> {
    cause_in(message).filter(|cause| *cause == FailureCause::NeedsApproval)
}

/// Whether an older coordinator has refused the caller as an approver. It sends no hint for that.
pub fn refuses_approver(message: &str) -> bool {
    message.contains("approve")
}

/// The cause that a stored failure has.
pub fn cause_in(message: &str) -> Option<FailureCause> {
    FailureCause::ALL
        .into_iter()
        .find(|cause| message.contains(mark(*cause)))
}

/// Makes a failure's message carry its cause, whatever its wording is.
pub fn with_cause(message: String, cause: FailureCause) -> String {
    match cause_in(&message) == Some(cause) {
        true => message,
        false => format!("{}: {message}", mark(cause)),
    }
}

/// The object of a `note` entry in the audit trail. It starts with the real action.
pub fn note_object(action: &str, object: &str) -> String {
    format!("{action}: {object}")
}

/// What an entry of the audit trail says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuditFacts<'t> {
    /// The word of the action; for a note, that of the noted action.
    pub word: &'t str,
    pub object: &'t str,
    /// False if the change was refused.
    pub is_done: bool,
}

impl<'t> AuditFacts<'t> {
    pub fn of(action: &'t str, object: &'t str, outcome: &str) -> Self {
        let is_note = AuditAction::of(action) == Some(AuditAction::Note);
        let (word, object) = object.split_once(": ").filter(|_| is_note).unwrap_or((action, object));
        Self {
            word,
            object,
            is_done: outcome.starts_with("done"),
        }
    }

    /// `None` for an action of a later version.
    pub fn action(&self) -> Option<AuditAction> {
        AuditAction::of(self.word)
    }

    /// The vault of an object that names one by its id.
    pub fn vault_id(&self) -> Option<VaultId> {
        self.object.strip_prefix("vault ")?.parse().ok()
    }
}

impl<'t> From<&'t v1::AuditEntry> for AuditFacts<'t> {
    fn from(entry: &'t v1::AuditEntry) -> Self {
        Self::of(&entry.action, &entry.object, &entry.outcome)
    }
}

/// The image format of a restore, and the options that the log keeps with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreFormat<'t> {
    pub name: &'t str,
    pub decrypts: bool,
    pub allows_damage: bool,
}

impl<'t> RestoreFormat<'t> {
    pub fn of(text: &'t str) -> Self {
        let text = text.strip_suffix(ALLOW_BACKING).unwrap_or(text);
        let rest = text.strip_suffix(ALLOW_DAMAGE);
        let text = rest.unwrap_or(text);
        let name = text.strip_suffix(DECRYPT);
        Self {
            name: name.unwrap_or(text),
            decrypts: name.is_some(),
            allows_damage: rest.is_some(),
        }
    }
}

impl fmt::Display for RestoreFormat<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, if self.decrypts { DECRYPT } else { "" })?;
        f.write_str(if self.allows_damage { ALLOW_DAMAGE } else { "" })
    }
}

/// Adds `--allow-backing` to the text of a [`RestoreFormat`].
pub fn with_backing(format: &str) -> String {
    format!("{format}{ALLOW_BACKING}")
}

pub fn allows_backing(format: &str) -> bool {
    format.ends_with(ALLOW_BACKING)
}

/// One side of a plan's storage mapping. A plan stores only the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoragePlace<'t> {
    Directory(&'t str),
    /// The name of a libvirt pool.
    Pool(&'t str),
}

impl<'t> StoragePlace<'t> {
    pub fn of(text: &'t str) -> Self {
        text.strip_prefix(POOL).map_or(Self::Directory(text), Self::Pool)
    }

    pub fn text(self) -> String {
        match self {
            Self::Directory(path) => path.to_owned(),
            Self::Pool(name) => format!("{POOL}{name}"),
        }
    }
}

/// The name of a replica's volume that other hosts could see, among the paths of that replica.
pub fn as_shareable(volume: &str) -> String {
    format!("{volume}{SHAREABLE}")
}

/// The volumes that [`as_shareable`] has marked among the paths of a replica.
pub fn shareable_volumes(paths: &str) -> impl Iterator<Item = &str> {
    paths.split(", ").filter_map(|name| name.strip_suffix(SHAREABLE))
}

/// The name under which a plan stores a network with a port group. libvirt allows no slash in the name of a network.
pub fn with_portgroup(network: &str, portgroup: &str) -> String {
    format!("{network}/{portgroup}")
}

/// Splits that name. The port group is empty if it has none.
pub fn network_and_portgroup(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, ""))
}

/// The owner and cause of the first secret that a point's notes list as missing.
pub fn missing_secret(notes: &str) -> Option<&str> {
    notes.lines().find_map(|line| line.strip_prefix(MISSING_SECRET))
}

/// The audit text of a purge request with the caveat about an eviction. `None` if it has the caveat already.
pub fn with_eviction_caveat(what: &str) -> Option<String> {
    (!what.starts_with(EVICTED)).then(|| format!("{EVICTED}{what}"))
}

/// The sentence of a policy's preview that gives the number of points.
pub fn points_held_sentence(count: impl fmt::Display) -> String {
    format!("{LONG_RUN} an item has at most {count} points.")
}

/// Whether the coordinator has put that sentence into a preview. It does so only if it has simulated the retention.
pub fn states_points_held(sentences: &[String]) -> bool {
    sentences.iter().any(|sentence| sentence.starts_with(LONG_RUN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holds_of_released_versions_keep_their_meaning() {
        for (text, hold) in [
            ("a failover started from it", Hold::Failover),
            ("branch point: it has writes that a failover left behind", Hold::Branch),
            ("the last clean point before a suspect change", Hold::LastClean),
            (
                "a failover started from it, says Ann",
                Hold::Person("a failover started from it, says Ann"),
            ),
        ] {
            assert_eq!((Hold::of(text), hold.text()), (hold, text));
        }
        assert_eq!(Hold::of(&Hold::saved_from(PointId([7; 16]))), Hold::Branch);
    }

    #[test]
    fn a_cause_survives_any_wording_and_released_messages_stay_as_they_are() {
        for cause in FailureCause::ALL {
            assert_eq!(cause_in(&with_cause(String::from("other words"), cause)), Some(cause));
        }
        let released = "the key file does not open vault main";
        assert_eq!(with_cause(released.to_owned(), FailureCause::WrongKey), released);
        assert_eq!(cause_in("the store does not answer"), None);
    }

    #[test]
    fn only_a_note_has_its_action_in_its_object() {
        let note = AuditFacts::of("note", "export key: vault main", "done");
        assert_eq!(
            (note.action(), note.object, note.is_done),
            (Some(AuditAction::ExportKey), "vault main", true)
        );
        let hold = AuditFacts::of("hold point", "point 1: audit", "refused: denied");
        assert_eq!(
            (hold.action(), hold.object, hold.is_done),
            (Some(AuditAction::HoldPoint), "point 1: audit", false)
        );
    }

    #[test]
    fn a_restore_format_is_read_as_it_was_written() {
        for text in ["", "raw", "+decrypt", "qcow2+decrypt", "+damage", "raw+decrypt+damage"] {
            assert_eq!(RestoreFormat::of(text).to_string(), text);
        }
        assert_eq!(
            RestoreFormat::of("qcow2+decrypt"),
            RestoreFormat {
                name: "qcow2",
                decrypts: true,
                allows_damage: false
            }
        );
    }
}
