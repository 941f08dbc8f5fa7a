//! Bandwidth, request and concurrency limits for a store, worker, host or job. The proposer has validated their time windows.
//! This module checks only their subjects and their number.

pub use tresor_coordinator_base::limits::*;

use super::State;
use super::reply::{Refusal, Reply};
use super::texts::{LONG_LINE_MAX, check_label, check_long_line};

impl State {
    pub(super) fn check_limit_subject(&self, subject: &LimitSubject) -> Result<(), Refusal> {
        match subject {
            LimitSubject::Store(url) => {
                check_label("store", url.get(..url.len().min(200)).unwrap_or("-"))?;
                check_long_line("store", url, LONG_LINE_MAX)
            }
            LimitSubject::Host(name) => check_label("host", name),
            LimitSubject::Worker(id) => self.present_worker(*id).map(drop),
            LimitSubject::Job(id) => match self.job(*id)?.state.is_final() {
                true => Err(Refusal::held(format!("job {id} has ended"))),
                false => Ok(()),
            },
        }
    }

    pub(super) fn set_limit(&mut self, index: u64, subject: &LimitSubject, rule: &LimitRule) -> Result<Reply, Refusal> {
        check_rule(rule)?;
        self.check_limit_subject(subject)?;
        let before = self.limits.get(subject).cloned();
        let mut row = before.unwrap_or_else(|| Limit {
            rules: Vec::new(),
            version: index,
            since: index,
        });
        row.rules.retain(|other| other.windows != rule.windows);
        Refusal::check_room(format!("rules of {subject}"), row.rules.len(), RULES_MAX as u64)?;
        if !self.limits.contains(subject) {
            Refusal::check_room("limits", self.limits.len(), LIMITS_MAX as u64)?;
        }
        row.rules.push(rule.clone());
        row.rules.sort_by(|a, b| a.windows.cmp(&b.windows));
        row.version = index;
        self.limits.insert(subject.clone(), row);
        Ok(Reply::Done)
    }

    /// Removes all rules of a limit, or those of these windows.
    pub(super) fn remove_limit(
        &mut self,
        index: u64,
        subject: &LimitSubject,
        windows: Option<&[String]>,
    ) -> Result<Reply, Refusal> {
        let mut row = self.limits.known("limit of", subject)?.clone();
        let before = row.rules.len();
        row.rules
            .retain(|rule| windows.is_some_and(|windows| rule.windows != windows));
        if row.rules.len() == before {
            return Err(Refusal::missing("limit of", subject));
        }
        row.version = index;
        match row.rules.is_empty() {
            true => self.limits.remove(subject),
            false => self.limits.insert(subject.clone(), row),
        };
        Ok(Reply::Done)
    }
}
