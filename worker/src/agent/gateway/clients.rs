//! Caches the grant and the open vault of each lease for which a source worker calls.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tresor_proto::v1;
use tresor_storage::index::ChunkIndex;
use tresor_storage::vault::VaultReader;
use tresor_storage::vault::piece_server::PieceServer;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, WorkerId};
use tresor_worker_host::blocking::lock;

use super::Context;
use super::error::{GatewayError, Served};
use super::findings::Findings;
use super::grant::Grant;
use super::writes::Writer;
use crate::agent::port::{CallError, LeaseId};
use crate::agent::vaults::{JobVault, Meter};
use crate::agent::wire::id_of;

/// How long a grant is believed. So a lease that has ended can read and write that much longer.
const GRANT_KEPT: Duration = Duration::from_secs(10);
/// How long a read waits for a newer grant, before it goes by the old one.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// An idle client's vault is closed after this time, because it holds memory and a share of the store's limits.
const VAULT_KEPT: Duration = Duration::from_secs(30);
/// An idle client's grant is dropped after this time. Until then, a VM that runs on an export needs no coordinator.
const CLIENT_KEPT: Duration = Duration::from_secs(3600);

/// The job, the epoch and the look of a [`v1::GatewayAccess`].
type AccessKey = (u64, u64, u64);

#[derive(Default)]
pub(super) struct Clients(Mutex<HashMap<(WorkerId, AccessKey), Arc<Client>>>);

/// One lease or look of a source worker.
pub(super) struct Client {
    pub(super) context: Arc<Context>,
    pub(super) source: WorkerId,
    access: v1::GatewayAccess,
    /// With the time of the last question to the coordinators.
    grant: tokio::sync::Mutex<Option<(Instant, Arc<Grant>)>>,
    opened: tokio::sync::Mutex<Option<Arc<OpenVault>>>,
    /// Of the vault that was opened last, even if that failed.
    meter: Mutex<Arc<OnceLock<Meter>>>,
    last_call: Mutex<Instant>,
    pub(super) findings: Findings,
}

pub(super) struct OpenVault {
    /// The grant with which it was opened.
    pub(super) grant: Arc<Grant>,
    pub(super) vault: JobVault,
    pub(super) reader: Arc<VaultReader>,
    pub(super) pieces: PieceServer,
    pub(super) writer: OnceCell<Writer>,
}

/// How old a grant may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// For manifests and commits.
    Now,
    /// For packs and reads. If no coordinator answers, the last grant holds, as a lease's keys do on a trusted worker.
    Recent,
}

impl Clients {
    pub(super) fn of(
        &self,
        context: &Arc<Context>,
        source: WorkerId,
        access: Option<v1::GatewayAccess>,
    ) -> Arc<Client> {
        let access = access.unwrap_or_default();
        let lease = access.lease.unwrap_or_default();
        let mut clients = lock(&self.0);
        let client = clients
            .entry((source, (lease.job, lease.epoch, access.look)))
            .or_insert_with(|| {
                Arc::new(Client {
                    context: Arc::clone(context),
                    source,
                    access,
                    grant: tokio::sync::Mutex::default(),
                    opened: tokio::sync::Mutex::default(),
                    meter: Mutex::default(),
                    last_call: Mutex::new(Instant::now()),
                    findings: Findings::default(),
                })
            });
        *lock(&client.last_call) = Instant::now();
        Arc::clone(client)
    }

    /// Drops what idle clients hold. Returns each open vault with its client, also those that were closed just now.
    pub(super) fn close_idle(&self) -> Vec<(Arc<Client>, Arc<OpenVault>)> {
        let mut open = Vec::new();
        lock(&self.0).retain(|_, client| {
            let is_busy = Arc::strong_count(client) > 1;
            let (Ok(mut opened), Ok(grant)) = (client.opened.try_lock(), client.grant.try_lock()) else {
                return true;
            };
            let idle = lock(&client.last_call).elapsed();
            open.extend(opened.clone().map(|vault| (Arc::clone(client), vault)));
            let is_over = grant.as_ref().is_none_or(|(_, grant)| client.is_loan_over(grant));
            opened.take_if(|_| is_over || !is_busy && idle >= VAULT_KEPT);
            is_busy || !is_over && idle < CLIENT_KEPT
        });
        open
    }

