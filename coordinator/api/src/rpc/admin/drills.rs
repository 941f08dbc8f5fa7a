//! Starts drills, and changes the drill settings of items.

use tresor_coordinator_leader::Presence;
use tresor_coordinator_leader::drills::choose_host;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind, DrillChecks, Work};
use tresor_coordinator_state::work::DrillJob;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, drills, fields, resolve, sites};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, WorkerId};

use super::jobs::vault_of_point;
use super::points::point_named;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

impl Services {
    /// At a standby, a VM of a plan is drilled on the host of its failover. Its step supplies the checks and the timeout that `asked` lacks.
    fn as_in_plan(
        &self,
        state: &State,
        presence: &Presence,
        item: ItemId,
        asked: DrillChecks,
    ) -> (Option<WorkerId>, DrillChecks) {
        let planned = || {
            let vault = state.items().get(&item)?.spec.vault;
            let view = sites::view(state, presence, vault, self.times(state)).filter(|view| view.is_standby())?;
            let (plan, step) = (view.site.plan().ok()?, view.site.record.members.get(&item)?.step);
            let checks = DrillChecks {
                checks: if asked.checks.is_empty() {
                    &plan.group(step)?.checks
                } else {
                    &asked.checks
                }
                .clone(),
                timeout: asked.timeout.or(Some(plan.steps[step].timeout)),
            };
            Some((
                view.placement().get(&item).and_then(|host| state.worker_named(host)),
                checks,
            ))
        };
        planned().unwrap_or((None, asked))
    }

    pub(crate) async fn start_drill(&self, caller: &Caller, message: v1::StartDrillRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let (checks, keep) = (drills::checks(message.checks.as_ref())?, drills::keep(&message.keep)?);
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let build = |state: &State| {
            let point = point_named(state, &message.point)?;
            let item = found(state.points().get(&point), "point", point)?.item;
            let named = resolve::named(&message.host, |name| resolve::worker(state, name))?;
            let (planned_host, checks) = self.as_in_plan(state, &presence, item, checks);
            let worker = named
                .or(planned_host)
                .or_else(|| choose_host(state, &presence, item, now_ms))
                .ok_or_else(|| {
                    let hint =
                        "a worker needs libvirt, the vault's store and the item's worker labels; --worker names one";
                    Refused::held("no worker can run the drill now", hint)
                })?;
            let host = convert::worker_name(state, worker);
            let lab = (message.lab != 0).then_some(JobId(message.lab));
            Ok((
                vault_of_point(state, point)?,
                Work::Drill(DrillJob {
                    item,
                    point,
                    host,
                    checks,
                    keep,
                    lab,
                }),
            ))
        };
        self.job_of(self.enqueue(caller, key, None, 0, build).await?, "drill")
    }

    pub(crate) async fn set_item_drills(&self, caller: &Caller, message: v1::SetItemDrillsRequest) -> Answer<v1::Item> {
        let checks = drills::checks(message.checks.as_ref())?;
        let build = |state: &State| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            Ok(Command::SetItemDrills {
                item,
                checks,
                is_exempt: message.exempt,
            })
        };
        let made = self.change(caller, CommandKind::SetItemDrills, &message.idempotency_key, build);
        self.item_of(made.await?)
    }
}
