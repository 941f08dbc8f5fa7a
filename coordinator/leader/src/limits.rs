//! Evaluates the limits in force at a given time. Rules are compiled once per version. Pure.
//!
//! For each rate, the lowest value among rules with an open window applies. If none of them sets the rate, the rule without windows does.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tresor_coordinator_schedule::window::OpenHours;
use tresor_coordinator_schedule::{CalendarError, Windows};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};
use tresor_coordinator_state::rows::Worker;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_vocabulary::zone;

#[derive(Debug, Clone)]
struct Compiled {
    /// None if the rule always applies.
    hours: Option<(OpenHours, TimeZone)>,
    rates: LimitRates,
}

impl Compiled {
    fn of(rule: &LimitRule) -> Result<Self, CalendarError> {
        let hours = match rule.windows.as_slice() {
            [] => None,
            windows => {
                let windows: Windows = windows.join("; ").parse()?;
                Some((OpenHours::new(&windows)?, zone::find(&rule.zone)?))
            }
        };
        Ok(Self {
            hours,
            rates: rule.rates,
        })
    }
}

/// Validates a rule's windows and time zone.
pub fn check_rule(rule: &LimitRule) -> Result<(), CalendarError> {
    Compiled::of(rule).map(drop)
}

/// All limits, compiled.
#[derive(Debug, Clone, Default)]
pub struct LimitPlans {
    of: BTreeMap<LimitSubject, (u64, Vec<Compiled>)>,
}

impl LimitPlans {
    pub fn refresh(&mut self, state: &State) {
        self.of.retain(|subject, _| state.limits().contains(subject));
        for (subject, limit) in state.limits().iter() {
            if self
                .of
                .get(subject)
                .is_some_and(|(version, _)| *version == limit.version)
            {
                continue;
            }
            let compiled = limit.rules.iter().map(|rule| match Compiled::of(rule) {
                Ok(compiled) => compiled,
                Err(error) => {
                    // The rule was validated when set, but a newer time zone database may lack the zone. The rule then applies at all hours.
                    tracing::error!(%subject, %error, "cannot use the hours of a limit, so the limit always counts");
                    Compiled {
                        hours: None,
                        rates: rule.rates,
                    }
                }
            });
            self.of.insert(subject.clone(), (limit.version, compiled.collect()));
        }
    }

    /// The rates of a subject's limit at `now`. All are unset if it has no limit.
    pub fn rates(&self, subject: &LimitSubject, now: Timestamp) -> LimitRates {
        self.of
            .get(subject)
            .map_or_else(LimitRates::default, |(_, rules)| rates_of(rules, now))
    }

    pub fn all(&self, now: Timestamp) -> impl Iterator<Item = (&LimitSubject, LimitRates)> {
        self.of
            .iter()
            .map(move |(subject, (_, rules))| (subject, rates_of(rules, now)))
    }

    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
    }
}

fn rates_of(rules: &[Compiled], now: Timestamp) -> LimitRates {
    let mut by_hours = LimitRates::default();
    let mut always = LimitRates::default();
    for rule in rules {
        match &rule.hours {
            None => always = lower(always, rule.rates),
            Some((hours, zone)) if hours.is_open(zone, now) => by_hours = lower(by_hours, rule.rates),
            Some(_) => {}
        }
    }
    LimitRates {
        upload: by_hours.upload.or(always.upload),
        download: by_hours.download.or(always.download),
        requests: by_hours.requests.or(always.requests),
        concurrency: by_hours.concurrency.or(always.concurrency),
    }
}

/// The minimum of each rate.
pub(crate) fn lower(a: LimitRates, b: LimitRates) -> LimitRates {
    fn lower<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
        a.into_iter().chain(b).min()
    }
    LimitRates {
        upload: lower(a.upload, b.upload),
        download: lower(a.download, b.download),
        requests: lower(a.requests, b.requests),
        concurrency: lower(a.concurrency, b.concurrency),
    }
}

/// Whether `subject` is a host limit that matches the worker's name or its host's name.
pub fn is_host_of(subject: &LimitSubject, worker: &Worker) -> bool {
    matches!(subject, LimitSubject::Host(name) if *name == worker.name || *name == worker.facts.host)
}

/// Running jobs whose transfers fall under a limit, per worker. A host limit covers only jobs that read or write the host's disks.
pub fn running(state: &State, subject: &LimitSubject) -> BTreeMap<WorkerId, u64> {
    let touches_disks = |work: &Work| work.is_backup() || work.restore().is_some();
    let mut running = running_of(state, subject, |work| {
        !matches!(subject, LimitSubject::Host(_)) || touches_disks(work)
    });
    // Gateways apply a store's limits for source workers, and report that demand themselves.
    running.retain(|worker, _| !matches!(subject, LimitSubject::Store(_)) || !state.is_source(*worker));
    running
}

