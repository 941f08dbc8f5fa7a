//! Converts limits from and to messages, checks them, and adds the values now in effect.

use tresor_coordinator_leader::limits::{LimitPlans, check_rule, running_at_once};
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};
use tresor_proto::v1;

use super::error::RequestError;
use super::fields::zone;
use super::policy::windows;
use super::{convert, resolve};

/// Longest accepted text of time windows, bytes.
const WINDOWS_TEXT_MAX: usize = 2048;

/// A limit with its rules and the values now in effect. None if there is no such limit.
pub fn row(state: &State, plans: &LimitPlans, subject: &LimitSubject, now: Time) -> Option<v1::LimitRow> {
    let limit = state.limits().get(subject)?;
    let rates = plans.rates(subject, now.timestamp());
    Some(v1::LimitRow {
        subject: Some(subject_message(state, subject)),
        rules: limit.rules.iter().map(rule_message).collect(),
        now: Some(rule_message(&LimitRule {
            rates,
            ..LimitRule::default()
        })),
        jobs: running_at_once(state, subject),
    })
}

pub(crate) fn subject_message(state: &State, subject: &LimitSubject) -> v1::LimitSubject {
    let mut message = v1::LimitSubject::default();
    match subject {
        LimitSubject::Store(url) => message.store.clone_from(url),
        LimitSubject::Worker(id) => message.worker = convert::worker_name(state, *id),
        LimitSubject::Host(name) => message.host.clone_from(name),
        LimitSubject::Job(id) => message.job = id.0,
    }
    message
}

pub(crate) fn rule_message(rule: &LimitRule) -> v1::LimitRule {
    v1::LimitRule {
        windows: rule.windows.clone(),
        zone: rule.zone.clone(),
        upload: rule.rates.upload,
        download: rule.rates.download,
        requests: rule.rates.requests,
        concurrency: rule.rates.concurrency,
    }
}

/// Resolves a limit's subject. The message must name exactly one.
pub fn subject(state: &State, message: Option<&v1::LimitSubject>) -> Result<LimitSubject, RequestError> {
    let rule = "must name one store, worker, host or job";
    let Some(message) = message else {
        return Err(RequestError::invalid("subject", rule));
    };
    match (
        message.store.trim(),
        message.worker.as_str(),
        message.host.as_str(),
        message.job,
    ) {
        (store, "", "", 0) if !store.is_empty() => store_url(state, store).map(LimitSubject::Store),
        ("", worker, "", 0) if !worker.is_empty() => Ok(LimitSubject::Worker(resolve::worker(state, worker)?)),
        ("", "", host, 0) if !host.is_empty() => Ok(LimitSubject::Host(host.to_owned())),
        ("", "", "", job) if job != 0 => Ok(LimitSubject::Job(resolve::job(state, job)?)),
        _ => Err(RequestError::invalid("subject", rule)),
    }
}

/// Accepts a store's URL, or a vault's name for its main store.
fn store_url(state: &State, store: &str) -> Result<String, RequestError> {
    let url = match store.contains("://") {
        true => store.to_owned(),
        false => {
            let id = resolve::vault(state, store)?;
            let vault = state.vaults().get(&id);
            vault.map(|vault| vault.spec.url.clone()).unwrap_or_default()
        }
    };
    Ok(url.trim_end_matches('/').to_owned())
}

/// Parses and normalises time windows.
pub fn read_windows(texts: &[String]) -> Result<Vec<String>, RequestError> {
    if texts.join("; ").len() > WINDOWS_TEXT_MAX {
        let rule = format!("must have at most {WINDOWS_TEXT_MAX} bytes");
        return Err(RequestError::invalid("rule.windows", rule));
    }
    windows("rule.windows", texts)
}

/// As [`read_rule`], for a rule that may replace one of `subject`. [`State::default_zone`] explains `of_leader`.
#[doc(hidden)]
pub fn read_rule_of(
    state: &State,
    subject: &LimitSubject,
    message: Option<&v1::LimitRule>,
    of_leader: &str,
) -> Result<LimitRule, RequestError> {
    let windows = read_rule(message, of_leader)?.windows;
    let mut rules = state.limits().get(subject).into_iter().flat_map(|limit| &limit.rules);
    let present = rules.find(|rule| rule.windows == windows).map(|rule| &*rule.zone);
    read_rule(message, state.default_zone(present, of_leader))
}

/// Parses and checks a rule. An empty zone means `home`.
pub fn read_rule(message: Option<&v1::LimitRule>, home: &str) -> Result<LimitRule, RequestError> {
    let message = message.ok_or_else(|| RequestError::invalid("rule", "is missing"))?;
    let (windows, zone) = match message.windows.as_slice() {
        [] if message.zone.trim().is_empty() => (Vec::new(), String::new()),
        [] => return Err(RequestError::invalid("rule.zone", "needs windows")),
        windows => {
            let zone = zone("rule.zone", &message.zone, home)?;
            (read_windows(windows)?, zone)
        }
    };
    let rule = LimitRule {
        windows,
        zone,
        rates: LimitRates {
            upload: message.upload,
            download: message.download,
            requests: message.requests,
            concurrency: message.concurrency,
        },
    };
    check_rule(&rule).map_err(|error| RequestError::invalid("rule.windows", error.to_string()))?;
    Ok(rule)
}
