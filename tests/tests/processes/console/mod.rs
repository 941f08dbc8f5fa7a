//! The web console as people use it: with a browser that clicks, against a real home and a real cluster. Backups and restores really run.
//!
//! Without a browser the stories are skipped by name.

mod files;
mod home;
mod large;
mod programs;
mod roles;
mod team;
mod two_sites;

use std::path::{Path, PathBuf};

use tresor_tests::browser::{Browser, Look};

use super::program::{Process, command, show_log, until};

/// A console that runs, and the address that it has printed.
pub(super) struct Console {
    pub(super) link: String,
    log: PathBuf,
    _process: Process,
}

impl Drop for Console {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log("console", &self.log);
        }
    }
}

impl Console {
    /// Starts one at any port. `args`: what stands before and behind `console`.
    pub(super) fn start(home: &Path, (before, behind): (&[&str], &[&str]), log: &Path) -> Self {
        let args = [before, &["console", "--listen", "127.0.0.1:0"], behind].concat();
        let process = Process::start(command(home, None, &args), log);
        let link = until("the console prints its address", || {
            let said = std::fs::read_to_string(log).ok()?;
            said.lines().find(|line| line.starts_with("http")).map(str::to_owned)
        });
        Self {
            link,
            log: log.to_owned(),
            _process: process,
        }
    }

    /// The address of one of its pages.
    pub(super) fn at(&self, path: &str) -> String {
        let (scheme, rest) = self.link.split_once("://").unwrap();
        let host = rest.split('/').next().unwrap();
        format!("{scheme}://{host}{path}")
    }
}

/// Protects a disk that nobody protects yet: Items, Protect more…, Protect.
fn protect(browser: &mut Browser, disk: &str, policy: &str) {
    browser.click("Items");
    browser.click("Protect more…");
    browser.fill("Disks, one per line", disk);
    browser.choose("Policy", policy);
    browser.click("Protect 1 item");
    browser.reads("Disks");
}

/// All addresses of the console: verb, path, and the method that its callers must be allowed to call.
fn routes() -> Vec<[&'static str; 3]> {
    let table = include_str!("../../../../console/src/routes.rs").lines();
    let rows = table.filter_map(|line| line.trim().strip_prefix("route!("));
    let routes: Vec<_> = rows
        // These belong to the definition of the macro.
        .filter(|row| !row.starts_with('@'))
        .map(|row| {
            let mut words = row.split(' ').map(|word| word.trim_matches('"'));
            [(); 3].map(|()| words.next().unwrap())
        })
        .collect();
    assert!(routes.len() > 40, "{routes:?}");
    routes
}

/// What somebody saves who clicks on this link.
fn saved(browser: &mut Browser, link: &str) -> String {
    let link = serde_json::json!(link);
    let saved = browser.eval(&format!(
        "fetch([...document.querySelectorAll('a')].find((one) => one.innerText === {link}).href).then((answer) => answer.text())"
    ));
    saved.as_str().unwrap().to_owned()
}

/// Gets what an auditor wants to keep: Audit, Save as HTML. It has to name all of these.
fn prove(browser: &mut Browser, wanted: &[&str]) {
    browser.click("Audit");
    browser.reads("The audit trail is intact");
    browser.click("Save as HTML");
    let saved = saved(browser, "Save as HTML");
    for wanted in wanted {
        assert!(saved.contains(wanted), "{wanted} is not in {saved}");
    }
}

/// The address of the first thing in a list.
fn first_of(browser: &mut Browser, console: &Console, list: &str) -> String {
    browser.open(&console.at(list));
    let first = browser.eval("document.querySelector('tbody th a').getAttribute('href')");
    first.as_str().unwrap().to_owned()
}

/// The faults of the open page. If `TRESOR_PICTURES` names a directory, that gets a picture of the page.
fn faults(browser: &mut Browser, name: &str, look: Look) -> Vec<String> {
    let mut found = browser.faults();
    let wide = browser.eval("document.documentElement.scrollWidth - document.documentElement.clientWidth");
    if wide.as_i64().unwrap() > 1 {
        found.push(format!("is wider than the window by {wide}"));
    }
    if let Some(directory) = std::env::var_os("TRESOR_PICTURES") {
        let file = format!(
            "{}-{look:?}.png",
            name.replace(|c: char| !c.is_alphanumeric(), "-").trim_matches('-')
        );
        std::fs::write(Path::new(&directory).join(file), browser.whole_picture()).unwrap();
        browser.look(look);
    }
    found.iter().map(|fault| format!("{name} {look:?}: {fault}")).collect()
}

/// Looks at pages as people with weak eyes, a screen reader or a telephone do.
fn assert_usable(browser: &mut Browser, console: &Console, pages: &[&str]) {
    let mut found = Vec::new();
    for look in [Look::Light, Look::Dark, Look::Phone] {
        browser.look(look);
        for page in pages {
            browser.open(&console.at(page));
            found.extend(faults(browser, page, look));
        }
    }
    browser.look(Look::Light);
    found.extend(browser.complaints());
    assert!(found.is_empty(), "{}", found.join("\n"));
}
