//! The files of a login (`tresor login`) in `HOME/clusters/NAME/`: `cluster.toml`, `ca.crt` and `token`. Only the token
//! is secret. It has mode 0600, and only the owner may enter the directory.
//!
//! A login exists only if its `cluster.toml` does. So that file is written last and removed first.
//!
//! Coordinators change, so [`SavedLogin::refresh`] stores the addresses that the cluster reports. It never replaces the CA or the token.
//! The file also keeps the addresses that the user typed, to look up the login. Host names among them may resolve differently by now.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tresor_proto::token::{ApiToken, TokenError};
use tresor_vocabulary::address::Address;
use tresor_vocabulary::durable;

use crate::config::address::{check_cluster_name, list, parse_addresses};
use crate::config::read_small;
use crate::error::CliError;
use crate::error::cluster::ClusterError;

const FOLDER: &str = "clusters";
const FILE: &str = "cluster.toml";
const CA: &str = "ca.crt";
const TOKEN: &str = "token";
/// How long saved addresses are used before a refresh.
const FRESH: SignedDuration = SignedDuration::from_hours(24);

/// Parses the token in the first line of `text`. The error does not repeat the text.
pub fn parse_token(text: &str) -> Result<ApiToken, TokenError> {
    text.lines().next().unwrap_or_default().parse()
}

#[derive(Debug, Clone)]
pub struct SavedLogin {
    pub name: String,
    /// The cluster's id, 32 hexadecimal digits.
    pub cluster: String,
    pub addresses: Vec<Address>,
    /// The addresses as the user typed them.
    pub given: Vec<Address>,
    /// The CA certificate, PEM.
    pub ca: String,
    pub token: ApiToken,
}

/// `cluster.toml`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    cluster: String,
    addresses: String,
    /// The typed addresses, if they differ from those above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    given: Option<String>,
}

