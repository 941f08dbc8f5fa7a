//! Sign-in links, which let a browser in without a token.
//!
//! A link is a sign-in of ten minutes whose secret only the coordinators can compute. So a link is no bearer token, and dies with the
//! token that made it. Its session has an id that derives from the link's. The log refuses a second session with that id, so a link
//! works once, even if two browsers race for it.

use tresor_coordinator_node::node::NodeError;
use tresor_coordinator_security::TokenHash;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, SignInSpec};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::reply::Refusal;
use tresor_coordinator_view::fields;
use tresor_proto::token::{ApiToken, Secret};
use tresor_proto::v1;
use tresor_vocabulary::ids::{TokenId, hex, unhex};

use super::sign_ins::{SESSION_MS, own_token};
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::{Answer, Refused, denied};

const LINK_MS: i64 = 10 * 60 * 1000;
/// The key derivation context.
const CONTEXT: &str = "tresor control v1 sign-in link";
/// What the audit trail shows in place of a browser's address.
const FROM: &str = "a one-time link";

fn refused() -> Refused {
    denied(String::from("this link was used before, has expired, or is incomplete"))
}

fn parse(text: &str) -> Option<(TokenId, [u8; 32])> {
    let (id, secret) = text.split_once('-')?;
    Some((TokenId(unhex(id)?), unhex(secret)?))
}

impl Services {
    fn of_link(&self, what: &str, link: &[u8; 32], more: &[u8]) -> Secret {
        Secret::from_bytes(&self.key.derive(CONTEXT, &[what.as_bytes(), link, more].concat()))
    }

    pub(crate) async fn create_sign_in_link(
        &self,
        caller: &Caller,
        message: v1::CreateSignInLinkRequest,
    ) -> Answer<v1::SignInLink> {
        let (key, of) = (fields::key(&message.idempotency_key)?, own_token(caller)?);
        let (visit, secret) = self.derived(caller, key, "link");
        let hash = TokenHash::of(visit, &self.of_link("link", secret.expose(), &[])).to_bytes();
        let made = self.change(caller, Kind::StartVisit, &key, |state| {
            Ok(Command::StartVisit(SignInSpec {
                visit,
                of,
                hash,
                expires: self.now(state).plus(LINK_MS),
                from: FROM.to_owned(),
            }))
        });
        made.await?;
        let row = self.handle.read(|state| state.visits().get(&visit).cloned());
        let row = row.filter(|row| row.hash == hash).ok_or(Refused::OtherChange)?;
        Ok(v1::SignInLink {
            secret: format!("{}-{}", hex(&visit.0), hex(secret.expose())),
            expires: row.expires.to_string(),
        })
    }

    pub(crate) async fn redeem_sign_in_link(
        &self,
        _: &Caller,
        message: v1::RedeemSignInLinkRequest,
    ) -> Answer<v1::NewToken> {
        let (link, link_secret) = parse(&message.secret).ok_or_else(refused)?;
        let key = fields::key(&message.idempotency_key)?;
        let hash = TokenHash::of(link, &self.of_link("link", &link_secret, &[])).to_bytes();
        // Only a retry with the same key computes the same secret.
        let session = ApiToken {
            id: TokenId(
                *self
                    .of_link("id", &link_secret, &[])
                    .expose()
                    .first_chunk()
                    .expect("32 bytes were derived"),
            ),
            secret: self.of_link("session", &link_secret, &key),
        };
        let session_hash = TokenHash::of(session.id, &session.secret).to_bytes();
        let (row, is_redeemed, now) = self
            .look(|state| {
                // The hash depends on the cluster key, so the time of this comparison tells a caller nothing.
                let row = state
                    .visits()
                    .get(&link)
                    .filter(|row| row.hash == hash)
                    .ok_or_else(refused)?;
                Ok((row.clone(), state.visits().contains(&session.id), self.now(state)))
            })
            .await?;
        let actor = Actor::Token(row.of);
        if !is_redeemed && !row.is_over(now) {
            let start = Command::StartVisit(SignInSpec {
                visit: session.id,
                of: row.of,
                hash: session_hash,
                expires: now.plus(SESSION_MS),
                from: message.from,
            });
            match self.handle.change(actor.clone(), None, start).await {
                Err(NodeError::Refused(Refusal::Exists { .. } | Refusal::Denied(_))) => return Err(refused()),
                started => drop(started?),
            }
            // A full table drops the row of a session soon after its sign-out. The link must not work again then.
            self.handle
                .change(actor, None, Command::EndVisit { visit: link })
                .await?;
        }
        let started = self.handle.read(|state| state.visits().get(&session.id).cloned());
        let started = started.filter(|row| row.hash == session_hash).ok_or_else(refused)?;
        Ok(v1::NewToken {
            trust: None,
            id: session.id.to_string(),
            token: session.reveal().to_string(),
            expires: started.expires.to_string(),
        })
    }
}
