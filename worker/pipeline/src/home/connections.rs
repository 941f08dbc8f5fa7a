//! The connections of stores that a cluster has given to this process. They stay in memory.

use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use tresor_proto::connections::covers;
use tresor_proto::{some, v1};
use tresor_storage::backend::{BackendError, OpenStore, Renewal, Secret, StoreConfig, open};

/// Clones share their state, so open stores follow each change.
#[derive(Debug, Clone, Default)]
pub struct Connections(Arc<RwLock<v1::StoreConnections>>);

impl Connections {
    pub fn new(connections: Vec<v1::SecretConnection>) -> Self {
        Self(Arc::new(RwLock::new(v1::StoreConnections {
            connections,
            ..Default::default()
        })))
    }

    fn read(&self) -> RwLockReadGuard<'_, v1::StoreConnections> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the connections of a registration. The cluster may have been restored, so their log index may be lower.
    pub fn reset(&self, told: Option<v1::StoreConnections>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = told.unwrap_or_default();
    }

    /// Takes the connections of any other response, unless a newer one has overtaken it.
    pub fn update(&self, told: Option<v1::StoreConnections>) {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(told) = told.filter(|told| told.applied >= known.applied) {
            *known = told;
        }
    }

    pub fn digest(&self) -> u64 {
        self.read().digest
    }

    fn with<T>(&self, url: &str, view: impl FnOnce(&v1::SecretConnection) -> T) -> Option<T> {
        let known = self.read();
        let covering = known
            .connections
            .iter()
            .filter(|connection| covers(connection.url(), url));
        covering.max_by_key(|connection| connection.url().len()).map(view)
    }

    /// The connection with the longest URL that covers a store.
    pub fn of(&self, url: &str) -> Option<v1::SecretConnection> {
        self.with(url, Clone::clone)
    }

    pub fn config(&self, url: &str) -> Option<StoreConfig> {
        self.with(url, Self::config_of)
    }

    pub fn config_of(connection: &v1::SecretConnection) -> StoreConfig {
        let settings = connection.settings.clone().unwrap_or_default();
        let secret = |text: &str| (!text.is_empty()).then(|| Secret::new(text));
        let timeout = Some(settings.request_timeout_seconds).filter(|seconds| *seconds > 0);
        StoreConfig {
            endpoint: some(settings.endpoint),
            region: some(settings.region),
            access_key_id: some(settings.access_key_id),
            secret_access_key: secret(&connection.secret),
            session_token: secret(&connection.session_token),
            allow_http: settings.allow_http,
            skip_signature: settings.skip_signature,
            virtual_hosted: settings.virtual_hosted,
            overwrites: settings.overwrites,
            ca_certificates: some(settings.ca_certificates).map(String::into_bytes),
            request_timeout: timeout.map(|seconds| Duration::from_secs(seconds.into())),
            server_side_encryption: some(settings.server_side_encryption),
            kms_key_id: some(settings.kms_key_id),
            is_complete: true,
            ..StoreConfig::default()
        }
    }

    /// Makes a store reload its configuration whenever its connection is added, changed or removed.
    pub fn watched(&self, url: &str, renewal: Renewal) -> Renewal {
        let (connections, url) = (self.clone(), url.to_owned());
        renewal.following(move || connections.with(&url, |connection| connection.version).unwrap_or(0))
    }

    /// Opens a store by its connection. `None` if it has none.
    pub(super) fn open(&self, url: &str) -> Option<Result<OpenStore, BackendError>> {
        let (connections, place) = (self.clone(), url.to_owned());
        let read = move || {
            connections
                .config(&place)
                .ok_or_else(|| String::from("its connection was removed"))
        };
        let renewal = Some(self.watched(url, Renewal::new([], read)));
        Some(open(
            url,
            &StoreConfig {
                renewal,
                ..self.config(url)?
            },
        ))
    }
}
