//! The reports whose loss harms no job: the logs of attempts, and the traffic of stores.

use std::sync::Arc;

use super::Agent;
use crate::agent::calls;
use crate::agent::port::LeaseId;

/// Maximum number of reports in flight. Further logs are dropped.
const LOGS_MAX: usize = 64;

impl Agent {
    /// Sends the log of an ended attempt in the background. This is best effort, with a short timeout.
    pub(super) fn report_log(&mut self, id: LeaseId, log: Vec<u8>) {
        if self.logs.len() >= LOGS_MAX {
            tracing::debug!(lease = %id, "dropped the log of an attempt, because too many wait");
            return;
        }
        let coordinator = Arc::clone(&self.coordinator);
        self.logs.spawn(calls::send_log(coordinator, id, log));
    }

    /// Answers a look for the log of a running attempt, in the background.
    pub(super) fn report_running_log(&mut self, look: &tresor_proto::v1::Look) {
        let asked = look.log_of.unwrap_or_default();
        let mut attempts = self.running.iter();
        let running = attempts.find(|(id, _)| (id.job.0, id.epoch.0) == (asked.job, asked.epoch));
        let log = running.and_then(|(_, running)| running.activity.log.pack("", Vec::new()));
        let (coordinator, life, id) = (Arc::clone(&self.coordinator), self.life, look.id);
        self.logs.spawn(async move {
            if let Err(error) = coordinator.report_running_log(life, id, log.unwrap_or_default()).await {
                tracing::debug!(%error, "could not report the log of a running attempt");
            }
        });
    }

    /// Sends the traffic since the last report in the background. A lost report is not repeated.
    pub(super) fn report_traffic(&mut self) {
        if self.logs.len() >= LOGS_MAX {
            return;
        }
        let (coordinator, traffic) = (Arc::clone(&self.coordinator), self.vaults.traffic.take());
        if !traffic.is_empty() {
            self.logs.spawn(async move {
                if let Err(error) = coordinator.report_traffic(traffic).await {
                    tracing::debug!(%error, "could not report the traffic of the stores");
                }
            });
        }
    }
}
