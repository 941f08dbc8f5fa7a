//! A file that gets its name only when it is complete.
//! [`super::temporary`] has its name and its lock until then.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, CWD, RenameFlags};
use rustix::io::Errno;

use super::temporary::{self, MODE, Tag, is_at};
use super::warnings::Warnings;
use super::{SinkError, SinkSpec, dependent_images, owner};
use crate::nfs;
use crate::source::{DiskFormat, FormatHint, in_use};

/// A file under construction. By default it is removed if dropped before it is published.
#[derive(Debug)]
pub(super) struct NewFile {
    pub(super) file: File,
    /// The absolute temporary path.
    pub(super) temporary: PathBuf,
    pub(super) warnings: Warnings,
    /// For a clone: the original file, which stays marked as in use while this is open.
    pub(super) replaces: Option<File>,
    /// Whether a drop leaves the file alone, because it is published or a later restore may continue it.
    pub(super) stays: bool,
    path: PathBuf,
    overwrite: bool,
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.stays {
            let _ = nfs::remove_file(&self.temporary);
        }
    }
}

impl NewFile {
    pub(super) fn create(spec: &SinkSpec) -> Result<Self, SinkError> {
        Self::create_tagged(spec, Tag::random())
    }

    /// Creates an empty file, and removes the target's leftover files.
    pub(super) fn create_tagged(spec: &SinkSpec, tag: Tag) -> Result<Self, SinkError> {
        nfs::as_owner(&spec.path, || Self::create_as_owner(spec, tag))
    }

    fn create_as_owner(spec: &SinkSpec, tag: Tag) -> Result<Self, SinkError> {
        let target = check_target(spec)?;
        temporary::remove_abandoned(&target);
        loop {
            let temporary = target.with_file_name(temporary::name(&target, tag));
            let file = File::options()
                .read(true)
                .write(true)
                .create_new(true)
                .mode(MODE)
                .open(&temporary)
                .map_err(|source| SinkError::from_io("create", &spec.path, source))?;
            // Another process holds the lock, or has removed the file. Retry with another name.
            let is_taken = matches!(temporary::lock(&file), Ok(false));
            let is_gone = match rustix::fs::fstat(&file) {
                Ok(stat) => stat.st_nlink == 0,
                // NFS reports a removed file as stale.
                Err(error) => error == Errno::STALE,
            };
            // Another restore may have adopted the file before our lock, and written to it.
            let is_used = || file.metadata().is_ok_and(|found| found.len() > 0);
            if !is_taken && !is_gone && !is_used() {
                return Ok(Self::of(spec, file, temporary));
            }
        }
    }

    /// Takes over a leftover file with this tag, and removes the target's other ones. `None` if no such file is usable.
    pub(super) fn adopt(spec: &SinkSpec, tag: Tag) -> Result<Option<Self>, SinkError> {
        nfs::as_owner(&spec.path, || Self::adopt_as_owner(spec, tag))
    }

    fn adopt_as_owner(spec: &SinkSpec, tag: Tag) -> Result<Option<Self>, SinkError> {
        let target = check_target(spec)?;
        let Some((file, path)) = temporary::adopt(spec, &target, tag) else {
            return Ok(None);
        };
        let mut new = Self::of(spec, file, path);
        // ◆ After a failed writeback, the page cache has data that the disk lacks. The comparison must read the disk.
        if new.file.sync_all().is_err() || rustix::fs::fadvise(&new.file, 0, None, Advice::DontNeed).is_err() {
            return Ok(None);
        }
        new.stays = true;
        temporary::remove_abandoned(&target);
        Ok(Some(new))
    }

    fn of(spec: &SinkSpec, file: File, temporary: PathBuf) -> Self {
        Self {
            file,
            temporary,
            warnings: Warnings::default(),
            replaces: None,
            stays: false,
            path: spec.path.clone(),
            overwrite: spec.overwrite,
        }
    }

