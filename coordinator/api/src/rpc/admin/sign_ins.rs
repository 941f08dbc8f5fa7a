//! Signs browsers in and out. Each gets a session token that lasts 12 hours, with the role of the caller's token.

use tresor_coordinator_security::TokenHash;
use tresor_coordinator_state::Subject;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, SignInSpec};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_view::fields;
use tresor_proto::token::ApiToken;
use tresor_proto::v1;
use tresor_vocabulary::ids::TokenId;

use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused};

pub(super) const SESSION_MS: i64 = 12 * 3600 * 1000;
/// The field that sign-in and sign-out errors name.
const SHOWN: &str = "authorization";

/// The API token of the caller. A session starts no further session, or it would never end.
pub(super) fn own_token(caller: &Caller) -> Answer<TokenId> {
    let Actor::Token(of) = caller.actor else {
        return Err(Refused::invalid(
            SHOWN,
            "must be an API token; nobody else has to sign in",
        ));
    };
    if caller.visit.is_some() {
        return Err(Refused::invalid(
            SHOWN,
            "must be an API token, and not that of a session",
        ));
    }
    Ok(of)
}

impl Services {
    pub(crate) async fn start_session(
        &self,
        caller: &Caller,
        message: v1::StartSessionRequest,
    ) -> Answer<v1::NewToken> {
        let key = fields::key(&message.idempotency_key)?;
        let of = own_token(caller)?;
        let (visit, secret) = self.derived(caller, key, "session");
        let hash = TokenHash::of(visit, &secret).to_bytes();
        let made = self.change(caller, Kind::StartVisit, &key, |state| {
            Ok(Command::StartVisit(SignInSpec {
                visit,
                of,
                hash,
                expires: self.now(state).plus(SESSION_MS),
                from: message.from,
            }))
        });
        let made = made.await?;
        let row = self.handle.read(|state| state.visits().get(&visit).cloned());
        let row = row.filter(|row| made == Subject::Token(visit) && row.hash == hash);
        let row = row.ok_or(Refused::OtherChange)?;
        Ok(v1::NewToken {
            trust: None,
            id: visit.to_string(),
            token: ApiToken { id: visit, secret }.reveal().to_string(),
            expires: row.expires.to_string(),
        })
    }

    pub(crate) async fn end_session(&self, caller: &Caller, message: v1::EndSessionRequest) -> Answer<v1::Empty> {
        let visit = caller
            .visit
            .ok_or_else(|| Refused::invalid(SHOWN, "must be that of a session"))?;
        self.change(caller, Kind::EndVisit, &message.idempotency_key, |_| {
            Ok(Command::EndVisit { visit })
        })
        .await?;
        Ok(v1::Empty {})
    }
}
