//! Enforces the two-person rule where the log applies commands. `guarded` says which ones it covers.

pub use tresor_coordinator_base::approvals::*;
use tresor_vocabulary::ids::{PointId, TokenId};
use tresor_vocabulary::rule::{Rule, holds};

use super::State;
use super::command::Command;
use super::entry::{Actor, Entry, Time};
use super::reply::{Refusal, Reply};
use super::rows::TokenUse;
use super::texts::{check_count, shortened};

fn token_of(actor: &Actor) -> Option<TokenId> {
    if let Actor::Token(token) = actor {
        Some(*token)
    } else {
        None
    }
}

impl State {
    /// `None` while the rule is off.
    pub fn approvals(&self) -> Option<&Approvals> {
        self.approvals.get(&())
    }

    /// Whether a person made this point under the rule.
    pub fn is_manual(&self, point: PointId) -> bool {
        self.manual.contains(&point)
    }

    pub fn is_admin(&self, token: TokenId) -> bool {
        let token = self.tokens.get(&token).filter(|token| token.is_good(self.clock.now));
        token.is_some_and(|token| matches!(&token.used_for, TokenUse::Api { role } if role == "admin"))
    }

    pub fn token_name(&self, token: TokenId) -> String {
        self.tokens
            .get(&token)
            .map_or_else(|| token.to_string(), |token| token.name.clone())
    }

    fn request(&self, entry: &Entry) -> Option<Request> {
        let (values, detail) =
            matches!(entry.actor, Actor::Token(_) | Actor::Local { .. }).then(|| self.guard(entry))??;
        let (action, object) = super::audit::describe(self, &entry.command);
        let values = if holds(Rule::RequestIds) {
            values
        } else {
            object.clone().into_bytes()
        };
        let fingerprint = blake3::hash(&[&[entry.command.kind()], &values[..]].concat()).into();
        let what = shortened(
            format!("{action}: {object}; {detail}").trim_end_matches([' ', ';', ':']),
            1024,
        );
        Some(Request {
            by: token_of(&entry.actor),
            fingerprint,
            what,
            since: self.clock.now.max(entry.now),
            approvals: Default::default(),
        })
    }

    /// Whether the log would refuse this entry for lack of an approval. ◆ A handler must not prepare such a change.
    pub fn lacks_approval(&self, entry: &Entry) -> bool {
        self.approvals().is_some_and(|row| {
            self.request(entry)
                .is_some_and(|request| row.clone().pass(0, request).is_err())
        })
    }

    /// `before` is the clock before this entry. A request is the only change that a refused entry makes.
    pub(super) fn decide_guarded(&mut self, index: u64, entry: &Entry, before: Time) -> Result<Reply, Refusal> {
        if self.approvals.is_empty() {
            return self.decide(index, entry);
        }
        self.check_actor(entry)?;
        let (by, request) = (token_of(&entry.actor), self.request(entry));
        let passed = request
            .and_then(|request| Some(self.approvals.get_mut(&())?.pass(index, request)))
            .transpose()?;
        let was_admin = matches!(entry.command, Command::RevokeToken { token } if self.is_admin(token));
        let is_lockout = matches!(&entry.command, Command::Access(super::access::AccessChange::Group(group, None))
            if self.grants.get(group).is_some_and(|grant| grant.role == "admin"));
        let (reply, now) = (self.decide(index, entry)?, self.clock.now);
        // The removal of a large store takes several entries.
        if let Some(id) = passed.filter(|_| {
            !matches!(
                (&entry.command, &reply),
                (Command::RemoveStore { .. }, Reply::Changed(1..))
            )
        }) {
            self.approvals.change(&(), |row| _ = row.requests.remove(&id));
        }
        match &entry.command {
            Command::CreateApiToken(spec) | Command::Access(super::access::AccessChange::Token(spec, _)) => {
                self.approvals.change(&(), |row| {
                    row.makers.retain(|token, _| self.tokens.contains(token));
                    row.makers.extend(row.person(by).map(|person| (spec.token, person)));
                });
            }
            Command::RevokeToken { token } => self
                .approvals
                .change(&(), |row| row.note_revoked(*token, was_admin, by, now)),
            _ if is_lockout => self.approvals.change(&(), |row| row.note_lockout(now)),
            Command::StopExpiry { step } => self.approvals.change(&(), |row| {
                row.note_clock_step(before.min(now.plus(step.saturating_neg())), now);
            }),
            Command::TurnClockBack { .. } => self.approvals.change(&(), |row| row.note_clock_step(before, now)),
            _ => {}
        }
        Ok(reply)
    }

    pub fn check_approval_rule(&self, actor: &Actor, rule: &ApprovalRule) -> Result<(), Refusal> {
        check_count("people", rule.people.len(), PEOPLE_MAX)?;
        if let Some(other) = rule
            .people
            .iter()
            .find(|token| !self.is_admin(**token) || self.token_access.contains(token))
        {
            return Err(Refusal::invalid(
                "people",
                format!("{} is no valid API token of an admin", self.token_name(*other)),
            ));
        }
        match (token_of(actor), rule.people.len(), rule.delay) {
            (_, _, Some(..=0)) => Err(Refusal::invalid("delay", "must be longer than 0")),
            (None, 1.., _) | (None, _, None) => Err(Refusal::invalid(
                "people",
                "a home has no tokens, so only a delay approves there",
            )),
            (_, 1, _) | (_, 0, None) => Err(Refusal::invalid("people", "must name two at least")),
            _ => Ok(()),
        }
    }

    pub(super) fn change_approvals(&mut self, actor: &Actor, change: &ApprovalChange) -> Result<Reply, Refusal> {
        let mut row = self.approvals().cloned().unwrap_or_default();
        match change {
            ApprovalChange::Require(None) => {
                self.approvals.clear();
                self.manual.clear();
                return Ok(Reply::Done);
            }
            ApprovalChange::Require(Some(rule)) => {
                self.check_approval_rule(actor, rule)?;
                (row.rule, row.requests) = (rule.clone(), Default::default());
            }
            ApprovalChange::Approve(id) => row.approve(*id, token_of(actor), self.clock.now)?,
            ApprovalChange::Reject(id) => _ = row.requests.remove(id).ok_or_else(|| Refusal::missing("request", id))?,
        }
        self.approvals.insert((), row);
        Ok(Reply::Done)
    }

    pub(super) fn audit_approval(&self, change: &ApprovalChange) -> (&'static str, String) {
        let request = |id| {
            format!(
                "{id}: {}",
                self.approvals()
                    .and_then(|row| row.requests.get(id))
                    .map_or("?", |request| &request.what)
            )
        };
        match change {
            ApprovalChange::Require(None) => ("end approvals", String::new()),
            ApprovalChange::Require(Some(rule)) => {
                let people = Vec::from_iter(
                    rule.people
                        .iter()
                        .map(|token| format!("{} ({token})", self.token_name(*token))),
                );
                let delay = rule
                    .delay
                    .map_or(String::from("never"), |delay| format!("{} s", delay / 1000));
                (
                    "require approvals",
                    format!("delay {delay}, people [{}]", people.join(", ")),
                )
            }
            ApprovalChange::Approve(id) => ("approve request", request(id)),
            ApprovalChange::Reject(id) => ("reject request", request(id)),
        }
    }
}