    /// Renames the file into place, after syncing its data if `durable` is set. The sync may take long, and a file that is
    /// abandoned meanwhile is not renamed. The file gets the owner, permissions and labels of the one that it replaces.
    pub(super) fn publish(self, durable: bool, is_given_up: &AtomicBool) -> Result<(), SinkError> {
        nfs::as_owner(&self.path.clone(), || self.publish_as_owner(durable, is_given_up))
    }

    fn publish_as_owner(mut self, durable: bool, is_given_up: &AtomicBool) -> Result<(), SinkError> {
        let path = self.path.clone();
        let failed = |operation, source| SinkError::from_io(operation, &path, source);
        if self.overwrite {
            // Readers do not matter: a backup may have begun meanwhile, and goes on with the old file.
            match &self.replaces {
                Some(old) => refuse_other(&path, old)?,
                None => refuse_used(&path, in_use::writer)?,
            }
            // Change the owner only now. Until here the file must belong to us alone, whoever may write to it later.
            if let Some(lost) = owner::keep(&path, &self.file) {
                self.warnings.add(lost);
            }
            if let Some(changed) = changed_format(&path, &self.file) {
                self.warnings.add(changed);
            }
        }
        if durable {
            self.file.sync_all().map_err(|e| failed("sync", e))?;
        }
        if is_given_up.load(Ordering::Acquire) {
            return Err(SinkError::Finished(path));
        }
        let renamed = if self.overwrite {
            rustix::fs::rename(&self.temporary, &path)
        } else {
            match rustix::fs::renameat_with(CWD, &self.temporary, CWD, &path, RenameFlags::NOREPLACE) {
                // This file system lacks `RENAME_NOREPLACE`. A hard link does not replace a file either.
                Err(Errno::INVAL | Errno::NOSYS) => {
                    rustix::fs::link(&self.temporary, &path).and_then(|()| rustix::fs::unlink(&self.temporary))
                }
                other => other,
            }
        };
        match renamed {
            // Over NFS a call may run twice if its first answer was lost. The second run then fails because the first
            // one succeeded (link(2) and rename(2), BUGS).
            Err(_) if self.has_its_name() => {
                let _ = std::fs::remove_file(&self.temporary);
            }
            renamed => renamed.map_err(|e| failed("rename", e.into()))?,
        }
        self.stays = true;
        if durable {
            let folder = self.temporary.parent().unwrap_or(Path::new("/"));
            File::open(folder)
                .and_then(|folder| folder.sync_all())
                .map_err(|e| failed("sync the directory of", e))?;
        }
        Ok(())
    }

    /// Whether the file at the target is this one.
    fn has_its_name(&self) -> bool {
        is_at(&self.file, &self.path)
    }
}

