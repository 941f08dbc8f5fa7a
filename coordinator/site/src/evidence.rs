//! What a site has observed about a plan: the findings of its hosts, and the reports of the other site.
//!
//! This is a row of its own, because the layout of [`crate::Site`] is released.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_vocabulary::ids::ItemId;

use crate::{Preflight, PrimaryReport, StandbyReport};

/// How long a standby's report counts, in milliseconds. It writes one every five minutes, and the primary reads as often.
const REPORT_LIFETIME: i64 = 20 * 60 * 1000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteEvidence {
    /// For each VM that its host at the primary has checked: why its last point would fail.
    pub obstacles: BTreeMap<ItemId, Vec<String>>,
    /// For each VM that a host here has checked or started.
    pub starts: BTreeMap<ItemId, StartFindings>,
    /// The VMs that are off or deleted at the primary.
    pub off_since: BTreeMap<ItemId, Time>,
    /// At a standby: the primary's preflight.
    pub primary: Option<Preflight>,
    /// At a primary: the newest report of the standby.
    pub standby: Option<ReceivedReport>,
    /// The pairings with a deadline that no report has confirmed, by key slot.
    pub pairings: BTreeMap<String, Pairing>,
    /// The nonce of a failover, and its flags.
    pub flags: Option<(u64, FailoverFlags)>,
    /// ◆ While a halted planned move goes back: the VMs that have not run here, and that no job will start.
    pub withdrawn: BTreeSet<ItemId>,
    /// Meanwhile: the first step of the plan that this move has not done.
    pub pending_from: Option<usize>,
    /// The names of the VMs that the last failover to this site did not move.
    pub left_behind: BTreeSet<String>,
}

/// The options of a failover that the released layout of [`crate::RunOptions`] lacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverFlags {
    /// The VMs that were off start, too.
    pub starts_all: bool,
    /// Each consistency group starts from its last common instant, however old that is.
    pub uses_common_instant: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartFindings {
    pub host: String,
    /// The devices that the VM lacks there.
    pub lacks: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedReport {
    pub object: String,
    pub report: StandbyReport,
    /// When it was written or first read, whichever is earlier. So a fast clock at the standby cannot keep it fresh.
    pub at: Time,
    /// A person says that its standby no longer exists.
    pub is_forgotten: bool,
}

impl ReceivedReport {
    pub fn is_stale(&self, now: Time) -> bool {
        now.since(self.at) > REPORT_LIFETIME
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pairing {
    ConfirmBy(Time),
    /// The deadline has passed, and the key slot is gone.
    Expired,
}

/// New variants come last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteObservation {
    Obstacles(BTreeMap<ItemId, Vec<String>>),
    Starts(BTreeMap<ItemId, StartFindings>),
    /// All VMs that are off or deleted here.
    Off(BTreeMap<ItemId, Time>),
    /// `None`: the primary runs a released version.
    Primary(Option<PrimaryReport>),
    Standby {
        object: String,
        slot: String,
        report: StandbyReport,
    },
    /// A key slot was exported, with or without a deadline, or has expired.
    Pairing(String, Option<Pairing>),
    Flags(u64, FailoverFlags),
}

impl SiteEvidence {
    /// The standby's newest report. `None` for a plan whose standby does not report.
    pub fn report(&self) -> Option<&ReceivedReport> {
        self.standby.as_ref().filter(|received| !received.is_forgotten)
    }

    /// The key slots that await their confirmation, with their deadlines.
    pub fn deadlines(&self) -> impl Iterator<Item = (&str, Time)> {
        self.pairings.iter().filter_map(|(slot, pairing)| match pairing {
            Pairing::ConfirmBy(deadline) => Some((slot.as_str(), *deadline)),
            Pairing::Expired => None,
        })
    }

    /// The flags of the failover with this nonce.
    pub fn flags_of(&self, nonce: u64) -> FailoverFlags {
        self.flags.filter(|(of, _)| *of == nonce).unwrap_or_default().1
    }

    /// Whether a report has missed the deadline of its key slot. Its standby loses that slot, so the report shows no readiness.
    fn is_late(&self, slot: &str, written: Time) -> bool {
        match self.pairings.get(slot) {
            None => false,
            Some(Pairing::ConfirmBy(deadline)) => written > *deadline,
            Some(Pairing::Expired) => true,
        }
    }

    pub fn note(&mut self, observation: &SiteObservation, now: Time) {
        match observation.clone() {
            SiteObservation::Obstacles(found) => self.obstacles.extend(found),
            SiteObservation::Starts(found) => self.starts.extend(found),
            SiteObservation::Off(off) => self.off_since = off,
            SiteObservation::Primary(report) => {
                self.primary = report.as_ref().map(|report| report.preflight.clone());
                self.off_since = report.unwrap_or_default().off_since;
            }
            SiteObservation::Standby { object, .. }
                if self.standby.as_ref().is_some_and(|known| known.object == object) => {}
            SiteObservation::Standby { slot, report, .. } if self.is_late(&slot, report.written.min(now)) => {}
            SiteObservation::Standby { object, slot, report } => {
                self.pairings
                    .retain(|name, pairing| *name != slot && *pairing != Pairing::Expired);
                self.standby = Some(ReceivedReport {
                    object,
                    at: report.written.min(now),
                    report,
                    is_forgotten: false,
                });
            }
            SiteObservation::Pairing(slot, pairing) => {
                self.pairings.remove(&slot);
                self.pairings.extend(pairing.map(|pairing| (slot, pairing)));
            }
            SiteObservation::Flags(nonce, flags) => self.flags = Some((nonce, flags)),
        }
    }

    /// Lets the standby's report age again, when the cluster's clock is set back.
    pub fn turn_back(&mut self, to: Time) {
        if let Some(received) = &mut self.standby {
            received.at = received.at.min(to);
        }
    }

    /// Drops what only a primary needs. ◆ That includes deadlines, because the new primary may open the vault with such a slot.
    pub fn become_standby(&mut self) {
        self.obstacles.clear();
        self.pairings.clear();
        self.left_behind.clear();
    }
}
