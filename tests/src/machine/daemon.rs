//! `qemu-storage-daemon`, which has QEMU's whole block layer, and its QMP.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tresor_testkit::wait::Wait;

/// Longest that anything of a daemon may take.
const PATIENCE: Duration = Duration::from_secs(20);
pub(super) const PAUSE: Duration = Duration::from_millis(5);

pub(super) fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {arguments:?}: {said}");
}

pub(super) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

pub(super) fn create(image: &Path, size: usize) {
    run(
        "qemu-img",
        &["create", "-q", "-f", "qcow2", text(image), &size.to_string()],
    );
}

/// The bytes of the disk that a qcow2 image has.
pub(super) fn size(image: &Path) -> usize {
    let head = std::fs::read(image).unwrap();
    u64::from_be_bytes(*head[24..].first_chunk().unwrap()) as usize
}

/// Calls until there is an answer.
pub(super) fn eventually<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    Wait::within(PATIENCE).every(PAUSE).poll(what, look)
}

/// A daemon with its QMP.
#[derive(Debug)]
pub struct Daemon {
    process: Child,
    monitor: BufReader<UnixStream>,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Daemon {
    /// Starts one with nodes.
    pub fn start(nodes: &[String]) -> Self {
        let mut command = Command::new("qemu-storage-daemon");
        for node in nodes {
            command.args(["--blockdev", node]);
        }
        // The daemon gets a socket that is connected already. If a client connects while it starts, two of its threads may share the bytes of each order.
        let (stream, theirs) = UnixStream::pair().unwrap();
        command.args(["--chardev", "socket,fd=0,id=c", "--monitor", "chardev=c"]);
        let process = command.stdin(OwnedFd::from(theirs)).spawn().unwrap();
        // It has their end of the socket, which must close if the daemon dies.
        drop(command);
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut daemon = Self {
            process,
            monitor: BufReader::new(stream),
        };
        daemon.ask("qmp_capabilities", &json!({})).unwrap();
        daemon
    }

    /// Ends it in order, which writes its bitmaps.
    pub(super) fn quit(&mut self) {
        self.ask("quit", &json!({})).unwrap();
        self.process.wait().unwrap();
    }

    /// Has it carry out a command.
    ///
    /// # Errors
    /// What it says, or that it has gone.
    ///
    /// # Panics
    /// When it does not answer in time. The next command would take the late answer for its own.
    pub fn ask(&mut self, command: &str, arguments: &Value) -> Result<Value, String> {
        let order = json!({ "execute": command, "arguments": arguments });
        // In one piece: QEMU obeys before it has the end of the line. After `quit` nobody is there to take that.
        let written = self.monitor.get_mut().write_all(format!("{order}\n").as_bytes());
        written.map_err(|error| error.to_string())?;
        loop {
            let mut line = String::new();
            match self.monitor.read_line(&mut line) {
                Ok(0) => return Err(String::from("QEMU has gone")),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("QEMU does not answer {order}"),
                Err(error) => return Err(error.to_string()),
            }
            let mut answer: Value = serde_json::from_str(&line).unwrap();
            if let Some(error) = answer.get("error") {
                return Err(error["desc"].to_string());
            }
            if answer.get("return").is_some() {
                return Ok(answer["return"].take());
            }
        }
    }

    /// The bitmaps of a disk, and whether each is whole.
    pub(super) fn bitmaps(&mut self, target: &str) -> BTreeMap<String, bool> {
        let nodes = self.ask("query-named-block-nodes", &json!({ "flat": true })).unwrap();
        let nodes = nodes.as_array().unwrap().iter();
        let bitmaps = nodes.filter(|node| node["node-name"] == target);
        let bitmaps = bitmaps.flat_map(|node| node["dirty-bitmaps"].as_array().into_iter().flatten());
        let named = |bitmap: &Value| Some((bitmap["name"].as_str()?.to_owned(), bitmap["inconsistent"] != true));
        bitmaps.filter_map(named).collect()
    }
}
