//! Copies the owner, group, permissions, ACLs and security labels of a replaced file to the new one, so that its VM can still start.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{Gid, Mode, Uid, XattrFlags};
use rustix::io::Errno;

/// The POSIX ACL. A new file may inherit one from its directory.
const ACCESS_LIST: &str = "system.posix_acl_access";
/// IMA and EVM attributes describe the old content, so they are not copied.
const OF_CONTENT: [&str; 2] = ["security.ima", "security.evm"];
/// Linux's limit on a list of attribute names, and on one value, in bytes.
const ATTRIBUTE_MAX: usize = 64 << 10;

/// Gives `new` the owner, permissions and labels of the file at `path`. A failure gives a warning, and the restore goes on.
pub(super) fn keep(path: &Path, new: &File) -> Option<String> {
    let old = std::fs::symlink_metadata(path).ok()?;
    let given = [
        ("labels and access list", give_attributes(path, new)),
        ("owner, group and permissions", give_owner(&old, new)),
    ];
    let lost: Vec<String> = given
        .into_iter()
        .filter_map(|(what, given)| Some(format!("{what} ({})", given.err()?)))
        .collect();
    let path = path.display();
    (!lost.is_empty()).then(|| {
        format!(
            "could not give {path} everything that the old file had: {}; check that the VM can open it",
            lost.join(", ")
        )
    })
}

/// Changes the group, then the mode, and the owner last, because a former owner may change nothing.
fn give_owner(old: &Metadata, new: &File) -> io::Result<()> {
    let now = new.metadata()?;
    // A user who may not change owners must not fail if nothing has to change.
    let group = match old.gid() == now.gid() {
        true => Ok(()),
        false => rustix::fs::fchown(new, None, Some(Gid::from_raw(old.gid()))),
    };
    // Do not grant the old group's permissions to another group.
    let bits = if group.is_ok() { 0o777 } else { 0o707 };
    rustix::fs::fchmod(new, Mode::from_raw_mode(old.mode() & bits))?;
    if old.uid() != now.uid() {
        rustix::fs::fchown(new, Some(Uid::from_raw(old.uid())), None)?;
    }
    Ok(group?)
}

fn give_attributes(old: &Path, new: &File) -> io::Result<()> {
    let there = names(|list| rustix::fs::llistxattr(old, list))?;
    let here = names(|list| rustix::fs::flistxattr(new, list))?;
    let mut result = Ok(());
    if here.iter().any(|name| name == ACCESS_LIST) && !there.iter().any(|name| name == ACCESS_LIST) {
        result = rustix::fs::fremovexattr(new, ACCESS_LIST);
    }
    for name in there.iter().filter(|name| !OF_CONTENT.contains(&name.as_str())) {
        let name = name.as_str();
        let wanted = value(|value| rustix::fs::lgetxattr(old, name, value));
        let given = wanted.and_then(|wanted| match value(|value| rustix::fs::fgetxattr(new, name, value)) {
            Ok(has) if has == wanted => Ok(()),
            _ => rustix::fs::fsetxattr(new, name, &wanted, XattrFlags::empty()),
        });
        result = result.and(given);
    }
    Ok(result?)
}

/// The names of a file's extended attributes; empty if the file system does not support them.
fn names(list: impl FnOnce(&mut [u8]) -> Result<usize, Errno>) -> io::Result<Vec<String>> {
    let names = match value(list) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Vec::new(),
        names => names?,
    };
    let names = names.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}

fn value(get: impl FnOnce(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let mut value = vec![0_u8; ATTRIBUTE_MAX];
    let length = get(&mut value)?;
    value.truncate(length);
    Ok(value)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn found(file: &File, name: &str) -> Option<Vec<u8>> {
        value(|value| rustix::fs::fgetxattr(file, name, value)).ok()
    }

    /// Entries of an access list: the owner may all, user 107 may read and write, the group nothing, and nobody more than the mask says (`struct
    /// posix_acl_xattr_entry` of Linux: a tag, a permission, an id).
    fn access_list() -> Vec<u8> {
        let nobody = u32::MAX;
        let entries: [(u16, u16, u32); 5] = [
            (0x01, 6, nobody),
            (0x02, 6, 107),
            (0x04, 0, nobody),
            (0x10, 6, nobody),
            (0x20, 0, nobody),
        ];
        let mut bytes = 2_u32.to_le_bytes().to_vec();
        for (tag, permission, id) in entries {
            bytes.extend(tag.to_le_bytes());
            bytes.extend(permission.to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    #[test]
    fn owner_group_permissions_labels_and_access_lists_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (old_path, new_path) = (folder.path().join("old"), folder.path().join("new"));
        let old = File::create(&old_path).unwrap();
        let new = File::create(&new_path).unwrap();
        old.set_permissions(Permissions::from_mode(0o640)).unwrap();
        // Only root may change a file's owner.
        let is_root = tresor_testkit::needs::root();
        if is_root {
            rustix::fs::fchown(&old, Some(Uid::from_raw(107)), Some(Gid::from_raw(108))).unwrap();
        }
        let set = |name: &str, value: &[u8]| rustix::fs::fsetxattr(&old, name, value, XattrFlags::empty());
        let has_lists = set(ACCESS_LIST, &access_list()).is_ok();
        let has_labels = set("user.label", b"svirt_image_t:s0:c1,c2").is_ok();
        if !has_lists || !has_labels {
            tresor_testkit::needs::missing("a file system with ACLs and extended attributes");
        }
        assert_eq!(keep(&old_path, &new), None);
        let (old, now) = (old.metadata().unwrap(), new.metadata().unwrap());
        assert_eq!(now.mode() & 0o777, old.mode() & 0o777);
        if is_root {
            assert_eq!((now.uid(), now.gid()), (107, 108));
        }
        if has_lists {
            assert_eq!(found(&new, ACCESS_LIST), Some(access_list()));
        }
        if has_labels {
            assert_eq!(found(&new, "user.label").unwrap(), b"svirt_image_t:s0:c1,c2");
        }
    }

    #[test]
    fn an_access_list_that_the_folder_gave_goes_where_the_old_file_had_none() {
        let folder = tempfile::tempdir().unwrap();
        let (old_path, new_path) = (folder.path().join("old"), folder.path().join("new"));
        File::create(&old_path).unwrap();
        let new = File::create(&new_path).unwrap();
        if rustix::fs::fsetxattr(&new, ACCESS_LIST, &access_list(), XattrFlags::empty()).is_err() {
            tresor_testkit::needs::missing("a file system with ACLs");
            return;
        }
        assert_eq!(keep(&old_path, &new), None);
        assert_eq!(found(&new, ACCESS_LIST), None);
    }
}
