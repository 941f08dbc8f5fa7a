//! From the first sign-in to a tested failover, on two real clusters, with nothing but a browser.
//!
//! `scripts/test-sites.sh` starts both sites in a network namespace, and runs this test again inside it.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tresor_tests::browser::{Browser, Look};

use super::faults;
use crate::processes::program::program;

/// The sign-in links of sites a and b. The script sets it.
const LINKS: &str = "TRESOR_TEST_LINKS";
/// Emulated guests boot slowly, and the standby reads its store only now and then.
const SLOW: Duration = Duration::from_secs(300);

/// The user of one site.
struct User {
    browser: Browser,
    faults: Vec<String>,
}

impl User {
    fn sign_in(link: &str) -> Self {
        let mut browser = Browser::start_or_skipped().unwrap();
        browser.open(link);
        browser.click("Sign in");
        browser.reads("First steps");
        Self {
            browser,
            faults: Vec::new(),
        }
    }

    /// Checks the open page: wide, dark and narrow.
    fn inspect(&mut self, name: &str) {
        for look in [Look::Dark, Look::Phone, Look::Light] {
            self.browser.look(look);
            self.faults.extend(faults(&mut self.browser, name, look));
        }
        let text = self.browser.text();
        let words = Vec::from_iter(text.split(|c: char| !c.is_alphanumeric()));
        for pair in words.windows(2) {
            if matches!(pair[0], "claim" | "term") || pair[0] == "store" && pair[1].parse::<u32>().is_ok() {
                self.faults.push(format!("{name} shows the internal words {pair:?}"));
            }
        }
    }

    /// The text of the first element that matches.
    fn copy(&mut self, selector: &str) -> String {
        let text = self
            .browser
            .eval(&format!("document.querySelector('{selector}').textContent"));
        text.as_str().unwrap().to_owned()
    }
}

fn fill_bucket(browser: &mut Browser, site: &str) {
    browser.fill("Bucket", &format!("site-{site}"));
    browser.fill("Region of the bucket", "us-east-1");
    browser.fill(
        "Endpoint",
        if site == "a" {
            "http://127.0.0.1:9001"
        } else {
            "http://127.0.0.1:9002"
        },
    );
    browser.click("Allow an endpoint without TLS");
    browser.fill("Access key id", "owner");
    browser.fill("Secret key", "not-a-secret");
}

fn create_vault(user: &mut User) {
    let browser = &mut user.browser;
    browser.click("Connect a store…");
    browser.fill("Name of the vault", "shop");
    fill_bucket(browser, "a");
    browser.click("Geo-redundant");
    browser.fill("Name of this site", "a");
    browser.fill("Name of the other site", "b");
    browser.within("Store at the other site", |browser| fill_bucket(browser, "b"));
    browser.choose("Object locks", "30 days");
    browser.reads("s3://site-b/shop");
    user.inspect("new-vault");
    user.browser.click("Create the vault");

    user.browser.reads("Activate it");
    user.inspect("recovery-kit");
    let kit = user.copy("pre.kit");
    let is_group = |word: &&str| word.len() == 5 && word.chars().all(|c| c.is_ascii_digit() || c.is_ascii_uppercase());
    let last = kit
        .split([' ', '\n', '-'])
        .rfind(is_group)
        .unwrap_or_else(|| panic!("{kit}"));
    user.browser.fill("The last five characters", last);
    user.browser.click("Activate the kit");
}

fn back_up(user: &mut User) {
    user.browser.reads("Kept points, by age");
    user.browser.fill("Name", "nightly");
    user.browser.choose("Time zone", "Europe/Berlin");
    user.browser.reads("Next backups, in Europe/Berlin");
    user.inspect("policy");
    user.browser.click("Save");
    for vm in ["db", "web"] {
        user.browser.click(&format!("Protect {vm}"));
    }
    user.browser.reads("Protect 2 items");
    user.inspect("protect");
    user.browser.click("Protect 2 items");
    user.browser.reads("backup of");
}

