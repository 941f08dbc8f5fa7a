//! The two-person rule. The log refuses a guarded command, and records a request. After an approval, the same command passes once.
//! `guarded` says which commands the rule covers.
//!
//! Nothing runs later by itself. A caller is a token, or `None` for the user of a home.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_count, shortened};
use tresor_vocabulary::ids::{PointId, TokenId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::{AuditAction, Role};

use super::State;
use super::command::Command;
use super::entry::{Actor, Entry, Time};
use super::rows::TokenUse;

const DAY: i64 = 24 * 3600 * 1000;

pub const DEFAULT_DELAY: i64 = 7 * DAY;

/// How long a revocation suspends the delay, and how long a request waits without one.
const MONTH: i64 = 30 * DAY;

/// The most open requests of one person, so that nobody can block the others.
const REQUESTS_MAX: u64 = 100;

pub const PEOPLE_MAX: usize = 20;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRule {
    /// The tokens that approve. Each stands for one person.
    pub people: BTreeSet<TokenId>,
    /// Milliseconds after which a request counts as approved.
    pub delay: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalChange {
    Require(Option<ApprovalRule>),
    Approve(u64),
    Reject(u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub by: Option<TokenId>,
    /// ◆ A hash of the command's ids and values. A name might mean something else by the time of the repetition.
    pub fingerprint: [u8; 32],
    pub what: String,
    /// The start of the delay.
    pub since: Time,
    pub approvals: BTreeMap<TokenId, Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approvals {
    pub rule: ApprovalRule,
    /// By the entry that made them.
    pub requests: BTreeMap<u64, Request>,
    /// The person behind each token that was made under the rule.
    pub makers: BTreeMap<TokenId, TokenId>,
    pub suspended_until: Time,
}

impl Approvals {
    /// ◆ A token counts as its maker. Else a person would approve the requests of their own script.
    pub fn person(&self, token: Option<TokenId>) -> Option<TokenId> {
        let known = [token?].into_iter().chain(self.makers.get(&token?).copied());
        known
            .into_iter()
            .find(|person| self.rule.people.contains(person) || !holds(Rule::Maker))
    }

    /// From when the command passes, for a day. ◆ A token of unknown origin needs two people, since one of them may own it.
    pub fn passes_from(&self, request: &Request) -> Option<Time> {
        let needed = if self.person(request.by).is_some() { 1 } else { 2 };
        let approved = request
            .approvals
            .values()
            .max()
            .filter(|_| request.approvals.len() >= needed);
        approved
            .copied()
            .or_else(|| Some(request.since.plus(self.rule.delay?).max(self.suspended_until)))
    }

    pub fn open(&self, now: Time) -> impl Iterator<Item = (&u64, &Request)> {
        let end = |request: &Request| {
            self.passes_from(request)
                .map_or(request.since.plus(MONTH), |from| from.plus(DAY))
        };
        self.requests.iter().filter(move |(_, request)| now < end(request))
    }

    /// Returns the approved request that equals `new`. Otherwise it records `new` as `index`, unless it waits already.
    pub fn pass(&mut self, index: u64, new: Request) -> Result<u64, Refusal> {
        let now = new.since;
        self.requests = self.open(now).map(|(id, request)| (*id, request.clone())).collect();
        let same = self
            .requests
            .iter()
            .find(|(_, known)| (known.by, known.fingerprint) == (new.by, new.fingerprint));
        let id = same.map_or(index, |(id, _)| *id);
        if id == index {
            let own = self
                .requests
                .values()
                .filter(|known| self.person(known.by) == self.person(new.by));
            Refusal::check_room("requests for approval", own.count(), REQUESTS_MAX)?;
            self.requests.insert(id, new);
        }
        let request = &self.requests[&id];
        let delay = match self.passes_from(request) {
            Some(from) if from <= now => return Ok(id),
            from => from.map(|from| format!("the delay ends at {:.0}", from.timestamp())),
        };
        let who = if self.person(request.by).is_some() {
            "a second person runs"
        } else {
            "two people run"
        };
        let people = (!self.rule.people.is_empty()).then(|| format!("{who} `tresor approval approve {id}`"));
        let ways = Vec::from_iter(people.into_iter().chain(delay)).join(", or ");
        Err(Refusal::NeedsApproval { request: id, ways })
    }

    pub fn approve(&mut self, id: u64, by: Option<TokenId>, now: Time) -> Result<(), Refusal> {
        let (_, request) = self
            .open(now)
            .find(|(known, _)| **known == id)
            .ok_or_else(|| Refusal::missing("request", id))?;
        let by = by.filter(|by| self.rule.people.contains(by));
        let by = by.ok_or_else(|| {
            Refusal::NotApprover("only the people that `tresor approval list` names may approve".into())
        })?;
        if self.person(request.by) == Some(by) {
            return Err(Refusal::NotApprover(
                "you cannot approve your own request, or that of a token that you made".into(),
            ));
        }
        self.requests
            .entry(id)
            .and_modify(|request| _ = request.approvals.insert(by, now));
        Ok(())
    }

    /// ◆ Revoking another admin works at once, so it suspends the delay. Else an intruder would revoke all who can reject.
    pub fn note_revoked(&mut self, token: TokenId, is_admin: bool, by: Option<TokenId>, now: Time) {
        self.requests.retain(|_, request| request.by != Some(token));
        self.requests
            .values_mut()
            .for_each(|request| _ = request.approvals.remove(&token));
        if is_admin && by != Some(token) {
            self.note_lockout(now);
        }
    }

    /// Suspends the delay, because some admins can no longer reject.
    pub fn note_lockout(&mut self, now: Time) {
        if holds(Rule::Revocation) {
            self.suspended_until = now.plus(MONTH);
        }
    }

    /// ◆ Restarts all delays. Else a false time would approve every request at once.
    pub fn note_clock_step(&mut self, before: Time, now: Time) {
        for request in self.requests.values_mut().filter(|_| holds(Rule::DelayClock)) {
            request.since = now;
            request.approvals.clear();
        }
        self.suspended_until = now.plus(self.suspended_until.since(before).min(MONTH));
    }
}

/// Whether a retention keeps less than another. An empty one keeps everything, and an unknown spelling counts as less.
pub fn keeps_less(before: &str, after: &str) -> bool {
    fn rules(text: &str) -> Option<BTreeMap<&str, u32>> {
        text.split(',')
            .map(|rule| {
                rule.trim()
                    .split_once(' ')
                    .and_then(|(name, count)| Some((name, count.parse().ok()?)))
            })
            .collect()
    }
    let is_less = |(before, after): (BTreeMap<_, _>, BTreeMap<_, _>)| {
        before.iter().any(|(rule, count)| after.get(rule) < Some(count))
    };
    !after.is_empty() && before != after && rules(before).zip(rules(after)).is_none_or(is_less)
}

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
        token.is_some_and(
            |token| matches!(&token.used_for, TokenUse::Api { role } if Role::of(role) == Some(Role::Admin)),
        )
    }

    pub fn token_name(&self, token: TokenId) -> String {
        self.tokens
            .get(&token)
            .map_or_else(|| token.to_string(), |token| token.name.clone())
    }

    fn request(&self, entry: &Entry) -> Option<Request> {
        let (values, detail) =
            matches!(entry.actor, Actor::Token(_) | Actor::Local { .. }).then(|| self.guard(entry))??;
        if self.has_inherited_rule() && !self.is_under_inherited_rule(&entry.command) {
            return None;
        }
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
            if self.grants.get(group).is_some_and(|grant| Role::of(&grant.role) == Some(Role::Admin)));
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
                self.publish_own_rule();
                self.approvals.clear();
                self.manual.clear();
                return Ok(Reply::Done);
            }
            ApprovalChange::Require(Some(rule)) => {
                self.check_approval_rule(actor, rule)?;
                self.publish_own_rule();
                (row.rule, row.requests) = (rule.clone(), Default::default());
            }
            ApprovalChange::Approve(id) => row.approve(*id, token_of(actor), self.clock.now)?,
            ApprovalChange::Reject(id) => _ = row.requests.remove(id).ok_or_else(|| Refusal::missing("request", id))?,
        }
        self.approvals.insert((), row);
        Ok(Reply::Done)
    }

    pub(super) fn audit_approval(&self, change: &ApprovalChange) -> (AuditAction, String) {
        let request = |id| {
            format!(
                "{id}: {}",
                self.approvals()
                    .and_then(|row| row.requests.get(id))
                    .map_or("?", |request| &request.what)
            )
        };
        match change {
            ApprovalChange::Require(None) => (AuditAction::EndApprovals, String::new()),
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
                    AuditAction::RequireApprovals,
                    format!("delay {delay}, people [{}]", people.join(", ")),
                )
            }
            ApprovalChange::Approve(id) => (AuditAction::ApproveRequest, request(id)),
            ApprovalChange::Reject(id) => (AuditAction::RejectRequest, request(id)),
        }
    }
}
