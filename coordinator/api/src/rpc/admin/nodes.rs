//! Workers and coordinators.

use std::time::Duration;

use tokio::time::timeout;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_node::node::handle::{Leadership, Membership, NodeStatus};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_view::convert::{ItemsByHost, SlotCounts};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, fields, resolve, trust};
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::values::{AuditAction, CoordinatorRole};

use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, made_before};
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// The timeout of a leadership transfer. The transfer message is lost during a reconnect, and the caller then retries.
const HAND_OVER: Duration = Duration::from_secs(2);

impl Services {
    /// Lists workers by name, except removed ones, with the number of items that each can back up.
    pub(crate) async fn list_workers(
        &self,
        caller: &Caller,
        message: v1::ListWorkersRequest,
    ) -> Answer<v1::ListWorkersResponse> {
        let page = Page::<String>::read("workers", &(), message.page_size, &message.page_token)?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let holdings = self.holdings(caller).await?;
        self.look_long(move |_, state| {
            let (slots, reach) = (SlotCounts::new(state), ItemsByHost::new(state, &presence));
            let show = |id| {
                let row = state.workers().get(&id)?;
                let whole = v1::Worker {
                    items: Some(reach.of(id, row)),
                    ..convert::worker(state, &presence, &slots, id, row, now_ms)
                };
                holdings.iter().try_fold(whole, |whole, own| own.worker(whole))
            };
            let rows = state
                .workers_by_name()
                .filter(|(_, id)| holdings.is_none() || show(*id).is_some());
            let (workers, next_page_token) = page.fill_named(rows, show);
            v1::ListWorkersResponse {
                workers,
                next_page_token,
            }
        })
        .await
    }

    /// Drains or undrains a worker.
    pub(crate) async fn drain_worker(&self, caller: &Caller, message: v1::DrainWorkerRequest) -> Answer<v1::Worker> {
        let made = self
            .change(caller, Kind::Drain, &message.idempotency_key, |state| {
                Ok(Command::Drain {
                    worker: resolve::worker(state, &message.name)?,
                    drained: message.drained,
                })
            })
            .await?;
        let id = changed!(Worker, made)?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        self.handle.read(|state| one_worker(state, &presence, id, now_ms))
    }

    pub(crate) async fn set_worker_trust(
        &self,
        caller: &Caller,
        message: v1::SetWorkerTrustRequest,
    ) -> Answer<v1::Worker> {
        let asked = message.trust.ok_or_else(|| Refused::invalid("trust", "is missing"))?;
        if self.known().is_of_home() {
            return Err(Refused::held("the worker of a home has no gateway", ""));
        }
        let made = self
            .change(caller, Kind::SetTrust, &message.idempotency_key, |state| {
                Ok(Command::SetTrust {
                    worker: resolve::worker(state, &message.name)?,
                    trust: Tagged(trust::read(state, Some(&asked))?),
                })
            })
            .await?;
        let id = changed!(Worker, made)?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        self.handle.read(|state| one_worker(state, &presence, id, now_ms))
    }

