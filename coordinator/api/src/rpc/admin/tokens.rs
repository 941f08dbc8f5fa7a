//! Creates, lists and revokes API tokens and join tokens.
//!
//! Only the creation response contains a token's secret, and only its hash is stored. To allow a retry after a lost response, the secret
//! is derived from the idempotency key, the caller and the cluster key. Others cannot compute it, and a retry gets the same token.

use serde::{Deserialize, Serialize};
use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_security::{Role, TokenHash};
use tresor_coordinator_state::access::{AccessChange, TokenAccess};
use tresor_coordinator_state::command::{ApiTokenSpec, Command, CommandKind as Kind, JoinTokenSpec};
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::{convert, fields, resolve, scope, trust};
use tresor_proto::tls::{Fingerprint, Role as NodeRole};
use tresor_proto::token::{ApiToken, JoinToken, Secret};
use tresor_proto::v1;
use tresor_vocabulary::ids::TokenId;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// Default lifetime of a join token.
const JOIN_VALID_MS: i64 = 5 * 24 * 3600 * 1000;
/// Maximum lifetime of a join token. The token admits hosts, so it should not be kept for long.
const JOIN_VALID_MAX_MS: i64 = 90 * 24 * 3600 * 1000;
/// Maximum uses of a join token, enough for many racks.
const JOIN_USES_MAX: u32 = 10_000;
const NODE_ROLES: [&str; 2] = ["coordinator", "worker"];

/// The key derivation context for token ids and secrets.
const CONTEXT: &str = "tresor control v1 token of a request";

/// The page cursor for tokens, newest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct TokenCursor {
    created: Time,
    token: TokenId,
}

impl Services {
    /// Derives a token's id and secret from the caller and its idempotency key.
    pub(super) fn derived(&self, caller: &Caller, key: IdempotencyKey, what: &str) -> (TokenId, Secret) {
        let input = postcard::to_stdvec(&(&caller.actor, key, what)).expect("plain data, and memory can be had");
        let id = self.key.derive(CONTEXT, &[b"id ".as_slice(), &input].concat());
        let secret = self.key.derive(CONTEXT, &[b"secret ".as_slice(), &input].concat());
        let id = TokenId(*id.first_chunk().expect("32 bytes were derived"));
        (id, Secret::from_bytes(&secret))
    }

    pub(crate) async fn create_api_token(
        &self,
        caller: &Caller,
        message: v1::CreateApiTokenRequest,
    ) -> Answer<v1::NewToken> {
        let key = fields::key(&message.idempotency_key)?;
        let roles = Role::ALL.map(Role::as_str);
        let role = fields::one_of("role", &message.role, &roles)?;
        let valid = fields::span("valid", &message.valid)?;
        if valid == Some(0) {
            return Err(Refused::invalid("valid", "must be longer than 0"));
        }
        let (id, secret) = self.derived(caller, key, "api");
        let hash = TokenHash::of(id, &secret).to_bytes();
        let name = message.name;
        let scope = self
            .look(|state| Ok(scope::read(state, &role, message.scope.as_ref())?))
            .await?;
        // Older coordinators know no scopes. An upgrade must not break a script that makes a restorer meanwhile.
        let is_mixed = self.known().behind(Capabilities::ALL).next().is_some();
        let is_plain = scope == Default::default() || is_mixed && message.scope.is_none();
        let kind = if is_plain { Kind::CreateApiToken } else { Kind::Access };
        self.change(caller, kind, &key, |state| {
            let spec = ApiTokenSpec {
                token: id,
                name,
                role,
                hash,
                expires: valid.map(|valid| self.now(state).plus(valid)),
            };
            Ok(match is_plain {
                true => Command::CreateApiToken(spec),
                false => Command::Access(AccessChange::Token(spec, TokenAccess { scope, person: None })),
            })
        })
        .await
        .and_then(|made| self.is_token(made, id, hash))
        .map(|expires| v1::NewToken {
            id: id.to_string(),
            token: ApiToken { id, secret }.reveal().to_string(),
            trust: None,
            expires: fields::time_text(expires),
        })
    }

