//! Every address with every role, as the cluster's own table has them.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use super::routes;
use super::team::{console, token};
use crate::processes::cluster::Cluster;

const ROLES: [&str; 5] = ["admin", "operator", "restorer", "auditor", "read-only"];

fn curl(args: &[&str]) -> String {
    let ran = Command::new("curl").arg("--silent").args(args).output().unwrap();
    String::from_utf8(ran.stdout).unwrap()
}

/// The methods that somebody may not call.
fn denied(at: &str, token: &str) -> BTreeSet<String> {
    let (token, method) = (
        format!("Authorization: Bearer {token}"),
        format!("{at}/tresor.v1.Admin/WhoAmI"),
    );
    let me = curl(&["--header", &token, "--data", "{}", &method]);
    let me: Value = serde_json::from_str(&me).unwrap();
    let denied = me["denied"].as_array().unwrap().iter();
    denied
        .map(|denied| denied["method"].as_str().unwrap().to_owned())
        .collect()
}

/// The status that a browser gets. `site`: where it was when it asked.
fn status(verb: &str, address: &str, token: &str, site: &str) -> String {
    let (cookie, site) = (format!("__Host-tresor={token}"), format!("Sec-Fetch-Site: {site}"));
    let mut args = vec![
        "--output",
        "/dev/null",
        "--write-out",
        "%{http_code}",
        "--request",
        verb,
    ];
    args.extend(["--cookie", &cookie, "--header", &site, address]);
    if verb == "POST" {
        args.extend(["--data", ""]);
    }
    curl(&args)
}

#[test]
#[ignore = "long tier"]
fn long_each_role_opens_what_it_may_and_nothing_else() {
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    let console = console(&cluster, &["--behind-proxy"]);
    let at = console.at("").replace("https://", "http://");
    for role in ROLES {
        let token = token(&cluster, role);
        let denied = denied(&at, &token);
        assert_eq!(denied.is_empty(), role == "admin", "{denied:?}");
        for [verb, path, needs] in routes() {
            let address = format!("{at}{path}");
            let seen = status(verb, &address, &token, "same-origin");
            assert_eq!(seen == "403", denied.contains(needs), "{verb} {path} as {role}: {seen}");
            assert!(!seen.starts_with('5'), "{verb} {path} as {role}: {seen}");
            if verb == "POST" && role == "admin" {
                let foreign = status(verb, &address, &token, "cross-site");
                assert_eq!(foreign, "403", "{path} from another site");
            }
        }
    }
}
