//! The host that has founded a cluster is lost, with the only admin token.

use super::cluster::Cluster;
use super::console::Console;
use super::program::{Ran, command, until};

/// Runs the program in a home of its own.
fn run_in(cluster: &Cluster, home: &str, args: &[&str]) -> Ran {
    Ran::new(args, command(&cluster.path(home), None, args).output().unwrap())
}

fn ends(cluster: &Cluster, home: &str, line: &str, code: i32) -> String {
    let ran = run_in(cluster, home, &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, code, "{ran}");
    ran.to_string()
}

fn log_in_as_root(cluster: &Cluster, coordinator: &str) {
    let (address, data) = (cluster.address(coordinator), cluster.text(coordinator));
    ends(cluster, "root", &format!("login --local {address} --data {data}"), 0);
}

#[test]
fn logins_consoles_and_root_on_another_coordinator_outlive_the_first_host() {
    let mut cluster = Cluster::start(1);
    let (first, fingerprint) = (cluster.address("c1"), cluster.fingerprint().to_string());
    let start_console = |cluster: &Cluster, log: &str| {
        let options = ["--ca-fingerprint", &fingerprint, "--behind-proxy"];
        Console::start(
            &cluster.path("console"),
            (&["--cluster", &first], &options),
            &cluster.path(log),
        )
    };
    let console = start_console(&cluster, "console.log");
    cluster.add_loopback_coordinator(2);
    let warnings = cluster.verb(&["cluster", "status"])["warnings"].to_string();
    assert!(warnings.contains("two coordinators"), "{warnings}");
    cluster.add_loopback_coordinator(3);
    let saved = cluster.path(&format!("console/clusters/{fingerprint}.members"));
    until("the console has learned the members", || {
        std::fs::read_to_string(&saved)
            .ok()
            .filter(|list| list.contains(&cluster.address("c3")))
    });

    cluster.kill("c1");
    drop(console);
    // A console prints its address only after it has reached the cluster.
    let _console = start_console(&cluster, "restarted.log");
    // One of the two does not lead, and forwards the call.
    for coordinator in ["c2", "c3"] {
        run_in(&cluster, "root", &["logout"]);
        log_in_as_root(&cluster, coordinator);
    }
    let over_a_login = ["login", "--local", "--name", "test", "--data", &cluster.text("c2")];
    assert!(
        run_in(&cluster, "home", &over_a_login)
            .to_string()
            .contains("only copy")
    );
    ends(&cluster, "root", "--cluster this-host coordinator remove c1 --yes", 0);
    let made = cluster.audited("root on c3");
    assert!(made.iter().any(|entry| entry["action"] == "create token"), "{made:?}");
    assert!(
        made.iter().any(|entry| entry["action"] == "remove coordinator"),
        "{made:?}"
    );
}

#[test]
fn the_token_of_root_is_never_a_second_person() {
    let cluster = Cluster::start(1);
    log_in_as_root(&cluster, "c1");
    let mut people = Vec::new();
    for name in ["ann", "bob"] {
        let made = cluster.verb(&["cluster", "api-token", "create", "--name", name, "--role", "admin"]);
        std::fs::write(cluster.path("token"), made["token"].as_str().unwrap()).unwrap();
        let (address, fingerprint, token) = (cluster.address("c1"), cluster.fingerprint(), cluster.text("token"));
        ends(
            &cluster,
            name,
            &format!("login {address} --ca-fingerprint {fingerprint} --token-file {token}"),
            0,
        );
        people.push(name);
    }
    let with_root = cluster.run(&["approval", "require", "--people", "ann,root on c1"], &[]);
    assert!(
        with_root.code != 0 && with_root.to_string().contains("root on c1"),
        "{with_root}"
    );
    cluster.verb(&["approval", "require", "--people", &people.join(",")]);
    let request = || {
        cluster.verb(&["approval", "list"])["requests"]
            .as_array()
            .unwrap()
            .last()
            .unwrap()["request"]
            .to_string()
    };
    let waits = |home: &str, line: &str| {
        let ran = run_in(&cluster, home, &Vec::from_iter(line.split(' ')));
        assert!(ran.code != 0 && ran.to_string().contains("approval approve"), "{ran}");
    };

    waits("ann", "--cluster test approval off");
    let approve = format!("--cluster this-host approval approve {}", request());
    assert!(ends(&cluster, "root", &approve, 5).contains("only the people"));

    // A request belongs to its token, so that token outlasts the delay, and a second login keeps it.
    ends(&cluster, "root", "logout", 0);
    log_in_as_root(&cluster, "c1");
    let status = run_in(
        &cluster,
        "root",
        &["--json", "--cluster", "this-host", "cluster", "status"],
    )
    .value();
    let [now, expires] = [&status["time"], &status["me"]["expires"]]
        .map(|time| time.as_str().unwrap().parse::<jiff::Timestamp>().unwrap());
    assert!(expires.duration_since(now).as_hours() > 37 * 24, "{status}");

    // Ann may be root, so her approval alone is not enough for root's request.
    let create = "--cluster this-host cluster api-token create --name more --role admin";
    waits("root", create);
    let approve = format!("--cluster test approval approve {}", request());
    ends(&cluster, "ann", &approve, 0);
    waits("root", create);
    ends(&cluster, "bob", &approve, 0);
    log_in_as_root(&cluster, "c1");
    ends(&cluster, "root", create, 0);
}

#[test]
fn a_new_zone_of_the_cluster_moves_no_existing_schedule() {
    let cluster = Cluster::start(1);
    let entries = |retention: &str| {
        format!(
            "[[policy]]\nname = 'old'\nschedule = 'daily 02:00'\nretention = '{retention}'\n\
             [[channel]]\nname = 'ops'\nkind = 'webhook'\nurl_file = 'url'\ndigest = 'daily 08:00'\n"
        )
    };
    let apply = |text: String| {
        std::fs::write(cluster.path("cluster.toml"), text).unwrap();
        cluster.verb(&["apply", "-f", &cluster.text("cluster.toml"), "--yes"]);
    };
    let limit = |rate| {
        cluster.verb(&[
            "limit",
            "set",
            "store",
            "s3://backups",
            "--upload",
            rate,
            "--when",
            "mon-fri 08:00-18:00",
        ])
    };
    std::fs::write(cluster.path("url"), "http://127.0.0.1:9/hook").unwrap();
    assert_eq!(cluster.verb(&["cluster", "zone"])["zone"], "UTC");
    for wrong in ["Tokyo", "localtime", ""] {
        assert_eq!(cluster.run(&["cluster", "zone", wrong], &[]).code, 2, "{wrong}");
    }
    cluster.verb(&["cluster", "zone", "Europe/Berlin"]);
    apply(entries("last 3"));
    limit("10MB/s");

    assert_eq!(cluster.verb(&["cluster", "zone", "asia/tokyo"])["zone"], "Asia/Tokyo");
    apply(entries("last 4"));
    limit("20MB/s");
    let exported = cluster.verb(&["export"]).to_string();
    assert_eq!(exported.matches("Europe/Berlin").count(), 3, "{exported}");
    cluster.verb(&["policy", "create", "new", "--schedule", "daily 02:00", "--yes"]);
    assert_eq!(cluster.verb(&["export"]).to_string().matches("Asia/Tokyo").count(), 1);
    assert_eq!(cluster.audited("Europe/Berlin -> Asia/Tokyo").len(), 1);
}