/// An exclusive lock on a login's directory, held while its files are written.
struct LoginLock(#[expect(dead_code, reason = "the lock ends with it")] std::fs::File);

impl LoginLock {
    fn begin(folder: &Path) -> Result<Self, CliError> {
        let lock = std::fs::File::open(folder).and_then(|file| file.lock().map(|()| file));
        lock.map(Self).map_err(CliError::file("lock", folder))
    }
}

fn folder(home: &Path, name: &str) -> PathBuf {
    home.join(FOLDER).join(name)
}

fn damaged(path: &Path, why: impl Into<String>) -> CliError {
    CliError::from(ClusterError::Damaged {
        path: path.display().to_string(),
        why: why.into(),
    })
}

impl SavedLogin {
    /// What a colleague needs for `--ca-fingerprint`.
    pub fn ca_fingerprint(&self) -> Option<String> {
        Some(
            tresor_proto::tls::CaCertificate::from_pem(&self.ca)
                .ok()?
                .fingerprint()
                .to_string(),
        )
    }

    /// The names of all logins of a home, sorted.
    pub fn names(home: &Path) -> Result<Vec<String>, CliError> {
        let path = home.join(FOLDER);
        let entries = match std::fs::read_dir(&path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(CliError::file("read", &path)(error)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(CliError::file("read", &path))?;
            let name = entry.file_name().into_string().unwrap_or_default();
            if check_cluster_name(&name).is_ok() && entry.path().join(FILE).is_file() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    /// Loads the login with this name, if it exists. Fails if other users can read its token.
    pub fn load(home: &Path, name: &str) -> Result<Option<Self>, CliError> {
        let folder = folder(home, name);
        if !folder.join(FILE).is_file() {
            return Ok(None);
        }
        let text = read_small(&folder.join(FILE))?;
        let file: File = toml::from_str(&text).map_err(|error| damaged(&folder, error.message().to_owned()))?;
        let parse = |text: &str| parse_addresses(text).map_err(|why| damaged(&folder, why));
        let addresses = parse(&file.addresses)?;
        let given = file.given.as_deref().map_or_else(|| Ok(addresses.clone()), parse)?;
        let path = folder.join(TOKEN);
        let metadata = std::fs::metadata(&path).map_err(CliError::file("read", &path))?;
        if metadata.mode() & 0o077 != 0 {
            return Err(damaged(&folder, "is not safe: other users can read its token"));
        }
        let token = parse_token(&read_small(&path)?).map_err(|why| damaged(&folder, format!("is damaged: {why}")))?;
        Ok(Some(Self {
            name: name.to_owned(),
            cluster: file.cluster,
            addresses,
            given,
            ca: read_small(&folder.join(CA))?.to_string(),
            token,
        }))
    }

    /// Finds the login of a cluster that has one of these addresses.
    pub fn find(home: &Path, addresses: &[Address]) -> Result<Self, CliError> {
        let mut found: Vec<Self> = Vec::new();
        for name in Self::names(home)? {
            if let Some(kept) = Self::load(home, &name)?
                && kept.tried().iter().any(|address| addresses.contains(address))
            {
                found.push(kept);
            }
        }
        match found.len() {
            0 => Err(CliError::from(ClusterError::NotKept {
                cluster: list(addresses),
            })),
            1 => Ok(found.remove(0)),
            _ => {
                let names: Vec<&str> = found.iter().map(|kept| kept.name.as_str()).collect();
                Err(CliError::usage_hint(
                    format!("{} has several logins here: {}", list(addresses), names.join(", ")),
                    "choose one with --cluster NAME",
                ))
            }
        }
    }

    /// Saves this login, and replaces an earlier one with the same name.
    pub fn save(&self, home: &Path) -> Result<PathBuf, CliError> {
        let folder = folder(home, &self.name);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&folder);
        made.map_err(CliError::file("make", &folder))?;
        let _writing = LoginLock::begin(&folder)?;
        let file = File {
            cluster: self.cluster.clone(),
            addresses: list(&self.addresses),
            given: (self.given != self.addresses).then(|| list(&self.given)),
        };
        let text = toml::to_string(&file).expect("texts are TOML");
        // Sync this removal before anything new is written. Else a crash could leave the old addresses with the new token.
        remove(&folder.join(FILE))?;
        // This also removes the leftovers of an interrupted login.
        durable::sync_folder(&folder).map_err(CliError::file("write", &folder))?;
        replace(&folder.join(TOKEN), &self.token.reveal())?;
        replace(&folder.join(CA), &self.ca)?;
        replace(&folder.join(FILE), &text)?;
        Ok(folder)
    }

    /// The addresses to try: the saved ones first, then those that the user typed.
    pub fn tried(&self) -> Vec<Address> {
        let others = self.given.iter().filter(|address| !self.addresses.contains(address));
        self.addresses.iter().chain(others).cloned().collect()
    }

    /// Whether the addresses are more than a day old.
    pub(crate) fn is_old(&self, home: &Path, now: Timestamp) -> bool {
        let written = std::fs::metadata(folder(home, &self.name).join(FILE)).and_then(|data| data.modified());
        let written = written.ok().and_then(|time| Timestamp::try_from(time).ok());
        written.is_none_or(|written| now.duration_since(written).abs() > FRESH)
    }

    /// Saves the addresses that the cluster reported. Changes nothing if the login was removed or replaced meanwhile.
    pub(crate) fn refresh(&self, home: &Path, now: &[Address]) -> Result<(), CliError> {
        let folder = folder(home, &self.name);
        let _writing = LoginLock::begin(&folder)?;
        let Some(kept) = Self::load(home, &self.name)? else {
            return Ok(());
        };
        if kept.cluster != self.cluster || now.is_empty() {
            return Ok(());
        }
        let file = File {
            cluster: kept.cluster,
            addresses: list(now),
            given: (kept.given != now).then(|| list(&kept.given)),
        };
        let text = toml::to_string(&file).expect("texts are TOML");
        replace(&folder.join(FILE), &text)
    }

    /// Removes the login with this name. Returns whether there was one.
    pub fn forget(home: &Path, name: &str) -> Result<bool, CliError> {
        let folder = folder(home, name);
        let there = folder.is_dir();
        for file in [FILE, TOKEN, CA] {
            remove(&folder.join(file))?;
        }
        match std::fs::remove_dir(&folder) {
            // Files that do not belong to the login stay in the directory.
            Err(error) if !there && error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(CliError::file("remove", &folder)(error)),
            Ok(()) => Ok(true),
        }
    }
}

/// Durably writes or replaces a file that only this user can read.
fn replace(path: &Path, text: &str) -> Result<(), CliError> {
    durable::replace(path, text.as_bytes()).map_err(CliError::file("write", path))
}

fn remove(path: &Path) -> Result<(), CliError> {
    durable::remove(path).map_err(CliError::file("remove", path))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn kept(name: &str, addresses: &str) -> SavedLogin {
        SavedLogin {
            name: name.to_owned(),
            cluster: "ab".repeat(16),
            addresses: parse_addresses(addresses).unwrap(),
            given: parse_addresses(addresses).unwrap(),
            ca: String::from("certificate\n"),
            token: ApiToken::random().unwrap(),
        }
    }

    fn parts(kept: &SavedLogin) -> (String, String, String, String) {
        let SavedLogin {
            name,
            cluster,
            addresses,
            given,
            ca,
            token,
        } = kept;
        (
            format!("{name} {cluster}"),
            format!("{} {}", list(addresses), list(given)),
            ca.clone(),
            token.reveal().to_string(),
        )
    }

    #[test]
    fn a_login_is_kept_for_its_owner_alone_and_read_back() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let prod = kept("prod", "c1:7420,c2:7420");
        let folder = prod.save(home).unwrap();
        assert_eq!(parts(&SavedLogin::load(home, "prod").unwrap().unwrap()), parts(&prod));
        let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(&folder), mode(&folder.join(TOKEN))), (0o700, 0o600));
        let file = std::fs::read_to_string(folder.join(FILE)).unwrap();
        assert!(!file.contains(prod.token.reveal().as_str()), "{file}");

        let moved = kept("prod", "c3:7420");
        moved.save(home).unwrap();
        assert_eq!(parts(&SavedLogin::load(home, "prod").unwrap().unwrap()), parts(&moved));
        assert_eq!(SavedLogin::names(home).unwrap(), ["prod"]);

        assert!(SavedLogin::forget(home, "prod").unwrap());
        assert!(!SavedLogin::forget(home, "prod").unwrap());
        assert!(SavedLogin::load(home, "prod").unwrap().is_none());
        assert!(!folder.exists());
    }

    #[test]
    fn a_login_is_whole_until_it_is_none() {
        let home = tempfile::tempdir().unwrap();
        let old = kept("prod", "c1:7420");
        let folder = old.save(home.path()).unwrap();
        let new = kept("prod", "evil:7420");
        std::thread::scope(|scope| {
            let writing = LoginLock::begin(&folder).unwrap();
            let saving = scope.spawn(|| new.save(home.path()).unwrap());
            // Longer than `save` would take if it ignored the lock.
            tresor_testkit::wait::observe_blocking(std::time::Duration::from_millis(300));
            assert_eq!(
                parts(&SavedLogin::load(home.path(), "prod").unwrap().unwrap()),
                parts(&old)
            );
            drop(writing);
            saving.join().unwrap();
        });
        assert_eq!(
            parts(&SavedLogin::load(home.path(), "prod").unwrap().unwrap()),
            parts(&new)
        );

        // Interrupt the save: a directory blocks the temporary file for the CA certificate.
        std::fs::create_dir(folder.join(".ca.crt.new")).unwrap();
        old.save(home.path()).unwrap_err();
        assert!(SavedLogin::load(home.path(), "prod").unwrap().is_none());
        assert!(SavedLogin::names(home.path()).unwrap().is_empty());
    }

    #[test]
    fn a_login_is_found_by_any_of_its_addresses_and_not_guessed() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        kept("prod", "c1:7420,c2:7420").save(home).unwrap();
        kept("test", "t1:7420,c2:7420").save(home).unwrap();
        let find = |text: &str| SavedLogin::find(home, &parse_addresses(text).unwrap());
        assert_eq!(find("c9:7420,c1:7420").unwrap().name, "prod");
        assert_eq!(find("t1:7420").unwrap().name, "test");
        assert_eq!(find("c2:7420").unwrap_err().failure().code().number(), 2);
        assert_eq!(find("c9:7420").unwrap_err().failure().code().number(), 5);
    }

    #[test]
    fn addresses_are_replaced_and_nothing_else_of_a_login() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let prod = kept("prod", "c1:7420");
        prod.save(home).unwrap();
        let now = |text: &str| parse_addresses(text).unwrap();
        prod.refresh(home, &now("c2:7420,c3:7420")).unwrap();
        let read = SavedLogin::load(home, "prod").unwrap().unwrap();
        assert_eq!(
            (read.ca.as_str(), &*read.token.reveal()),
            (prod.ca.as_str(), &*prod.token.reveal())
        );
        assert_eq!(list(&read.addresses), "c2:7420,c3:7420");
        assert_eq!(
            list(&read.tried()),
            "c2:7420,c3:7420,c1:7420",
            "what was typed is tried, too"
        );
        assert_eq!(SavedLogin::find(home, &now("c1:7420")).unwrap().name, "prod");
        assert_eq!(SavedLogin::find(home, &now("c3:7420")).unwrap().name, "prod");
        // A refresh keeps the typed addresses.
        read.refresh(home, &now("c4:7420")).unwrap();
        assert_eq!(
            list(&SavedLogin::load(home, "prod").unwrap().unwrap().tried()),
            "c4:7420,c1:7420"
        );

        // A refresh neither changes another cluster's login that took the name, nor recreates a removed login.
        let other = SavedLogin {
            cluster: "cd".repeat(16),
            ..kept("prod", "d1:7420")
        };
        other.save(home).unwrap();
        prod.refresh(home, &now("c5:7420")).unwrap();
        assert_eq!(
            list(&SavedLogin::load(home, "prod").unwrap().unwrap().tried()),
            "d1:7420"
        );
        std::fs::remove_file(folder(home, "prod").join(FILE)).unwrap();
        prod.refresh(home, &now("c5:7420")).unwrap();
        assert!(SavedLogin::load(home, "prod").unwrap().is_none());
    }

    #[test]
    fn addresses_are_old_after_a_day() {
        let home = tempfile::tempdir().unwrap();
        let prod = kept("prod", "c1:7420");
        prod.save(home.path()).unwrap();
        let now = Timestamp::now();
        assert!(!prod.is_old(home.path(), now));
        assert!(prod.is_old(home.path(), now + SignedDuration::from_hours(25)));
        assert!(kept("gone", "c1:7420").is_old(home.path(), now));
    }

    #[test]
    fn a_token_that_others_can_read_is_not_used() {
        let home = tempfile::tempdir().unwrap();
        let folder = kept("prod", "c1:7420").save(home.path()).unwrap();
        std::fs::set_permissions(folder.join(TOKEN), std::fs::Permissions::from_mode(0o640)).unwrap();
        let error = SavedLogin::load(home.path(), "prod").unwrap_err();
        assert!(
            error.chain().contains("other users can read its token"),
            "{}",
            error.chain()
        );
    }
}
