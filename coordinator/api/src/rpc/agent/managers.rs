//! Takes the listings of managers, and relays the questions of jobs to their providers.

use std::time::Duration;

use tresor_coordinator_leader::managers::{self, ListingPage, ManagedMachine};
use tresor_coordinator_leader::providers::PROVIDER_KEY;
use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_state::State;
use tresor_coordinator_state::machines::{MachineSpec, VmLocator, check_machine_spec};
use tresor_coordinator_state::rows::Job;
use tresor_coordinator_state::texts::cleaned;
use tresor_coordinator_view::convert;
use tresor_proto::v1::{self, ManagerStep};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, WorkerId};
use tresor_vocabulary::manager::{OWN_TENANT, OWNER_KEY};
use tresor_vocabulary::values::Retirement;

use super::super::manager_questions::Asker;
use super::super::refused::{Answer, Refused, denied};
use super::{AgentService, machines, own_attempt, report_parsing};

/// How long a call waits for a question or an answer. The worker then repeats it.
const WAIT_MAX: Duration = Duration::from_secs(10);
const DISKS_MAX: usize = 256;
/// The most missing machines in one answer. The others follow when these are settled.
const MISSING_MAX: usize = 20_000;

/// `None` for a machine that the log would refuse, because a rule would propose it in every pass.
fn managed_machine(provider: &str, message: v1::ManagedMachine) -> Option<ManagedMachine> {
    let at = match message.domain.as_str() {
        "" => VmLocator::Provider(format!("{provider}:{}", message.id)),
        domain => VmLocator::Libvirt(domain.parse().ok()?),
    };
    let reported = v1::SeenMachine {
        uuid: at.id()?.0.to_vec().into(),
        name: message.name,
        state: message.state,
        bytes: message.bytes,
        disks: message.disks,
        metadata: message.metadata,
        ..Default::default()
    };
    let (_, mut seen) = machines::seen(&reported).ok()?;
    let owner = cleaned(&message.owner);
    seen.name = cleaned(&seen.name);
    seen.metadata.insert(PROVIDER_KEY.to_owned(), provider.to_owned());
    seen.metadata.insert(OWNER_KEY.to_owned(), owner.clone());
    let spec = MachineSpec::new(at);
    let is_valid =
        check_machine_spec(&spec).is_ok() && owner != OWN_TENANT && message.expected_disks.len() <= DISKS_MAX;
    is_valid.then(|| ManagedMachine {
        provider: provider.to_owned(),
        id: message.id,
        spec,
        seen,
        absence: Retirement::of(&reported.state).filter(|why| *why != Retirement::Untagged),
        host: cleaned(&message.host),
        owner,
        tag: cleaned(&message.policy),
        busy: cleaned(&message.busy),
        expected: message.expected_disks.into_iter().map(Into::into).collect(),
        excluded: DiskPattern::parse_known(&message.exclude_disks),
    })
}

/// Whether a job may take this step for an item.
fn is_step_of(state: &State, job: &Job, item: ItemId, step: ManagerStep) -> bool {
    match step {
        ManagerStep::Watch | ManagerStep::Describe | ManagerStep::HoldForBackup => {
            job.spec.work.rollback().is_none() && job.spec.work.items().contains(&item)
        }
        ManagerStep::HoldForRestore => {
            let point = job
                .spec
                .work
                .rollback()
                .and_then(|job| state.points().get(&job.restore.point));
            point.is_some_and(|point| point.item == item)
        }
        ManagerStep::Authenticate => false,
    }
}

fn unanswered(message: String) -> v1::ManagerAnswer {
    let error = v1::ManagerError {
        kind: Kind::Retry.word().to_owned(),
        message,
        hint: String::from("`tresor provider list` shows the providers"),
    };
    v1::ManagerAnswer {
        error: Some(error),
        ..Default::default()
    }
}

