//! Remembers the coordinators' addresses in `cluster.json`, and keeps them up to date.
//!
//! Coordinators come and go while a worker runs. Every answer to a registration or a heartbeat lists all of them. The worker uses new
//! addresses at once, and saves them. So it finds the cluster after a restart, even if all coordinators through which it joined are gone.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use tonic::transport::Channel;
use tresor_proto::tls::Connector;
use tresor_vocabulary::address::ADDRESSES_MAX;
use tresor_vocabulary::causes::chain;
use tresor_worker_host::blocking::lock;
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::files;

use super::client::Channels;

const FILE: &str = "cluster.json";
const VERSION: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredCluster {
    version: u32,
    pub(super) name: String,
    pub(super) coordinators: Vec<String>,
}

impl StoredCluster {
    pub(super) fn new(name: &str, coordinators: Vec<String>) -> Self {
        Self {
            version: VERSION,
            name: name.to_owned(),
            coordinators,
        }
    }

    /// Reads `cluster.json` from the directory that holds the worker's identity.
    pub(super) fn load(folder: &Path) -> Result<Self, ControlError> {
        let path = folder.join(FILE);
        let text = files::read(&path)?.ok_or_else(|| files::damaged(&path, "missing beside the worker's identity"))?;
        let stored: Self = serde_json::from_str(&text).map_err(|error| files::damaged(&path, error.to_string()))?;
        if stored.version != VERSION {
            let why = format!("unknown version {}", stored.version);
            return Err(files::damaged(&path, why));
        }
        Ok(stored)
    }

    pub(super) fn save(&self, folder: &Path) -> Result<(), ControlError> {
        let path = folder.join(FILE);
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| files::trouble("could not write", &path, std::io::Error::other(error)))?;
        files::replace(&path, text.as_bytes())
    }
}

/// The coordinators of a worker's cluster. Their replies keep the addresses up to date.
#[derive(Debug, Clone)]
pub struct Coordinators {
    connector: Connector,
    kept: Arc<CoordinatorAddresses>,
}

#[derive(Debug)]
struct CoordinatorAddresses {
    folder: PathBuf,
    name: String,
    /// The addresses from the start command. They are kept beside the cluster's, because only they may be reachable from this host.
    given: Vec<String>,
    /// The newest addresses, as saved in the file. Empty if the file's content is unknown.
    heard: Mutex<Vec<String>>,
    /// Held while the file is written, so that the newest addresses are written last.
    writing: Mutex<()>,
}

impl Coordinators {
    pub(super) fn new(connector: Connector, folder: &Path, name: &str, heard: Vec<String>, given: Vec<String>) -> Self {
        let kept = CoordinatorAddresses {
            folder: folder.to_owned(),
            name: name.to_owned(),
            given,
            heard: Mutex::new(heard),
            writing: Mutex::new(()),
        };
        Self {
            connector,
            kept: Arc::new(kept),
        }
    }
}

impl CoordinatorAddresses {
    /// Orders the addresses: the connected one, then the newest ones, then those from the start command.
    fn all(&self, heard: &[String], connected: Option<&str>) -> Vec<String> {
        let first = connected.filter(|address| heard.iter().chain(&self.given).any(|other| other == address));
        let mut all: Vec<String> = first.map(str::to_owned).into_iter().collect();
        for address in heard.iter().chain(&self.given) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all.truncate(ADDRESSES_MAX);
        all
    }

    fn write(&self) {
        let _turn = lock(&self.writing);
        let heard = lock(&self.heard).clone();
        // An earlier write failed and cleared the list.
        if heard.is_empty() {
            return;
        }
        if let Err(error) = StoredCluster::new(&self.name, heard).save(&self.folder) {
            tracing::warn!(
                error = chain(&error),
                "could not save the addresses of the coordinators"
            );
            // The next reply triggers another write.
            lock(&self.heard).clear();
        }
    }
}

impl Channels for Coordinators {
    fn channel(&self) -> Channel {
        self.connector.channel()
    }

    fn skip(&self) {
        self.connector.skip();
    }

    fn learn(&self, coordinators: &[String]) {
        // An older coordinator does not send this.
        if coordinators.is_empty() {
            return;
        }
        let mut heard = lock(&self.kept.heard);
        if *heard == coordinators {
            return;
        }
        let all = self.kept.all(coordinators, self.connector.connected_to().as_deref());
        if let Err(error) = self.connector.set_addresses(all) {
            tracing::warn!(error = chain(&error), "ignoring invalid addresses of coordinators");
            return;
        }
        *heard = coordinators.to_vec();
        drop(heard);
        tracing::info!(?coordinators, "saved the new addresses of the coordinators");
        let kept = Arc::clone(&self.kept);
        // The write blocks. If the worker stops before it ends, the worker learns the addresses again later.
        drop(tresor_runtime::spawn_blocking(move || kept.write()));
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn texts(all: &[&str]) -> Vec<String> {
        all.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn what_was_given_stays_behind_what_is_heard_and_who_answers_comes_first() {
        let kept = CoordinatorAddresses {
            folder: PathBuf::new(),
            name: String::new(),
            given: texts(&["nat:1", "b:1"]),
            heard: Mutex::default(),
            writing: Mutex::default(),
        };
        let heard = texts(&["a:1", "b:1", "c:1"]);
        assert_eq!(kept.all(&heard, Some("c:1")), texts(&["c:1", "a:1", "b:1", "nat:1"]));
        assert_eq!(kept.all(&heard, Some("gone:1")), texts(&["a:1", "b:1", "c:1", "nat:1"]));
        let many: Vec<String> = (0..ADDRESSES_MAX + 1).map(|number| format!("h{number}:1")).collect();
        assert_eq!(kept.all(&many, None).len(), ADDRESSES_MAX);
    }

    #[test]
    fn what_is_kept_comes_back_and_damage_is_told() {
        let folder = tempfile::tempdir().unwrap();
        assert!(StoredCluster::load(folder.path()).is_err());
        let stored = StoredCluster::new("prod", texts(&["a:1", "b:1"]));
        stored.save(folder.path()).unwrap();
        let read = StoredCluster::load(folder.path()).unwrap();
        assert_eq!((read.name, read.coordinators), (stored.name, stored.coordinators));
        std::fs::write(
            folder.path().join(FILE),
            "{\"version\":2,\"name\":\"x\",\"coordinators\":[]}",
        )
        .unwrap();
        assert!(StoredCluster::load(folder.path()).is_err());
    }
}
