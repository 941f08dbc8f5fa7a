//! The two-person rule, and its requests.

use tresor_coordinator_state::State;
use tresor_coordinator_state::approvals::{ApprovalChange, ApprovalRule, DEFAULT_DELAY};
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_view::{fields, intruder};
use tresor_proto::v1;
use tresor_vocabulary::ids::TokenId;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

fn person(state: &State, name: &str) -> Answer<TokenId> {
    let named = state
        .tokens()
        .iter()
        .filter(|(id, row)| state.is_admin(**id) && (row.name == name || id.to_string() == name));
    match Vec::from_iter(named)[..] {
        [(id, _)] => Ok(*id),
        [] => Err(Refused::missing("admin token", name)),
        _ => Err(Refused::invalid(
            "people",
            format!("several admin tokens are called {name}; name one by its id"),
        )),
    }
}

impl Services {
    /// Whether a command would only leave a request now.
    pub(super) fn lacks_approval(&self, state: &State, caller: &Caller, command: Command) -> bool {
        state.lacks_approval(&tresor_coordinator_state::entry::Entry {
            now: self.now(state),
            actor: caller.actor.clone(),
            key: None,
            command,
        })
    }

    pub(crate) async fn list_approvals(&self, _: &Caller, _: v1::ListApprovalsRequest) -> Answer<v1::Approvals> {
        self.look(|state| Ok(intruder::approvals(state, self.now(state)))).await
    }

    pub(crate) async fn require_approval(
        &self,
        caller: &Caller,
        message: v1::RequireApprovalRequest,
    ) -> Answer<v1::Approvals> {
        let delay = match &*message.delay {
            "never" => None,
            span => fields::span("delay", span)?.or(Some(DEFAULT_DELAY)),
        };
        let build = |state: &State| {
            let rule = ApprovalRule {
                people: message
                    .people
                    .iter()
                    .map(|name| person(state, name))
                    .collect::<Answer<_>>()?,
                delay,
            };
            state.check_approval_rule(&caller.actor, &rule)?;
            Ok(Command::Approval(ApprovalChange::Require(
                (!message.off).then_some(rule),
            )))
        };
        self.change(caller, Kind::Approval, &message.idempotency_key, build)
            .await?;
        self.list_approvals(caller, Default::default()).await
    }

    pub(crate) async fn decide_approval(
        &self,
        caller: &Caller,
        message: v1::DecideApprovalRequest,
    ) -> Answer<v1::Approvals> {
        let change = if message.approve {
            ApprovalChange::Approve
        } else {
            ApprovalChange::Reject
        };
        self.change(caller, Kind::Approval, &message.idempotency_key, |_| {
            Ok(Command::Approval(change(message.id)))
        })
        .await?;
        self.list_approvals(caller, Default::default()).await
    }
}
