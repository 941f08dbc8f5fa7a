//! Estimates how long a mass restore takes. Its slowest host or store decides, under the limits that apply now.

use std::collections::BTreeMap;

use jiff::Timestamp;
use tresor_coordinator_leader::limits::{LimitPlans, is_host_of};
use tresor_coordinator_state::State;
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::mass_restores::{MassItem, MassOptions};

/// What a job takes besides its data: its lease, the vault's keys, and the sync of its files.
const JOB_SECONDS: f64 = 0.1;

/// Whether a limit covers an item's restore.
fn covers(state: &State, subject: &LimitSubject, item: &MassItem) -> bool {
    let worker = state.worker_named(&item.host);
    match subject {
        LimitSubject::Store(_) => {
            let row = item
                .point
                .and_then(|point| state.items().get(&state.points().get(&point)?.item));
            let vault = row.and_then(|row| state.vaults().get(&row.spec.vault));
            vault.is_some_and(|vault| subject.has_store(&vault.spec.url))
        }
        LimitSubject::Worker(id) => worker == Some(*id),
        LimitSubject::Host(_) => {
            let row = worker.and_then(|id| state.workers().get(&id));
            row.is_some_and(|row| is_host_of(subject, row))
        }
        LimitSubject::Job(_) => false,
    }
}

/// Whether a store's or worker's limit throttles an item's downloads. A short measurement of its link would then show only the limit's bursts.
pub fn has_download_limit(state: &State, limits: &LimitPlans, item: &MassItem, now: Timestamp) -> bool {
    limits.all(now).any(|(subject, rates)| {
        rates.download.is_some() && !matches!(subject, LimitSubject::Host(_)) && covers(state, subject, item)
    })
}

/// The seconds of one host. Its jobs share the link, and each of its permits runs them one after another.
fn seconds_on_host(items: &[&MassItem], permits: usize, link: Option<u64>, own_limit: Option<u64>) -> f64 {
    let transfer = |bytes: u64, rate: Option<u64>| rate.map_or(0.0, |rate| bytes as f64 / rate.max(1) as f64);
    let mut lanes = vec![0.0_f64; permits.max(1)];
    for item in items {
        let free = lanes.iter_mut().min_by(|one, other| one.total_cmp(other));
        *free.expect("there is a lane") += JOB_SECONDS + transfer(item.needs.download, own_limit);
    }
    let overhead = JOB_SECONDS * items.len() as f64 / lanes.len() as f64;
    let download = items
        .iter()
        .map(|item| item.needs.download)
        .fold(0, u64::saturating_add);
    lanes.into_iter().fold(overhead + transfer(download, link), f64::max)
}

/// `links` has the measured bytes per second of some hosts. `items` are those that get a job, in their order.
pub fn seconds(
    state: &State,
    (limits, now): (&LimitPlans, Timestamp),
    options: &MassOptions,
    items: &[&MassItem],
    links: &BTreeMap<String, u64>,
) -> u64 {
    let mut by_host: BTreeMap<&str, Vec<&MassItem>> = BTreeMap::new();
    for item in items {
        by_host.entry(&item.host).or_default().push(item);
    }
    let own_limit = options.limit.as_ref().and_then(|limit| limit.rates.download);
    let of_hosts = by_host.iter().map(|(host, items)| {
        let worker = state.worker_named(host).and_then(|id| state.workers().get(&id));
        let covering = limits.all(now).filter(|(subject, _)| covers(state, subject, items[0]));
        let permits = covering.filter_map(|(_, rates)| rates.concurrency);
        let permits = permits.chain(worker.map(|worker| worker.facts.permits)).min();
        seconds_on_host(
            items,
            permits.unwrap_or(1) as usize,
            links.get(*host).copied(),
            own_limit,
        )
    });
    let of_limits = limits.all(now).filter_map(|(subject, rates)| {
        let rate = rates.download?;
        let bytes = items
            .iter()
            .filter(|item| covers(state, subject, item))
            .map(|item| match subject {
                // A host's limit is for the writes to its disks.
                LimitSubject::Host(_) => item.needs.space,
                _ => item.needs.download,
            });
        Some(bytes.fold(0, u64::saturating_add) as f64 / rate.max(1) as f64)
    });
    of_hosts.chain(of_limits).fold(0.0, f64::max).ceil() as u64
}
