//! Tests, saves, lists and removes the connections of stores.

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_coordinator_leader::placement::{opens_store, reaches_store};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::connections::Connection;
use tresor_coordinator_state::tagged::Tagged;
use tresor_coordinator_view::connections::{self, Credentials};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::fields;
use tresor_proto::protocol_level::GATEWAYS;
use tresor_proto::v1;
use tresor_vocabulary::ids::{VaultId, WorkerId};

use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, made_before};
use crate::rpc::refused::{Answer, Refused};

/// The timeout of a test. A worker takes at most eight seconds.
const TEST_PATIENCE: Duration = Duration::from_secs(12);

impl Services {
    pub(crate) async fn set_connection(
        &self,
        caller: &Caller,
        message: v1::SetConnectionRequest,
    ) -> Answer<v1::Connection> {
        if self.known().is_of_home() {
            return Err(Refused::held(
                "a home has no connections",
                "use a [stores] table in its config.toml",
            ));
        }
        let key = fields::key(&message.idempotency_key)?;
        let url = connections::url(message.settings.as_ref().map_or("", |settings| &settings.url))?;
        let test = self.look(|state| match made_before(state, Kind::SetConnection, &key) {
            Some(_) => Ok(None),
            None => self.test_of(state, &message).map(Some),
        });
        if let Some(test) = test.await? {
            self.run_test(&url, test.clone()).await?;
            let build = |state: &State| {
                // ◆ A store may have been added meanwhile, or the connection may have been changed.
                if self.test_of(state, &message)? != test {
                    return Err(Refused::held(
                        "the connection or its stores have changed during the test",
                        "try again",
                    ));
                }
                let connection = Some(Tagged(self.seal_connection(&test.connection.unwrap_or_default())?));
                let url = url.clone();
                Ok(Command::SetConnection { url, connection })
            };
            self.change(caller, Kind::SetConnection, &key, build).await?;
        }
        self.handle
            .read(|state| Ok(self.connection_message(state, found(state.connection(&url), "connection", &url)?)))
    }

    pub(crate) async fn list_connections(
        &self,
        _: &Caller,
        _: v1::ListConnectionsRequest,
    ) -> Answer<v1::ListConnectionsResponse> {
        self.look(|state| {
            let connections = state.connections().map(|row| self.connection_message(state, row));
            Ok(v1::ListConnectionsResponse {
                connections: connections.collect(),
            })
        })
        .await
    }

    pub(crate) async fn remove_connection(
        &self,
        caller: &Caller,
        message: v1::RemoveConnectionRequest,
    ) -> Answer<v1::Empty> {
        let (url, connection) = (connections::url(&message.url)?, None);
        let build = |_: &State| Ok(Command::SetConnection { url, connection });
        self.change(caller, Kind::SetConnection, &message.idempotency_key, build)
            .await?;
        Ok(v1::Empty {})
    }

    fn test_of(&self, state: &State, message: &v1::SetConnectionRequest) -> Answer<v1::ConnectionTest> {
        let (settings, credentials) = connections::read(state, message)?;
        let (secret, session_token) = match state.connection(&settings.url) {
            Some(row) if credentials == Credentials::Saved => {
                let saved = self.unseal_connection(row)?;
                (saved.secret, saved.session_token)
            }
            _ => (message.secret.clone(), message.session_token.clone()),
        };
        Ok(v1::ConnectionTest {
            stores: connections::tested_stores(state, &settings),
            connection: Some(v1::SecretConnection {
                settings: Some(settings),
                secret,
                session_token,
                version: 0,
            }),
        })
    }

    /// The online workers that would get a connection.
    fn users_of(&self, state: &State, url: &str) -> Vec<WorkerId> {
        let (presence, now_ms) = (self.known(), self.clock.monotonic_ms());
        let workers = state.workers().iter().map(|(id, _)| *id);
        workers
            .filter(|id| presence.is_present(state, *id, now_ms) && state.gets_connection(*id, url))
            .collect()
    }

    async fn run_test(&self, url: &str, test: v1::ConnectionTest) -> Answer<()> {
        let testers: BTreeSet<WorkerId> = self.handle.read(|state| {
            let can_test = |id: &WorkerId| {
                let Some(row) = state.workers().get(id) else {
                    return false;
                };
                let opens = |store: &v1::ClaimCheck| {
                    VaultId::from_slice(&store.vault).is_ok_and(|vault| opens_store(state, row, vault, &store.url))
                };
                let mut stores = test.stores.iter().filter_map(|store| store.claim.as_ref());
                let reaches = !test.stores.is_empty() || reaches_store(row, &format!("{url}/"));
                state.protocol_level(*id) >= GATEWAYS && reaches && stores.all(opens)
            };
            self.users_of(state, url).into_iter().filter(can_test).collect()
        });
        let look = v1::Look {
            connection: Some(test),
            ..Default::default()
        };
        match self.looks.ask_once_able(&testers, look, TEST_PATIENCE).await {
            Some(report) if report.message.is_empty() => Ok(()),
            Some(report) => Err(Refused::held(
                format!("the connection does not work: {}", report.message),
                report.hint,
            )),
            None => Err(Refused::held(
                "no worker has tested the connection",
                "start or upgrade a trusted worker that reaches all stores at that URL",
            )),
        }
    }

    fn connection_message(&self, state: &State, row: &Connection) -> v1::Connection {
        let url = &row.settings.url;
        let outdated = self
            .users_of(state, url)
            .into_iter()
            .filter(|id| !self.has_confirmed_connections(state, *id));
        v1::Connection {
            settings: Some(row.settings.clone()),
            has_secret: !row.sealed.is_empty(),
            changed: fields::time_text(Some(row.changed)),
            stores: state
                .connected_stores(url)
                .into_iter()
                .map(|(.., url)| url.to_owned())
                .collect(),
            outdated_workers: outdated
                .filter_map(|id| Some(state.workers().get(&id)?.name.clone()))
                .collect(),
        }
    }
}
