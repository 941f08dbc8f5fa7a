//! What is kept of a job: what its worker logged, for every attempt, in a home without a node and with one.

use crate::common::node::{Node, jobs, until};
use crate::common::{Site, disk};
use serde_json::Value;

/// The log of a job, once its worker has reported it.
fn log(site: &Site, job: u64) -> Value {
    let mut shown = Value::Null;
    until("the log is reported", || {
        shown = site.json(&["job", "show", &job.to_string(), "--log"]);
        let attempts = shown["attempts"].as_array().unwrap();
        attempts.iter().all(|attempt| attempt["is_reported"] == true)
    });
    shown
}

fn texts(attempt: &Value) -> Vec<&str> {
    let lines = attempt["lines"].as_array().unwrap();
    lines.iter().map(|line| line["text"].as_str().unwrap()).collect()
}

#[test]
fn a_home_keeps_what_was_logged_of_its_backups() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let made = site.json(&["backup", &image]);
    let job = made["job"].as_u64().unwrap();
    let shown = log(&site, job);
    let attempt = &shown["attempts"][0];
    let texts = texts(attempt);
    assert!(texts.contains(&"attempt begins"), "{texts:?}");
    assert!(texts.contains(&"stage begins stage=reading"), "{texts:?}");
    assert!(texts.contains(&"the attempt succeeded"), "{texts:?}");
    let summary = attempt["summary"].to_string();
    for part in ["ended: done", "reading", "puts", "known"] {
        assert!(summary.contains(part), "{part}: {summary}");
    }
    assert_eq!(attempt["trace"].as_str().unwrap().len(), 32);
    assert_eq!(attempt["left_out"], 0);
    // The same for people, in the order in which it happened.
    let ran = site.run(&["job", "show", &job.to_string(), "--log"]);
    assert_eq!(ran.code, 0, "{ran}");
    let (begins, done) = (
        ran.stdout.find("attempt begins"),
        ran.stdout.find("the attempt succeeded"),
    );
    assert!(ran.stdout.starts_with("attempt 1 on ") && begins < done, "{ran}");
    let none = site.run(&["job", "show", "999999", "--log"]);
    assert_eq!(none.code, 4, "{none}");
}

#[test]
fn the_log_of_an_attempt_that_failed_names_the_cause_and_outlives_the_node() {
    let site = Site::new();
    let image = site.file("web.img", disk(1));
    let node = Node::start(&site);
    site.json(&["backup", &image]);
    // Who has the store open does not miss its name.
    node.stop();
    let (store, away) = (site.path("home/stores/main"), site.path("away"));
    std::fs::rename(&store, &away).unwrap();
    let node = Node::start(&site);
    // The job goes on trying for minutes, since the disk of the folder may be mounted later: one attempt is enough here.
    let job = site.json(&["backup", "--detach", &image])["job"].as_u64().unwrap();
    until("an attempt has failed", || {
        let shown = site.json(&["job", "show", &job.to_string(), "--log"]);
        shown["attempts"][0]["is_reported"] == true
    });
    site.json(&["job", "cancel", &job.to_string()]);
    until("the job has ended", || {
        let jobs = jobs(&site);
        jobs.iter()
            .any(|shown| shown["job"] == job && shown["state"] == "cancelled")
    });
    std::fs::rename(&away, &store).unwrap();
    let before = log(&site, job);
    let attempts = before["attempts"].as_array().unwrap();
    let first = &attempts[0];
    assert!(
        first["failure"]
            .as_str()
            .unwrap()
            .contains("the directory does not exist"),
        "{first}"
    );
    let texts = texts(first);
    let cause = texts.iter().find(|text| text.starts_with("attempt failed"));
    assert!(
        cause.is_some_and(|text| text.contains("the directory does not exist")),
        "{texts:?}"
    );
    assert!(first["summary"].to_string().contains("ended: "), "{first}");
    node.stop();
    // From the disk.
    let node = Node::start(&site);
    assert_eq!(log(&site, job), before);
    node.stop();
}