fn busy(why: String) -> v1::ManagerAnswer {
    v1::ManagerAnswer {
        machine: Some(v1::ManagedMachine {
            busy: why,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// ◆ A source worker can claim any VM, and a record has the tenant's secrets. So only the VM's real host gets it.
fn for_worker(state: &State, worker: WorkerId, item: ItemId, mut answer: v1::ManagerAnswer) -> v1::ManagerAnswer {
    let Some(machine) = answer.machine.as_ref().filter(|_| state.is_source(worker)) else {
        return answer;
    };
    match managers::worker_on(state, &machine.host) {
        Some(host) if host != worker => return busy(format!("it is on {}", convert::worker_name(state, host))),
        None if state.unconfirmed_move(item).is_some() => answer.record.clear(),
        _ => {}
    }
    answer
}

impl AgentService {
    fn is_lister(&self, worker: WorkerId, provider: &str) -> bool {
        let now_ms = self.services.clock.monotonic_ms();
        self.services.handle.read(|state| {
            let known = self.services.known();
            let may_list =
                |other| (other == worker || known.is_present(state, other, now_ms)) && !state.trust(other).is_limited();
            known
                .providers
                .0
                .get(provider)
                .and_then(|provider| provider.lister(may_list))
                == Some(worker)
        })
    }

    pub(super) async fn report_managed(
        &self,
        worker: WorkerId,
        request: v1::ReportManagedRequest,
    ) -> Answer<v1::ReportManagedResponse> {
        // ◆ A stale state would release the holds of jobs that it does not know yet.
        self.services.handle.barrier().await?;
        self.check_life(worker, report_parsing::life(&request.life)?)?;
        let provider = &request.provider;
        if !self.is_lister(worker, provider) {
            return Ok(v1::ReportManagedResponse::default());
        }
        let machines = request.machines.into_iter();
        let page = ListingPage {
            is_first: request.is_first,
            has_more: request.has_more,
            machines: machines
                .filter_map(|machine| managed_machine(provider, machine))
                .collect(),
            unlisted: request.unlisted,
            error: cleaned(&request.error),
        };
        let failure = if request.gives_up {
            page.error.clone()
        } else {
            String::new()
        };
        let now_ms = self.services.clock.monotonic_ms();
        Ok(self.services.handle.read(|state| {
            let mut known = self.services.known();
            if let Some(row) = std::sync::Arc::make_mut(&mut known.providers).0.get_mut(provider) {
                row.listed = Some((worker, failure));
            }
            let listing = known.manager_listing(provider);
            let needs_all = !listing.note(state, worker, page, (self.services.now(state), now_ms));
            let mut missing = listing.missing(state, provider);
            missing.truncate(MISSING_MAX);
            let running = state.leases().filter_map(|job| state.jobs().get(&job));
            let mut items = running.flat_map(|job| job.spec.work.items());
            v1::ReportManagedResponse {
                is_lister: true,
                needs_all,
                missing,
                release: request
                    .holds
                    .into_iter()
                    .filter(|hold| state.is_hold_over(hold))
                    .collect(),
                is_watched: items.any(|item| state.managed(*item).is_some_and(|row| row.provider == *provider)),
            }
        }))
    }

    pub(super) async fn next_manager_question(
        &self,
        worker: WorkerId,
        request: v1::NextManagerQuestionRequest,
    ) -> Answer<v1::NextManagerQuestionResponse> {
        self.check_lead()?;
        self.check_life(worker, report_parsing::life(&request.life)?)?;
        if !self.is_lister(worker, &request.provider) {
            return Err(denied(format!("worker {worker} does not list this provider")));
        }
        let questions = &self.services.manager_questions;
        if let Some(answer) = request.answer {
            questions.answer(&request.provider, answer);
        }
        tokio::select! {
            question = questions.next(&request.provider, WAIT_MAX) => Ok(v1::NextManagerQuestionResponse { question }),
            () = self.stopping.cancelled() => Err(NodeError::Stopping.into()),
        }
    }

    pub(super) async fn ask_manager(
        &self,
        worker: WorkerId,
        request: v1::AskManagerRequest,
    ) -> Answer<v1::AskManagerResponse> {
        let (job, epoch) = report_parsing::lease_id(request.lease.as_ref())?;
        let (item, step) = (ItemId(report_parsing::fixed("item", &request.item)?), request.step());
        self.check_lead()?;
        let now_ms = self.services.clock.monotonic_ms();
        let (provider, question, known_answer) = self.services.handle.read(|state| {
            let (row, _) = own_attempt(state, worker, job, epoch)?;
            if !is_step_of(state, row, item, step) {
                return Err(Refused::invalid("step", "is not of this job and item"));
            }
            let known = self.services.known();
            let (provider, machine) =
                managers::manager_of(state, &known, item).ok_or_else(|| Refused::invalid("item", "has no manager"))?;
            let known_answer = match known.machines().managers.get(provider) {
                _ if step == ManagerStep::Watch => Some(busy(
                    managers::why_busy(state, &known, item).unwrap_or_default().to_owned(),
                )),
                Some(listing) if !listing.error.is_empty() => Some(unanswered(listing.error.clone())),
                // The workers of a new leader need some seconds to report their providers.
                None if known.knows_machines(now_ms) => {
                    Some(unanswered(format!("no worker lists provider {provider}")))
                }
                _ => None,
            };
            let question = v1::ManagerQuestion {
                step: step.into(),
                machine: machine.to_owned(),
                hold: state.hold_name(job),
                ..Default::default()
            };
            Ok((provider.to_owned(), question, known_answer))
        })?;
        if known_answer.is_some() {
            let answer = known_answer;
            return Ok(v1::AskManagerResponse { provider, answer });
        }
        let asker = Asker::Attempt(job, epoch, item, step);
        let answer = tokio::select! {
            answer = self.services.manager_questions.ask(asker, (&provider, question), WAIT_MAX) => answer,
            () = self.stopping.cancelled() => return Err(NodeError::Stopping.into()),
        };
        let answer = answer.map(|answer| {
            self.services
                .handle
                .read(|state| for_worker(state, worker, item, answer))
        });
        Ok(v1::AskManagerResponse { provider, answer })
    }
}
