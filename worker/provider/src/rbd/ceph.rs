//! Runs Ceph's tools and `qemu-nbd`. Linking librbd would tie the binary to one version of Ceph.

use std::io::BufReader;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::random_bytes;
use tresor_vocabulary::provider::parse_mark;
use tresor_worker_host::extent::{self, Extent};

use crate::protocol::{ProviderError, Result};

const CAPS: &str = "use a Ceph user with the capabilities mon 'allow r' osd 'profile rbd pool=POOL'";
/// Without these, Ceph's tools wait for an unreachable cluster for ever.
const TIMEOUTS: [&str; 3] = [
    "--client-mount-timeout=30",
    "--rados-mon-op-timeout=60",
    "--rados-osd-op-timeout=60",
];
/// The last command must be denied. It would blocklist an address that is reserved for documentation (RFC 5737), for one second.
const PROBE: &str = "fsid\nosd lspools\nosd blocklist add 192.0.2.1:1/1 1\n";

const TRASH_AT_ONCE: usize = 16;
const POLL: Duration = Duration::from_millis(10);

/// A long diff must not delay the cleanup.
pub(super) static INPUT_HAS_ENDED: AtomicBool = AtomicBool::new(false);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ceph {
    user: String,
    conf: Option<String>,
    /// `POOL` or `POOL/NAMESPACE`. No other image is touched.
    pub pools: Vec<String>,
    /// The cluster's fsid and its pools.
    #[serde(skip)]
    cluster: OnceLock<Result<[Value; 2]>>,
    /// A diff that ends before the guard's timeout costs a full read, and not the job.
    #[serde(skip)]
    diff_max: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Snap {
    pub id: u64,
    pub name: String,
    pub size: u64,
}

pub(super) fn run(command: &mut Command) -> Result<std::process::Output> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| not_started(&program, &error))?;
    // The tools exit with an errno.
    let kind = match output.status.code() {
        Some(0) => return Ok(output),
        Some(2) => Kind::Missing,
        Some(13) => Kind::Denied,
        Some(17 | 22) => Kind::Invalid,
        Some(28 | 122) => Kind::Full,
        _ => Kind::Retry,
    };
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    Err(ProviderError::new(
        kind,
        format!(
            "{program} failed: {}",
            lines[lines.len().saturating_sub(2)..].join("; ")
        ),
    ))
}

fn not_started(program: &str, error: &std::io::Error) -> ProviderError {
    ProviderError::invalid(format!("could not start {program}: {error}"))
        .with_hint("install ceph-common, qemu-utils and qemu-block-extra")
}

impl Ceph {
    pub(super) fn new(settings: &Value, timeout_seconds: u64) -> Result<Self> {
        let mut ceph = Self::deserialize(settings)
            .map_err(|error| ProviderError::invalid(format!("its [settings] are invalid: {error}")))?;
        ceph.diff_max = Duration::from_secs(timeout_seconds).mul_f32(0.9);
        ceph.user = ceph.user.trim_start_matches("client.").to_owned();
        if ceph.user == "admin" {
            return Err(ProviderError::invalid("client.admin could blocklist a guest").with_hint(CAPS));
        }
        std::fs::File::open(ceph.conf())
            .map_err(|error| ProviderError::invalid(format!("could not read {}: {error}", ceph.conf())))?;
        Ok(ceph)
    }

    fn conf(&self) -> &str {
        self.conf.as_deref().unwrap_or("/etc/ceph/ceph.conf")
    }

    fn tool(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .args(["--id", &self.user, "--conf", self.conf(), "--log-file=/dev/null"])
            .args(TIMEOUTS);
        command
    }

    pub(super) fn rbd(&self, words: &[&str]) -> Result<()> {
        run(self.tool("rbd").args(words)).map(drop)
    }

    pub(super) fn query<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T> {
        Ok(serde_json::from_slice(
            &run(self.tool("rbd").args(words).arg("--format=json"))?.stdout,
        )?)
    }