fn finish_the_checklist(user: &mut User) {
    user.browser.click("Overview");
    user.browser.reads("1 VM without protection");
    user.browser.reads_within(SLOW, "All 2 items are safe");
    user.inspect("overview");
    user.browser.click("Add a channel…");
    user.browser.fill("Name", "on-call");
    user.browser.choose("Kind", "ebhook");
    user.browser.fill("URL of the webhook", "http://127.0.0.1:9099/");
    user.inspect("channel");
    user.browser.click("Add the channel");
    user.browser.click("Send a test");
    user.browser.reads("The receiver accepted the test message");
    user.browser.click("Overview");
    user.browser.click("Run a drill…");
    user.browser.choose("VM", "db");
    user.inspect("first-drill");
    user.browser.click("Start the drill");
    user.browser.reads_within(SLOW, "passed");
    user.browser.click("Overview");
    user.browser.reads("All 2 items are safe");
    assert!(!user.browser.text().contains("First steps"));
    user.browser.click("Vaults");
    user.browser.click("shop");
    user.browser.reads("Geo-redundant");
    user.inspect("vault");
    user.browser.click("Settings");
    user.browser.reads("Settings of shop");
    user.browser.click("Add a key manager");
    user.browser.reads("No key manager is installed");
    user.inspect("vault-settings");
}

fn create_plan(user: &mut User) -> String {
    let browser = &mut user.browser;
    browser.click("Recovery");
    browser.click("New plan…");
    browser.click("Continue");
    browser.choose("Replicate every", "1 minute");
    browser.within("Step 1", |browser| {
        browser.click("All other VMs");
        browser.click("db");
        browser.fill("TCP ports that must answer", "80");
    });
    browser.click("Add a manual step");
    browser.within("Step 2", |browser| browser.fill("Instruction", "Check the last order."));
    browser.click("Add a group of VMs");
    browser.reads("Step 3");
    browser.click("Save the plan");
    browser.reads("Next steps");
    user.inspect("plan-new");
    user.browser.click("Make a pairing code");
    user.browser.reads("Your pairing code");
    user.inspect("pairing-code");
    let code = user.copy("[aria-label=\"Pairing code\"] code");
    user.browser.click("Back to the plan");
    code
}

fn become_standby(user: &mut User, code: &str) {
    for site in ["a", "b"] {
        user.browser.click("Vaults");
        user.browser.click("Store connections");
        fill_bucket(&mut user.browser, site);
        user.browser.click("Test and save");
        user.browser.reads(&format!("s3://site-{site}"));
    }
    user.inspect("connections");
    user.browser.click("Recovery");
    user.browser.click("Become a standby…");
    user.browser.fill("Pairing code", code);
    user.browser.reads("This cluster becomes site b");
    user.inspect("standby");
    user.browser.click("Pair the sites");
    user.browser.reads("Site b: standby");
}

fn map_and_add_a_hook(user: &mut User) {
    let browser = &mut user.browser;
    browser.reads_within(SLOW, "Site b has reported.");
    browser.click("Map them…");
    browser.within("bridge lan-a", |browser| browser.choose("At site b", "bridge lan-b"));
    browser.within("directory /var/lib/libvirt/images", |browser| {
        browser.choose("At site b", "pool fast");
    });
    browser.click("Add a hook");
    browser.within("Step 4", |browser| browser.choose("Hook", "dns-update"));
    browser.reads("+ hook = \"dns-update\"");
    user.inspect("plan-edit");
    user.browser.click("Save the plan");
    user.browser.reads("Version 2 of the plan");
}

fn test_the_failover(user: &mut User) {
    let browser = &mut user.browser;
    browser.reads_within(SLOW, "Version 2 of the plan");
    browser.click("Test failover");
    browser.reads("Test failover: ");
    browser.reads_within(SLOW, "Test failover: done");
    user.inspect("plan-tested");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_is_protected_and_fails_over_by_clicks() {
    let Ok(links) = std::env::var(LINKS) else {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/test-sites.sh");
        let mut story = Command::new(script);
        story
            .arg(program())
            .arg("console")
            .env("USER_PROGRAM", std::env::current_exe().unwrap());
        story.env("USER_ARGUMENTS", "--ignored --nocapture console::two_sites::");
        return assert!(story.status().unwrap().success());
    };
    let (link_a, link_b) = links.split_once(' ').unwrap();
    let (mut a, mut b) = (User::sign_in(link_a), User::sign_in(link_b));
    let before = a.browser.pages();
    a.inspect("first-steps");
    create_vault(&mut a);
    back_up(&mut a);
    // The overview is the first page.
    assert!(a.browser.pages() - before < 6, "{}", a.browser.pages() - before);
    finish_the_checklist(&mut a);
    let code = create_plan(&mut a);
    become_standby(&mut b, &code);
    map_and_add_a_hook(&mut a);
    test_the_failover(&mut b);
    let faults = [a.faults, a.browser.complaints(), b.faults, b.browser.complaints()].concat();
    assert!(faults.is_empty(), "{}", faults.join("\n"));

    a.browser.click("Sign out");
    a.browser.reads("Token");
    a.browser.open(link_a);
    a.browser.click("Sign in");
    a.browser.reads("link was used before");
}
