//! Tracks the expiry time of each worker's newest certificate.
//!
//! A worker may renew an expired certificate, because a host can be off for longer than a certificate lasts. An old copy of its disk
//! must not be able to do so. So the log records the expiry of the newest certificate that each worker has *used*. An unused
//! certificate does not count: the renewal response may have been lost, and then the worker has only the previous one.
//!
//! The leader decides which one is newer, and proposes the entry (`leader::certificates::used_certificates`). This module only stores it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_batch;
use tresor_vocabulary::ids::WorkerId;

use super::State;

/// How long a node's certificate is valid. So a stolen disk is useful for at most a month, even if nobody asks the log. A node that
/// was off during a holiday comes back by itself. With renewal at a third left, a cluster of a thousand nodes has 50 renewals a day.
pub const NODE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// The newest certificate that a worker used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewestCertificate {
    /// The expiry time, Unix seconds.
    pub ends: i64,
}

impl State {
    /// The expiry of the newest certificate that a worker used, Unix seconds; `None` if it has used only its first.
    pub fn newest_certificate(&self, worker: WorkerId) -> Option<i64> {
        self.certificates.get(&worker).map(|newest| newest.ends)
    }

    pub(super) fn note_certificates(&mut self, used: &[(WorkerId, i64)]) -> Result<Reply, Refusal> {
        check_batch("used", used)?;
        let mut noted = 0;
        for (worker, ends) in used {
            // The worker may have been removed since the leader proposed this.
            if self.present_worker(*worker).is_ok() {
                self.certificates.insert(*worker, NewestCertificate { ends: *ends });
                noted += 1;
            }
        }
        Ok(Reply::Changed(noted))
    }

    pub(super) fn check_certificates(&self) -> Result<(), String> {
        let mut noted = self.certificates.iter();
        match noted.find(|(worker, _)| self.present_worker(**worker).is_err()) {
            Some((worker, _)) => Err(format!("a certificate is noted of worker {worker}, which is gone")),
            None => Ok(()),
        }
    }
}
