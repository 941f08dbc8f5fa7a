//! A coordinator without sockets: Raft, the state, the cluster's clock, and the leader's periodic maintenance. The caller drives it.
//!
//! It has no clock, network, thread or disk of its own. The caller passes the time ([`ClockReading`]) and what arrives, and sends what the driver returns.
//! So the production task and the simulations run the same code. Some methods only forward a call to the Raft core, for the same reason.
//!
//! Every request gets exactly one answer, with the request's number. If the driver fails, pending requests get none, and their outcome is unknown.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::pass::Cursor;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::slots::SlotBalancer;
use tresor_coordinator_leader::timing::Timing;
use tresor_coordinator_leader::{
    backup_copies, certificates, copies, departures, hosts, mass_restores, pass, rules, sweeps,
};
use tresor_coordinator_raft::raft::{
    self, ChangeLost, Config, Core, CoreError, NotChanged, NotProposed, NotRead, NotTransferred, Outgoing, Refused,
    SendSnapshot, Ticket,
};
use tresor_coordinator_raft::store::tables::Tables;
use tresor_coordinator_raft::store::{Store, StoreError};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::{Actor, Entry, IdempotencyKey, Time};
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_state::reply::{Refusal, Reply};
use tresor_coordinator_state::stores::STORES_FORM;
use tresor_coordinator_state::sweeps::SWEEP_FORM;
use tresor_vocabulary::ids::MemberId;
use tresor_vocabulary::rule::{Rule, holds};

use super::clock::{Agreement, Clock, STEADY, Stamp, median};
use super::error::NodeError;
use super::handle::{Applied, Leadership, Membership, NodeStatus, RaftMemberStatus, SnapshotCounts};
use super::log_versions;
use super::machine::StateMachine;

#[doc(hidden)]
pub use crate::released::node_driver::*;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

/// The tick length, in milliseconds. With [`Config::new`], the election timeout is one to two seconds.
pub const TICK_MS: u64 = 100;
/// How often a leader checks for expired leases and due backups, in milliseconds: half of what a one-second interval would need.
const UPKEEP_MS: u64 = 500;
/// How often a leader checks for expired points and outdated catalogues, in milliseconds.
const EXPIRY_MS: u64 = 1000;
/// How long a read waits for a leader, ticks.
const READ_TICKS: u32 = 80;
/// A member counts as unreachable after this many ticks without a message.
const SILENT_TICKS: u64 = 20;

/// A reading of the local clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// A monotonic clock, milliseconds.
    pub ms: u64,
    pub wall: Time,
}

/// What a member reports about itself with every message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SenderInfo {
    /// Its wall clock minus ours when the message came, milliseconds.
    pub clock_ms: i64,
    /// The newest log version that it supports.
    pub form: u16,
}

