//! A team at a cluster: people sign in with their tokens, a host dies, and its items come back elsewhere.

use tresor_tests::browser::Browser;

use super::{Console, assert_usable, first_of, protect, prove, routes};
use crate::processes::cluster::{Cluster, Pace};
use crate::processes::plan::apply_plan;
use crate::processes::program::until;

/// Makes a certificate for this machine, and gives the options that name it.
pub(super) fn certificate(cluster: &Cluster) -> [String; 4] {
    let made = rcgen::generate_simple_self_signed(vec![String::from("127.0.0.1")]).unwrap();
    std::fs::write(cluster.path("web.crt"), made.cert.pem()).unwrap();
    std::fs::write(cluster.path("web.key"), made.signing_key.serialize_pem()).unwrap();
    let option = |name: &str, file: &str| [String::from(name), cluster.text(file)];
    let [certificate, key] = [option("--certificate", "web.crt"), option("--key", "web.key")];
    let ([a, b], [c, d]) = (certificate, key);
    [a, b, c, d]
}

/// A console for a team, which knows nothing but the fingerprint of the cluster.
pub(super) fn console(cluster: &Cluster, door: &[&str]) -> Console {
    let (addresses, fingerprint) = (cluster.addresses(), cluster.fingerprint().to_string());
    let before = ["--cluster", &addresses];
    let behind = [&["--ca-fingerprint", &fingerprint], door].concat();
    Console::start(
        &cluster.path("nowhere"),
        (&before, &behind),
        &cluster.path("console.log"),
    )
}

/// A token of a role.
pub(super) fn token(cluster: &Cluster, role: &str) -> String {
    let made = cluster.verb(&["cluster", "api-token", "create", "--name", role, "--role", role]);
    made["token"].as_str().unwrap().to_owned()
}

pub(super) fn sign_in(browser: &mut Browser, token: &str) {
    browser.fill("Token", token);
    browser.click("Sign in");
}

#[test]
#[ignore = "long tier"]
fn long_a_dead_hosts_items_come_back_elsewhere_by_clicks() {
    let Some(mut browser) = Browser::start_or_skipped() else {
        return;
    };
    let mut cluster = Cluster::start_paced(1, Pace::Short);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    let watched = ["policy", "create", "watched", "--late-after", "2s", "--yes"];
    cluster.verb(&watched);
    let items = ["web", "db"].map(|item| {
        let bytes = item.repeat(1 << 18).into_bytes();
        cluster.protect_on(item, "w1", &bytes);
        cluster.verb(&["item", "protect", item, "--policy", "watched"]);
        let job = cluster.begin_backup(item);
        cluster.job_is(job, "done");
        (item, bytes)
    });
    cluster.kill("w1");
    until("w1 is silent", || (!cluster.works("w1")).then_some(()));

    let door = certificate(&cluster);
    let console = console(&cluster, &door.each_ref().map(String::as_str));
    // A link from a message leads through the door to where it points.
    browser.open(&console.at("/item?name=web"));
    let admin = token(&cluster, "admin");
    sign_in(&mut browser, &admin);
    browser.reads("w1");
    assert!(browser.address().ends_with("/item?name=web"), "{}", browser.address());
    browser.click("Restore…");
    browser.fill("Directory", &cluster.text("one"));
    browser.reads("Nothing. The names are unused, and there is enough space.");
    browser.click("Restore to w2");
    browser.reads("of disk, ");

    browser.click("Overview");
    browser.reads("2 of 2 items are not safe");
    browser.reads("w1 has not answered since");
    browser.click("Restore them elsewhere…");
    browser.reads("Restore 2 items of w1");
    std::fs::create_dir(cluster.path("all")).unwrap();
    browser.click("Another directory");
    browser.fill("Each item gets a subdirectory", &cluster.text("all"));
    browser.reads("Nothing. The names are unused, and there is enough space.");
    browser.click("Restore 2 items");
    browser.reads("2 of 2 items restored");
    for (item, bytes) in items {
        let folder = cluster.path("all").join(item);
        until(format!("{item} is back"), || {
            let file = std::fs::read_dir(&folder).ok()?.next()?.ok()?;
            (std::fs::read(file.path()).ok()? == bytes).then_some(())
        });
    }
    // What is new is protected there, too.
    std::fs::write(cluster.path("mail.img"), vec![7; 1 << 20]).unwrap();
    protect(&mut browser, &format!("w2:{}", cluster.text("mail.img")), "watched");
    browser.click("Back up now");
    browser.reads("new of 1.0 MiB");
    prove(&mut browser, &["restore", "mail", "admin"]);
    let second = format!("file://{}", cluster.text("second"));
    cluster.verb(&["vault", "store", "add", "main", &second, "--yes"]);
    apply_plan(&cluster);
    let other = format!("file://{}", cluster.text("other"));
    cluster.verb(&["vault", "create", "other", "--store", &other]);
    every_page_can_be_used(&mut browser, &console);
}

