//! Key files: the secret of one key slot, for the host that makes backups. [`key_file`] has the format.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::{durable, key_file};
use zeroize::Zeroizing;

use super::{Key, KeyError, Unlock};
use crate::text;

/// A parsed key file.
#[derive(Debug, Clone)]
pub struct KeyFile {
    /// The vault that it was made for.
    pub vault: VaultId,
    /// The secret of the key slot.
    pub key: Key,
    /// Whether group or others have access to the file. Callers should warn.
    pub open_to_others: bool,
}

impl KeyFile {
    /// The credential that opens the vault's key slot.
    pub fn unlock(&self) -> Unlock {
        Unlock::File(self.key.clone())
    }

    /// The file's canonical text, without changes that an editor made.
    pub fn to_text(&self) -> Zeroizing<String> {
        key_file::write(self.vault, self.key.expose())
    }

    /// Durably writes a key file with mode 0600, and creates a missing directory with mode 0700. An error leaves no partial file.
    /// Never overwrites a file, but fails with [`KeyError::Exists`].
    pub fn create(path: &Path, vault: VaultId, key: &Key) -> Result<(), KeyError> {
        create_secret(path, &key_file::write(vault, key.expose()))
    }

    /// Reads a key file, and checks that it belongs to `vault` if that is given.
    ///
    /// # Errors
    /// [`KeyError::None`] if there is no file, [`KeyError::Wrong`] if it belongs to another vault, [`KeyError::File`]
    /// if it is damaged or not a key file, and otherwise [`KeyError::Io`].
    pub fn load(path: &Path, vault: Option<VaultId>) -> Result<Self, KeyError> {
        let shown = || path.display().to_string();
        let file = File::open(path).map_err(|e| match (e.kind(), vault) {
            (io::ErrorKind::NotFound, Some(vault)) => {
                KeyError::None(vault.to_string(), format!("there is no key file {}", shown()))
            }
            _ => io_error("read", path, e),
        })?;
        Self::read(&file, path, vault)
    }

    /// As [`load`](Self::load), and makes sure that the file survives a loss of power.
    pub fn load_durable(path: &Path, vault: Option<VaultId>) -> Result<Self, KeyError> {
        let read = Self::load(path, vault)?;
        File::open(path)
            .and_then(|f| f.sync_all())
            .map_err(|e| io_error("sync", path, e))?;
        durable::sync_folder_of(path).map_err(|e| io_error("sync the directory of", path, e))?;
        Ok(read)
    }

    /// Atomically and durably renames the key file `new` to `path`. After an error, the rename may or may not have happened.
    /// This is the last step of replacing a slot's secret, after the new revision was stored and checked.
    pub fn replace(new: &Path, path: &Path) -> Result<(), KeyError> {
        std::fs::rename(new, path).map_err(|e| io_error("replace", path, e))?;
        durable::sync_folder_of(path).map_err(|e| io_error("sync the directory of", path, e))
    }

    fn read(file: &File, path: &Path, vault: Option<VaultId>) -> Result<Self, KeyError> {
        let metadata = file.metadata().map_err(|e| io_error("read", path, e))?;
        let refuse = |why: &str| KeyError::File(path.display().to_string(), why.to_owned());
        if !metadata.is_file() {
            return Err(refuse("not a regular file"));
        }
        let bytes = durable::read(file, key_file::LENGTH_MAX).map_err(|e| io_error("read", path, e))?;
        let bytes = bytes.ok_or_else(|| refuse("too long for a key file"))?;
        let (of, key) = key_file::read(&text::decode(&bytes)).map_err(refuse)?;
        if let Some(vault) = vault.filter(|vault| *vault != of) {
            return Err(KeyError::Wrong(
                format!("key file {} (of vault {of})", path.display()),
                vault.to_string(),
            ));
        }
        Ok(Self {
            vault: of,
            key: Key::from_bytes(*key),
            open_to_others: metadata.mode() & 0o077 != 0,
        })
    }
}

/// Durably writes a secret text file with mode 0600, and creates a missing directory with mode 0700. An error leaves no partial file.
/// Never overwrites a file, but fails with [`KeyError::Exists`].
pub fn create_secret(path: &Path, text: &str) -> Result<(), KeyError> {
    durable::make_folder(durable::folder_of(path)).map_err(|e| io_error("create the directory of", path, e))?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|e| {
            if e.kind() == io::ErrorKind::AlreadyExists {
                KeyError::Exists(path.display().to_string())
            } else {
                io_error("create", path, e)
            }
        })?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| durable::sync_folder_of(path));
    written.map_err(|e| {
        // This call created the file, and its contents are unusable.
        let _ = std::fs::remove_file(path);
        io_error("write", path, e)
    })
}

fn io_error(doing: &'static str, path: &Path, source: io::Error) -> KeyError {
    KeyError::Io(doing, path.display().to_string(), source)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    const VAULT: VaultId = VaultId([0xab; 16]);

    #[test]
    fn a_key_file_comes_back_private_and_is_never_overwritten() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a/keys/one");
        let key = Key::random();
        KeyFile::create(&path, VAULT, &key).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(std::fs::metadata(path.parent().unwrap()).unwrap().mode() & 0o777, 0o700);
        let read = KeyFile::load_durable(&path, Some(VAULT)).unwrap();
        assert!(read.key == key && read.vault == VAULT && !read.open_to_others);

        let error = KeyFile::create(&path, VAULT, &Key::random()).unwrap_err();
        assert!(matches!(error, KeyError::Exists(..)), "{error}");
        assert!(KeyFile::load(&path, Some(VAULT)).unwrap().key == key);

        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(KeyFile::load(&path, None).unwrap().open_to_others);
    }

    #[test]
    fn the_key_file_of_another_vault_is_refused_by_name() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("one");
        KeyFile::create(&path, VAULT, &Key::random()).unwrap();
        let error = KeyFile::load(&path, Some(VaultId([1; 16]))).unwrap_err();
        assert!(
            matches!(&error, KeyError::Wrong(what, ..) if what.contains("abababab")),
            "{error}"
        );
        assert!(matches!(
            KeyFile::load(&home.path().join("two"), Some(VAULT)),
            Err(KeyError::None(..))
        ));
        assert!(matches!(
            KeyFile::load(home.path(), Some(VAULT)),
            Err(KeyError::File(..))
        ));
    }

    #[test]
    fn a_key_file_that_an_editor_saved_again_is_the_same() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("one");
        let key = Key::random();
        let text = key_file::write(VAULT, key.expose());
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for bytes in [
            format!("\u{feff}{}", *text).into_bytes(),
            utf16(&format!("\u{feff}{}", text.replace('\n', "\r\n"))),
            // A note in a code page of Windows.
            [&b"# cl\xe9 du serveur\r\n"[..], text.as_bytes()].concat(),
        ] {
            std::fs::write(&path, &bytes).unwrap();
            let read = KeyFile::load(&path, Some(VAULT)).unwrap();
            assert!(read.key == key, "{bytes:x?}");
            assert!(read.to_text() == text);
        }
    }

    #[test]
    fn a_file_of_another_kind_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("disk.img");
        std::fs::write(&path, vec![0xff; 100]).unwrap();
        assert!(matches!(KeyFile::load(&path, None), Err(KeyError::File(..))));
        std::fs::write(&path, vec![b'a'; 1 << 20]).unwrap();
        assert!(matches!(KeyFile::load(&path, None), Err(KeyError::File(..))));
    }
}
