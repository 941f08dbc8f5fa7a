//! Limits by their names, and what they come to.

use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::limits::{LIMITS_MAX, LimitRates, LimitRule, LimitSubject};

use super::items::spec;
use super::*;

fn of_store(name: &str) -> v1::LimitSubject {
    v1::LimitSubject {
        store: name.to_owned(),
        ..v1::LimitSubject::default()
    }
}

fn rule(windows: &[&str], upload: u64) -> v1::LimitRule {
    v1::LimitRule {
        windows: windows.iter().map(|window| (*window).to_owned()).collect(),
        upload: Some(upload),
        ..v1::LimitRule::default()
    }
}

fn set(number: u8, subject: v1::LimitSubject, rule: v1::LimitRule) -> v1::SetLimitRequest {
    v1::SetLimitRequest {
        idempotency_key: key(number),
        subject: Some(subject),
        rule: Some(rule),
    }
}

fn remove(number: u8, subject: v1::LimitSubject) -> v1::RemoveLimitRequest {
    v1::RemoveLimitRequest {
        idempotency_key: key(number),
        subject: Some(subject),
        ..v1::RemoveLimitRequest::default()
    }
}

#[tokio::test]
async fn a_limit_is_of_the_store_of_a_vault_and_has_rules_by_hours() {
    let cluster = Cluster::start();
    let made = call!(cluster, set_limit, set(1, of_store("main"), rule(&[], 9000))).unwrap();
    let url = made.subject.clone().unwrap().store;
    assert!(url.contains("://"), "{url}");
    assert_eq!(made.now.unwrap().upload, Some(9000));
    let by_hours = rule(&["MON-sun 0:00-24:00"], 5000);
    let made = call!(cluster, set_limit, set(2, of_store(&format!("{url}/")), by_hours)).unwrap();
    assert_eq!(made.rules.len(), 2, "a URL and the vault's name mean the same");
    assert_eq!(made.rules[1].windows, ["mon-sun 00:00-24:00"]);
    assert_eq!(made.rules[1].zone, "Europe/Berlin");
    assert_eq!(made.now.as_ref().unwrap().upload, Some(5000));
    let listed = call!(cluster, list_limits, v1::ListLimitsRequest {}).unwrap();
    assert_eq!(listed.limits, [made]);
    let mut only = remove(3, of_store("main"));
    only.windows = vec![String::from("mon-sun 00:00-24:00")];
    call!(cluster, remove_limit, only).unwrap();
    call!(cluster, remove_limit, remove(4, of_store("main"))).unwrap();
    call!(cluster, remove_limit, remove(4, of_store("main"))).unwrap();
    refused(call!(cluster, remove_limit, remove(5, of_store("main"))), "missing");
    let listed = call!(cluster, list_limits, v1::ListLimitsRequest {}).unwrap();
    assert_eq!(listed.limits, []);
}

#[tokio::test]
async fn what_is_wrong_with_a_limit_is_named() {
    let cluster = Cluster::start();
    let ok = || rule(&[], 9000);
    refused(call!(cluster, set_limit, set(1, of_store("nowhere"), ok())), "missing");
    refused_for(
        call!(cluster, set_limit, set(1, v1::LimitSubject::default(), ok())),
        "subject",
    );
    let mut two = of_store("main");
    two.host = String::from("hv1");
    refused_for(call!(cluster, set_limit, set(1, two, ok())), "subject");
    refused_for(
        call!(cluster, set_limit, set(1, of_store("main"), rule(&[], 10))),
        "upload",
    );
    let nothing = v1::LimitRule::default();
    refused_for(call!(cluster, set_limit, set(1, of_store("main"), nothing)), "rates");
    let never = rule(&["sometimes"], 9000);
    refused_for(
        call!(cluster, set_limit, set(1, of_store("main"), never)),
        "rule.windows",
    );
    let mut lost = rule(&["mon 01:00-02:00"], 9000);
    lost.zone = String::from("Atlantis");
    refused_for(call!(cluster, set_limit, set(1, of_store("main"), lost)), "rule.zone");
    let mut idle = ok();
    idle.zone = String::from("UTC");
    refused_for(call!(cluster, set_limit, set(1, of_store("main"), idle)), "rule.zone");
    let job = v1::LimitSubject {
        job: 99,
        ..v1::LimitSubject::default()
    };
    refused(call!(cluster, set_limit, set(1, job, ok())), "missing");
}

