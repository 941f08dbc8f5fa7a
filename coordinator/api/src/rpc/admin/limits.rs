//! Sets, removes and lists resource limits. The list also shows the values in effect now.

use tresor_coordinator_leader::limits::LimitPlans;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, JobSpec, Work};
use tresor_coordinator_state::entry::IdempotencyKey;
use tresor_coordinator_state::limits::{LimitRule, LimitSubject, check_rule};
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::fields;
use tresor_coordinator_view::limits::{read_rule, read_rule_of, read_windows, row, subject};
use tresor_proto::v1;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::VaultId;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

impl Services {
    pub(crate) async fn set_limit(&self, caller: &Caller, message: v1::SetLimitRequest) -> Answer<v1::LimitRow> {
        let key = fields::key(&message.idempotency_key)?;
        self.change(caller, Kind::SetLimit, &key, |state| {
            let subject = subject(state, message.subject.as_ref())?;
            let rule = read_rule_of(state, &subject, message.rule.as_ref(), &self.zone)?;
            Ok(Command::SetLimit { subject, rule })
        })
        .await?;
        self.handle.read(|state| {
            let of = subject(state, message.subject.as_ref())?;
            let mut plans = LimitPlans::default();
            plans.refresh(state);
            row(state, &plans, &of, self.now(state)).ok_or_else(|| Refused::missing("limit of", &of))
        })
    }

    /// Queues a job, with its own limit if given. No worker gets the job before the log has both.
    pub(crate) async fn enqueue(
        &self,
        caller: &Caller,
        key: IdempotencyKey,
        limit: Option<&v1::LimitRule>,
        priority: i32,
        what: impl FnOnce(&State) -> Answer<(VaultId, Work)>,
    ) -> Answer<Subject> {
        let build = |state: &State| {
            let (vault, work) = what(state)?;
            self.check_keys(state, vault, &work)?;
            Ok(Command::Enqueue(JobSpec {
                vault,
                work,
                priority,
                not_before: state.now(),
                occurrence: None,
            }))
        };
        let Some(limit) = limit else {
            return self.change(caller, Kind::Enqueue, &key, build).await;
        };
        let rule = self.read_limit(limit)?;
        let _turn = self.turn.lock().await;
        let made = self.change(caller, Kind::Enqueue, &key, build).await?;
        let Subject::Job(job) = made else {
            return Ok(made);
        };
        let subject = LimitSubject::Job(job);
        let set = self.change(caller, Kind::SetLimit, &key, |_| {
            Ok(Command::SetLimit { subject, rule })
        });
        let Err(refused) = set.await else {
            return Ok(made);
        };
        let has_ended = |state: &State| state.jobs().get(&job).is_none_or(|row| row.state.is_final());
        if self.handle.read(has_ended) {
            // The request was retried after the job ended, or the job was cancelled meanwhile.
            return Ok(made);
        }
        if refused.kind() != failure::Kind::Retry {
            // The job must not run without its limit. If the limit's outcome is still unknown, the caller retries instead.
            self.change(caller, Kind::Cancel, &key, |_| Ok(Command::Cancel { job }))
                .await?;
        }
        Err(refused)
    }

    /// Parses and validates a job's initial limit.
    pub(crate) fn read_limit(&self, limit: &v1::LimitRule) -> Answer<LimitRule> {
        let rule = read_rule(Some(limit), &self.cluster_zone())?;
        check_rule(&rule)?;
        Ok(rule)
    }

    /// Removes a limit, or one rule of it.
    pub(crate) async fn remove_limit(&self, caller: &Caller, message: v1::RemoveLimitRequest) -> Answer<v1::Empty> {
        let key = fields::key(&message.idempotency_key)?;
        let windows = match (message.windows.is_empty(), message.only_always) {
            (true, true) => Some(Vec::new()),
            (true, false) => None,
            (false, false) => Some(read_windows(&message.windows)?),
            (false, true) => return Err(Refused::invalid("only_always", "does not go together with windows")),
        };
        self.change(caller, Kind::RemoveLimit, &key, |state| {
            let subject = subject(state, message.subject.as_ref())?;
            Ok(Command::RemoveLimit { subject, windows })
        })
        .await?;
        Ok(v1::Empty {})
    }

    /// Lists all limits without paging, because there are at most a thousand.
    pub(crate) async fn list_limits(&self, _: &Caller, _: v1::ListLimitsRequest) -> Answer<v1::ListLimitsResponse> {
        self.look(|state| {
            let mut plans = LimitPlans::default();
            plans.refresh(state);
            let rows = state.limits().iter();
            let limits = rows.filter_map(|(subject, _)| row(state, &plans, subject, self.now(state)));
            Ok(v1::ListLimitsResponse {
                limits: limits.collect(),
            })
        })
        .await
    }
}
