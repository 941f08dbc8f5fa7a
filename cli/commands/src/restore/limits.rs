//! Bandwidth limits for an in-process restore: those from its options, and the node's limits for the store and this host.
//!
//! No coordinator knows about this restore, so it gets no share of a limit. It may use the whole limit, in addition to the node's jobs.

use tresor_cli_base::app::App;
use tresor_cli_base::args::OwnLimitArgs;
use tresor_proto::v1::{LimitRow, LimitRule, ListLimitsRequest};
use tresor_storage::throttle::Rates;

use crate::limit::own_rates;

/// Applies the current limits. If the node cannot report them, the restore prints a warning and continues.
pub(super) async fn keep(app: &App, own: OwnLimitArgs, url: &str) {
    let listed = match app.node_of_home() {
        None => Vec::new(),
        Some(node) => match node.list_limits(ListLimitsRequest {}).await {
            Ok(listed) => listed.limits,
            Err(error) => {
                app.screen.say(&format!(
                    "warning: could not read the node's limits, so this restore ignores them: {error}"
                ));
                Vec::new()
            }
        },
    };
    let (store, disks) = lowest(&listed, url);
    app.stores.limit(store.min(own_rates(own)));
    app.disks.set(disks);
}

/// The lowest limits for the store and for the local disks. A standalone node has one worker and one host, so all their limits apply.
fn lowest(limits: &[LimitRow], url: &str) -> (Rates, Rates) {
    let (mut store, mut disks) = (Rates::NONE, Rates::NONE);
    for limit in limits {
        let (Some(of), Some(now)) = (&limit.subject, &limit.now) else {
            continue;
        };
        let below = |prefix: &str| {
            let rest = url.strip_prefix(prefix).filter(|_| !prefix.is_empty());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        if below(&of.store) || !of.worker.is_empty() {
            store = store.min(rates(now));
        } else if !of.host.is_empty() {
            disks = disks.min(rates(now));
        }
    }
    (store, disks)
}

fn rates(rule: &LimitRule) -> Rates {
    Rates {
        upload: rule.upload,
        download: rule.download,
        // The unit is thousandths of a request.
        requests: rule.requests.map(|requests| u64::from(requests) * 1000),
        // Concurrency limits apply to jobs, and this restore is not a job.
        concurrency: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_proto::v1::LimitSubject;

    #[test]
    fn the_lowest_limit_of_all_that_bind_a_store_counts_and_that_of_a_host_is_for_its_disks() {
        let limit = |change: fn(&mut LimitSubject), download| {
            let mut subject = LimitSubject::default();
            change(&mut subject);
            let now = LimitRule {
                download: Some(download),
                concurrency: Some(1),
                ..LimitRule::default()
            };
            LimitRow {
                subject: Some(subject),
                now: Some(now),
                ..LimitRow::default()
            }
        };
        let limits = [
            limit(|of| of.store = String::from("s3://backup"), 9000),
            limit(|of| of.store = String::from("s3://back"), 1),
            limit(|of| of.store = String::from("s3://backup/other"), 2),
            limit(|of| of.worker = String::from("hv1"), 8000),
            limit(|of| of.host = String::from("hv1"), 7000),
            limit(|of| of.job = 7, 4),
        ];
        let download = |bytes| Rates {
            download: Some(bytes),
            ..Rates::NONE
        };
        assert_eq!(lowest(&limits, "s3://backup/main"), (download(8000), download(7000)));
        assert_eq!(lowest(&limits, "s3://backup/other/main").0, download(2));
        assert_eq!(lowest(&limits[..3], "file:///srv"), (Rates::NONE, Rates::NONE));
    }
}
