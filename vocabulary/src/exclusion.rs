//! The patterns by which a user excludes disks of a VM from its backups.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::glob::fits;

/// The most patterns of an item or a rule.
pub const PATTERNS_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 255;

/// `vdb`, `serial:SCRATCH*` or `path:/scratch/*`. The order of the variants is part of the log's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskPattern {
    Target(String),
    Serial(String),
    Path(String),
}

/// The names of a disk. One that the disk lacks is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskNames {
    pub target: String,
    pub serial: String,
    /// ◆ Only the top image counts. A pattern for a template must not exclude all disks that are based on it.
    pub path: String,
}

/// What some patterns do to the disks of a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exclusion {
    /// The targets of the excluded disks.
    pub targets: Vec<String>,
    /// One sentence for each pattern that matches nothing.
    pub warnings: Vec<String>,
}

/// The patterns leave no disk to back up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the patterns exclude all disks of the VM; at least one disk must be backed up")]
pub struct AllExcluded;

impl DiskPattern {
    pub fn matches(&self, disk: &DiskNames) -> bool {
        let (glob, name) = match self {
            Self::Target(glob) => (glob, &disk.target),
            Self::Serial(glob) => (glob, &disk.serial),
            Self::Path(glob) => (glob, &disk.path),
        };
        !name.is_empty() && fits(glob, name)
    }

    /// Whether it names one serial number or one image, and no place that another disk can take.
    pub fn names_one_disk(&self) -> bool {
        matches!(self, Self::Serial(glob) | Self::Path(glob) if !glob.contains(['*', '?']))
    }

    /// Whether it also matches the disk at another site.
    pub fn is_portable(&self) -> bool {
        !matches!(self, Self::Path(_))
    }

    /// One sentence for each pattern that matches none of these disks.
    pub fn unused(patterns: &[Self], disks: &[DiskNames]) -> Vec<String> {
        patterns
            .iter()
            .filter(|pattern| !disks.iter().any(|disk| pattern.matches(disk)))
            .map(|pattern| format!("the pattern {pattern} excludes no disk of the VM"))
            .collect()
    }

    /// Parses the patterns of a lease. ◆ One of a newer version excludes nothing.
    pub fn parse_known(texts: &[String]) -> Vec<Self> {
        texts.iter().filter_map(|text| text.parse().ok()).collect()
    }

    pub fn texts(patterns: &[Self]) -> Vec<String> {
        patterns.iter().map(ToString::to_string).collect()
    }
}

impl Exclusion {
    pub fn of(patterns: &[DiskPattern], disks: &[DiskNames]) -> Result<Self, AllExcluded> {
        let excluded = disks
            .iter()
            .filter(|disk| patterns.iter().any(|pattern| pattern.matches(disk)));
        let targets = Vec::from_iter(excluded.map(|disk| disk.target.clone()));
        if !disks.is_empty() && targets.len() == disks.len() {
            return Err(AllExcluded);
        }
        let warnings = DiskPattern::unused(patterns, disks);
        Ok(Self { targets, warnings })
    }
}

impl FromStr for DiskPattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, glob) = text.split_once(':').unwrap_or(("target", text));
        if glob.is_empty() || text.len() > PATTERN_BYTES_MAX || text.contains(char::is_control) {
            return Err("a pattern has 1 to 255 bytes, without control characters");
        }
        match kind {
            "target" | "path" if glob.chars().all(|c| c == '*') => Err("this pattern would exclude all disks"),
            "target" if !glob.contains(['/', ':', ',']) => Ok(Self::Target(glob.to_owned())),
            "serial" => Ok(Self::Serial(glob.to_owned())),
            "path" => Ok(Self::Path(glob.to_owned())),
            _ => Err("a pattern is one target such as vdb, serial:TEXT or path:TEXT"),
        }
    }
}

impl fmt::Display for DiskPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target(glob) => f.write_str(glob),
            Self::Serial(glob) => write!(f, "serial:{glob}"),
            Self::Path(glob) => write!(f, "path:{glob}"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn exclude(patterns: &[&str]) -> Result<Exclusion, AllExcluded> {
        let disks = [
            ("vda", "", "/vm/a"),
            ("vdb", "TMP1", "/vm/b"),
            ("vdc", "", "/scratch/c"),
        ];
        let disks = disks.map(|(target, serial, path)| DiskNames {
            target: target.into(),
            serial: serial.into(),
            path: path.into(),
        });
        Exclusion::of(
            &Vec::from_iter(patterns.iter().map(|text| text.parse().unwrap())),
            &disks,
        )
    }

    #[test]
    fn a_pattern_matches_a_target_a_serial_or_a_path() {
        assert_eq!(exclude(&["target:vda"]).unwrap().targets, ["vda"]);
        assert_eq!(
            exclude(&["serial:*", "path:/scratch/*"]).unwrap().targets,
            ["vdb", "vdc"]
        );
        assert_eq!(
            exclude(&["vdb", "sdb"]).unwrap().warnings,
            ["the pattern sdb excludes no disk of the VM"]
        );
        assert_eq!(exclude(&["vd?"]), Err(AllExcluded));
    }

    #[test]
    fn patterns_without_a_meaning_are_refused() {
        for text in ["", "*", "path:**", "serial:", "/scratch/c", "vdb,vdc", "wwn:5"] {
            assert!(text.parse::<DiskPattern>().is_err(), "{text}");
        }
    }
}
