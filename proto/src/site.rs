//! What workers and coordinators share about site recovery.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::lineage::Lineage;

use crate::v1;

/// What a job of a recovery plan does. The order is part of the log's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SiteTask {
    /// Reads the claims and the plan from the stores. A standby also adopts new points.
    Read,
    /// Claims the vault. `force`: also above a rival.
    Claim,
    /// Checks whether a host of the standby can start its VMs.
    Inspect,
    /// Replaces libvirt's autostart at the primary site. `force`: start although the other store is silent.
    Autostart,
    /// Updates warm replicas, or adopts the images in the arguments.
    Replicate,
    /// Forgets warm replicas. `force`: also deletes their images.
    Discard,
    /// Starts one VM from its replica or from the store. It ends when the disks are complete. Without `force`, the VM stays off.
    Start,
    /// Defines one VM with the disks that it had here. `force`: also starts it.
    Restart,
    /// Waits until VMs run and pass their checks. `force`: only asks for their addresses.
    Check,
    /// Runs a hook. `force`: it may run twice.
    Hook,
    /// Shuts guests down.
    Stop,
    /// Undefines stopped VMs, and compares their disks with the last points. `force`: stops them, and compares nothing.
    Retire,
    /// Undefines and stops the VMs of an earlier term. `force`: also running ones.
    Fence,
    /// Backs up a fenced VM's disks as a held point.
    Save,
    /// Writes the catalogue, without waiting for a permit.
    Record,
}

impl SiteTask {
    const WORDS: [(Self, &str); 15] = [
        (Self::Read, "read"),
        (Self::Claim, "claim"),
        (Self::Inspect, "inspect"),
        (Self::Autostart, "autostart"),
        (Self::Replicate, "replicate"),
        (Self::Discard, "discard"),
        (Self::Start, "start"),
        (Self::Restart, "restart"),
        (Self::Check, "check"),
        (Self::Hook, "hook"),
        (Self::Stop, "stop"),
        (Self::Retire, "retire"),
        (Self::Fence, "fence"),
        (Self::Save, "save"),
        (Self::Record, "record"),
    ];

    /// The task's name in messages.
    #[must_use]
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize].1
    }

    /// Whether a repeated step runs this task again after its success, because the result may be out of date.
    #[must_use]
    pub fn is_repeated(self, force: bool) -> bool {
        matches!(self, Self::Read | Self::Record) || self == Self::Check && force
    }

    /// Parses [`Self::word`].
    #[must_use]
    pub fn of(word: &str) -> Option<Self> {
        Self::WORDS
            .iter()
            .find(|(_, known)| *known == word)
            .map(|(task, _)| *task)
    }
}

impl From<v1::Lineage> for Lineage {
    fn from(message: v1::Lineage) -> Self {
        Self {
            term: message.term,
            moment: message.moment,
            is_short: message.short,
        }
    }
}

/// Leaves the message out for a point that has no lineage.
#[must_use]
pub fn lineage_message(lineage: Lineage) -> Option<v1::Lineage> {
    (lineage != Lineage::default()).then_some(v1::Lineage {
        term: lineage.term,
        moment: lineage.moment,
        short: lineage.is_short,
    })
}

/// The failure of a start that a person must confirm. The leader halts the run when it sees this, so the text never changes.
pub const UNCONFIRMED: &str =
    "the worker restarted, or the step timed out; continue if the other site does not run the VM";
