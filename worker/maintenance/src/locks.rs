//! Runs a lease's work on the versions and locks of a store. [`tresor_storage::locks`] has the rules.

use std::path::Path;
use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::Result;
use tresor_storage::backend::Versions;
use tresor_storage::batches::Divider;
use tresor_storage::bounds::PACK_TARGET;
use tresor_storage::ids::{ClusterId, ListId};
use tresor_storage::locks::divided::DividedRound;
use tresor_storage::locks::{AsOf, Needs, Prover, Round, probe};
use tresor_storage::sweep::{List, read_list};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};
use tresor_vocabulary::values::LockTask;
use tresor_worker_lease::port::{LeaseVault, LoggedPoint};
use tresor_worker_pipeline::control::manifests;
use tresor_worker_pipeline::damage::is_in;

/// A round handles this many packs in the time of one copy. So it is divided only from 2048 packs on.
const LOCKS_PER_COPY: usize = 16;

/// `keys` names the newest key revision.
pub async fn needs(
    lease: &LeaseVault,
    work: &v1::LocksWork,
    vault: Arc<Vault>,
    keys: String,
    points: &[LoggedPoint],
) -> Result<Needs> {
    let list = match &work.list {
        Some(name) => Some(
            read_list(
                &vault,
                ListId {
                    cluster: ClusterId(name.cluster),
                    begin: name.begin,
                    session: SessionId(name.session),
                },
            )
            .await?,
        ),
        None => None,
    };
    let damage = Arc::clone(&lease.damage);
    Ok(Needs {
        vault,
        writers: list.as_ref().map(List::kept_writers).unwrap_or_default(),
        list,
        is_behind: work.behind,
        points: points
            .iter()
            .map(|logged| (logged.point, logged.given_up.is_none()))
            .collect(),
        keys,
        claim: lease.claim.map(|claim| claim.object_name()).unwrap_or_default(),
        is_damaged: Box::new(move |pack| is_in(&damage, pack)),
    })
}

/// As [`needs`], but reads the pack list from its versions in `store` if an intruder has deleted or overwritten it.
pub async fn needs_in(
    store: Arc<dyn Versions>,
    lease: &LeaseVault,
    work: &v1::LocksWork,
    (vault, keys): (Arc<Vault>, String),
    points: &[LoggedPoint],
) -> Result<Needs> {
    match needs(lease, work, Arc::clone(&vault), keys.clone(), points).await {
        Err(error) if error.is_lost() => {
            let survivors = vault.in_store(Arc::new(AsOf::new(store, StoreTime::MAX)));
            needs(lease, work, Arc::new(survivors), keys, points).await
        }
        read => read,
    }
}

/// Probes, extends, purges or repairs, and surveys the store in any case.
pub async fn maintain(round: &Round, work: &v1::LocksWork) -> Result<v1::LocksReport> {
    maintain_divided(round, work, None).await
}

/// The round with its helpers, if it is large and has some.
async fn divided<'a>(round: &'a Round, work: &v1::LocksWork, divider: Option<&'a Divider>) -> Option<DividedRound<'a>> {
    let list = round.needs.as_ref().and_then(|needs| needs.list.as_ref());
    let packs = list
        .map_or(0, |list| list.good().count() + list.struck().count())
        .max((work.bytes_stored / PACK_TARGET as u64) as usize);
    let divider = divider?;
    (divider.workers_for(packs / LOCKS_PER_COPY).await > 1).then_some(DividedRound { round, divider, packs })
}

/// As [`maintain`]. Other workers may help with the packs.
#[doc(hidden)]
pub async fn maintain_divided(
    round: &Round,
    work: &v1::LocksWork,
    divider: Option<Divider>,
) -> Result<v1::LocksReport> {
    if work.task() == Some(LockTask::Probe) {
        probe(
            &*round.store,
            LockPolicy {
                period: work.until,
                is_governance: work.governance,
            },
        )
        .await?;
    }
    let repaired = if work.task() == Some(LockTask::Repair) {
        round.repair().await?
    } else {
        0
    };
    let divided = divided(round, work, divider.as_ref()).await;
    let survey = match &divided {
        Some(divided) => Box::pin(divided.survey()).await?,
        None => round.survey().await?,
    };
    if survey.foreign > 0 {
        tracing::warn!(
            count = survey.foreign,
            first = survey.first_foreign,
            "somebody else has deleted or overwritten needed objects"
        );
    }
    let totals = match &divided {
        _ if work.task() != Some(LockTask::Round) => Default::default(),
        Some(divided) => Box::pin(divided.run(&survey, work.shares as u8)).await?,
        None => round.run(&survey, work.shares as u8).await?,
    };
    Ok(v1::LocksReport {
        objects: survey.objects,
        bytes: survey.bytes,
        until: totals.until.map_or(0, |until| until.as_second()),
        extended: totals.extended,
        bytes_purged: totals.bytes_purged,
        bytes_retained: survey.bytes_deleted.saturating_sub(totals.bytes_purged),
        foreign: survey.foreign,
        first_foreign: survey.first_foreign,
        repaired,
        header_until: survey.header.map_or(0, |lock| lock.until.as_second()),
        keyed: round.needs.is_some(),
        now: round.began.as_second(),
        ..Default::default()
    })
}

/// The earliest lock of each point, in that order. A point that the store cannot restore has none.
pub async fn prove(
    prover: &mut Prover,
    here: &Vault,
    points: Vec<(ItemId, PointId)>,
    spill: &Path,
) -> Result<Vec<v1::PointLock>> {
    let mut locks = Vec::new();
    for (item, point) in points {
        let mut lock = v1::PointLock {
            point: point.to_string(),
            ..Default::default()
        };
        let walk = async {
            let (manifest, _) = manifests::read(here, &names::point(item, point)).await?;
            (lock.item_name, lock.time) = (manifest.item_name.clone(), manifest.time.clone());
            prover.earliest(here, &manifest, spill).await
        };
        (lock.until, lock.object) = match Box::pin(walk).await {
            Ok((until, object)) => (until.map_or(0, |until| until.as_second()), object),
            Err(error) if error.is_lost() => (0, chain(&error)),
            Err(error) => return Err(error),
        };
        locks.push(lock);
    }
    locks.sort_by_key(|lock| lock.until);
    Ok(locks)
}
