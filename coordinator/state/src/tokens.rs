//! Tokens of people, programs and joining nodes. The state has only hashes of their secrets.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_label;
use tresor_vocabulary::ids::TokenId;

use super::command::{ApiTokenSpec, JoinTokenSpec};
use super::rows::{Token, TokenUse};
use super::{State, TOKENS_MAX};

impl State {
    fn add_token(&mut self, id: TokenId, token: Token) -> Result<Reply, Refusal> {
        if self.tokens.contains(&id) {
            return Err(Refusal::exists("token", id));
        }
        let now = self.clock.now;
        // If the table is full, remove one token that is no longer valid.
        if self.tokens.len() as u64 >= TOKENS_MAX
            && let Some((&gone, _)) = self.tokens.iter().find(|(_, token)| !token.is_good(now))
        {
            self.tokens.remove(&gone);
            self.token_access.remove(&gone);
            self.token_trusts.remove(&gone);
            self.forget_visits_of(gone);
        }
        Refusal::check_room("tokens", self.tokens.len(), TOKENS_MAX)?;
        self.tokens.insert(id, token);
        Ok(Reply::Done)
    }

    pub(super) fn create_api_token(&mut self, spec: &ApiTokenSpec) -> Result<Reply, Refusal> {
        check_label("name", &spec.name)?;
        check_label("role", &spec.role)?;
        let token = Token {
            name: spec.name.clone(),
            used_for: TokenUse::Api {
                role: spec.role.clone(),
            },
            hash: spec.hash,
            created: self.clock.now,
            expires: spec.expires,
            revoked: false,
        };
        self.add_token(spec.token, token)
    }

    pub(super) fn create_join_token(&mut self, spec: &JoinTokenSpec) -> Result<Reply, Refusal> {
        check_label("role", &spec.role)?;
        let token = Token {
            name: String::new(),
            used_for: TokenUse::Join {
                role: spec.role.clone(),
                uses: spec.uses.max(1),
            },
            hash: spec.hash,
            created: self.clock.now,
            expires: Some(spec.expires),
            revoked: false,
        };
        self.add_token(spec.token, token)
    }

    pub(super) fn revoke_token(&mut self, id: TokenId) -> Result<Reply, Refusal> {
        self.tokens.known("token", &id)?;
        self.tokens.change(&id, |token| token.revoked = true);
        Ok(Reply::Done)
    }

    /// Consumes one use of a join token. This must be the last check before any change.
    pub(super) fn use_join_token(&mut self, id: Option<TokenId>, wanted: &str) -> Result<(), Refusal> {
        let Some(id) = id else {
            return Ok(());
        };
        let Some(token) = self.tokens.get(&id) else {
            return Err(Refusal::denied("there is no such join token"));
        };
        let TokenUse::Join { role, .. } = &token.used_for else {
            return Err(Refusal::denied(
                "this is a token for a person or a program; machines join with a join token",
            ));
        };
        if role != wanted {
            return Err(Refusal::denied(format!(
                "this join token is for a {role}, not for a {wanted}"
            )));
        }
        if !token.is_good(self.clock.now) {
            return Err(Refusal::denied(
                "this join token was used up, revoked or has expired; make another one",
            ));
        }
        self.tokens.change(&id, |token| {
            if let TokenUse::Join { uses, .. } = &mut token.used_for {
                *uses -= 1;
            }
        });
        Ok(())
    }
}
