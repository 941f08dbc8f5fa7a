//! Gives root on a coordinator an admin token, so that no lost host or token locks the operators out.
//!
//! The coordinator's certificate is the proof. Whoever reads it also reads the cluster key, so the token adds no power.

use tonic::{Request, Response, Status};
use tresor_coordinator_security::{Role, TokenHash};
use tresor_coordinator_state::access::{AccessChange, Scope, TokenAccess};
use tresor_coordinator_state::command::{ApiTokenSpec, Command, CommandKind as Kind};
use tresor_coordinator_view::fields;
use tresor_proto::token::ApiToken;
use tresor_proto::v1::{self, root_login_server::RootLogin};

use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, opened};
use crate::rpc::refused::Answer;

/// Root can get another token at any time, so a copy of this one need not work for long.
const VALID_MS: i64 = 24 * 3600 * 1000;
/// A request for approval belongs to its token, which must outlast the rule's delay and a suspension of it.
const VALID_UNDER_RULE_MS: i64 = 90 * VALID_MS;

#[tonic::async_trait]
impl RootLogin for Services {
    async fn issue(&self, request: Request<v1::RootTokenRequest>) -> Result<Response<v1::RootToken>, Status> {
        let (caller, message) = opened(request)?;
        self.answer(self.issue_root_token(&caller, &message).await)
    }
}

impl Services {
    pub(super) async fn issue_root_token(
        &self,
        coordinator: &Caller,
        message: &v1::RootTokenRequest,
    ) -> Answer<v1::RootToken> {
        let key = fields::key(&message.idempotency_key)?;
        let (id, secret) = self.derived(coordinator, key, "root");
        let hash = TokenHash::of(id, &secret).to_bytes();
        let made = self
            .change(coordinator, Kind::Access, &key, |state| {
                let delay = state.approvals().map(|row| row.rule.delay.unwrap_or(0));
                let valid = delay.map_or(VALID_MS, |delay| VALID_UNDER_RULE_MS.saturating_add(delay));
                let spec = ApiTokenSpec {
                    token: id,
                    name: format!("root on {}", coordinator.name),
                    role: Role::Admin.as_str().to_owned(),
                    hash,
                    expires: Some(self.now(state).plus(valid)),
                };
                // ◆ The log refuses a token with such a row as a person of the two-person rule. Else root would be two people.
                let access = TokenAccess {
                    scope: Scope::default(),
                    person: None,
                };
                Ok(Command::Access(AccessChange::Token(spec, access)))
            })
            .await?;
        self.is_token(made, id, hash)?;
        Ok(v1::RootToken {
            token: ApiToken { id, secret }.reveal().to_string(),
        })
    }
}
