//! Reaches images on NFS under an id that the server accepts.
//!
//! A service reads and writes local images with capabilities. An NFS server sees only ids, and may map root to nobody (`root_squash`).
//! So a call on NFS runs on a thread of its own, which takes the id of an [`Owner`] and then ends. No other thread changes its id.
//! An open file keeps the id that opened it, so reads, writes and locks need no such thread.
//!
//! This needs root, or the capabilities of `tresor setup --nfs`. Other processes and other file systems run every call directly.
//! All users must be able to search the directories above an image, because a plain `stat` keeps the process's id.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use rustix::fs::{Access, AtFlags, CWD, NFS_SUPER_MAGIC, accessat};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{self, CapabilitySet};
use tresor_worker_host::blocking::on_own_thread;

/// libvirt gives this directory to QEMU's user.
const OF_QEMU: &str = "/var/lib/libvirt/qemu";

static MAY_CHANGE_ID: LazyLock<bool> = LazyLock::new(|| {
    let needed = CapabilitySet::SETUID | CapabilitySet::SETGID;
    thread::capabilities(None).is_ok_and(|own| own.effective.contains(needed))
});

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner {
    uid: u32,
    gid: u32,
}

/// What an id may do at a path, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rights {
    None,
    Read,
    /// It may write the file, but not its directory.
    Write,
    /// It may create files beside the path, and write the file if there is one.
    Replace,
}

/// The nearest existing part of a path.
fn existing(path: &Path) -> &Path {
    let mut above = path.ancestors().filter(|above| !above.as_os_str().is_empty());
    above.find(|above| above.exists()).unwrap_or(Path::new("."))
}

/// Whether a path is on NFS, or would be once it is created.
pub fn is_on_nfs(path: &Path) -> bool {
    rustix::fs::statfs(existing(path)).is_ok_and(|found| found.f_type == NFS_SUPER_MAGIC)
}

/// Whether this process can take the id of an image's owner.
pub fn may_change_id() -> bool {
    *MAY_CHANGE_ID
}

impl Owner {
    const ROOT: Self = Self { uid: 0, gid: 0 };

    fn of(path: &Path) -> Option<Self> {
        let found = path.metadata().ok()?;
        Some(Self {
            uid: found.uid(),
            gid: found.gid(),
        })
    }

    /// The id under which to use a path, which need not exist. `None` means this process's own. Blocks for a few requests.
    ///
    /// Under `root_squash`, libvirt cannot hand a file to QEMU. So a new file gets QEMU's user, wherever that user may create one.
    pub fn for_path(path: &Path) -> Option<Self> {
        if !may_change_id() || !is_on_nfs(path) {
            return None;
        }
        let file = path.metadata().is_ok_and(|found| !found.is_dir()).then_some(path);
        let directory = file.map_or(existing(path), tresor_vocabulary::durable::folder_of);
        let candidates = [
            geteuid().is_root().then_some(Self::ROOT),
            file.and_then(Self::of),
            Self::of(OF_QEMU.as_ref()),
            Self::of(directory),
            Some(Self::ROOT),
        ];
        let ask = |owner: Self| owner.run(|| rights(file, directory));
        first_with_most(candidates.into_iter().flatten(), ask).filter(|owner| owner.uid != geteuid().as_raw())
    }

    /// The id for a program that opens a whole backing chain: that of its first image on NFS. The program keeps our rights to local files.
    pub(crate) fn for_chain(paths: &[PathBuf]) -> Option<Self> {
        paths.iter().find_map(|path| Self::for_path(path))
    }

    /// If the kernel refuses the id, the call keeps the process's own, and reports what the server denies.
    fn run<T: Send>(self, call: impl FnOnce() -> T + Send) -> T {
        let switched = move || {
            let taken = thread::set_thread_res_gid(None, Gid::from_raw(self.gid), None)
                .and_then(|()| thread::set_thread_res_uid(None, Uid::from_raw(self.uid), None));
            if let Err(error) = taken {
                tracing::warn!(%error, uid = self.uid, "could not take the id of an image's owner");
            }
            call()
        };
        on_own_thread(switched)
    }

    /// Lets a program run under this id.
    pub(crate) fn assign(self, command: &mut Command) {
        command.uid(self.uid).gid(self.gid);
    }
}

/// Asks the server what the calling thread may do.
fn rights(file: Option<&Path>, directory: &Path) -> Rights {
    let may = |path: &Path, access| accessat(CWD, path, access, AtFlags::EACCESS).is_ok();
    let may_write_file = file.map(|file| may(file, Access::READ_OK | Access::WRITE_OK));
    match may_write_file {
        None | Some(true) if may(directory, Access::WRITE_OK) => Rights::Replace,
        Some(true) => Rights::Write,
        _ if may(file.unwrap_or(directory), Access::READ_OK) => Rights::Read,
        _ => Rights::None,
    }
}

fn first_with_most(candidates: impl Iterator<Item = Owner>, mut ask: impl FnMut(Owner) -> Rights) -> Option<Owner> {
    let mut best = (Rights::None, None);
    for candidate in candidates {
        match ask(candidate) {
            Rights::Replace => return Some(candidate),
            rights if rights > best.0 => best = (rights, Some(candidate)),
            _ => {}
        }
    }
    best.1
}

/// Runs a blocking call that opens, creates, renames or removes `path`, or lists it.
///
/// The call must write no local file, because that file would get the same owner.
pub fn as_owner<T: Send>(path: &Path, call: impl FnOnce() -> T + Send) -> T {
    match Owner::for_path(path) {
        Some(owner) => owner.run(call),
        None => call(),
    }
}

/// As [`File::open`].
pub fn open(path: &Path) -> io::Result<File> {
    as_owner(path, || File::open(path))
}

/// As [`std::fs::remove_file`].
pub fn remove_file(path: &Path) -> io::Result<()> {
    as_owner(path, || std::fs::remove_file(path))
}

/// As [`std::fs::remove_dir_all`]. The id is one that may write the directory above.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    as_owner(tresor_vocabulary::durable::folder_of(path), || {
        std::fs::remove_dir_all(path)
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn chosen(rights: &[Rights]) -> Option<u32> {
        let candidates = (0..rights.len() as u32).map(|uid| Owner { uid, gid: uid });
        first_with_most(candidates, |owner| rights[owner.uid as usize]).map(|owner| owner.uid)
    }

    #[test]
    fn the_first_id_with_the_most_rights_is_chosen() {
        // An image of QEMU's user in root's directory, without root_squash.
        assert_eq!(
            chosen(&[Rights::Write, Rights::Write, Rights::Replace, Rights::Replace]),
            Some(2)
        );
        // An export that is read-only.
        assert_eq!(chosen(&[Rights::None, Rights::Read, Rights::Read]), Some(1));
        assert_eq!(chosen(&[Rights::None, Rights::None]), None);
    }

    #[test]
    fn a_local_file_is_used_on_the_calling_thread() {
        let directory = tempfile::tempdir().unwrap();
        let thread = as_owner(&directory.path().join("new/web.img"), || std::thread::current().id());
        assert_eq!(thread, std::thread::current().id());
    }

    #[test]
    fn only_the_call_takes_the_other_id() {
        let own = geteuid();
        let other = Owner { uid: 64055, gid: 64055 };
        let expected = if may_change_id() { other.uid } else { own.as_raw() };
        assert_eq!(other.run(geteuid).as_raw(), expected);
        assert_eq!(geteuid(), own);
    }
}
