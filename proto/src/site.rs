//! What workers and coordinators share about site recovery.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::lineage::Lineage;

use crate::v1;

/// The argument of a start whose replica is on a volume that another host has. Earlier versions ignore it.
#[doc(hidden)]
pub const WITHOUT_REPLICA: &str = "without replica";

/// What a job of a recovery plan does. `SiteOperation` adds its parameters. The order is part of the log's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SiteTask {
    /// Reads the claims and the plan from the stores. A standby also adopts new points.
    Read,
    /// Claims the vault.
    Claim,
    /// Checks whether a host of the standby can start its VMs.
    Inspect,
    /// Replaces libvirt's autostart at the primary site.
    Autostart,
    /// Updates warm replicas, or adopts images.
    Replicate,
    /// Forgets warm replicas.
    Discard,
    /// Starts one VM from its replica or from the store. It ends when the disks are complete.
    Start,
    /// Defines one VM with the disks that it had here.
    Restart,
    /// Waits until VMs run and pass their checks.
    Check,
    /// Runs a hook.
    Hook,
    /// Shuts guests down.
    Stop,
    /// Undefines stopped VMs, and compares their disks with the last points.
    Retire,
    /// Undefines and stops the VMs of an earlier term.
    Fence,
    /// Backs up a fenced VM's disks as a held point.
    Save,
    /// Writes the catalogue, without waiting for a permit.
    Record,
    /// Writes the standby's report into its store.
    Report,
    /// Takes back the starts of a halted failover whose VMs have never run.
    Withdraw,
}

impl SiteTask {
    const WORDS: [(Self, &str); 17] = [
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
        (Self::Report, "report"),
        (Self::Withdraw, "withdraw"),
    ];

    /// The task's name in messages.
    #[must_use]
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize].1
    }

    #[doc(hidden)]
    #[deprecated(note = "the meaning of `force` depends on the task")]
    #[must_use]
    pub fn is_repeated(self, force: bool) -> bool {
        SiteOperation::decode(self, force, &[]).is_repeated()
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

/// A task with its parameters. Rows and messages carry those as a flag `force` and a list `arguments`, which only this type reads and writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum SiteOperation {
    Read,
    Claim {
        /// Also above a claim that this site does not know.
        above_rival: bool,
    },
    Inspect {
        /// The checks and hooks that the host would have to run.
        checks: Vec<String>,
    },
    Autostart {
        /// Starts the VMs although the other site's store is silent.
        despite_silence: bool,
    },
    Replicate {
        /// The paths of existing images that become the replica.
        adopt: Vec<String>,
    },
    Discard {
        delete_images: bool,
    },
    Start {
        power_on: bool,
    },
    Restart {
        power_on: bool,
    },
    Check {
        checks: Vec<String>,
    },
    /// Asks the guests for their addresses, and waits for nothing.
    ReadAddresses,
    /// Fails if an I/O error has paused a VM. Earlier versions take it for [`Self::ReadAddresses`].
    CheckErrors,
    Hook {
        name: String,
        arguments: Vec<String>,
        /// The hook may run twice.
        is_repeatable: bool,
    },
    Stop,
    /// Undefines stopped VMs, and compares their disks with the last points.
    Retire,
    /// Stops and undefines the VMs, and compares nothing.
    Evict,
    Fence {
        /// ◆ VMs that may be the live ones, and stay as they are.
        spare: Vec<ItemId>,
        also_running: bool,
    },
    Save,
    Record,
    Report {
        content: String,
    },
    Withdraw,
}

impl SiteOperation {
    pub fn decode(task: SiteTask, force: bool, arguments: &[String]) -> Self {
        let list = arguments.to_vec();
        match task {
            SiteTask::Read => Self::Read,
            SiteTask::Claim => Self::Claim { above_rival: force },
            SiteTask::Inspect => Self::Inspect { checks: list },
            SiteTask::Autostart => Self::Autostart { despite_silence: force },
            SiteTask::Replicate => Self::Replicate { adopt: list },
            SiteTask::Discard => Self::Discard { delete_images: force },
            SiteTask::Start => Self::Start { power_on: force },
            SiteTask::Restart => Self::Restart { power_on: force },
            SiteTask::Check if force && list.is_empty() => Self::ReadAddresses,
            SiteTask::Check if force => Self::CheckErrors,
            SiteTask::Check => Self::Check { checks: list },
            SiteTask::Hook => Self::Hook {
                name: arguments.first().cloned().unwrap_or_default(),
                arguments: list.into_iter().skip(1).collect(),
                is_repeatable: force,
            },
            SiteTask::Stop => Self::Stop,
            SiteTask::Retire if force => Self::Evict,
            SiteTask::Retire => Self::Retire,
            SiteTask::Fence => Self::Fence {
                spare: arguments.iter().filter_map(|item| item.parse().ok()).collect(),
                also_running: force,
            },
            SiteTask::Save => Self::Save,
            SiteTask::Record => Self::Record,
            SiteTask::Report => Self::Report { content: list.concat() },
            SiteTask::Withdraw => Self::Withdraw,
        }
    }