/// Running jobs that count towards a concurrency limit; for a host, those of all its workers. Detached jobs may take weeks and are exempt.
pub fn running_at_once(state: &State, subject: &LimitSubject) -> u64 {
    if let LimitSubject::Store(_) = subject {
        let is_in_store = |(vault, _): &(VaultId, u64)| state.urls_of(*vault).any(|url| subject.has_store(url));
        return state.permits_by_vault().filter(is_in_store).map(|(_, jobs)| jobs).sum();
    }
    running_of(state, subject, |work| !work.is_detached()).values().sum()
}

fn running_of(state: &State, subject: &LimitSubject, counts_work: impl Fn(&Work) -> bool) -> BTreeMap<WorkerId, u64> {
    let mut counts = BTreeMap::new();
    for id in state.leases() {
        let Some(job) = state.jobs().get(&id) else { continue };
        let Some(attempt) = job.running() else { continue };
        let mut vaults = job
            .spec
            .work
            .backup_copy()
            .map(|copy| copy.source_vault)
            .into_iter()
            .chain([job.spec.vault]);
        let is_bound =
            vaults.any(|vault| binds(state, subject, attempt.worker, vault)) || *subject == LimitSubject::Job(id);
        if is_bound && counts_work(&job.spec.work) {
            *counts.entry(attempt.worker).or_insert(0) += 1;
        }
    }
    counts
}

/// Whether a limit covers all of a worker's jobs in a vault.
fn binds(state: &State, subject: &LimitSubject, worker: WorkerId, vault: VaultId) -> bool {
    let row = state.workers().get(&worker);
    match subject {
        LimitSubject::Store(_) => state.urls_of(vault).any(|url| subject.has_store(url)),
        LimitSubject::Host(_) => row.is_some_and(|row| is_host_of(subject, row)),
        LimitSubject::Worker(of) => *of == worker,
        LimitSubject::Job(_) => false,
    }
}

/// Whether each store of a vault has a concurrency limit now.
pub(crate) fn covers_stores(state: &State, limits: &LimitPlans, vault: VaultId, now: Timestamp) -> bool {
    state.urls_of(vault).all(|url| {
        let mut all = limits.all(now);
        all.any(|(subject, rates)| rates.concurrency.is_some() && subject.has_store(url))
    })
}

/// The concurrency limit that keeps a worker from starting another job in a vault, if any.
pub fn full(
    state: &State,
    limits: &LimitPlans,
    worker: WorkerId,
    vault: VaultId,
    now: Timestamp,
) -> Option<(LimitSubject, u32)> {
    let mut all = limits.all(now);
    all.find_map(|(subject, rates)| {
        let max = rates.concurrency?;
        // A job's concurrency limits its requests.
        let is_full = binds(state, subject, worker, vault) && running_at_once(state, subject) >= u64::from(max);
        is_full.then(|| (subject.clone(), max))
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn rule(windows: &[&str], upload: Option<u64>, requests: Option<u32>) -> LimitRule {
        LimitRule {
            windows: windows.iter().map(|window| (*window).to_owned()).collect(),
            zone: String::from("Europe/Berlin"),
            rates: LimitRates {
                upload,
                requests,
                ..LimitRates::default()
            },
        }
    }

    fn at(rules: &[LimitRule], time: &str) -> (Option<u64>, Option<u32>) {
        let rules: Vec<_> = rules.iter().map(|rule| Compiled::of(rule).unwrap()).collect();
        let rates = rates_of(&rules, time.parse().unwrap());
        (rates.upload, rates.requests)
    }

    #[test]
    fn a_limit_follows_the_clock_of_its_zone() {
        let rules = [
            rule(&[], Some(100), Some(50)),
            rule(&["mon-fri 08:00-18:00"], Some(20), None),
            rule(&["fri 12:00-24:00"], Some(10), None),
        ];
        // Friday, the 20th of November 2026; Berlin is an hour ahead of UTC.
        for (time, upload) in [
            ("2026-11-20T06:59:59Z", 100),
            ("2026-11-20T07:00:00Z", 20),
            ("2026-11-20T10:59:59Z", 20),
            ("2026-11-20T11:00:00Z", 10),
            ("2026-11-20T17:00:00Z", 10),
            ("2026-11-20T23:00:00Z", 100),
        ] {
            assert_eq!(at(&rules, time), (Some(upload), Some(50)), "{time}");
        }
        assert_eq!(
            at(&rules[1..2], "2026-11-21T10:00:00Z"),
            (None, None),
            "nothing is limited at other hours"
        );
    }

    #[test]
    fn a_rule_that_means_nothing_is_refused() {
        assert!(check_rule(&rule(&["mon 08:00-18:00"], Some(1), None)).is_ok());
        assert!(check_rule(&rule(&["always"], Some(1), None)).is_err());
        let mut lost = rule(&["mon 08:00-18:00"], Some(1), None);
        lost.zone = String::from("Atlantis");
        assert!(check_rule(&lost).is_err());
    }
}
