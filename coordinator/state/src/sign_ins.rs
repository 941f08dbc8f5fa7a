//! Browsers that are signed in.
//!
//! Each has a secret of its own, and the rights of the token with which somebody signed in. So that token never has to be in a browser. A visit ends when somebody
//! signs out, after its time, or with its token. It stays known for a week: a page that is still open somewhere asks again and again, and must not pass for
//! somebody who guesses.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::TokenId;

use super::State;
use super::entry::{Actor, Time};
use super::reply::{Refusal, Reply};
use super::rows::TokenUse;
use super::texts::check_line;

/// The form of entries that knows signed-in browsers.
pub(super) const VISITS_FORM: u16 = 9;
/// Browsers that are signed in at the same time.
pub(super) const VISITS_MAX: u64 = 10_000;
/// Those of one token. If there is one more, the oldest is signed out.
const OF_ONE_MAX: usize = 200;
/// How long one is known after its end, milliseconds.
const KNOWN: i64 = 7 * 24 * 3600 * 1000;

/// Somebody signs in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisitSpec {
    /// Drawn.
    pub visit: TokenId,
    /// The token that was shown.
    pub of: TokenId,
    /// Of the visit's own secret.
    pub hash: [u8; 32],
    /// When it ends by itself, if its token does not end before.
    pub expires: Time,
    /// Where the browser is, for people; may be empty.
    pub from: String,
}

/// A browser that is signed in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Visit {
    /// The token that was shown.
    pub of: TokenId,
    /// Of its own secret.
    pub hash: [u8; 32],
    /// Since when.
    pub since: Time,
    /// Until when.
    pub expires: Time,
    /// Where the browser is, for people; may be empty.
    pub from: String,
}

impl Visit {
    /// Whether its time is over, or somebody has signed out.
    pub fn is_over(&self, now: Time) -> bool {
        self.expires <= now
    }
}

impl State {
    pub(super) fn start_visit(&mut self, actor: &Actor, spec: &VisitSpec) -> Result<Reply, Refusal> {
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
        let visit = Visit {
            of: spec.of,
            hash: spec.hash,
            since: now,
            expires,
            from: spec.from.clone(),
        };
        self.visits.insert(spec.visit, visit);
        Ok(Reply::Done)
    }

    /// Somebody signs out. It may have ended before.
    pub(super) fn end_visit(&mut self, id: TokenId) -> Reply {
        let now = self.clock.now;
        self.visits.change(&id, |visit| visit.expires = visit.expires.min(now));
        Reply::Done
    }

    /// A token is forgotten, and so are the browsers that were signed in with it.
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
