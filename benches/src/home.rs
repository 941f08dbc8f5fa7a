//! Calls the program in a home.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tresor_vocabulary::durable;

use crate::error::{BenchError, io};
use crate::measure::{self, Cost};
use crate::workload::count_files;

/// How long the node of a home may take to begin, and what it says then.
const BEGINS: Duration = Duration::from_secs(60);
const WORKS: &str = "the node of home";
/// A library that shows the program a later time.
const CLOCK: &str = include_str!("../../cli/tests/common/clock.c");
const LEVEL: &str = "TRESOR_COMPRESSION_LEVEL";
const DAY_SECONDS: u64 = 24 * 3600;

/// A home with the vault `main`.
pub struct Home {
    program: PathBuf,
    folder: PathBuf,
    /// The compiled [`CLOCK`].
    clock: Option<PathBuf>,
    /// How many days ahead the program's clock is.
    pub day: u32,
    /// The level of zstd; none: backups choose it.
    pub level: Option<i32>,
}

/// A backup.
#[derive(Debug, Clone, Deserialize)]
pub struct Backup {
    /// Its recovery point.
    pub point: String,
    /// What it sent to the store.
    pub bytes_stored: u64,
}

/// A restore.
#[derive(Debug, Clone, Copy)]
pub struct Restored {
    /// How long it took.
    pub seconds: f64,
    /// How often it read from the store.
    pub requests: u64,
}

/// The node of a home, which serves until this is dropped.
pub struct Served(Child);

impl Drop for Served {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Home {
    /// The first backup makes what it needs.
    pub fn new(program: &Path, folder: PathBuf) -> Self {
        Self {
            program: program.to_owned(),
            folder,
            clock: None,
            day: 0,
            level: None,
        }
    }

    /// As [`Self::new`], with a clock that the caller can set to another day.
    pub fn with_clock(program: &Path, folder: PathBuf) -> Result<Self, BenchError> {
        let (source, clock) = (folder.with_extension("c"), folder.with_extension("so"));
        std::fs::write(&source, CLOCK).map_err(io("write", &source))?;
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o"])
            .args([&clock, &source])
            .arg("-ldl");
        measure::run(&mut compiler)?;
        Ok(Self {
            clock: Some(clock),
            ..Self::new(program, folder)
        })
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("--home").arg(&self.folder).arg("--json").args(args);
        for name in ["TRESOR_HOME", "TRESOR_CLUSTER", LEVEL] {
            command.env_remove(name);
        }
        command.envs(self.level.map(|level| (LEVEL, level.to_string())));
        if let Some(clock) = &self.clock {
            let ahead = u64::from(self.day) * DAY_SECONDS;
            command
                .env("LD_PRELOAD", clock)
                .env("TEST_CLOCK_AHEAD", ahead.to_string());
        }
        command
    }

    fn ask<T: DeserializeOwned>(&self, args: &[&str]) -> Result<(Cost, T), BenchError> {
        let (cost, stdout) = measure::run(&mut self.command(args))?;
        let answer = serde_json::from_str(&stdout).map_err(|source| BenchError::Output {
            tool: String::from("tresor"),
            source,
        })?;
        Ok((cost, answer))
    }

    /// Makes the vault in a store of S3, whose server checks no signatures.
    pub fn create_vault(&self, store: &str, server: SocketAddr) -> Result<(), BenchError> {
        std::fs::create_dir_all(&self.folder).map_err(io("create", &self.folder))?;
        let config = format!(
            "[stores.\"{store}\"]\nendpoint = \"http://{server}\"\nregion = \"us-east-1\"\nallow_http = true\n\
             access_key_id = \"benchmark\"\nsecret_access_key_file = \"secret\"\n"
        );
        for (name, text) in [("config.toml", config.as_str()), ("secret", "benchmark")] {
            let path = self.folder.join(name);
            durable::replace(&path, text.as_bytes()).map_err(io("write", &path))?;
        }
        measure::run(&mut self.command(&["vault", "create", "main", "--store", store])).map(drop)
    }

    /// Backs a disk up.
    pub fn backup(&self, disk: &Path) -> Result<(Cost, Backup), BenchError> {
        let disk = format!("vda={}", disk.display());
        self.ask(&["backup", &disk, "--item", "vm"])
    }

    /// Restores a point into a new file.
    pub fn restore(&self, point: &str, to: &Path) -> Result<Restored, BenchError> {
        #[derive(Deserialize)]
        struct Answer {
            requests: Requests,
        }
        #[derive(Deserialize)]
        struct Requests {
            get: u64,
        }
        if to.exists() {
            std::fs::remove_file(to).map_err(io("remove", to))?;
        }
        let target = to.to_string_lossy();
        let (cost, answer) = self.ask::<Answer>(&["restore", point, "--to", &target, "--format", "raw"])?;
        Ok(Restored {
            seconds: cost.wall_seconds,
            requests: answer.requests.get,
        })
    }

    /// Lets each backup remove the points that `retention` does not keep.
    pub fn keep(&self, retention: &str) -> Result<(), BenchError> {
        let policy = ["policy", "create", "year", "--retention", retention, "--yes"];
        measure::run(&mut self.command(&policy))?;
        let protect = ["item", "protect", "vm", "--policy", "year"];
        measure::run(&mut self.command(&protect)).map(drop)
    }

    /// All points, the oldest first.
    pub fn points(&self) -> Result<Vec<String>, BenchError> {
        #[derive(Deserialize)]
        struct Answer {
            points: Vec<Point>,
        }
        #[derive(Deserialize)]
        struct Point {
            point: String,
        }
        let (_, answer) = self.ask::<Answer>(&["point", "list"])?;
        Ok(answer.points.into_iter().rev().map(|point| point.point).collect())
    }

    /// Gives points up at once.
    pub fn forget(&self, points: &[String]) -> Result<(), BenchError> {
        if points.is_empty() {
            return Ok(());
        }
        let points = points.iter().map(String::as_str).collect();
        let args = [vec!["point", "remove"], points, vec!["--forget", "--yes"]].concat();
        measure::run(&mut self.command(&args)).map(drop)
    }

    /// Frees what can go: two cycles.
    pub fn sweep(&self) -> Result<Cost, BenchError> {
        let sweep = ["vault", "sweep", "main", "--now", "--yes"];
        measure::run(&mut self.command(&sweep)).map(|(cost, _)| cost)
    }

    /// One cycle that only finds out what could go.
    pub fn try_sweep(&self) -> Result<Cost, BenchError> {
        let sweep = ["vault", "sweep", "main", "--dry-run"];
        measure::run(&mut self.command(&sweep)).map(|(cost, _)| cost)
    }

    /// Serves the home.
    pub fn serve(&self) -> Result<Served, BenchError> {
        let path = self.folder.with_extension("log");
        let log = File::create(&path).map_err(io("create", &path))?;
        let mut node = self.command(&["node", "start"]);
        node.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let node = Served(node.spawn().map_err(io("start", &self.program))?);
        let begun = Instant::now();
        loop {
            let log = std::fs::read_to_string(&path).map_err(io("read", &path))?;
            if log.contains(WORKS) {
                return Ok(node);
            }
            if begun.elapsed() > BEGINS {
                return Err(BenchError::Command {
                    command: measure::line(&self.command(&["node", "start"])),
                    status: String::from("no sign of work"),
                    stderr: log,
                });
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Bytes of all packs in the store.
    pub fn pack_bytes(&self) -> Result<u64, BenchError> {
        count_files(&self.folder.join("stores/main/packs")).map(|(bytes, _)| bytes)
    }
}
