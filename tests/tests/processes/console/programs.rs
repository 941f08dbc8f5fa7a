//! Programs call the cluster through the console, as the page about it says.

use std::process::Command;

use serde_json::Value;
use tresor_proto::v1;

use super::team::{console, token};
use crate::processes::cluster::Cluster;

const PAGE: &str = include_str!("../../../../docs/reference/api.md");

/// The commands of the page, each on one line.
fn commands() -> Vec<String> {
    let joined = PAGE.replace("\\\n", "");
    joined
        .lines()
        .filter(|line| line.starts_with("curl"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn every_method_is_on_the_page() {
    let service = v1::ADMIN
        .split_once("service Admin {")
        .unwrap()
        .1
        .split_once("\n}")
        .unwrap()
        .0;
    let methods = service
        .lines()
        .filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let missing: Vec<&str> = methods
        .filter(|method| !PAGE.contains(&format!("`{method}`")))
        .collect();
    assert!(missing.is_empty(), "docs/reference/api.md lacks {missing:?}");
}

#[test]
#[ignore = "long tier"]
fn long_the_commands_of_the_page_work() {
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    cluster.protect("web", &[7; 1 << 20]);
    let console = console(&cluster, &["--behind-proxy"]);
    std::fs::write(cluster.path("token"), token(&cluster, "operator")).unwrap();
    let here = console.at("").replace("https://", "http://");
    let run = |command: &str| {
        let command = command.replace("https://backup.example", &here);
        let ran = Command::new("sh")
            .args(["-c", &command])
            .current_dir(cluster.path(""))
            .output()
            .unwrap();
        (ran.status.success(), String::from_utf8(ran.stdout).unwrap())
    };
    let answers: Vec<String> = commands()
        .iter()
        .map(|command| {
            let (is_done, answer) = run(&format!("{command} --silent"));
            assert!(is_done, "{command}: {answer}");
            answer
        })
        .collect();
    let [list, described, admin, _, started] = answers.as_slice() else {
        panic!("the page has other commands than this test knows: {answers:?}");
    };
    let list: Value = serde_json::from_str(list).unwrap();
    assert!(list["items"].is_array() && list["next_page_token"] == "", "{list}");
    assert_eq!(admin, v1::ADMIN);
    assert!(described.contains("/tresor.v1.Admin/StartBackup"));
    let started: Value = serde_json::from_str(started).unwrap();
    let id = started["id"].as_u64().unwrap();
    cluster.job_is(id, "done");

    // A stream tells each state of the job, the last one at its end.
    let call = |method: &str, body: &str| {
        run(&format!(
            "curl --silent --header \"Authorization: Bearer $(cat token)\" --data '{body}' https://backup.example/tresor.v1.Admin/{method}"
        ))
        .1
    };
    let watched = call("WatchJob", &format!("{{\"id\": {id}}}"));
    let last: Value = serde_json::from_str(watched.lines().last().unwrap()).unwrap();
    assert_eq!(last["state"], "done", "{watched}");
    let refused: Value = serde_json::from_str(&call("CreateApiToken", "{}")).unwrap();
    assert_eq!(refused["error"]["kind"], "denied", "{refused}");
    std::fs::write(cluster.path("large"), vec![b' '; (1 << 20) + 1]).unwrap();
    let large: Value = serde_json::from_str(&call("GetStatus", "@large")).unwrap();
    assert_eq!(large["error"]["kind"], "invalid", "{large}");
}