/// A request to the driver.
#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "most are changes, and each is moved once")]
pub enum DriverRequest {
    Change {
        actor: Actor,
        key: Option<IdempotencyKey>,
        command: Command,
    },
    /// A read barrier: waits until the local state is at least as new as this request.
    Barrier,
    Membership(Membership),
    /// Transfers leadership to the named member, or to any other if none is named.
    Transfer(Option<MemberId>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DriverResponse {
    Applied(Applied),
    Done,
}

/// A request's number and its result.
pub type NumberedResponse = (u64, Result<DriverResponse, NodeError>);

/// The output of [`Driver::process`].
pub struct DriverOutput<V> {
    /// Messages to send; they may be lost.
    pub messages: Vec<Outgoing>,
    /// Snapshots to send; each is reported with [`Core::report_snapshot`].
    pub snapshots: Vec<SendSnapshot<V>>,
    pub answers: Vec<NumberedResponse>,
    /// The new leadership, if it changed.
    pub leadership: Option<Leadership>,
    /// The members and their addresses, if they changed.
    pub members: Option<Vec<(MemberId, String)>>,
    /// A snapshot replaced the state object.
    pub restored: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProposalOrigin {
    /// A caller's request, by its number.
    Asked(u64),
    /// The leader's own maintenance.
    Upkeep,
}

/// The periodic maintenance that a leader does without a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Upkeep {
    /// Starts due jobs, expires points and leases, uploads catalogues, and assigns index slots.
    #[default]
    All,
    /// For a coordinator that runs for one command. Only expires leases, uploads catalogues, and collects garbage if the command asks for it.
    Own,
}

pub struct Driver<T: Tables> {
    core: Core<StateMachine, T>,
    presence: Arc<Mutex<Presence>>,
    upkeep: Upkeep,
    is_embedded: bool,
    timing: Timing,
    plans: Plans,
    cursor: Cursor,
    moves: SlotBalancer,
    /// Set while this member is in charge as leader.
    clock: Option<Clock>,
    /// Other members' wall clocks minus ours, milliseconds.
    clocks: BTreeMap<MemberId, i64>,
    agreement: Agreement,
    /// Another coordinator has led since this process started, or this one has led before. So the log's clock was running.
    has_seen_leader: bool,
    /// The newest log version that each other member supports.
    forms: BTreeMap<MemberId, u16>,
    waiting: BTreeMap<Ticket, ProposalOrigin>,
    /// Pending maintenance proposals. No more are made meanwhile, so that one leader proposes nothing twice.
    upkeep_waiting: usize,
    upkeep_at: u64,
    expiry_at: u64,
    answers: Vec<NumberedResponse>,
    reported: Leadership,
}

impl<T: Tables> Driver<T> {
    /// Starts a member from its store.
    pub fn open(config: Config, store: Store<T>) -> Result<Self, CoreError> {
        Ok(Self {
            core: Core::open(config, store)?,
            presence: Arc::default(),
            upkeep: Upkeep::All,
            is_embedded: false,
            timing: Timing::default(),
            plans: Plans::default(),
            cursor: Cursor::default(),
            moves: SlotBalancer::default(),
            clock: None,
            clocks: BTreeMap::new(),
            agreement: Agreement::default(),
            has_seen_leader: false,
            forms: BTreeMap::new(),
            waiting: BTreeMap::new(),
            upkeep_waiting: 0,
            upkeep_at: 0,
            expiry_at: 0,
            answers: Vec::new(),
            reported: Leadership::default(),
        })
    }

    pub fn set_upkeep(&mut self, upkeep: Upkeep) {
        self.upkeep = upkeep;
    }

    /// Selects standalone mode, in which the only worker runs in this process.
    pub fn set_embedded(&mut self) {
        self.is_embedded = true;
    }

    /// Sets how long the leader waits for workers.
    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn set_slots(&mut self, count: u16) {
        self.moves.set_count(count);
    }

    /// The status of workers, shared with the service that they call.
    pub fn presence(&self) -> Arc<Mutex<Presence>> {
        Arc::clone(&self.presence)
    }

    /// The shared state. After [`DriverOutput::restored`], this is a new object.
    pub fn state(&self) -> Arc<RwLock<State>> {
        self.core.machine().shared()
    }

    pub fn me(&self) -> MemberId {
        self.core.id()
    }

    /// Reads a row from disk, for rows that are not kept in memory.
    pub fn row(&self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.core.store().row(table, key)
    }

    /// The Raft core, for tests and metrics.
    pub fn core(&self) -> &Core<StateMachine, T> {
        &self.core
    }

    /// The Raft core, for snapshots and for reporting unsent messages. Both concern only Raft.
    pub fn core_mut(&mut self) -> &mut Core<StateMachine, T> {
        &mut self.core
    }

    /// The members and their addresses.
    pub fn members(&self) -> Vec<(MemberId, String)> {
        let membership = self.core.membership();
        membership
            .members
            .iter()
            .map(|(id, member)| (*id, String::from_utf8_lossy(&member.address).into_owned()))
            .collect()
    }

    /// Submits a request. [`Self::process`] returns its answer.
    pub fn ask(&mut self, number: u64, ask: DriverRequest, now: ClockReading) {
        if matches!(ask, DriverRequest::Barrier) && !holds(Rule::Barrier) {
            self.answers.push((number, Ok(DriverResponse::Done)));
            return;
        }
        let asked = match ask {
            DriverRequest::Change { actor, key, command } => self.propose(actor, key, command, now),
            DriverRequest::Barrier => self.core.read_index(READ_TICKS).map_err(|error| match error {
                NotRead::Full => NodeError::Busy,
                NotRead::Stopped { .. } => NodeError::Stopping,
            }),
            DriverRequest::Membership(change) => self.change_members(&change),
            DriverRequest::Transfer(to) => {
                let answer = self.transfer(to);
                self.answers.push((number, answer));
                return;
            }
        };
        match asked {
            Ok(ticket) => {
                self.waiting.insert(ticket, ProposalOrigin::Asked(number));
            }
            Err(error) => self.answers.push((number, Err(error))),
        }
    }

    fn propose(
        &mut self,
        actor: Actor,
        key: Option<IdempotencyKey>,
        command: Command,
        now: ClockReading,
    ) -> Result<Ticket, NodeError> {
        let standing = self.core.standing();
        if self.clock.is_none() || !standing.in_charge {
            // A leader that has not applied its predecessors' entries would use an old clock.
            let leader = standing.leader.filter(|id| *id != self.core.id());
            return Err(NodeError::NotLeader(leader));
        }
        let shared = self.core.machine().shared();
        let raised = read(&shared).marks().form;
        let members = self.core.membership().members.keys().copied();
        let others = members.filter(|member| *member != self.core.id());
        let raise = log_versions::before(command.form(), raised, others, &self.forms)
            .map_err(|behind| NodeError::Refused(too_old(&read(&shared), &behind)))?;
        let mut clock = self.clock.take().expect("it was looked at above");
        let stamp = self.stamp(&mut clock, &read(&shared), now);
        self.clock = Some(clock);
        let turn = stamp.is_back.then_some(Command::TurnClockBack { to: stamp.now });
        // Only a standalone coordinator sets its clock back, so no other member has to support this log version.
        let newest = turn.as_ref().map_or(0, Command::form).max(*raise.end());
        for to in *raise.start()..=newest {
            self.propose_first(stamp.now, Command::RaiseVersion { to })?;
        }
        if let Some(turn) = turn {
            tracing::warn!(now = %stamp.now, "an earlier command's clock was ahead, so the log's clock goes back");
            self.propose_first(stamp.now, turn)?;
        }
        if let Some(step) = stamp.alarm {
            // The log follows the clock at once only after a start.
            let has_rested = !self.is_embedded && !self.has_seen_leader && stamp.now == now.wall;
            if self.is_embedded {
                tracing::info!(
                    step_ms = step,
                    "nothing expires until another command finds the same time"
                );
            } else if has_rested {
                tracing::warn!(
                    step_ms = step,
                    "the cluster was off: nothing expires until its clocks have agreed for a day"
                );
            } else {
                tracing::error!(
                    step_ms = step,
                    "the wall clock stepped: nothing expires until a person confirms it"
                );
            }
            // The alarm must come before anything that the new time would let expire.
            self.propose_first(stamp.now, Command::StopExpiry { step })?;
            if has_rested {
                self.propose_first(stamp.now, State::rested())?;
            }
        }
        let entry = Entry {
            now: stamp.now,
            actor,
            key,
            command,
        };
        self.core.propose(entry.encode()).map_err(not_proposed)
    }

    /// The capabilities of other members that support less than this program, or have not reported their log version.
    fn behind(&self) -> BTreeMap<MemberId, Capabilities> {
        let raised = read(&self.core.machine().shared()).marks().form;
        let members = self.core.membership().members.keys().copied();
        let others = members.filter(|member| *member != self.core.id());
        let skills = others.map(|member| {
            let form = self.forms.get(&member).copied().unwrap_or(0).max(raised);
            let skills = Capabilities {
                lists: form >= SWEEP_FORM,
                stores: form >= STORES_FORM,
                keys: form >= tresor_coordinator_state::key_slots::KEYS_FORM,
            };
            (member, skills)
        });
        skills.filter(|(_, skills)| *skills != Capabilities::ALL).collect()
    }

    fn stamp(&self, clock: &mut Clock, state: &State, now: ClockReading) -> Stamp {
        let stopped = state.marks().clock_is_doubted();
        if self.is_embedded {
            return clock.stamp_at_home(now.ms, now.wall, stopped, |wall| state.clock_was_ahead(wall));
        }
        let off = median(self.clocks.values().copied().collect());
        clock.stamp(now.ms, now.wall, off, stopped)
    }

    /// Proposes an entry that must precede another one in the log.
    fn propose_first(&mut self, now: Time, command: Command) -> Result<(), NodeError> {
        let entry = Entry {
            now,
            actor: Actor::Cluster,
            key: None,
            command,
        };
        let ticket = self.core.propose(entry.encode()).map_err(not_proposed)?;
        self.waiting.insert(ticket, ProposalOrigin::Upkeep);
        self.upkeep_waiting += 1;
        Ok(())
    }

    fn change_members(&mut self, change: &Membership) -> Result<Ticket, NodeError> {
        let change = match change {
            Membership::Add { member, address } => raft::Change::Add {
                id: *member,
                address: address.clone().into_bytes(),
            },
            Membership::Remove { member } => raft::Change::Remove { id: *member },
        };
        self.core.propose_membership(&change).map_err(|error| match error {
            NotChanged::NotProposed(error) => not_proposed(error),
            NotChanged::HandsOver(to) => NodeError::NotLeader(Some(to)),
            error => Refusal::held(error.to_string()).into(),
        })
    }

    fn transfer(&mut self, to: Option<MemberId>) -> Result<DriverResponse, NodeError> {
        let done = match to {
            Some(to) => self.core.transfer_leader(to),
            None => self.core.hand_over().map(|_| ()),
        };
        match done {
            Ok(()) => Ok(DriverResponse::Done),
            Err(NotTransferred::NotLeader) => Err(NodeError::NotLeader(self.core.standing().leader)),
            Err(error) => Err(Refusal::held(error.to_string()).into()),
        }
    }

    /// Advances time by [`TICK_MS`].
    pub fn tick(&mut self, now: ClockReading) {
        self.core.tick();
        if self.clock.is_none() || self.upkeep_waiting > 0 {
            return;
        }
        let upkeep = self.upkeep;
        let mut commands = Vec::new();
        if now.ms >= self.upkeep_at {
            self.upkeep_at = now.ms + UPKEEP_MS.min(self.timing.beat_ms / 4);
            let behind = self.behind();
            commands.extend(self.look(now, |state, plans, presence, (_, moves), at| {
                presence.note_behind(behind);
                let mut commands = pass::expired_leases(state, presence, at, now.ms);
                commands.extend(pass::removals(state));
                commands.extend(pass::lift_bounds(state));
                if upkeep == Upkeep::All {
                    commands.extend(pass::due_backups(state, plans, at));
                    commands.extend(pass::due_groups(state, presence, plans, at, now.ms));
                    commands.extend(moves.due(state, presence, at, now.ms));
                    commands.extend(tresor_coordinator_leader::checks::due(state, presence, at));
                    let lacks_owners = moves.lacks_owners(state, presence, now.ms);
                    presence.note_owners(lacks_owners, now.ms);
                }
                commands.extend(tresor_coordinator_leader::sites::due(state, presence, at, now.ms));
                commands.extend(copies::due(state, presence, at, now.ms));
                commands.extend(sweeps::due(state, presence, at, now.ms));
                commands
            }));
        }
        if now.ms >= self.expiry_at {
            self.expiry_at = now.ms + EXPIRY_MS;
            commands.extend(self.look(now, |state, plans, presence, (cursor, _), at| {
                let mut commands = Vec::new();
                if upkeep == Upkeep::All {
                    let expired = pass::expired_points(state, plans, cursor, at);
                    commands.extend(pass::spare_read(presence, expired));
                    commands.extend(rules::due(state, presence, at));
                    commands.extend(tresor_coordinator_leader::managers::due(state, presence, now.ms));
                    commands.extend(backup_copies::due(state, plans, presence, at));
                    commands.extend(departures::forget_vanished(state, presence, at, now.ms));
                    commands.extend(tresor_coordinator_leader::drills::due(
                        state, plans, presence, at, now.ms,
                    ));
                }
                commands.extend(mass_restores::due(state, presence, at, now.ms));
                commands.extend(pass::catalogues_due(state, presence.lent(), at));
                commands.extend(certificates::used_certificates(state, presence, at));
                commands
            }));
            if self.believes_its_clock(now) {
                // Only this log version keeps the event once the audit trail has dropped it. An older member refuses only the first command.
                commands.extend([Command::RaiseVersion { to: OBSERVATIONS_FORM }, Command::BelieveClock]);
            }
            // Standalone mode has only one host.
            if upkeep == Upkeep::All && !self.is_embedded {
                commands.extend(self.look(now, |state, _, _, _, _| hosts::due(state).into_iter().collect()));
            }
        }
        for command in commands {
            // A command that does not fit into the queue is found again by the next pass.
            match self.propose(Actor::Cluster, None, command, now) {
                Ok(ticket) => {
                    self.waiting.insert(ticket, ProposalOrigin::Upkeep);
                    self.upkeep_waiting += 1;
                }
                // An older coordinator does not support this command's log version.
                Err(NodeError::Refused(_)) => {}
                Err(_) => break,
            }
        }
    }

    /// Whether the clock can be trusted again after cluster downtime (see [`super::clock`]). Standalone mode has its own rules (`process::clock`).
    fn believes_its_clock(&mut self, now: ClockReading) -> bool {
        let shared = self.core.machine().shared();
        let state = read(&shared);
        let clock = self.clock.clone();
        let Some(mut clock) = clock.filter(|_| !self.is_embedded && state.marks().clock_is_doubted()) else {
            self.agreement = Agreement::default();
            return false;
        };
        let log = self.stamp(&mut clock, &state, now).now;
        let off = |clock_ms: i64| now.wall.plus(clock_ms).0.saturating_sub(log.0);
        let coordinators: Vec<i64> = std::iter::once(0)
            .chain(self.clocks.values().copied())
            .map(off)
            .collect();
        let workers: Vec<i64> = locked(&self.presence).clocks().map(off).collect();
        let members = self.core.membership().members.len();
        let has_lasted = self.agreement.has_lasted(now.ms, &coordinators, workers, members);
        // Expiry depends on dates. So the catalogue jobs first compare the dates from before this day with the manifests.
        let day = i64::try_from(STEADY.as_millis()).unwrap_or(i64::MAX);
        has_lasted && state.has_only_rested() && !state.has_undated_before(log.plus(-day))
    }

    fn look(
        &mut self,
        now: ClockReading,
        decide: impl FnOnce(&State, &Plans, &mut Presence, (&mut Cursor, &mut SlotBalancer), Time) -> Vec<Command>,
    ) -> Vec<Command> {
        let shared = self.core.machine().shared();
        let state = read(&shared);
        self.plans.refresh(&state);
        let Some(mut clock) = self.clock.clone() else {
            return Vec::new();
        };
        // This reads a copy of the clock. The real one advances with the next proposal.
        let at = self.stamp(&mut clock, &state, now).now;
        let mut presence = locked(&self.presence);
        let kept = (&mut self.cursor, &mut self.moves);
        decide(&state, &self.plans, &mut presence, kept, at)
    }

    /// Accepts a message from another member. The sender's certificate has authenticated `from`.
    pub fn receive(&mut self, from: MemberId, message: &[u8], sender: SenderInfo) -> Result<(), Refused> {
        self.core.receive(from, message)?;
        self.clocks.insert(from, sender.clock_ms);
        self.forms.insert(from, sender.form);
        Ok(())
    }

    /// Processes all inputs since the last call.
    pub fn process(&mut self, now: ClockReading) -> Result<DriverOutput<T::View>, CoreError> {
        let output = self.core.process()?;
        for ticket in output.unclear {
            self.answer(ticket, Err(NodeError::Unclear));
        }
        for applied in output.applied {
            if let Some(ticket) = applied.ticket {
                if let Reply::Refused(Refusal::Moved { session, .. }) = &applied.reply {
                    self.moves.refused(*session);
                }
                let answer = Applied {
                    index: applied.index,
                    reply: applied.reply,
                };
                self.answer(ticket, Ok(DriverResponse::Applied(answer)));
            }
        }
        for (ticket, change) in output.changes {
            let answer = match change {
                Ok(_) => Ok(DriverResponse::Done),
                Err(ChangeLost::Refused) => Err(Refusal::held("the members changed in between: look again").into()),
                Err(ChangeLost::Unclear) => Err(NodeError::Unclear),
            };
            self.answer(ticket, answer);
        }
        for (ticket, read) in output.reads {
            self.answer(
                ticket,
                read.map(|_| DriverResponse::Done).map_err(|_| NodeError::NoMajority),
            );
        }
        let leadership = self.follow_leadership(now);
        let members = output.membership.is_some().then(|| self.members());
        if let Some(members) = &members {
            self.clocks
                .retain(|id, _| members.iter().any(|(member, _)| member == id));
        }
        Ok(DriverOutput {
            messages: output.messages,
            snapshots: output.snapshots,
            answers: std::mem::take(&mut self.answers),
            leadership,
            members,
            restored: output.restored.is_some(),
        })
    }

    fn answer(&mut self, ticket: Ticket, answer: Result<DriverResponse, NodeError>) {
        match self.waiting.remove(&ticket) {
            Some(ProposalOrigin::Asked(number)) => self.answers.push((number, answer)),
            Some(ProposalOrigin::Upkeep) => {
                self.upkeep_waiting -= 1;
                if let Ok(DriverResponse::Applied(Applied {
                    reply: Reply::Refused(refusal),
                    ..
                })) = answer
                {
                    // Two leaders proposed the same command, and the state accepted only one.
                    tracing::debug!(%refusal, "the state did not need what the leader proposed");
                }
            }
            None => {}
        }
    }

    fn follow_leadership(&mut self, now: ClockReading) -> Option<Leadership> {
        let standing = self.core.standing();
        if standing.in_charge && self.clock.is_none() {
            let (last, applied) = {
                let shared = self.core.machine().shared();
                let state = read(&shared);
                (state.now(), state.marks().applied)
            };
            self.clock = Some(Clock::new(last, now.ms));
            self.agreement = Agreement::default();
            // A new leader lacks its predecessor's knowledge of workers, so leases restart at their full length.
            *locked(&self.presence) = match self.upkeep {
                Upkeep::Own => Presence::of_one_command(),
                Upkeep::All if self.is_embedded => Presence::of_one_process(),
                Upkeep::All => Presence::of_new_leader(now.ms, applied, self.timing),
            };
            self.moves.begin(now.ms);
            // Do this before any worker asks for work. Slot owners have not reported yet, and all hosts may have just started.
            let shared = self.core.machine().shared();
            let state = read(&shared);
            let mut presence = locked(&self.presence);
            let lacks_owners = self.moves.lacks_owners(&state, &presence, now.ms);
            presence.note_owners(lacks_owners, now.ms);
            drop(presence);
            self.upkeep_at = now.ms;
            self.expiry_at = now.ms + EXPIRY_MS;
        }
        if !standing.in_charge {
            let has_led = self.clock.take().is_some();
            self.has_seen_leader |= has_led || standing.leader.is_some_and(|leader| leader != self.core.id());
        }
        let leadership = Leadership {
            leader: standing.leader,
            is_me: standing.in_charge,
            term: standing.term,
        };
        (leadership != self.reported).then(|| {
            self.reported = leadership;
            leadership
        })
    }

    /// The Raft status, as this member sees it.
    pub fn standing(&self) -> NodeStatus {
        let status = self.core.status();
        let me = self.core.id();
        let members = status
            .membership
            .members
            .keys()
            .map(|id| {
                let peer = status.peers.get(id);
                RaftMemberStatus {
                    member: *id,
                    votes: status.membership.is_voter(*id),
                    matched: if *id == me {
                        status.last_index
                    } else {
                        peer.map_or(0, |peer| peer.matched)
                    },
                    reachable: *id == me || peer.is_some_and(|peer| peer.silent_ticks <= SILENT_TICKS),
                    clock_ms: self.clocks.get(id).copied().unwrap_or(0),
                }
            })
            .collect();
        NodeStatus {
            term: status.standing.term,
            commit: status.commit,
            applied: status.applied.index,
            first: status.first_index,
            members,
            // The task that sends and receives snapshots fills these in.
            snapshots: SnapshotCounts::default(),
        }
    }

    /// The index of the last entry in the log, applied or not.
    pub fn logged(&self) -> u64 {
        self.core.store().last_index()
    }

    pub fn applied(&self) -> u64 {
        self.core.store().applied().index
    }
}

/// The refusal of a change that needs an upgrade of the members in `behind`.
fn too_old(state: &State, behind: &[MemberId]) -> Refusal {
    let name = |id: &MemberId| {
        let member = state.members().get(id);
        member.map_or_else(|| id.to_string(), |member| member.name.clone())
    };
    let names = behind.iter().map(name).collect::<Vec<_>>().join(", ");
    Refusal::held(format!(
        "every coordinator needs the new version for this: update tresor on {names}, or start it if it is down"
    ))
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn not_proposed(error: NotProposed) -> NodeError {
    match error {
        NotProposed::NotLeader(leader) => NodeError::NotLeader(leader),
        NotProposed::HandingOver(to) => NodeError::NotLeader(Some(to)),
        NotProposed::Full => NodeError::Busy,
        NotProposed::Size(bytes) => {
            let rule = format!("needs a log entry of {bytes} bytes, which is too large");
            Refusal::invalid("request", rule).into()
        }
        NotProposed::Stopped { .. } => NodeError::Stopping,
    }
}

fn read(state: &RwLock<State>) -> std::sync::RwLockReadGuard<'_, State> {
    state.read().unwrap_or_else(PoisonError::into_inner)
}

fn locked(presence: &Mutex<Presence>) -> MutexGuard<'_, Presence> {
    presence.lock().unwrap_or_else(PoisonError::into_inner)
}