    pub(crate) async fn create_join_token(
        &self,
        caller: &Caller,
        message: v1::CreateJoinTokenRequest,
    ) -> Answer<v1::NewToken> {
        let key = fields::key(&message.idempotency_key)?;
        let role = fields::one_of("role", &message.role, &NODE_ROLES)?;
        let valid = fields::span("valid", &message.valid)?.unwrap_or(JOIN_VALID_MS);
        if !(1..=JOIN_VALID_MAX_MS).contains(&valid) {
            return Err(Refused::invalid("valid", "must be longer than 0, and at most 90 days"));
        }
        let uses = message.uses.max(1);
        if uses > JOIN_USES_MAX {
            return Err(Refused::invalid("uses", format!("must be {JOIN_USES_MAX} at most")));
        }
        let is_for_workers = role.parse() == Ok(NodeRole::Worker);
        let (id, secret) = self.derived(caller, key, "join");
        let hash = TokenHash::of(id, &secret).to_bytes();
        let made = self
            .change(caller, Kind::CreateJoinToken, &key, |state| {
                let trust = trust::read(state, message.trust.as_ref())?;
                if trust.is_limited() && !is_for_workers {
                    return Err(Refused::invalid("trust", "applies only to workers"));
                }
                let command = Command::CreateJoinToken(JoinTokenSpec {
                    token: id,
                    role,
                    hash,
                    expires: self.now(state).plus(valid),
                    uses,
                });
                Ok(command.extended(trust.is_limited().then_some(Extension::Trust(Tagged(trust)))))
            })
            .await?;
        let expires = self.is_token(made, id, hash)?;
        let ca = self.handle.read(|state| {
            let cluster = state.cluster().ok_or(Refused::Bug("a token was made of no cluster"))?;
            Ok::<_, Refused>(Fingerprint::of(&cluster.ca_certificate))
        })?;
        Ok(v1::NewToken {
            id: id.to_string(),
            token: JoinToken { id, secret, ca }.reveal().to_string(),
            trust: is_for_workers.then(|| self.handle.read(|state| trust::message(state, state.token_trust(id)))),
            expires: fields::time_text(expires),
        })
    }

    /// Returns the expiry of the token that was created under a key. Fails if another caller created it, or if the cluster key was different.
    pub(super) fn is_token(&self, about: Subject, id: TokenId, hash: [u8; 32]) -> Answer<Option<Time>> {
        self.handle.read(|state| match state.tokens().get(&id) {
            Some(token) if about == Subject::Token(id) && token.hash == hash => Ok(token.expires),
            _ => Err(Refused::OtherChange),
        })
    }

    pub(crate) async fn list_tokens(
        &self,
        _: &Caller,
        message: v1::ListTokensRequest,
    ) -> Answer<v1::ListTokensResponse> {
        let page = Page::<TokenCursor>::read("tokens", &(), message.page_size, &message.page_token)?;
        self.look(|state| {
            let rows = newest_first(state, page.after);
            let (tokens, next_page_token) = page.fill(rows.into_iter().map(|key| (key, key.token)), |_, id| {
                let row = state.tokens().get(&id)?;
                Some(convert::token(state, id, row))
            });
            Ok(v1::ListTokensResponse {
                tokens,
                next_page_token,
            })
        })
        .await
    }

    pub(crate) async fn revoke_token(&self, caller: &Caller, message: v1::RevokeTokenRequest) -> Answer<v1::Empty> {
        self.change(caller, Kind::RevokeToken, &message.idempotency_key, |state| {
            let token = resolve::token(state, &message.id)?;
            // The user of a home needs no token.
            if matches!(caller.actor, Actor::Token(_)) && is_last_admin(state, token) {
                return Err(Refused::held(
                    "this is the last admin token, so only root on a coordinator could manage the cluster afterwards",
                    "first create another one with `tresor cluster api-token create --name NAME --role admin`",
                ));
            }
            Ok(Command::RevokeToken { token })
        })
        .await?;
        Ok(v1::Empty {})
    }
}

/// Whether neither another token nor single sign-on gives anybody the role admin. Sign-ins and root's tokens expire, so they do not count.
fn is_last_admin(state: &State, token: TokenId) -> bool {
    let is_lasting_admin = |id: TokenId| state.is_admin(id) && state.token_access(id).is_none();
    let mut others = state.tokens().iter().filter(|(id, _)| **id != token);
    let mut groups = state.grants().values();
    let admins_sign_in =
        state.sign_in_provider().is_some() && groups.any(|grant| Role::of(&grant.role) == Some(Role::Admin));
    is_lasting_admin(token) && !admins_sign_in && !others.any(|(id, _)| is_lasting_admin(*id))
}

/// Sorts again for each page, because there are at most ten thousand tokens.
fn newest_first(state: &State, after: Option<TokenCursor>) -> Vec<TokenCursor> {
    let key = |newest: &TokenCursor| std::cmp::Reverse((newest.created, newest.token));
    let mut rows: Vec<TokenCursor> = state
        .tokens()
        .iter()
        .map(|(id, token)| TokenCursor {
            created: token.created,
            token: *id,
        })
        .filter(|row| after.is_none_or(|after| key(row) > key(&after)))
        .collect();
    rows.sort_unstable_by_key(key);
    rows
}
