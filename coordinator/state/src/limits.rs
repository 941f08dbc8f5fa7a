//! Bandwidth, request and concurrency limits for a store, worker, host or job. The proposer has validated their time windows.
//! This module checks only their subjects and their number.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::table::RowKey;
use tresor_coordinator_base::texts::{LONG_LINE_MAX, check_count, check_label, check_line, check_long_line};
use tresor_vocabulary::ids::{JobId, WorkerId};

use super::State;

/// The most limits per cluster. Every coordinator evaluates all of them each second.
pub const LIMITS_MAX: usize = 1000;
/// The most rules per limit: one for each hour of a day.
pub const RULES_MAX: usize = 24;
/// The most windows per rule: more than the schedule parser accepts.
pub const WINDOWS_MAX: usize = 32;
/// The lowest limit in bytes a second. A thousand workers that share it each still get a share. Below it, a large upload would never end.
pub const BYTES_MIN: u64 = 1000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LimitSubject {
    /// All stores at or below this URL. All workers share the limit.
    Store(String),
    Worker(WorkerId),
    /// The disks of a host. All workers there share the limit.
    Host(String),
    /// The limit ends with the job.
    Job(JobId),
}

impl RowKey for LimitSubject {
    fn to_bytes(&self) -> Vec<u8> {
        let (kind, key) = match self {
            Self::Store(url) => (0, url.as_bytes().to_vec()),
            Self::Worker(id) => (1, id.to_bytes()),
            Self::Host(name) => (2, name.as_bytes().to_vec()),
            Self::Job(id) => (3, id.to_bytes()),
        };
        [vec![kind], key].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (kind, key) = bytes.split_first()?;
        let text = || String::from_utf8(key.to_vec()).ok();
        match kind {
            0 => text().map(Self::Store),
            1 => WorkerId::from_bytes(key).map(Self::Worker),
            2 => text().map(Self::Host),
            3 => JobId::from_bytes(key).map(Self::Job),
            _ => None,
        }
    }
}

impl LimitSubject {
    /// Whether the subject is a store prefix that covers `url`.
    pub fn has_store(&self, url: &str) -> bool {
        let Self::Store(prefix) = self else { return false };
        url.strip_prefix(prefix.as_str())
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

impl std::fmt::Display for LimitSubject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Store(url) => write!(f, "store {url}"),
            Self::Worker(id) => write!(f, "worker {id}"),
            Self::Host(name) => write!(f, "host {name}"),
            Self::Job(id) => write!(f, "job {id}"),
        }
    }
}

/// A rule does not limit a rate that is `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LimitRates {
    /// Bytes a second into the store, or from the host's disks.
    pub upload: Option<u64>,
    /// Bytes a second from the store, or onto the host's disks.
    pub download: Option<u64>,
    /// Requests a second.
    pub requests: Option<u32>,
    /// Concurrent requests for a job; concurrent jobs for other subjects.
    pub concurrency: Option<u32>,
}

impl LimitRates {
    /// Whether workers must divide something. The leader enforces concurrency itself.
    pub fn needs_shares(&self) -> bool {
        self.upload.is_some() || self.download.is_some() || self.requests.is_some()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LimitRule {
    /// When the rule applies: `mon-fri 08:00-18:00`; empty: always.
    pub windows: Vec<String>,
    /// The IANA time zone of the windows.
    pub zone: String,
    pub rates: LimitRates,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// No two rules have the same windows.
    pub rules: Vec<LimitRule>,
    /// The log index that changed it last.
    pub version: u64,
    /// The log index that created the limit. No share of it is older.
    pub since: u64,
}

/// Validates a rule, without parsing its windows.
pub fn check_rule(rule: &LimitRule) -> Result<(), Refusal> {
    check_count("windows", rule.windows.len(), WINDOWS_MAX)?;
    for window in &rule.windows {
        check_line("windows", window)?;
    }
    check_line("zone", &rule.zone)?;
    let rates = rule.rates;
    for (field, bytes) in [("upload", rates.upload), ("download", rates.download)] {
        if bytes.is_some_and(|bytes| bytes < BYTES_MIN) {
            let rule = format!("must be at least {BYTES_MIN} bytes a second");
            return Err(Refusal::invalid(field, rule));
        }
    }
    for (field, count) in [("requests", rates.requests), ("concurrency", rates.concurrency)] {
        if count == Some(0) {
            return Err(Refusal::invalid(field, "must be at least 1"));
        }
    }
    if rates == LimitRates::default() {
        return Err(Refusal::invalid("rates", "limit nothing; remove the limit instead"));
    }
    Ok(())
}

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
