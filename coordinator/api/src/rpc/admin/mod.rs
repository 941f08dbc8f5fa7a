//! The admin API for users and programs, with one file per resource.
//!
//! The gate authenticates and authorises each call first. A mutating handler validates the message, and resolves names after a read barrier.
//! It then proposes one command under the caller's idempotency key, and responds from the state. A retry applies nothing, and gets the first result.

mod admission;
mod approvals;
mod audit;
mod backup;
mod backup_copies;
mod channels;
mod config;
mod connections;
mod detached;
mod drills;
pub mod items;
mod job_log;
mod jobs;
mod keys;
mod lending;
mod limits;
mod locks;
mod machines;
mod manager_sign_in;
pub(crate) mod mass_restores;
mod nodes;
mod overview;
mod pairings;
mod plans;
mod point_diff;
mod points;
mod policies;
mod removal_checks;
mod root_login;
mod search;
mod sign_in_links;
mod sign_ins;
mod single_sign_on;
mod sites;
mod stores;
mod sweeps;
mod tokens;
mod vaults;
mod watch;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::sync::Arc;

use prost::Message as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_view::convert;
use tresor_coordinator_view::fields::time_text;
use tresor_proto::v1;
use tresor_proto::v1::admin_server::Admin;
use tresor_vocabulary::ids::hex;

use super::caller::Caller;
use super::context::{MessageStream, Services, opened};
use super::permissions;
use super::refused::Answer;

#[doc(hidden)]
pub use crate::released::rpc_admin::*;

#[derive(Clone)]
pub(crate) struct AdminService {
    services: Services,
    watches: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    stopping: CancellationToken,
}

impl AdminService {
    pub(crate) fn new(services: Services) -> Self {
        Self {
            services,
            watches: Arc::new(Semaphore::new(watch::WATCHES_MAX)),
            // Only one at a time, because each holds a copy of all rows.
            backups: Arc::new(Semaphore::new(1)),
            stopping: CancellationToken::new(),
        }
    }

    /// Ends the streams that callers hold open when `stopping` is cancelled.
    #[must_use]
    pub(crate) fn until(self, stopping: CancellationToken) -> Self {
        Self { stopping, ..self }
    }

    async fn confined<T: Send + 'static>(&self, method: &str, request: Request<T>) -> Result<(Caller, T), Status> {
        let (caller, mut message) = opened(request)?;
        self.services
            .answer(self.services.confine(&caller, method, &mut message).await)?;
        Ok((caller, message))
    }
}

/// The caller and the message. Nobody has a token before a sign-in, so the cluster acts, without any role.
fn sent<T>(method: &str, request: Request<T>) -> Result<(Caller, T), Status> {
    if !["begin_sign_in", "finish_sign_in", "redeem_sign_in_link"].contains(&method) {
        return opened(request);
    }
    let nobody = Caller {
        actor: Actor::Cluster,
        name: String::new(),
        role: String::new(),
        visit: None,
        scope: Default::default(),
    };
    Ok((nobody, request.into_inner()))
}

/// Dispatches each call to the `Services` method of the same name. Streaming calls need more context, and are written out.
macro_rules! calls {
    ($($name:ident($request:ident) -> $answer:ident, key [$($key:ident)?], only $only:tt, slow $slow:literal, path $path:literal;)*) => {
        #[tonic::async_trait]
        impl Admin for AdminService {
            $(async fn $name(&self, request: Request<v1::$request>) -> Result<Response<v1::$answer>, Status> {
                let (caller, mut message) = sent(stringify!($name), request)?;
                let answer = async {
                    $(message.$key = self.services.bound_key(&caller, stringify!($name), &message.$key, &message.encode_to_vec()).await?;)?
                    self.services.confine(&caller, stringify!($name), &mut message).await?;
                    let response = self.services.$name(&caller, message).await?;
                    self.services.redacted(&caller, response).await
                };
                self.services.answer(answer.await)
            })*

            type WatchJobStream = MessageStream<v1::Job>;
            async fn watch_job(&self, request: Request<v1::WatchJobRequest>) -> Result<Response<MessageStream<v1::Job>>, Status> {
                let (caller, message) = self.confined("watch_job", request).await?;
                self.services.answer(watch::watch_job(&self.services, &self.watches, &caller, message.id).await)
            }

            type LendKeyStream = MessageStream<v1::KeyLent>;
            async fn lend_key(&self, request: Request<v1::LendKeyRequest>) -> Result<Response<MessageStream<v1::KeyLent>>, Status> {
                let (_, message) = self.confined("lend_key", request).await?;
                self.services.answer(lending::lend_key(&self.services, message, self.stopping.clone()).await)
            }

            type BackupClusterStream = MessageStream<v1::BackupPiece>;
            async fn backup_cluster(
                &self,
                request: Request<v1::BackupClusterRequest>,
            ) -> Result<Response<MessageStream<v1::BackupPiece>>, Status> {
                let (caller, _) = self.confined("backup_cluster", request).await?;
                self.services.answer(backup::backup_cluster(&self.services, &self.backups, &caller).await)
            }
        }
    };
}

tresor_proto::admin_calls!(calls);

impl Services {
    pub(crate) async fn who_am_i(&self, caller: &Caller, _: v1::WhoAmIRequest) -> Answer<v1::WhoAmIResponse> {
        self.look(|state| {
            let expires = match (&caller.actor, caller.visit) {
                (_, Some(visit)) => state.visits().get(&visit).map(|visit| visit.expires),
                (Actor::Token(id), None) => state.tokens().get(id).and_then(|token| token.expires),
                _ => None,
            };
            let cluster = state.cluster();
            Ok(v1::WhoAmIResponse {
                name: caller.name.clone(),
                role: caller.role.clone(),
                cluster: cluster.map(|cluster| hex(&cluster.id)).unwrap_or_default(),
                cluster_name: cluster.map(|cluster| cluster.name.clone()).unwrap_or_default(),
                expires: time_text(expires),
                coordinators: convert::coordinators(state),
                zone: state.default_zone(None, &self.zone).to_owned(),
                denied: permissions::denied(&caller.role, caller.scope.is_limited()),
                scope: Some(tresor_coordinator_view::scope::message(
                    state,
                    &caller.role,
                    &caller.scope,
                )),
            })
        })
        .await
    }
}
