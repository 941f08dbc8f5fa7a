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
    /// The nonce of a failover that also starts the VMs that were off.
    pub starts_all: Option<u64>,
    /// ◆ While a halted planned move goes back: the VMs that have not run here, and that no job will start.
    pub withdrawn: BTreeSet<ItemId>,
    /// Meanwhile: the first step of the plan that this move has not done.
    pub pending_from: Option<usize>,
    /// The names of the VMs that the last failover to this site did not move.
    pub left_behind: BTreeSet<String>,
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
    StartsAll(u64),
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
            SiteObservation::StartsAll(nonce) => self.starts_all = Some(nonce),
        }
    }

    /// Drops what only a primary needs. ◆ That includes deadlines, because the new primary may open the vault with such a slot.
    pub fn become_standby(&mut self) {
        self.obstacles.clear();
        self.pairings.clear();
        self.left_behind.clear();
    }
}
