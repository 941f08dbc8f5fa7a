//! How trusted workers reach stores: endpoints, options and sealed credentials, by URL prefix.
//!
//! Catalogues carry none of these rows. So a vault never contains the credentials of its own store.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_proto::connections::covers;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, WorkerId};

use crate::State;
use crate::differences::differences;
use crate::entry::Time;
use crate::tagged::Tagged;

/// Each heartbeat compares all connections, and a worker gets all of them in one message.
const CONNECTIONS_MAX: u64 = 200;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Connection {
    pub settings: v1::StoreConnection,
    /// The secret and the session token, sealed with the cluster key; empty: none.
    pub sealed: Vec<u8>,
    /// A keyed hash of both. An approval covers it, because the sealed bytes differ in each repetition.
    pub fingerprint: [u8; 16],
    /// The log index and the time of the last change. The log sets both.
    pub version: u64,
    pub changed: Time,
}

impl State {
    pub fn connections(&self) -> impl Iterator<Item = &Connection> {
        self.connections.values().map(|row| &row.0)
    }

    pub fn connection(&self, url: &str) -> Option<&Connection> {
        Some(self.connections.get(&url.to_owned())?)
    }

    /// The stores that would use a connection with this URL, because no other one has a longer prefix of theirs.
    pub fn connected_stores(&self, prefix: &str) -> Vec<(VaultId, u16, &str)> {
        let is_closer = |other: &str, url| other.len() > prefix.len() && covers(other, url);
        let uses = |url| covers(prefix, url) && !self.connections.iter().any(|(other, _)| is_closer(other, url));
        let stores = self.vaults.iter().flat_map(|(vault, _)| {
            let stores = self.stores_of(*vault).into_iter();
            stores.map(|(number, url)| (*vault, number, url))
        });
        stores.filter(|(.., url)| uses(url)).collect()
    }

    /// ◆ Whether a worker gets a connection with its secret. A worker that is limited to vaults gets only those of their stores.
    pub fn gets_connection(&self, worker: WorkerId, prefix: &str) -> bool {
        let (Some(row), trust) = (self.workers.get(&worker), self.trust(worker)) else {
            return false;
        };
        let overlaps = |reached: &String| reached.starts_with(prefix) || prefix.starts_with(reached.as_str());
        let reaches = row.facts.stores.is_empty() || row.facts.stores.iter().any(overlaps);
        let is_needed = || {
            self.connected_stores(prefix)
                .iter()
                .any(|(vault, ..)| trust.opens(*vault))
        };
        !row.removed && reaches && !trust.is_source && (!trust.is_limited() || is_needed())
    }

    pub(crate) fn set_connection(
        &mut self,
        index: u64,
        url: &str,
        connection: Option<&Connection>,
    ) -> Result<Reply, Refusal> {
        let url = url.to_owned();
        let Some(connection) = connection else {
            self.connections.known("connection", &url)?;
            self.connections.remove(&url);
            return Ok(Reply::Done);
        };
        if connection.settings.url != url {
            return Err(Refusal::invalid("settings.url", "is not the connection's URL"));
        }
        if !self.connections.contains(&url) {
            Refusal::check_room("connections", self.connections.len(), CONNECTIONS_MAX)?;
        }
        let row = Connection {
            version: index,
            changed: self.clock.now,
            ..connection.clone()
        };
        self.connections.insert(url, Tagged(row));
        Ok(Reply::Done)
    }

    /// The old and new values, for the audit trail and for approvals.
    pub(crate) fn describe_connection(&self, url: &str, new: &Connection) -> String {
        let old = self.connection(url).cloned().unwrap_or_default();
        let secret = match new.sealed.is_empty() {
            _ if old.fingerprint == new.fingerprint => "",
            true => "; no secret",
            false => "; a new secret",
        };
        format!(
            "{url}{}{secret}",
            differences(values(&old.settings), values(&new.settings))
        )
    }
}

fn values(settings: &v1::StoreConnection) -> Vec<(&'static str, String)> {
    let flag = |is_on: bool| String::from(if is_on { "yes" } else { "" });
    let certificates = Some(&settings.ca_certificates).filter(|text| !text.is_empty());
    let certificates = certificates.map(|text| format!("BLAKE3 {:.16}", blake3::hash(text.as_bytes()).to_hex()));
    let timeout = Some(settings.request_timeout_seconds).filter(|seconds| *seconds > 0);
    vec![
        ("endpoint", human::url(&settings.endpoint)),
        ("region", settings.region.clone()),
        ("access_key_id", settings.access_key_id.clone()),
        ("ca_certificates", certificates.unwrap_or_default()),
        ("allow_http", flag(settings.allow_http)),
        ("skip_signature", flag(settings.skip_signature)),
        ("virtual_hosted", flag(settings.virtual_hosted)),
        ("overwrites", flag(settings.overwrites)),
        (
            "request_timeout",
            timeout.map(|seconds| format!("{seconds}s")).unwrap_or_default(),
        ),
        ("server_side_encryption", settings.server_side_encryption.clone()),
        ("kms_key_id", settings.kms_key_id.clone()),
    ]
}
