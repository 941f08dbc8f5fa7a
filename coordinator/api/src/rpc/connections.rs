//! Seals the credentials of connections, and gives them to trusted workers. No other response has them.

use std::sync::PoisonError;

use tresor_coordinator_security::Purpose;
use tresor_coordinator_state::State;
use tresor_coordinator_state::connections::Connection;
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;
use zeroize::Zeroizing;

use super::context::Services;
use super::refused::{Answer, Refused};

const FINGERPRINT_CONTEXT: &str = "tresor 2027 fingerprint of a connection's credentials";

fn connections_of(state: &State, worker: WorkerId) -> impl Iterator<Item = &Connection> {
    let gets = move |connection: &&Connection| state.gets_connection(worker, &connection.settings.url);
    state.connections().filter(gets)
}

/// Differs whenever a worker's connections do; 0 if it has none.
fn digest(state: &State, worker: WorkerId) -> u64 {
    let versions =
        Vec::from_iter(connections_of(state, worker).flat_map(|connection| connection.version.to_le_bytes()));
    let hash = *blake3::hash(&versions)
        .as_bytes()
        .first_chunk()
        .expect("a hash has 32 bytes");
    if versions.is_empty() {
        0
    } else {
        u64::from_le_bytes(hash) | 1
    }
}

impl Services {
    /// A new row for a connection.
    pub(super) fn seal_connection(&self, connection: &v1::SecretConnection) -> Answer<Connection> {
        let mut row = Connection {
            settings: connection.settings.clone().unwrap_or_default(),
            ..Connection::default()
        };
        if !connection.secret.is_empty() {
            let plain = postcard::to_stdvec(&(&connection.secret, &connection.session_token));
            let plain = Zeroizing::new(plain.expect("plain data, and memory can be had"));
            let sealed = self.key.wrap_for_log(Purpose::Connection, &plain);
            row.sealed = sealed.map_err(Refused::secrets("seal the secret of a connection"))?;
            let hash = self.key.derive(FINGERPRINT_CONTEXT, &plain);
            row.fingerprint = *hash.first_chunk().expect("32 bytes were derived");
        }
        Ok(row)
    }

    pub(super) fn unseal_connection(&self, row: &Connection) -> Answer<v1::SecretConnection> {
        let mut connection = v1::SecretConnection {
            settings: Some(row.settings.clone()),
            version: row.version,
            ..Default::default()
        };
        if !row.sealed.is_empty() {
            let plain = self.key.unwrap_from_log(Purpose::Connection, &row.sealed);
            let plain = plain.map_err(Refused::secrets("open the secret of a connection"))?;
            // The decoder's error could quote the secret.
            let secrets =
                postcard::from_bytes(&plain).map_err(|_| Refused::Bug("the secret of a connection is malformed"));
            (connection.secret, connection.session_token) = secrets?;
        }
        Ok(connection)
    }

    /// A worker's connections, unless it has those with the digest `known` already.
    pub(super) fn connections_for(&self, worker: WorkerId, known: u64) -> Option<v1::StoreConnections> {
        self.handle.read(|state| {
            let digest = Some(digest(state, worker)).filter(|digest| *digest != known)?;
            // One row that does not open must not keep a worker from all other stores.
            let connections = connections_of(state, worker).filter_map(|row| {
                let unsealed = self.unseal_connection(row);
                let log = |error: &Refused| tracing::error!(url = row.settings.url, %error, "cannot open a connection");
                unsealed.inspect_err(log).ok()
            });
            Some(v1::StoreConnections {
                connections: connections.collect(),
                digest,
                applied: state.marks().applied,
            })
        })
    }

    pub(super) fn note_connections(&self, worker: WorkerId, digest: u64) {
        let mut digests = self.connection_digests.lock().unwrap_or_else(PoisonError::into_inner);
        match digest {
            0 => digests.remove(&worker),
            digest => digests.insert(worker, digest),
        };
    }

    /// Whether a worker's last heartbeat has confirmed its present connections.
    pub(super) fn has_confirmed_connections(&self, state: &State, worker: WorkerId) -> bool {
        let digests = self.connection_digests.lock().unwrap_or_else(PoisonError::into_inner);
        digests.get(&worker).copied().unwrap_or(0) == digest(state, worker)
    }
}
