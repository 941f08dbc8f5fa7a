//! A real browser for tests: Chromium without a window.
//!
//! It is driven over two pipes, with the protocol of its own developer tools: JSON messages that end with a NUL. So the tests need no driver and no Node.js. People see names,
//! so tests name what they click.

use std::fmt;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;
use tresor_testkit::wait::{Wait, limit};

/// Longest that a page may take before a test fails.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two looks at a page.
const PAUSE: Duration = Duration::from_millis(50);
/// Messages of the browser that nobody has read yet. Beyond, it waits.
const EVENTS: usize = 1000;
/// What looks at pages.
const HELPERS: &str = include_str!("browser/page.js");

fn installed() -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    let names = ["chromium-headless-shell", "chromium"];
    let mut programs = std::env::split_paths(&folders).flat_map(|folder| names.map(|name| folder.join(name)));
    programs.find(|path| path.is_file())
}

/// The script of axe-core, which `scripts/install-deps.sh browser` installs.
fn accessibility_rules() -> String {
    tresor_testkit::tier::assert_long("the rules of accessibility");
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.unwrap_or_else(|| PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache"));
    std::fs::read_to_string(cache.join("tresor/axe.min.js")).expect("axe-core is installed")
}

/// A browser with one page.
pub struct Browser {
    child: Child,
    to: ChildStdin,
    from: Receiver<Value>,
    last: u64,
    /// The page.
    session: String,
    complaints: Vec<String>,
    /// The legend of the group in which labels count; empty: the whole page.
    group: String,
    /// How many pages it has loaded.
    pages: usize,
    /// How long a page may take to show what is expected.
    patience: Duration,
    _profile: TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// How a page is looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// A large window, on white.
    Light,
    /// A large window, on black.
    Dark,
    /// A telephone.
    Phone,
}

impl Browser {
    /// Starts one. Without a browser, it reports the test as skipped.
    pub fn start_or_skipped() -> Option<Self> {
        let Some(program) = installed() else {
            tresor_testkit::needs::missing("Chromium");
            return None;
        };
        Some(Self::start(&program))
    }

    fn start(program: &Path) -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut child = Command::new("sh")
            // The browser reads messages from file 3 and writes them to file 4.
            .args(["-c", r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"])
            .arg(program)
            .args([
                "--headless",
                "--remote-debugging-pipe",
                "--disable-gpu",
                "--disable-dev-shm-usage",
            ])
            .args([
                "--no-first-run",
                "--disable-background-networking",
                "--disable-component-update",
            ])
            // It sees no page but ours, and containers often cannot give it a sandbox.
            .args(["--no-sandbox", "--lang=en-GB"])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (to, answers) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (send, from) = sync_channel(EVENTS);
        std::thread::spawn(move || {
            let (mut answers, mut message) = (BufReader::new(answers), Vec::new());
            while answers.read_until(0, &mut message).is_ok_and(|length| length > 1) {
                message.pop();
                if send.send(serde_json::from_slice(&message).unwrap()).is_err() {
                    break;
                }
                message.clear();
            }
        });
        let mut browser = Self {
            child,
            to,
            from,
            last: 0,
            session: String::new(),
            complaints: Vec::new(),
            group: String::new(),
            pages: 0,
            patience: PATIENCE,
            _profile: profile,
        };
        let page = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attached = json!({ "targetId": page["targetId"], "flatten": true });
        let session = browser.call("Target.attachToTarget", attached);
        browser.session = session["sessionId"].as_str().unwrap().to_owned();
        for domain in ["Page", "Runtime", "Log", "Security"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        // The console of a test has a certificate that nobody else knows.
        browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true }));
        browser.look(Look::Light);
        browser
    }

    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, String> {
        self.last += 1;
        let mut message = json!({ "id": self.last, "method": method });
        message["params"] = params;
        if !self.session.is_empty() {
            message["sessionId"] = json!(self.session);
        }
        write!(self.to, "{message}\0").unwrap();
        self.to.flush().unwrap();
        loop {
            let mut answer = match self.from.recv_timeout(limit(PATIENCE)) {
                Ok(answer) => answer,
                Err(RecvTimeoutError::Timeout) => panic!("the browser does not answer {method}"),
                Err(RecvTimeoutError::Disconnected) => panic!("the browser has ended at {method}"),
            };
            if answer["id"] == self.last {
                return match answer["error"]["message"].as_str() {
                    Some(error) => Err(error.to_owned()),
                    None => Ok(answer["result"].take()),
                };
            }
            self.hear(&answer);
        }
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        let answer = self.try_call(method, params);
        answer.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn hear(&mut self, event: &Value) {
        let params = &event["params"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => {
                let thrown = &params["exceptionDetails"];
                self.complaints
                    .push(format!("{} {}", thrown["text"], thrown["exception"]["description"]));
            }
            Some("Page.frameNavigated") => self.pages += 1,
            Some("Log.entryAdded") if params["entry"]["level"] == "error" => {
                let entry = &params["entry"];
                self.complaints.push(format!("{} {}", entry["text"], entry["url"]));
            }
            _ => {}
        }
    }

    /// What its scripts and its policy complained about since the last call.
    pub fn complaints(&mut self) -> Vec<String> {
        self.eval("0");
        std::mem::take(&mut self.complaints)
    }

    /// None: the page is just being exchanged for another one.
    fn try_eval(&mut self, code: &str) -> Option<Value> {
        let params = json!({ "expression": code, "returnByValue": true, "awaitPromise": true });
        let answer = self.try_call("Runtime.evaluate", params).ok()?;
        let thrown = &answer["exceptionDetails"]["exception"]["description"];
        assert!(thrown.is_null(), "{thrown} in {code}");
        Some(answer["result"]["value"].clone())
    }

    /// What a piece of script gives on the page.
    pub fn eval(&mut self, code: &str) -> Value {
        self.until(code, |browser| browser.try_eval(code))
    }

    fn until<T>(&mut self, what: impl fmt::Display, mut look: impl FnMut(&mut Self) -> Option<T>) -> T {
        let wait = Wait::within(self.patience).every(PAUSE);
        loop {
            if let Some(seen) = look(self) {
                return seen;
            }
            if wait.is_over() {
                let (address, text) = (self.address(), self.text());
                panic!("waited in vain for {what} at {address}:\n{text}");
            }
            wait.block(&what);
        }
    }

    /// Shows an address, until its page is complete.
    pub fn open(&mut self, address: &str) {
        let answer = self.call("Page.navigate", json!({ "url": address }));
        assert!(answer["errorText"].is_null(), "{address}: {answer}");
        self.loaded(address);
    }

    /// A page shows its text before it has its styles.
    fn loaded(&mut self, what: &str) {
        self.until(what, |browser| {
            let state = browser.try_eval("document.readyState")?;
            (state == "complete").then_some(())
        });
    }

    /// Goes back to the page before.
    pub fn back(&mut self) {
        // The answer may be lost with the page that is left. Asked again, it would go back further.
        let _ = self.try_eval("history.back()");
    }

    /// Where it is.
    pub fn address(&mut self) -> String {
        self.try_eval("location.href")
            .unwrap_or_default()
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    /// What somebody can read on the page.
    pub fn text(&mut self) -> String {
        // A page that has just begun has no body yet.
        let text = self.try_eval("document.body?.innerText").unwrap_or_default();
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until somebody can read this.
    pub fn reads(&mut self, text: &str) {
        self.until(format!("the text {text:?}"), |browser| {
            browser.text().contains(text).then_some(())
        });
    }

    /// Clicks on whatever is called so, as soon as it can be clicked.
    pub fn click(&mut self, name: &str) {
        let place = format!("({HELPERS}).place({}, {})", json!(name), json!(self.group));
        let place = self.until(format!("{name:?} to click on"), |browser| {
            browser.try_eval(&place).filter(|place| !place.is_null())
        });
        for kind in ["mousePressed", "mouseReleased"] {
            let click = json!({ "type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", click);
        }
    }

    /// As [`Self::click`], on a page that waits for something which may take this long.
    pub fn click_within(&mut self, patience: Duration, name: &str) {
        self.patience = patience;
        self.click(name);
        self.patience = PATIENCE;
    }

    /// As [`Self::reads`], on a page that waits for something which may take this long.
    pub fn reads_within(&mut self, patience: Duration, text: &str) {
        self.patience = patience;
        self.reads(text);
        self.patience = PATIENCE;
    }

    /// Acts only in the group of fields whose legend begins with this text.
    pub fn within(&mut self, legend: &str, act: impl FnOnce(&mut Self)) {
        let outer = std::mem::replace(&mut self.group, legend.to_owned());
        act(self);
        self.group = outer;
    }

    /// How many pages it has loaded so far. A redirect is no page.
    pub fn pages(&mut self) -> usize {
        self.eval("0");
        self.pages
    }

    fn goes_to(&mut self, label: &str) {
        let field = format!("({HELPERS}).field({}, {})", json!(label), json!(self.group));
        self.until(format!("the field {label:?}"), |browser| {
            browser.try_eval(&field).filter(|found| *found == true)
        });
    }

    /// Types into the field with this label, in place of what it had.
    pub fn fill(&mut self, label: &str, text: &str) {
        self.goes_to(label);
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Chooses from the list with this label.
    pub fn choose(&mut self, label: &str, option: &str) {
        self.goes_to(label);
        let chosen = self.eval(&format!("({HELPERS}).choose({})", json!(option)));
        assert_eq!(chosen, true, "{label:?} has no {option:?}");
    }

    /// Presses a key: a letter, or `Enter`.
    pub fn press(&mut self, key: &str) {
        let text = if key == "Enter" { "\r" } else { key };
        for kind in ["keyDown", "keyUp"] {
            let press = match kind {
                "keyDown" => json!({ "type": kind, "key": key, "text": text }),
                _ => json!({ "type": kind, "key": key }),
            };
            self.call("Input.dispatchKeyEvent", press);
        }
    }

    /// Changes the window and its colours.
    pub fn look(&mut self, look: Look) {
        let (width, height, is_phone) = match look {
            Look::Phone => (390, 844, true),
            Look::Light | Look::Dark => (1280, 900, false),
        };
        let window = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": is_phone });
        self.call("Emulation.setDeviceMetricsOverride", window);
        let scheme = if look == Look::Dark { "dark" } else { "light" };
        // A smooth scroll would move a button between finding it and clicking on it.
        let motion = json!({ "name": "prefers-reduced-motion", "value": "reduce" });
        let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }, motion] });
        self.call("Emulation.setEmulatedMedia", media);
    }

    /// What keeps somebody from using the page: with a screen reader, by keyboard, or with weak eyes.
    pub fn faults(&mut self) -> Vec<String> {
        self.loaded("the whole page");
        let code = format!("{}\n;({HELPERS}).faults()", accessibility_rules());
        let found = self.eval(&code);
        found
            .as_array()
            .unwrap()
            .iter()
            .map(|fault| fault.as_str().unwrap().to_owned())
            .collect()
    }

    /// Takes a picture of what the window shows, as PNG.
    pub fn picture(&mut self) -> Vec<u8> {
        let picture = self.call("Page.captureScreenshot", json!({ "format": "png" }));
        STANDARD.decode(picture["data"].as_str().unwrap()).unwrap()
    }

    /// Takes a picture of the whole page, as PNG. The window keeps that height until the next [`Self::look`].
    pub fn whole_picture(&mut self) -> Vec<u8> {
        let size = self.eval("[innerWidth, document.documentElement.scrollHeight]");
        let window = json!({ "width": size[0], "height": size[1], "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", window);
        self.picture()
    }
}
