//! Builds the lease message, which gives a worker only what its job needs.

use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Work;
use tresor_coordinator_state::rows::{Job, Vault, VaultState};

use tresor_coordinator_state::sweeps::ListRow;
use tresor_coordinator_state::work::Grant;
use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, JobId, VaultId};

use super::stores;
pub use tresor_coordinator_state::work::LeaseError;

/// The lease of a running attempt, without the vault's key. Fails if the attempt has ended.
pub fn message(state: &State, job_id: JobId, epoch: Epoch, lease_ms: u64) -> Result<v1::Lease, LeaseError> {
    let job = state.jobs().get(&job_id).ok_or(LeaseError::Ended)?;
    let attempt = job
        .running()
        .filter(|attempt| attempt.epoch == epoch)
        .ok_or(LeaseError::Ended)?;
    let session = state
        .sessions()
        .get(&attempt.session)
        .ok_or(LeaseError::Missing("the session"))?;
    let vault = state
        .vaults()
        .get(&job.spec.vault)
        .ok_or(LeaseError::Missing("the vault"))?;
    let work = job.spec.work.kind().lease(&Grant {
        state,
        vault_id: job.spec.vault,
        vault,
        session_id: attempt.session,
        session,
    })?;
    let parents = match job.spec.work.items() {
        [] if job.spec.work.site().is_none() && job.spec.work.rollback().is_none() || !job.spec.work.writes_packs() => {
            None
        }
        _ => Some(state.parents_in(attempt.session, &job.spec.work)),
    };
    let told = vault_message(state, job.spec.vault, vault);
    let list = match job.spec.work {
        // ◆ The pack list says which packs were deleted on purpose, and which manifests are points. A list that may never be valid cannot.
        Work::Store(_) => {
            let counting = state.sweeps().get(&job.spec.vault).and_then(|row| row.list.as_ref());
            counting.map(list_name)
        }
        _ => told.list,
    };
    let source = job.spec.work.backup_copy().map(|copy| {
        let row = state
            .vaults()
            .get(&copy.source_vault)
            .ok_or(LeaseError::Missing("the source vault"))?;
        Ok(vault_message(state, copy.source_vault, row))
    });
    Ok(v1::Lease {
        id: Some(v1::LeaseId {
            job: job_id.0,
            epoch: epoch.0,
        }),
        session: attempt.session.0,
        start_epoch: session.start_epoch,
        attempt: job.attempts_made,
        lease_ms: u32::try_from(lease_ms).expect("half a minute"),
        vault: Some(v1::LeaseVault {
            damage: damage(state, job).to_bytes().into(),
            stores: stores::of_lease(state, job.spec.vault, parents.as_deref()),
            list,
            integrity: super::integrity::of_lease(state, job, attempt.started),
            ..told
        }),
        source: source.transpose()?,
        findings: vault.findings,
        // The caller fills in these two fields.
        traceparent: String::new(),
        limit: None,
        work: Some(work),
    })
}

/// The data that the job must not rely on. For a backup this includes packs that none of its target stores has, so it uploads their data again.
fn damage(state: &State, job: &Job) -> Damage {
    let vault = job.spec.vault;

    match state.stores().get(&vault) {
        Some(row) if job.spec.work.writes_packs() && !matches!(job.spec.work, Work::Sweep(_)) => {
            let elsewhere = state.only_elsewhere(vault, &row.writing());
            state.health(vault).unreliable_in(&row.writing()).with(&elsewhere)
        }
        _ => state.known_damage(vault),
    }
}

/// The vault details that a worker needs for reading, without the key.
pub fn vault_message(state: &State, id: VaultId, vault: &Vault) -> v1::LeaseVault {
    let (claim, cluster, header) = match vault.state {
        VaultState::Ready(claim) | VaultState::Deleting { claim, .. } => {
            (claim.n, claim.cluster, claim.header.to_vec())
        }
        VaultState::Claiming | VaultState::Removing | VaultState::Standby => (0, 0, Vec::new()),
    };
    let lists = lists(state, id);
    v1::LeaseVault {
        id: id.0.to_vec().into(),
        name: vault.spec.name.clone(),
        url: vault.spec.url.clone(),
        region: vault.spec.region.clone(),
        profile: vault.spec.profile.clone(),
        key: bytes::Bytes::new(),
        claim,
        cluster,
        header: header.into(),
        damage: state.known_damage(id).to_bytes().into(),
        evicted: state.evicted(id).to_bytes().into(),
        list: lists.newest,
        lists_known: lists.known,
        cycle: lists.cycle,
        lists_uncounted: lists.uncounted,
        stores: stores::of_lease(state, id, None),
        storage_classes: state.storage_class_names(id),
        locks: state
            .locks_of(id)
            .filter_map(|(_, url, row)| {
                Some((
                    url.to_owned(),
                    v1::LockPolicy {
                        period_seconds: row.policy?.period,
                        governance: row.policy?.is_governance,
                    },
                ))
            })
            .collect(),
        ..Default::default()
    }
}

/// The status of a vault's pack lists, as sent to workers. Garbage collection runs are identified by their `begin`.
#[derive(Debug, Default)]
pub(super) struct PackListStatus {
    pub(super) newest: Option<v1::ListName>,
    /// The newest run that ended after its list became valid.
    pub(super) known: u64,
    /// Runs that ended since then, and whose lists never became valid.
    pub(super) uncounted: Vec<u64>,
    /// The active run.
    pub(super) cycle: u64,
}

pub(super) fn lists(state: &State, vault: VaultId) -> PackListStatus {
    let row = state.sweeps().get(&vault);
    row.map_or_else(PackListStatus::default, |row| PackListStatus {
        newest: row.newest_list().map(list_name),
        known: row.known,
        uncounted: row.uncounted.clone(),
        cycle: row.cycle.as_ref().map_or(0, |cycle| cycle.begin),
    })
}

pub fn list_name(list: &ListRow) -> v1::ListName {
    v1::ListName {
        cluster: list.name.cluster,
        begin: list.name.begin,
        session: list.name.session.0,
        number: list.number,
        counted: list.counted,
    }
}