    pub(super) fn clear(&self) {
        lock(&self.0).clear();
    }
}

impl Client {
    pub(super) fn lease(&self) -> Served<LeaseId> {
        id_of(self.access.lease).ok_or_else(|| GatewayError::denied("the call names no lease"))
    }

    fn is_loan_over(&self, grant: &Grant) -> bool {
        let left = self.context.vaults.loans.left(grant.vault.id, Instant::now());
        left.is_some_and(|left| left.is_zero())
    }

    pub(super) async fn grant(&self, freshness: Freshness) -> Served<Arc<Grant>> {
        let mut cached = self.grant.lock().await;
        let usable = |(_, grant): &(Instant, Arc<Grant>)| freshness == Freshness::Recent && !self.is_loan_over(grant);
        let last = cached.clone().filter(usable);
        let asking = self.context.coordinator.source_grant(v1::SourceGrantRequest {
            source: self.source.0,
            access: Some(self.access),
        });
        let asked = Instant::now();
        let answer = match last {
            None => asking.await,
            Some((since, grant)) if since.elapsed() < GRANT_KEPT => return Ok(grant),
            Some((_, grant)) => match timeout(RENEWAL_TIMEOUT, asking).await {
                Err(_) | Ok(Err(CallError::Unanswered(_))) => {
                    *cached = Some((Instant::now(), Arc::clone(&grant)));
                    return Ok(grant);
                }
                Ok(answer) => answer,
            },
        };
        let grant = answer.map_err(GatewayError::from).and_then(Grant::read).map(Arc::new);
        match &grant {
            Ok(grant) => {
                let loans = &self.context.vaults.loans;
                loans.extend(grant.vault.id, grant.vault.keys.loan, asked);
                *cached = Some((asked, Arc::clone(grant)));
            }
            Err(error) if error.kind == Kind::Retry => {}
            Err(_) => *cached = None,
        }
        grant
    }

    /// The grant, and its vault.
    pub(super) async fn open(&self, freshness: Freshness) -> Served<(Arc<Grant>, Arc<OpenVault>)> {
        let grant = self.grant(freshness).await?;
        let mut opened = self.opened.lock().await;
        if let Some(vault) = opened.as_ref().filter(|vault| grant.opens_as(&vault.grant)) {
            return Ok((grant, Arc::clone(vault)));
        }
        let (meter, vaults) = (Arc::new(OnceLock::new()), &self.context.vaults);
        *lock(&self.meter) = Arc::clone(&meter);
        // No job has id 0, so only the limits of the stores and of this worker apply. The source worker applies those of its job.
        let opening = vaults.open_with((JobId(0), grant.task), &grant.vault, Vec::new(), &meter);
        let vault = Box::pin(opening).await?;
        let reader = vault.reader(self.index_for_reading(&grant, &vault).await?);
        let vault = Arc::new(OpenVault {
            grant: Arc::clone(&grant),
            pieces: PieceServer::new(Arc::clone(&reader)),
            vault,
            reader,
            writer: OnceCell::new(),
        });
        *opened = Some(Arc::clone(&vault));
        Ok((grant, vault))
    }

    pub(super) async fn index_for_reading(
        &self,
        grant: &Grant,
        vault: &JobVault,
    ) -> Served<Option<Arc<dyn ChunkIndex>>> {
        let (Some(claim), slots) = (grant.vault.claim, self.context.slots()?) else {
            return Ok(None);
        };
        Ok(match slots.routed(vault.vault.id, claim.cluster).await {
            Ok(Some(routed)) => Some(Arc::new(routed)),
            Ok(None) => {
                let kept = Box::pin(self.context.vaults.index_if_kept(vault, claim)).await;
                kept.map(|index| index as _)
            }
            Err(_) => Some(Arc::new(slots.routed_later(vault.vault.id, claim.cluster))),
        })
    }

    /// The latest error after which a request to a store was repeated, unless it is older than `age`.
    pub(super) fn retried_error(&self, age: Duration) -> Option<String> {
        let (at, error) = lock(&self.meter).get()?.retried_error()?;
        (at.elapsed() <= age).then_some(error)
    }
}