    /// ◆ Refuses a user that can blocklist. If QEMU stalls during our snapshot, Ceph would blocklist it, and all later writes of its guest would fail.
    pub(super) fn cluster(&self) -> Result<&[Value; 2]> {
        let probe = || {
            std::fs::write("probe", PROBE)?;
            let output = run(self
                .tool("ceph")
                .arg("--format=json")
                .stdin(std::fs::File::open("probe")?))?;
            let values: Vec<Value> = serde_json::Deserializer::from_slice(&output.stdout)
                .into_iter()
                .map_while(|value| value.ok())
                .collect();
            let complaint = String::from_utf8_lossy(&output.stderr);
            match <[Value; 2]>::try_from(values) {
                Ok(values) if complaint.contains("EACCES") => Ok(values),
                _ if complaint.contains("blocklisting") => {
                    Err(ProviderError::invalid(format!("client.{} could blocklist a guest", self.user)).with_hint(CAPS))
                }
                _ => Err(ProviderError::retry(format!(
                    "could not check the capabilities of client.{}: {complaint}",
                    self.user
                ))
                .with_hint(CAPS)),
            }
        };
        self.cluster.get_or_init(probe).as_ref().map_err(Clone::clone)
    }

    /// The images of a machine.
    pub(super) fn images<'a>(&self, machine: &'a str) -> Result<Vec<&'a str>> {
        let check = |image: &'a str| match image.rsplit_once('/') {
            Some((pool, name))
                if self.pools.iter().any(|known| known == pool) && !name.is_empty() && !name.contains('@') =>
            {
                Ok(image)
            }
            _ => Err(ProviderError::invalid(format!(
                "{image:?} is not POOL/IMAGE in one of the pools {}",
                self.pools.join(", ")
            ))),
        };
        let names: std::collections::BTreeSet<&str> = machine.split(',').map(super::disk_name).collect();
        if names.len() != machine.split(',').count() {
            return Err(ProviderError::invalid(
                "the images of one machine need different names, because those name its disks",
            ));
        }
        machine.split(',').map(check).collect()
    }

    /// ◆ Names are reused, so an image is known by the ids of its cluster, its pool and itself.
    pub(super) fn identity(&self, image: &str) -> Result<String> {
        let ([cluster, pools], info) = (self.cluster()?, self.query::<Value>(&["info", image])?);
        let pool = pools
            .as_array()
            .into_iter()
            .flatten()
            .find(|pool| pool["poolname"].as_str() == image.split('/').next());
        match (cluster["fsid"].as_str(), pool, info["id"].as_str()) {
            (Some(fsid), Some(pool), Some(id)) => Ok(format!("{fsid}/{}/{id}", pool["poolnum"])),
            _ => Err(ProviderError::invalid(format!(
                "{image} has no id; it must have format 2"
            ))),
        }
    }

    /// ◆ A snapshot breaks the lock of an owner without a watch. That owner may be a QEMU that only stalls.
    pub(super) fn check_lock(&self, image: &str, is_off: bool) -> Result<()> {
        for lock in self.query::<Vec<Value>>(&["lock", "list", image])? {
            let status: Value = self.query(&["status", image])?;
            if !status["watchers"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|watcher| lock["locker"] == format!("client.{}", watcher["client"]))
            {
                return Err(
                    ProviderError::retry(format!("the owner of the lock on {image} does not answer"))
                        .with_hint("if its VM has crashed, start it again, or run `rbd lock remove`"),
                );
            }
            // ◆ A VM that is off here may run on another host. Its disks would then not be from one instant.
            if is_off {
                return Err(ProviderError::retry(format!(
                    "the VM is off here, but another client writes to {image}"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn snapshots(&self, image: &str) -> Result<Vec<Snap>> {
        self.query(&["snap", "list", image])
    }

    pub(super) fn forget(&self, image: &str, mark: &str) -> Result<()> {
        let removed = self
            .cluster()
            .and_then(|_| self.rbd(&["snap", "remove", "--no-progress", &format!("{image}@{mark}")]));
        removed.or_else(|error| {
            if error.kind == Kind::Missing.word() {
                Ok(())
            } else {
                Err(error)
            }
        })
    }

    /// Removes our snapshots from some images in a pool's trash. Cinder puts a deleted volume there, and our snapshot would keep it for ever.
    ///
    /// An image that leaves the trash again costs one full read.
    pub(super) fn forget_in_trash(&self, pool: &str) -> Result<()> {
        let mut trash = self.query::<Vec<Value>>(&["trash", "list", pool])?;
        // Each image costs a call, so a large trash takes several listings.
        let first = usize::from(u16::from_le_bytes(random_bytes())).checked_rem(trash.len());
        trash.rotate_left(first.unwrap_or(0));
        let (pool, namespace) = pool.split_once('/').unwrap_or((pool, ""));
        for id in trash
            .iter()
            .take(TRASH_AT_ONCE)
            .filter_map(|image| image["id"].as_str())
        {
            let image = ["--pool", pool, "--namespace", namespace, "--image-id", id];
            for snapshot in self.query::<Vec<Snap>>(&[&["snap", "list"], &image[..]].concat())? {
                if parse_mark(&snapshot.name).is_some() {
                    self.rbd(
                        &[
                            &["snap", "remove", "--no-progress", "--snap", &snapshot.name],
                            &image[..],
                        ]
                        .concat(),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// The exact diff since a snapshot, or else the allocated ranges. It includes the ranges that became zeros.
    ///
    /// ◆ Never add `--whole-object`. That uses fast-diff, which misses rollbacks and resizes.
    pub(super) fn diff(&self, image: &str, from: Option<&Snap>, to: &Snap) -> Result<Vec<Extent>> {
        #[derive(Deserialize)]
        struct Range {
            offset: u64,
            length: u64,
        }
        let spec = format!("{image}@{}", to.name);
        let mut words = vec!["diff", "--rbd-concurrent-management-ops=64", &spec];
        words.extend(from.iter().flat_map(|from| ["--from-snap", &from.name]));
        let begun = Instant::now();
        let mut diff = Running(
            self.tool("rbd")
                .args(words)
                .arg("--format=json")
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        let output = BufReader::new(diff.0.stdout.take().expect("it is piped"));
        let parsing = std::thread::spawn(|| serde_json::from_reader::<_, Vec<Range>>(output));
        while diff.0.try_wait()?.is_none() {
            if begun.elapsed() > self.diff_max || INPUT_HAS_ENDED.load(Ordering::Relaxed) {
                return Err(ProviderError::retry(format!(
                    "the diff of {image} did not end in time; raise timeout_seconds"
                )));
            }
            std::thread::sleep(POLL);
        }
        // ◆ A failed diff may still print a valid list.
        if !diff.0.wait()?.success() {
            return Err(ProviderError::retry(format!("the diff of {image} failed")));
        }
        let ranges = parsing.join().expect("it does not panic")?.into_iter();
        Ok(extent::normalise(
            ranges
                .map(|range| Extent::new(range.offset, range.length).clip(Extent::new(0, to.size)))
                .collect(),
        ))
    }

    /// The image as QEMU's tools name it.
    pub(super) fn node(&self, image: &str, snapshot: Option<&str>) -> String {
        let parts: Vec<&str> = image.split('/').collect();
        let mut file =
            json!({"driver": "rbd", "pool": parts[0], "image": parts.last(), "user": self.user, "conf": self.conf()});
        if let [_, namespace, _] = parts[..] {
            file["namespace"] = json!(namespace);
        }
        if let Some(snapshot) = snapshot {
            file["snapshot"] = json!(snapshot);
        }
        format!("json:{}", json!({"driver": "raw", "file": file}))
    }

    /// Serves a snapshot for reading, or else the image for writing.
    pub(super) fn export(&self, image: &str, snapshot: Option<&str>, socket: &str) -> Result<Running> {
        let (socket, mut command) = (std::path::absolute(Path::new(socket))?, Command::new("qemu-nbd"));
        let ready = socket.with_extension("pid");
        command
            .args(["--persistent", "--shared=0", "--cache=none", "--socket"])
            .arg(&socket)
            .arg("--pid-file")
            .arg(&ready);
        command
            .args(snapshot.map(|_| "--read-only"))
            .arg(self.node(image, snapshot))
            .envs(tresor_worker_disk::qemu::REUSE_BUFFERS)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let mut export = Running(command.spawn().map_err(|error| not_started("qemu-nbd", &error))?);
        while !ready.exists() {
            if export.0.try_wait()?.is_some() {
                return Err(ProviderError::retry(format!("qemu-nbd could not open {image}"))
                    .with_hint("install qemu-block-extra; the job's log has QEMU's message"));
            }
            std::thread::sleep(POLL);
        }
        Ok(export)
    }
}

/// A running client of Ceph. It ends cleanly when dropped, because a killed client keeps its watch and its lock.
pub(super) struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ = self.0.wait();
        }
    }
}