    /// Returns a worker with two counts that need a full scan: the items it can back up, and the workers that could take its slots.
    pub(crate) async fn get_worker(&self, _: &Caller, message: v1::GetWorkerRequest) -> Answer<v1::Worker> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        self.look_long(move |_, state| {
            let id = resolve::worker(state, &message.name)?;
            let row = found(state.workers().get(&id), "worker", id)?;
            Ok(v1::Worker {
                items: Some(ItemsByHost::new(state, &presence).of(id, row)),
                ..one_worker(state, &presence, id, now_ms)?
            })
        })
        .await?
    }

    /// Removes a worker permanently. A live worker with index slots must be drained first, so that the slots move while it still responds.
    pub(crate) async fn remove_worker(&self, caller: &Caller, message: v1::RemoveWorkerRequest) -> Answer<v1::Empty> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        self.change(caller, Kind::RemoveWorker, &message.idempotency_key, |state| {
            let worker = resolve::worker(state, &message.name)?;
            let slots = SlotCounts::new(state).of(worker);
            if !message.force && slots > 0 && presence.is_present(state, worker, now_ms) {
                let name = &message.name;
                return Err(Refused::held(
                    format!("worker {name} is running, and has {slots} slots of the index"),
                    format!("run `tresor worker drain {name} --wait` first, or use --force"),
                ));
            }
            Ok(Command::RemoveWorker { worker })
        })
        .await?;
        Ok(v1::Empty {})
    }

    /// Lists the coordinators with their Raft status, as seen by this one.
    pub(crate) async fn list_coordinators(
        &self,
        _: &Caller,
        _: v1::ListCoordinatorsRequest,
    ) -> Answer<v1::ListCoordinatorsResponse> {
        self.handle.barrier().await?;
        let standing = self.handle.standing().await?;
        Ok(v1::ListCoordinatorsResponse {
            coordinators: self.handle.read(|state| self.coordinators(state, &standing)),
        })
    }

    pub(super) fn coordinators(&self, state: &State, standing: &NodeStatus) -> Vec<v1::Coordinator> {
        let leader = self.handle.leadership().borrow().leader;
        let present = state.members().iter().filter(|(_, member)| !member.removed);
        present
            .map(|(id, member)| {
                let known = standing.members.iter().find(|known| known.member == *id);
                let is_me = *id == self.handle.me();
                let disk = self.handle.disks().of(*id);
                v1::Coordinator {
                    id: id.0,
                    name: member.name.clone(),
                    address: member.address.clone(),
                    role: match known {
                        Some(known) if known.votes => CoordinatorRole::Voter.into(),
                        _ => CoordinatorRole::Learner.into(),
                    },
                    leader: leader == Some(*id),
                    term: if is_me { standing.term } else { 0 },
                    commit: if is_me { standing.commit } else { 0 },
                    applied: if is_me { standing.applied } else { 0 },
                    matched: known.map_or(0, |known| known.matched),
                    reachable: is_me || known.is_some_and(|known| known.reachable),
                    clock_ms: known.map_or(0, |known| known.clock_ms),
                    disk_free: disk.free,
                    disk_size: disk.size,
                }
            })
            .collect()
    }

    /// Removes a coordinator permanently: first from the Raft membership, then from the admitted nodes. A retry completes an interrupted removal.
    pub(crate) async fn remove_coordinator(
        &self,
        caller: &Caller,
        message: v1::RemoveCoordinatorRequest,
    ) -> Answer<v1::Empty> {
        let key = fields::key(&message.idempotency_key)?;
        let member = self
            .look(|state| {
                if made_before(state, Kind::RemoveMember, &key).is_some() {
                    return Ok(None);
                }
                let member = resolve::member(state, &message.name)?;
                let left = state.members().values().filter(|member| !member.removed).count();
                if left == 1 {
                    return Err(Refused::held(
                        format!("coordinator {} is the only one", message.name),
                        "",
                    ));
                }
                Ok(Some(member))
            })
            .await?;
        if let Some(member) = member {
            if member == self.handle.me() {
                return Err(Refused::held(
                    format!("coordinator {} leads, so it cannot remove itself", message.name),
                    "run `tresor coordinator transfer`, then try again",
                ));
            }
            let standing = self.handle.standing().await?;
            let command = Command::RemoveMember { member };
            if self
                .handle
                .read(|state| self.lacks_approval(state, caller, command.clone()))
            {
                // This records the request, and fails unless the approval has just come.
                self.change(caller, Kind::RemoveMember, &key, |_| Ok(command)).await?;
            }
            if standing.members.iter().any(|known| known.member == member) {
                self.handle.membership(Membership::Remove { member }).await?;
            }
        }
        self.change(caller, Kind::RemoveMember, &key, |state| {
            let member = resolve::member(state, &message.name)?;
            Ok(Command::RemoveMember { member })
        })
        .await?;
        Ok(v1::Empty {})
    }

    /// Transfers leadership to the named coordinator, or to any other.
    pub(crate) async fn transfer_leader(
        &self,
        caller: &Caller,
        message: v1::TransferLeaderRequest,
    ) -> Answer<v1::Empty> {
        let to = self
            .look(|state| Ok(resolve::named(&message.to, |name| resolve::member(state, name))?))
            .await?;
        let object = to.map_or_else(|| String::from("to any"), |to| format!("to coordinator {to}"));
        let note = Command::audit_note(AuditAction::TransferLead, object);
        self.handle.change(caller.actor.clone(), None, note).await?;
        let mut leadership = self.handle.leadership();
        self.handle.transfer(to).await?;
        let is_handed_over = |lead: &Leadership| match to {
            Some(to) => lead.leader == Some(to),
            None => lead.leader.is_some() && !lead.is_me,
        };
        let handed_over = timeout(HAND_OVER, leadership.wait_for(is_handed_over)).await;
        match handed_over {
            Ok(Ok(_)) => Ok(v1::Empty {}),
            _ => Err(Refused::Busy("the other coordinator did not take the lead")),
        }
    }

    /// Confirms that the clock is correct after a clock step.
    pub(crate) async fn confirm_clock(&self, caller: &Caller, message: v1::ConfirmClockRequest) -> Answer<v1::Empty> {
        self.change(caller, Kind::ConfirmClock, &message.idempotency_key, |_| {
            Ok(Command::ConfirmClock)
        })
        .await?;
        Ok(v1::Empty {})
    }

    pub(crate) async fn set_zone(&self, caller: &Caller, message: v1::SetZoneRequest) -> Answer<v1::Empty> {
        // Each host has its own `localtime`.
        if ["", "localtime"].contains(&message.zone.trim().to_ascii_lowercase().as_str()) {
            return Err(Refused::invalid("zone", "must be a name such as Europe/Berlin"));
        }
        let set = Command::SetZone(fields::zone("zone", &message.zone, "")?);
        self.change(caller, Kind::SetZone, &message.idempotency_key, |_| Ok(set))
            .await?;
        Ok(v1::Empty {})
    }

    pub(crate) async fn confirm_key_copy(
        &self,
        caller: &Caller,
        message: v1::ConfirmKeyCopyRequest,
    ) -> Answer<v1::Empty> {
        let confirm = |_: &State| Ok(Command::ConfirmKeyCopy);
        self.change(caller, Kind::ConfirmKeyCopy, &message.idempotency_key, confirm)
            .await?;
        Ok(v1::Empty {})
    }
}

/// A worker, with the number of workers that could take its slots.
fn one_worker(state: &State, presence: &Presence, id: WorkerId, now_ms: u64) -> Answer<v1::Worker> {
    let row = found(state.workers().get(&id), "worker", id)?;
    let takers = state.workers().iter().filter(|(other, row)| {
        let serves = !row.removed && !row.drained && !row.facts.serves.is_empty();
        **other != id && serves && !state.trust(**other).is_limited() && presence.is_present(state, **other, now_ms)
    });
    let takers = u32::try_from(takers.count()).unwrap_or(u32::MAX);
    Ok(v1::Worker {
        takers: Some(takers),
        ..convert::worker(state, presence, &SlotCounts::new(state), id, row, now_ms)
    })
}
