//! restic. A version before 0.15 fails here: it fills all holes, which would flatter Tresor.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::{PASSPHRASE, Tool, answer, below};
use crate::workload::{Day, Disk};

pub(crate) struct Restic {
    version: String,
}

impl Restic {
    pub(crate) fn find() -> Option<Self> {
        answer(Command::new("restic").arg("version")).map(|version| Self { version })
    }
}

fn restic(repository: &Path) -> Command {
    let mut command = Command::new("restic");
    command
        .env("RESTIC_PASSWORD", PASSPHRASE)
        .arg("--quiet")
        .arg("--no-cache")
        .arg("--repo")
        .arg(repository);
    command
}

impl Tool for Restic {
    fn name(&self) -> &'static str {
        "restic"
    }

    fn version(&self) -> &str {
        &self.version
    }

    fn settings(&self) -> &str {
        "repository version 2, `--compression auto --no-cache`, backup `--force --no-scan`, restore `--sparse`"
    }

    fn init(&self, repository: &Path) -> Vec<Command> {
        let mut command = restic(repository);
        command.args(["init", "--repository-version", "2"]);
        vec![command]
    }

    fn backup(&self, repository: &Path, day: &Day, _title: &str) -> Command {
        let mut command = restic(repository);
        command.args(["--compression", "auto", "backup", "--force", "--no-scan"]);
        command.args(day.disks.iter().map(|disk| &disk.path));
        command
    }

    fn restore(&self, repository: &Path, _day: &Day, to: &Path) -> Command {
        let mut command = restic(repository);
        command.args(["restore", "latest", "--sparse"]);
        command.arg("--target").arg(to);
        command
    }

    fn restored(&self, to: &Path, disk: &Disk) -> PathBuf {
        below(to, &disk.path)
    }

    fn store(&self, repository: &Path) -> PathBuf {
        repository.to_owned()
    }
}
