//! The directories at which the host's settings mount a file system, but nothing is mounted now.
//!
//! ◆ A write below one fills the system disk, and the late mount then hides it.

use std::path::{Path, PathBuf};

use super::links;
use super::mounts::{Mounts, unescape};

/// A chroot or container may have a copy of `fstab` that nobody acts on. So the settings count only while systemd runs.
const SYSTEMD_RUNS: &str = "/run/systemd/system";
const FSTAB: &str = "/etc/fstab";
const UNITS: &str = "/etc/systemd/system";

pub(super) fn unmounted(mounts: &Mounts) -> Vec<PathBuf> {
    if !Path::new(SYSTEMD_RUNS).exists() {
        return Vec::new();
    }
    let units = Path::new(UNITS)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let units = units.filter(|unit| unit.extension().is_some_and(|kind| kind == "mount"));
    let units = units.filter_map(|unit| of_unit(&std::fs::read_to_string(unit).ok()?));
    let configured = of_fstab(&std::fs::read(FSTAB).unwrap_or_default())
        .into_iter()
        .chain(units);
    missing(configured, mounts)
}

pub(super) fn missing(configured: impl Iterator<Item = PathBuf>, mounts: &Mounts) -> Vec<PathBuf> {
    // A mounted path is never touched, because its server may be dead. The others may lead through a link.
    let names = configured
        .filter(|point| !mounts.is_mounted(point))
        .map(|point| links::names(&point));
    names
        .filter(|names| !names.iter().any(|name| mounts.is_mounted(name)))
        .flatten()
        .collect()
}

pub(super) fn of_fstab(text: &[u8]) -> Vec<PathBuf> {
    let point = |line: &[u8]| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        let (source, point) = (fields.next()?, fields.next()?);
        let (is_comment, source, point) = (source.starts_with(b"#"), unescape(source), unescape(point));
        // Swap has no path, and a directory that is bound to itself shows the same files either way.
        (!is_comment && point.is_absolute() && point != source).then_some(point)
    };
    text.split(|byte| *byte == b'\n').filter_map(point).collect()
}

pub(super) fn of_unit(text: &str) -> Option<PathBuf> {
    let settings = text.lines().filter_map(|line| line.split_once('='));
    let points = settings.filter(|(key, _)| key.trim() == "Where");
    points.map(|(_, point)| PathBuf::from(point.trim())).next_back()
}
