//! The released versions of Tresor: their recorded interfaces, and their programs.

use std::path::{Path, PathBuf};

/// A commit that counts as released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Release(&'static str);

/// Has vault format 1 and log form 3.
pub const FIRST: Release = Release("f72e8c1");
/// Adds lists of packs, moved packs, several stores, and log forms up to 10.
pub const SECOND: Release = Release("ca403e05");
/// Adds vault format 2, key managers, locks, tenants, recovery plans, and log versions up to 15.
pub const THIRD: Release = Release("2459f5ed");
/// Version 0.2.0 adds backup copies, excluded disks, overflow objects, and log version 16.
pub const FOURTH: Release = Release("79ba9e7f");
/// All releases, the oldest first.
pub const RELEASES: [Release; 4] = [FIRST, SECOND, THIRD, FOURTH];

impl Release {
    /// A path in this release's folder of `tests/released`.
    pub fn path(self, name: &str) -> PathBuf {
        let kit = Path::new(env!("CARGO_MANIFEST_DIR"));
        kit.with_file_name("released").join(self.0).join(name)
    }

    /// The text of a file in that folder.
    ///
    /// # Panics
    /// If the file cannot be read.
    pub fn read(self, name: &str) -> String {
        let path = self.path(name);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// The release's program, which `scripts/previous.sh` builds for the long tier.
    pub fn program(self) -> PathBuf {
        crate::tier::assert_long("the program of a release");
        built(self.0)
    }

    /// As [`Self::program`], for a test of the gate that was asked to record answers.
    pub fn program_to_record(self) -> PathBuf {
        built(self.0)
    }
}

/// The program of the version before this one: the newest tag, or else the newest release.
pub fn previous_program() -> PathBuf {
    crate::tier::assert_long("the program of the previous version");
    built("previous")
}

fn built(name: &str) -> PathBuf {
    // Tests run from TARGET/debug/deps.
    let test = std::env::current_exe().expect("a test has a program");
    let target = test.ancestors().nth(3).expect("tests are in a target folder");
    let path = target.join("released").join(name).join("tresor");
    assert!(
        path.is_file(),
        "{} is missing; scripts/previous.sh builds it",
        path.display()
    );
    path
}
