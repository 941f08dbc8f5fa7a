//! Output formats for files and file systems.

use jiff::Timestamp;
use serde::Serialize;
use tresor_vocabulary::escaped::escaped;
use tresor_vocabulary::human::{self, Table};
use tresor_worker::guest_files::{Entry, FileKind, Volume};

/// A file. In its path, bytes that are not valid text appear as `\xNN`, and a backslash as `\\`.
#[derive(Serialize)]
pub(super) struct FileOutput {
    pub(super) path: String,
    #[serde(skip)]
    name: String,
    #[serde(serialize_with = "as_word")]
    pub(super) kind: FileKind,
    /// Four octal digits.
    mode: String,
    owner: u32,
    group: u32,
    links: u64,
    pub(super) size: u64,
    /// Allocated size on disk, in bytes.
    allocated: u64,
    /// None if the timestamp is out of range.
    pub(super) modified: Option<String>,
    /// The target of a symbolic link.
    target: Option<String>,
}

fn as_word<S: serde::Serializer>(kind: &FileKind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.word())
}

impl From<&Entry> for FileOutput {
    fn from(entry: &Entry) -> Self {
        let (seconds, nanoseconds) = entry.modified;
        let modified = Timestamp::new(seconds, nanoseconds.cast_signed()).ok();
        Self {
            path: entry.path.to_string(),
            name: escaped(entry.path.name()),
            kind: entry.kind,
            mode: format!("{:04o}", entry.mode),
            owner: entry.owner,
            group: entry.group,
            links: entry.links,
            size: entry.size,
            allocated: entry.allocated,
            modified: modified.map(|time| time.to_string()),
            target: (entry.kind == FileKind::Link).then(|| escaped(&entry.target)),
        }
    }
}

impl FileOutput {
    /// The modification time, to the second.
    pub(super) fn time(&self) -> String {
        let time = self.modified.as_deref().and_then(|time| time.parse().ok());
        time.map(human::time).unwrap_or_default()
    }
}

pub(super) fn files_table(files: &[FileOutput]) -> String {
    if files.is_empty() {
        return String::from("no files");
    }
    let mut table = Table::new(&["mode", "owner", ">size", "modified", "name"]);
    for file in files {
        let name = match (&file.target, file.kind) {
            (Some(target), _) => format!("{} -> {target}", file.name),
            (None, FileKind::Folder) => format!("{}/", file.name),
            (None, _) => file.name.clone(),
        };
        let size = match file.kind {
            FileKind::File => human::size(file.size),
            _ => String::new(),
        };
        let owner = format!("{}:{}", file.owner, file.group);
        table.row([file.mode.clone(), owner, size, file.time(), name]);
    }
    table.render()
}

/// A file system, or another volume that may contain files.
#[derive(Serialize)]
pub(super) struct VolumeOutput {
    /// The value to pass to `--disk`.
    name: String,
    format: String,
    label: Option<String>,
    mounted: Vec<String>,
    locked: bool,
    /// Why the volume is unreadable.
    problem: Option<String>,
}

impl From<Volume> for VolumeOutput {
    fn from(volume: Volume) -> Self {
        Self {
            name: volume.name,
            format: volume.format,
            label: Some(volume.label).filter(|label| !label.is_empty()),
            mounted: volume.mounted.iter().map(ToString::to_string).collect(),
            locked: volume.is_locked,
            problem: volume.problem,
        }
    }
}

pub(super) fn volumes_table(volumes: &[VolumeOutput]) -> String {
    if volumes.is_empty() {
        return String::from("no file systems");
    }
    let mut table = Table::new(&["volume", "format", "label", "mounted", ""]);
    for volume in volumes {
        let note = match (&volume.problem, volume.locked) {
            (Some(problem), _) => problem.clone(),
            (None, true) => String::from("needs its passphrase"),
            (None, false) => String::new(),
        };
        table.row([
            volume.name.clone(),
            volume.format.clone(),
            volume.label.clone().unwrap_or_default(),
            volume.mounted.join(", "),
            note,
        ]);
    }
    table.render()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_worker::guest_files::GuestPath;

    use super::*;

    fn entry(path: &[u8], kind: FileKind) -> FileOutput {
        FileOutput::from(&Entry {
            path: GuestPath::parse(path).unwrap(),
            kind,
            mode: 0o4755,
            owner: 0,
            group: 42,
            links: 1,
            size: 4096,
            allocated: 4096,
            modified: (-1, 123_000_000),
            target: b"usr/lib".to_vec(),
        })
    }

    #[test]
    fn names_cannot_give_the_terminal_commands() {
        let files = [
            entry(b"/etc", FileKind::Folder),
            entry(b"/lib", FileKind::Link),
            entry(b"/red\x1b[31m\xff", FileKind::File),
        ];
        insta::assert_snapshot!(files_table(&files), @r"
        MODE  OWNER     SIZE  MODIFIED              NAME
        4755  0:42            1969-12-31T23:59:59Z  etc/
        4755  0:42            1969-12-31T23:59:59Z  lib -> usr/lib
        4755  0:42   4.0 KiB  1969-12-31T23:59:59Z  red\x1b[31m\xff
        ");
        assert_eq!(files[0].modified.as_deref(), Some("1969-12-31T23:59:59.123Z"));
        assert_eq!(files[0].target, None);
    }

    #[test]
    fn a_file_system_says_why_nothing_can_be_read_there() {
        let volume = |name: &str, format: &str, mounted: &[&str], is_locked, problem: Option<&str>| {
            VolumeOutput::from(Volume {
                name: name.to_owned(),
                format: format.to_owned(),
                label: String::new(),
                mounted: mounted
                    .iter()
                    .map(|at| GuestPath::parse(at.as_bytes()).unwrap())
                    .collect(),
                is_locked,
                problem: problem.map(str::to_owned),
            })
        };
        let volumes = [
            volume("vg0/root", "ext4", &["/"], false, None),
            volume("vda/3", "crypto_LUKS", &[], true, None),
            volume("vdb", "zfs_member", &[], false, Some("this image reads no zfs_member")),
        ];
        insta::assert_snapshot!(volumes_table(&volumes), @"
        VOLUME    FORMAT       LABEL  MOUNTED
        vg0/root  ext4                /
        vda/3     crypto_LUKS                  needs its passphrase
        vdb       zfs_member                   this image reads no zfs_member
        ");
    }
}
