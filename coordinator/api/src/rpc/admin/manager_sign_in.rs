//! Exchanges a user's token of a manager, such as one of OpenStack's Keystone, for a limited token of the cluster.
//!
//! ◆ The manager's provider names the user's tenant and roles, and an admin's grants give those roles their rights.
//! The new token is limited to that tenant, and expires no later than the manager's. Whoever only reads there only reads here.

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_coordinator_security::{TokenHash, oidc};
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::{AccessChange, Grant, TokenAccess};
use tresor_coordinator_state::command::{ApiTokenSpec, Command, CommandKind as Kind};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::texts::cleaned;
use tresor_coordinator_view::error::shown;
use tresor_proto::token::ApiToken;
use tresor_proto::v1;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::random_bytes;
use tresor_vocabulary::manager::{OWN_TENANT, OWNER_KEY, role_group};
use tresor_vocabulary::values::Role;

use super::single_sign_on::VALID_MS;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused, denied};

const WAIT_MAX: Duration = Duration::from_secs(25);
const TOKEN_BYTES_MAX: usize = 16 << 10;

fn is_of_manager(grant: &Grant) -> bool {
    grant
        .scope
        .labels
        .get(OWNER_KEY)
        .is_some_and(|owner| owner == OWN_TENANT)
}

/// ◆ The token goes to one platform only. Another one could use it.
fn provider_for(state: &State, named: &str) -> Answer<String> {
    let grants = state.grants().iter().filter(|(_, grant)| is_of_manager(grant));
    let mut providers = BTreeSet::from_iter(grants.filter_map(|(group, _)| Some(group.split_once(':')?.0)));
    providers.retain(|provider| named.is_empty() || *provider == named);
    match Vec::from_iter(providers)[..] {
        [only] => Ok(only.to_owned()),
        [] => Err(denied(String::from(
            "no role of that platform may sign in to this cluster",
        ))),
        _ => Err(Refused::invalid("provider", "must name one of the cluster's platforms")),
    }
}

fn grant_for(state: &State, provider: &str, user: &v1::ManagerUser) -> Option<Grant> {
    let grants = user
        .roles
        .iter()
        .filter_map(|role| state.grants().get(&role_group(provider, role)));
    let mut grant = oidc::strongest(grants.filter(|grant| is_of_manager(grant)))?;
    grant.scope.labels.insert(OWNER_KEY.to_owned(), cleaned(&user.owner));
    if user.only_reads {
        grant.role = Role::ReadOnly.word().to_owned();
    }
    Some(grant)
}

impl Services {
    async fn manager_user(&self, provider: &str, token: String) -> Answer<v1::ManagerUser> {
        let question = v1::ManagerQuestion {
            step: v1::ManagerStep::Authenticate.into(),
            token,
            ..Default::default()
        };
        let answer = self
            .manager_questions
            .ask_for_sign_in((provider, question), WAIT_MAX)
            .await;
        let answer = answer.unwrap_or_default();
        match (answer.error, answer.user) {
            (None, Some(user)) if !user.owner.is_empty() => Ok(user),
            (Some(error), _) if failure::Kind::of(&error.kind) == Some(failure::Kind::Denied) => {
                Err(denied(shown(&error.message)))
            }
            // The caller is unknown, so the platform's addresses stay out of the answer.
            _ => Err(Refused::held(
                "the platform has not confirmed the token",
                "try again; `tresor provider list` shows an admin what fails",
            )),
        }
    }

    pub(super) async fn sign_in_by_manager(
        &self,
        caller: &Caller,
        message: v1::FinishSignInRequest,
    ) -> Answer<v1::NewToken> {
        if message.manager_token.len() > TOKEN_BYTES_MAX {
            return Err(Refused::invalid("manager_token", "is too long"));
        }
        let provider = self.look(|state| provider_for(state, &message.provider)).await?;
        let user = self.manager_user(&provider, message.manager_token).await?;
        let ends = user.expires.parse::<jiff::Timestamp>();
        let ends = ends.map_err(|_| denied(String::from("the platform's token has no valid expiry")))?;
        let expires = self
            .handle
            .read(|state| self.now(state).plus(VALID_MS))
            .min(Time::from(ends));
        let key = random_bytes::<16>();
        let (id, secret) = self.derived(caller, key, "sign-in");
        self.change(caller, Kind::Access, &key, |state| {
            let why = || format!("no role of {} may sign in; it has {}", user.name, user.roles.join(", "));
            let Grant { role, scope } = grant_for(state, &provider, &user).ok_or_else(|| denied(shown(&why())))?;
            let spec = ApiTokenSpec {
                token: id,
                // The prefix keeps the platform's names apart from those of API tokens.
                name: String::from_iter(cleaned(&format!("{provider}:{}", user.name)).chars().take(64)),
                role,
                hash: TokenHash::of(id, &secret).to_bytes(),
                expires: Some(expires),
            };
            let person = Some(cleaned(&format!("{provider}:{}", user.user)));
            Ok(Command::Access(AccessChange::Token(
                spec,
                TokenAccess { scope, person },
            )))
        })
        .await?;
        Ok(v1::NewToken {
            trust: None,
            id: id.to_string(),
            token: ApiToken { id, secret }.reveal().to_string(),
            expires: expires.to_string(),
        })
    }
}
