//! Console sign-ins (`BrowserSignIn`).
//!
//! Each sign-in has its own secret and the rights of its API token, so the browser never stores that token. A sign-in ends on sign-out,
//! on expiry, or with its token. Its row stays for a week, so that a page that keeps polling is not mistaken for a brute-force attack.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_line;
use tresor_vocabulary::ids::TokenId;

use super::State;
use super::entry::{Actor, Time};
use super::rows::TokenUse;

/// The first log version with sign-ins.
pub(super) const VISITS_FORM: u16 = 9;
/// Limit of concurrent sign-ins.
pub(super) const VISITS_MAX: u64 = 10_000;
/// Limit of concurrent sign-ins per token. One more signs the oldest out.
const OF_ONE_MAX: usize = 200;
/// How long a row stays after the sign-in has ended, milliseconds.
const KNOWN: i64 = 7 * 24 * 3600 * 1000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignInSpec {
    /// A random id.
    pub visit: TokenId,
    /// The API token that the user presented.
    pub of: TokenId,
    /// The hash of the sign-in's own secret.
    pub hash: [u8; 32],
    /// The sign-in expires then, or earlier with its token.
    pub expires: Time,
    /// The browser's address, for display; may be empty.
    pub from: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrowserSignIn {
    /// The API token that the user presented.
    pub of: TokenId,
    /// The hash of the sign-in's own secret.
    pub hash: [u8; 32],
    pub since: Time,
    pub expires: Time,
    /// The browser's address, for display; may be empty.
    pub from: String,
}

impl BrowserSignIn {
    /// Whether the sign-in has expired or was signed out.
    pub fn is_over(&self, now: Time) -> bool {
        self.expires <= now
    }
}

impl State {
    pub(super) fn start_visit(&mut self, actor: &Actor, spec: &SignInSpec) -> Result<Reply, Refusal> {
        let now = self.clock.now;
        let token = self.tokens.known("token", &spec.of)?;
        let is_api = matches!(token.used_for, TokenUse::Api { .. });
        if !is_api || !token.is_good(now) || *actor != Actor::Token(spec.of) {
            return Err(Refusal::denied("only whoever shows a token signs in with it"));
        }
        let expires = token.expires.map_or(spec.expires, |end| end.min(spec.expires));
        check_line("from", &spec.from)?;
        if self.tokens.contains(&spec.visit) || self.visits.contains(&spec.visit) {
            return Err(Refusal::exists("session", spec.visit));
        }
        let open = self.visits.values().filter(|visit| !visit.is_over(now));
        Refusal::check_room("browsers that are signed in", open.count(), VISITS_MAX)?;
        let known = match self.visits.len() as u64 {
            0..VISITS_MAX => KNOWN,
            _ => 0,
        };
        self.visits.retain(|_, visit| now < visit.expires.plus(known));
        let of_one = self.visits.iter().filter(|(_, visit)| visit.of == spec.of);
        let of_one = of_one.filter(|(_, visit)| !visit.is_over(now));
        let of_one: Vec<(Time, TokenId)> = of_one.map(|(id, visit)| (visit.since, *id)).collect();
        if let Some((_, oldest)) = of_one.iter().min().filter(|_| of_one.len() >= OF_ONE_MAX) {
            self.end_visit(*oldest);
        }
        let visit = BrowserSignIn {
            of: spec.of,
            hash: spec.hash,
            since: now,
            expires,
            from: spec.from.clone(),
        };
        self.visits.insert(spec.visit, visit);
        Ok(Reply::Done)
    }

    /// Signs out. The sign-in may have ended already.
    pub(super) fn end_visit(&mut self, id: TokenId) -> Reply {
        let now = self.clock.now;
        self.visits.change(&id, |visit| visit.expires = visit.expires.min(now));
        Reply::Done
    }

    /// Drops the sign-ins of a token that is being removed.
    pub(super) fn forget_visits_of(&mut self, token: TokenId) {
        self.visits.retain(|_, visit| visit.of != token);
    }

    pub(super) fn check_visits(&self) -> Result<(), String> {
        let mut visits = self.visits.iter();
        match visits.find(|(_, visit)| !self.tokens.contains(&visit.of)) {
            Some((id, visit)) => Err(format!("session {id} is of token {}, which is gone", visit.of)),
            None => Ok(()),
        }
    }
}