    /// Returns the task, `force` and `arguments`.
    pub fn encode(self) -> (SiteTask, bool, Vec<String>) {
        let none = Vec::new();
        match self {
            Self::Read => (SiteTask::Read, false, none),
            Self::Claim { above_rival } => (SiteTask::Claim, above_rival, none),
            Self::Inspect { checks } => (SiteTask::Inspect, false, checks),
            Self::Autostart { despite_silence } => (SiteTask::Autostart, despite_silence, none),
            Self::Replicate { adopt } => (SiteTask::Replicate, false, adopt),
            Self::Discard { delete_images } => (SiteTask::Discard, delete_images, none),
            Self::Start { power_on } => (SiteTask::Start, power_on, none),
            Self::Restart { power_on } => (SiteTask::Restart, power_on, none),
            Self::Check { checks } => (SiteTask::Check, false, checks),
            Self::ReadAddresses => (SiteTask::Check, true, none),
            Self::CheckErrors => (SiteTask::Check, true, vec![String::from("errors")]),
            Self::Hook {
                name,
                arguments,
                is_repeatable,
            } => (SiteTask::Hook, is_repeatable, [vec![name], arguments].concat()),
            Self::Stop => (SiteTask::Stop, false, none),
            Self::Retire => (SiteTask::Retire, false, none),
            Self::Evict => (SiteTask::Retire, true, none),
            Self::Fence { spare, also_running } => (
                SiteTask::Fence,
                also_running,
                spare.iter().map(ItemId::to_string).collect(),
            ),
            Self::Save => (SiteTask::Save, false, none),
            Self::Record => (SiteTask::Record, false, none),
            Self::Report { content } => (SiteTask::Report, false, vec![content]),
            Self::Withdraw => (SiteTask::Withdraw, false, none),
        }
    }

    /// Whether a repeated step runs this again after its success, because the result may be out of date.
    pub fn is_repeated(&self) -> bool {
        matches!(
            self,
            Self::Read | Self::Record | Self::ReadAddresses | Self::CheckErrors
        )
    }
}

impl v1::SiteWork {
    /// The parameters of this message, as those of `task`.
    #[doc(hidden)]
    pub fn operation(&self, task: SiteTask) -> SiteOperation {
        SiteOperation::decode(task, self.force, &self.arguments)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_have_the_flags_and_arguments_of_released_versions() {
        let (item, word) = (ItemId([7; 16]), String::from);
        let hook = SiteOperation::Hook {
            name: word("dns"),
            arguments: vec![word("failover")],
            is_repeatable: false,
        };
        let fence = SiteOperation::Fence {
            spare: vec![item],
            also_running: true,
        };
        for (operation, released) in [
            (hook, (SiteTask::Hook, false, vec![word("dns"), word("failover")])),
            (fence, (SiteTask::Fence, true, vec![item.to_string()])),
            (SiteOperation::ReadAddresses, (SiteTask::Check, true, vec![])),
            (SiteOperation::Evict, (SiteTask::Retire, true, vec![])),
            (SiteOperation::Start { power_on: true }, (SiteTask::Start, true, vec![])),
        ] {
            assert_eq!(SiteOperation::decode(released.0, released.1, &released.2), operation);
            assert_eq!(operation.encode(), released);
        }
    }

    #[test]
    fn every_operation_is_decoded_as_it_was_encoded() {
        for (task, _) in SiteTask::WORDS {
            for force in [false, true] {
                let operation = SiteOperation::decode(task, force, &[ItemId([7; 16]).to_string()]);
                let (encoded, force, arguments) = operation.clone().encode();
                assert_eq!(
                    (encoded, SiteOperation::decode(encoded, force, &arguments)),
                    (task, operation)
                );
            }
        }
    }
}
