//! Repeats a guest's checks until all have passed once.

use std::time::Duration;

use tresor_proto::drill::Check;
use tresor_proto::v1;
use tresor_vocabulary::ids::MachineId;

use crate::DrillError;
use crate::host::DrillHost;
use crate::lab::member::Member;

/// The pause between rounds, which adds to the measured time to recover.
const PAUSE: Duration = Duration::from_millis(500);

/// Each check, with the reason why it has not passed yet.
pub(crate) struct Checks(pub(crate) Vec<(Check, Option<String>)>);

impl Checks {
    pub(crate) fn new(checks: &[Check]) -> Self {
        Self(
            checks
                .iter()
                .map(|check| (check.clone(), Some(format!("{check} gave no answer"))))
                .collect(),
        )
    }

    pub(crate) fn failures(&self) -> String {
        self.0
            .iter()
            .filter_map(|(_, why)| why.as_deref())
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// Runs until all checks have passed. Cancel safe, but `lab` must get no more requests afterwards.
    pub(crate) async fn run(
        &mut self,
        host: &dyn DrillHost,
        machine: MachineId,
        lab: &Member,
    ) -> Result<(), DrillError> {
        loop {
            let addresses = host.addresses(machine).await;
            for (check, why) in self.0.iter_mut().filter(|(_, why)| why.is_some()) {
                *why = match check {
                    Check::Agent => addresses
                        .is_none()
                        .then(|| String::from("the guest agent does not answer")),
                    Check::Port(..) | Check::Hook(_) => {
                        lab.check(v1::LabCheck {
                            check: check.to_string(),
                            addresses: addresses.clone().unwrap_or_default(),
                            ..Default::default()
                        })
                        .await?
                    }
                };
                if why.is_none() {
                    tracing::info!(%check, "a check has passed");
                }
            }
            if self.0.iter().all(|(_, why)| why.is_none()) {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
