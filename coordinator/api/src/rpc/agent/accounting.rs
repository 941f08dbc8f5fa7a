//! Compares what a takeover has found with the former owner's catalogue.

use std::collections::BTreeMap;

use tresor_coordinator_state::State;
use tresor_coordinator_state::accounting::{MISSING_MAX, MissingPoint, Unaccounted};
use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::observations::Observation;
use tresor_coordinator_state::protections::Carried;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::texts::{BATCH_MAX, cleaned};
use tresor_coordinator_view::catalogue;
use tresor_proto::stored_texts::Hold;
use tresor_proto::v1;
use tresor_vocabulary::ids::{PointId, VaultId, WorkerId};

use super::{AgentService, fenced, report_parsing};
use crate::rpc::refused::Answer;

impl AgentService {
    pub(super) async fn account(&self, worker: WorkerId, vault: VaultId, report: &v1::Accounting) -> Answer<()> {
        let former = catalogue::decode(&report.former_state)
            .ok()
            .and_then(|rows| rows.state().ok());
        let mut undeleted = report_parsing::points("undeleted", &report.undeleted)?;
        let news = self.services.look(|state| {
            if !is_claiming(state, worker, vault) {
                return Err(fenced(String::from("this worker does not claim the vault")));
            }
            // ◆ The catalogue overrules an older cluster backup. Otherwise an undeleted point would be purged.
            let is_newer = state
                .recovered_from()
                .is_some_and(|index| index < report.catalogue_index);
            let is_ours = |point: &PointId| {
                state
                    .points()
                    .get(point)
                    .and_then(|row| state.items().get(&row.item))
                    .is_some_and(|item| item.spec.vault == vault)
            };
            undeleted.retain(|point| {
                is_newer && is_ours(point) && former.as_ref().is_none_or(|former| former.points().contains(point))
            });
            let found = unaccounted(state, vault, report, former.as_ref());
            Ok((found != state.unaccounted(vault).cloned().unwrap_or_default()).then_some(found))
        });
        let handle = &self.services.handle;
        if let Some(found) = news.await? {
            let command = Command::Observe(Observation::Unaccounted(vault, Tagged(found)));
            handle.change(Actor::Cluster, None, command).await?;
        }
        let dates = former.map(|former| handle.read(|state| state.dates_by_catalogue(vault, &former)));
        for points in dates.unwrap_or_default().chunks(BATCH_MAX) {
            let points = points.to_vec();
            handle
                .change(Actor::Cluster, None, Command::DatePoints { points })
                .await?;
        }
        for point in undeleted {
            // The audit trail omits the cluster's automatic actions, but not those of a coordinator.
            handle
                .change_if_due(Actor::Member(handle.me()), Command::ShowPoint { point })
                .await?;
        }
        Ok(())
    }
}

fn is_claiming(state: &State, worker: WorkerId, vault: VaultId) -> bool {
    let mut jobs = state.open_jobs().filter_map(|id| state.jobs().get(&id));
    jobs.any(|job| {
        job.spec.vault == vault
            && matches!(job.spec.work, Work::Claim | Work::Site(_))
            && job.running().is_some_and(|attempt| attempt.worker == worker)
    })
}

/// `former` has the rows of the catalogue.
fn unaccounted(state: &State, vault: VaultId, report: &v1::Accounting, former: Option<&State>) -> Unaccounted {
    let mut missing: BTreeMap<PointId, MissingPoint> = BTreeMap::new();
    let mut expect = |point: PointId, reason: &str| {
        // The site that made a failover releases its hold with the commit.
        let held = Some(cleaned(reason)).filter(|reason| !reason.is_empty() && Hold::of(reason) != Hold::Failover);
        missing.insert(
            point,
            MissingPoint {
                point,
                held,
                protections: Vec::new(),
            },
        );
    };
    match former {
        // The rows are newer than the pack list, which also names points that were given up since.
        Some(former) => {
            for (point, row) in former
                .points()
                .iter()
                .filter(|(_, row)| row.hidden.is_none() || row.held.is_some())
            {
                expect(*point, row.held.as_deref().unwrap_or_default());
            }
        }
        None => {
            for named in &report.missing {
                if let Ok(point) = PointId::from_slice(&named.point) {
                    expect(point, &named.reason);
                }
            }
        }
    }
    for record in report.protections.iter().filter_map(|record| Carried::decode(record)) {
        if let Carried::KeepUntil(point, _) | Carried::PointLock(point, ..) = &record
            && let Some(missing) = missing.get_mut(point)
        {
            missing.protections.push(record);
        }
    }
    let inherited = former.unwrap_or(state).unaccounted(vault).cloned().unwrap_or_default();
    missing.extend(inherited.points.into_iter().map(|missing| (missing.point, missing)));
    missing.retain(|point, _| !state.points().contains(point) && !state.given_up().contains(point));

    let mut points = Vec::from_iter(missing.into_values());
    points.sort_by_key(|missing| (missing.held.is_none(), missing.protections.is_empty()));
    let is_incomplete = report.is_incomplete || inherited.is_incomplete || points.len() > MISSING_MAX;
    points.truncate(MISSING_MAX);
    // A user who takes a removed store over has chosen it. A recovered cluster has only an outdated URL.
    let is_outdated = !report.successor.is_empty() && state.recovered_from().is_some();
    Unaccounted {
        points,
        is_incomplete,
        successor: is_outdated.then(|| report_parsing::cut(&report.successor)),
    }
}