/// A backup that begins with a limit.
fn backup(number: u8, limit: v1::LimitRule) -> v1::StartBackupRequest {
    v1::StartBackupRequest {
        idempotency_key: key(number),
        item: String::from("web"),
        limit: Some(limit),
        ..v1::StartBackupRequest::default()
    }
}

/// Jobs with limits, with what may be uploaded and downloaded.
async fn limited(cluster: &Cluster) -> Vec<(u64, Option<u64>, Option<u64>)> {
    let listed = call!(cluster, list_limits, v1::ListLimitsRequest {}).unwrap();
    let rows = listed.limits.into_iter().map(|row| {
        let now = row.now.unwrap();
        (row.subject.unwrap().job, now.upload, now.download)
    });
    rows.collect()
}

#[tokio::test]
async fn a_job_started_with_a_limit_has_it_until_its_end() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    let point = cluster.node.makes_point(web, MAIN, cluster.worker);
    let asked = backup(1, rule(&[], 9000));
    let job = call!(cluster, start_backup, asked.clone()).unwrap();
    assert_eq!(limited(&cluster).await, [(job.id, Some(9000), None)]);
    assert_eq!(call!(cluster, start_backup, asked.clone()).unwrap(), job);
    let cancel = |number, id| v1::CancelJobRequest {
        idempotency_key: key(number),
        id,
    };
    call!(cluster, cancel_job, cancel(2, job.id)).unwrap();
    assert_eq!(limited(&cluster).await, []);
    let again = call!(cluster, start_backup, asked).unwrap();
    assert_eq!((again.id, again.state.as_str()), (job.id, "cancelled"));

    let restore = v1::StartRestoreRequest {
        idempotency_key: key(3),
        point: point.to_string(),
        host: String::from("w1"),
        path: String::from("/srv/back"),
        limit: Some(v1::LimitRule {
            download: Some(8000),
            ..v1::LimitRule::default()
        }),
        ..v1::StartRestoreRequest::default()
    };
    let job = call!(cluster, start_restore, restore).unwrap();
    assert_eq!(limited(&cluster).await, [(job.id, None, Some(8000))]);
}

#[tokio::test]
async fn a_job_that_ended_before_its_limit_was_set_is_answered_as_it_is() {
    let mut cluster = Cluster::start();
    cluster.node.protects("web", MAIN, None);
    // As when the coordinator was lost between the two entries, and somebody cancelled the job then.
    let asked = backup(1, rule(&[], 9000));
    let half = v1::StartBackupRequest {
        limit: None,
        ..asked.clone()
    };
    let job = cluster.service.services.start_backup(&alice(), half).await.unwrap();
    let cancel = v1::CancelJobRequest {
        idempotency_key: key(2),
        id: job.id,
    };
    call!(cluster, cancel_job, cancel).unwrap();
    let again = call!(cluster, start_backup, asked).unwrap();
    assert_eq!((again.id, again.state.as_str()), (job.id, "cancelled"));
}

#[tokio::test]
async fn no_job_runs_without_the_limit_that_it_was_to_have() {
    let mut cluster = Cluster::start();
    let made = v1::StartBackupRequest {
        spec: Some(spec("web")),
        ..backup(1, rule(&[], 10))
    };
    refused_for(call!(cluster, start_backup, made), "upload");
    assert_eq!(
        cluster.node.read(|state| state.items().len()),
        0,
        "nothing was made for it"
    );

    cluster.node.protects("web", MAIN, None);
    for number in 0..LIMITS_MAX {
        let rates = LimitRates {
            upload: Some(5000),
            ..LimitRates::default()
        };
        cluster.node.does(Command::SetLimit {
            subject: LimitSubject::Host(format!("h{number}")),
            rule: LimitRule {
                rates,
                ..LimitRule::default()
            },
        });
    }
    refused(call!(cluster, start_backup, backup(2, rule(&[], 9000))), "full");
    assert_eq!(cluster.node.read(|state| state.open_jobs_count()), 0);
}