/// Refuses a target that a new file must not get. Returns its absolute path.
fn check_target(spec: &SinkSpec) -> Result<PathBuf, SinkError> {
    let path = spec.path.as_path();
    path.file_name().ok_or_else(|| SinkError::NotADisk(path.to_owned()))?;
    let absolute = std::path::absolute(path).map_err(|source| SinkError::from_io("create", path, source))?;
    let folder = absolute.parent().unwrap_or(Path::new("/"));
    if !folder.is_dir() {
        return Err(SinkError::NoFolder(folder.to_owned()));
    }
    match std::fs::symlink_metadata(path) {
        Ok(_) if !spec.overwrite => return Err(SinkError::Exists(path.to_owned())),
        Ok(found) if found.is_file() => {
            refuse_used(path, |file| in_use::user(file, spec.format()))?;
            dependent_images::refuse(spec)?;
        }
        Ok(_) => return Err(SinkError::NotADisk(path.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(SinkError::from_io("create", path, error)),
    }
    Ok(absolute)
}

/// Refuses the rename if the target is no longer the cloned file, or has a writer despite our in-use mark.
fn refuse_other(path: &Path, old: &File) -> Result<(), SinkError> {
    let writer = in_use::writer(old).map_err(|source| SinkError::from_io("look for locks of", path, source))?;
    let why = match is_at(old, path) {
        true => writer,
        false => Some("another file took its place while it was restored"),
    };
    why.map_or(Ok(()), |why| {
        Err(SinkError::InUse {
            path: path.to_owned(),
            why: why.into(),
        })
    })
}

/// Refuses to replace a file that a VM uses, because the VM would keep writing to the unlinked old file.
fn refuse_used(path: &Path, user: impl FnOnce(&File) -> io::Result<Option<&'static str>>) -> Result<(), SinkError> {
    let file = match nfs::open(path) {
        Ok(file) => file,
        // ◆ On NFS the VM may run on any host, and only the file's locks show that.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && nfs::is_on_nfs(path) => {
            return Err(SinkError::from_io("look for locks of", path, error));
        }
        Err(_) => return Ok(()),
    };
    match user(&file) {
        Ok(None) => Ok(()),
        Ok(Some(why)) => Err(SinkError::InUse {
            path: path.to_owned(),
            why: why.into(),
        }),
        Err(source) => Err(SinkError::from_io("look for locks of", path, source)),
    }
}

/// Warns if the target's name has no format extension, and the old file's header shows another format than `new`.
/// Its VM would open the new file in the old format.
fn changed_format(path: &Path, new: &File) -> Option<String> {
    if DiskFormat::named_by(path).is_some() {
        return None;
    }
    let format = |file: &File| match FormatHint::of_file(file) {
        Ok(Some(FormatHint::Image(format))) => format,
        _ => DiskFormat::Raw,
    };
    let (old, new) = (format(&File::open(path).ok()?), format(new));
    (old != new).then(|| {
        format!(
            "the format of {} changed from {old} to {new}; if its VM expects {old}, restore with --format {old}",
            path.display()
        )
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::ops::RangeInclusive;
    use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

    use rustix::fs::FlockOperation;

    use super::*;

    fn create(path: &Path, overwrite: bool) -> NewFile {
        let spec = SinkSpec {
            overwrite,
            ..SinkSpec::new(path, 4096)
        };
        NewFile::create(&spec).unwrap()
    }

    fn files(folder: &Path) -> usize {
        std::fs::read_dir(folder).unwrap().count()
    }

    #[test]
    fn a_file_that_was_given_up_while_it_was_synced_gets_no_name() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web.img");
        for durable in [true, false] {
            let refused = create(&path, false).publish(durable, &AtomicBool::new(true));
            assert!(matches!(refused, Err(SinkError::Finished(_))), "{refused:?}");
            assert_eq!(files(folder.path()), 0);
        }
        create(&path, false).publish(true, &AtomicBool::new(false)).unwrap();
        assert!(path.exists());
    }

    /// The lock that other processes see on NFS, where `flock` locks all bytes.
    fn locked_over_nfs(file: &File) -> Vec<RangeInclusive<u64>> {
        let inode = format!(":{}", file.metadata().unwrap().ino());
        let locks = std::fs::read_to_string("/proc/locks").unwrap();
        let of_file = locks.lines().filter_map(|line| {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            words.iter().any(|word| word.ends_with(&inode)).then_some(words)
        });
        of_file
            .map(|words| {
                let bytes = &words[words.len() - 2..];
                let end = bytes[1].parse().unwrap_or(u64::MAX);
                match words[1] {
                    "FLOCK" => 0..=u64::MAX,
                    _ => bytes[0].parse().unwrap()..=end,
                }
            })
            .collect()
    }

    #[test]
    fn over_nfs_nothing_that_qemu_locks_is_locked_while_an_image_is_made() {
        let folder = tempfile::tempdir().unwrap();
        let new = create(&folder.path().join("web.qcow2"), false);
        let locked = locked_over_nfs(&new.file);
        assert_eq!(locked.len(), 1, "others know that it is worked on");
        let is_beside_qemu = |lock: &RangeInclusive<u64>| *lock.start() > 203 || *lock.end() < 100;
        assert!(locked.iter().all(is_beside_qemu), "{locked:?}");
    }

    #[test]
    fn what_a_killed_process_left_goes_and_what_another_one_works_on_stays() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web.img");
        let mut killed = create(&path, false);
        killed.stays = true;
        let left = killed.temporary.clone();
        drop(killed);
        let before = folder.path().join(".web.img.tresor-0123456789abcdef");
        let held = folder.path().join(".web.img.tresor-fedcba9876543210");
        std::fs::write(&before, "x").unwrap();
        let old_version = File::create(&held).unwrap();
        rustix::fs::flock(&old_version, FlockOperation::LockExclusive).unwrap();
        let first = create(&path, false);
        let second = create(&path, false);
        assert!(!left.exists() && !before.exists());
        assert!(first.temporary.exists() && second.temporary.exists() && held.exists());
    }

    #[test]
    fn only_a_private_unlocked_file_with_our_tag_is_adopted() {
        let folder = tempfile::tempdir().unwrap();
        let spec = SinkSpec::new(folder.path().join("web.img"), 4096);
        let tag = Tag::of(&spec, "raw");
        let adopt = |tag| NewFile::adopt(&spec, tag).unwrap().map(|new| new.temporary.clone());
        let mut first = NewFile::create_tagged(&spec, tag).unwrap();
        first.stays = true;
        let path = first.temporary.clone();
        assert_eq!(adopt(tag), None, "it has a writer");
        drop(first);
        assert_eq!(adopt(Tag::of(&SinkSpec::new(&spec.path, 8192), "raw")), None);
        assert_eq!(adopt(tag), Some(path.clone()));

        let second_name = folder.path().join("link");
        std::fs::hard_link(&path, &second_name).unwrap();
        assert_eq!(adopt(tag), None, "it has two names");
        std::fs::remove_file(&second_name).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o666)).unwrap();
        assert_eq!(adopt(tag), None, "others may write to it");
        std::fs::set_permissions(&path, PermissionsExt::from_mode(MODE)).unwrap();
        std::fs::rename(&path, &second_name).unwrap();
        std::os::unix::fs::symlink(&second_name, &path).unwrap();
        assert_eq!(adopt(tag), None, "it is a link to another file");
    }

    #[test]
    fn a_machine_whose_disk_gets_another_format_is_thought_of() {
        let folder = tempfile::tempdir().unwrap();
        let image = b"QFI\xfb\0\0\0\x03";
        for (name, old, new, has_changed) in [
            ("web.snap1", &image[..], &b"\xeb\x63\x90"[..], true),
            ("disk", b"\xeb\x63\x90", image, true),
            ("web.snap1", image, image, false),
            ("disk", b"\xeb\x63\x90", b"", false),
            // Its name tells what it is.
            ("web.qcow2", b"", image, false),
        ] {
            let path = folder.path().join(name);
            std::fs::write(&path, old).unwrap();
            let restored = create(&path, true);
            restored.file.write_all_at(new, 0).unwrap();
            let warnings = restored.warnings.clone();
            restored.publish(false, &AtomicBool::new(false)).unwrap();
            let warned = warnings.all().iter().any(|text| text.contains("--format"));
            assert_eq!(warned, has_changed, "{name}: {:?}", warnings.all());
        }
    }

    #[test]
    fn a_name_that_was_given_though_its_answer_was_lost_is_given() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web.img");
        let publish = |new: NewFile| new.publish(true, &AtomicBool::new(false));
        // The NFS server has made the link, and receives the request again.
        let new = create(&path, false);
        std::fs::hard_link(&new.temporary, &path).unwrap();
        publish(new).unwrap();
        assert_eq!(files(folder.path()), 1);
        let new = create(&path, true);
        std::fs::rename(&new.temporary, &path).unwrap();
        publish(new).unwrap();
        assert_eq!(files(folder.path()), 1);
        // Another process's file does not count as ours.
        std::fs::remove_file(&path).unwrap();
        let new = create(&path, false);
        std::fs::write(&path, "precious").unwrap();
        assert!(matches!(publish(new), Err(SinkError::Exists(_))));
        assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    }
}