/// Looks at all pages. Those with files have a story of their own.
fn every_page_can_be_used(browser: &mut Browser, console: &Console) {
    let job = first_of(browser, console, "/jobs");
    let pages = [
        "/",
        "/approvals",
        "/audit",
        "/channels",
        "/cluster",
        "/cluster/confirm-clock",
        "/cluster/confirm-key",
        "/cluster/join",
        "/find?q=a",
        "/item?name=web",
        "/item/accept?item=web",
        "/item/drills?item=web",
        "/item/edit?item=web",
        "/item/locate?item=web",
        "/item/move?item=web&to=other",
        "/tokens",
        "/vaults/new",
        "/items?state=not+safe",
        "/items/policy?all=1",
        &job,
        "/jobs",
        "/mass-restore",
        "/plan?name=shop",
        "/plan/edit?vault=main",
        "/plan/forget-standby?name=shop",
        "/plan/new",
        "/plan/remove?name=shop",
        "/plans",
        "/policies",
        "/policy?name=watched",
        "/protect",
        "/reports",
        "/restore?item=web",
        "/restore-many?all=1&host=w1",
        "/rules",
        "/sign-in",
        "/standby",
        "/stores",
        "/tenants",
        "/vault?name=main",
        "/vault/fail-over?name=main",
        "/vault/accept-loss?name=main",
        "/vault/kit?name=main",
        "/vault/remove?name=other",
        "/vault/settings?name=main",
        "/vault/store?name=main",
        "/vaults",
        "/worker?name=w1",
    ];
    // What is saved, parts of pages, and more uses of the confirmation page.
    let others = [
        "/drill",
        "/stores/remove",
        "/vault/keys/remove",
        "/vault/store/remove",
        "/files",
        "/files/archive",
        "/files/get",
        "/reports/save",
        "/restore/plan",
        "/restore-many/plan",
    ];
    for [verb, path, _] in routes() {
        let known = pages
            .iter()
            .chain(&others)
            .any(|page| page.split('?').next() == Some(path));
        assert!(verb == "POST" || known, "nobody has looked at {path}");
    }
    assert_usable(browser, console, &pages);
}

#[test]
#[ignore = "long tier"]
fn long_people_may_do_what_their_role_allows_until_their_session_ends() {
    let Some(mut browser) = Browser::start_or_skipped() else {
        return;
    };
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    cluster.protect("web", &[7; 1 << 20]);
    let job = cluster.begin_backup("web");
    cluster.job_is(job, "done");
    let door = certificate(&cluster);
    let console = console(&cluster, &door.each_ref().map(String::as_str));

    browser.open(&console.at("/items"));
    sign_in(&mut browser, "tresor_api_00");
    browser.reads("This is not a token");
    sign_in(&mut browser, &token(&cluster, "read-only"));
    browser.reads("1 item");
    browser.open(&console.at("/item?name=web"));
    let disabled = "[...document.querySelectorAll('button[disabled]')].map((one) => one.title).join()";
    let why = browser.eval(disabled);
    assert!(why.as_str().unwrap().contains("your role is read-only"), "{why}");
    browser.complaints();
    browser.open(&console.at("/protect"));
    browser.reads("Permission denied");
    assert_eq!(browser.faults(), Vec::<String>::new());

    // Signed out here, the session counts nowhere.
    browser.click("Sign out");
    browser.reads("Token");
    let audited = cluster.audited("sign in");
    assert_eq!(audited.len(), 1, "{audited:?}");

    // A revoked token takes its sessions with it.
    browser.open(&console.at("/items"));
    sign_in(&mut browser, &token(&cluster, "operator"));
    browser.reads("1 item");
    let tokens = cluster.verb(&["cluster", "api-token", "list"]);
    let tokens = tokens["tokens"].as_array().unwrap();
    let operator = tokens.iter().find(|token| token["name"] == "operator").unwrap();
    cluster.verb(&["cluster", "api-token", "revoke", operator["id"].as_str().unwrap()]);
    browser.reads("Your session has ended. Sign in again");
    browser.open(&console.at("/items"));
    browser.reads("Token");
}
