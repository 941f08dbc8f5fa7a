//! What a worker is told with a lease: what its job needs, and no more.

use tresor_proto::damage::Damage;
use tresor_proto::v1;
use tresor_proto::v1::lease::Work as WorkMessage;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId};

use super::stores;
use crate::state::State;
use crate::state::command::{MachineAt, RestoreTarget, StoreTask, SweepKind, SweepPart, Together, VaultOrigin, Work};
use crate::state::machines::Machine;
use crate::state::rows::{Job, Point, Session, Vault, VaultState};
use crate::state::sweeps::ListRow;
use crate::view::machine::target_message;

/// Why a lease that was just given cannot be told.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// The attempt does not run any more.
    #[error("the lease has ended")]
    Ended,
    /// What it is about is not there, which the log excludes.
    #[error("{0} of the lease is not there")]
    Missing(&'static str),
}

/// The lease of a running attempt, still without the vault's key.
///
/// # Errors
/// If the attempt has ended.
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
    let work = match &job.spec.work {
        Work::Backup { item, keep_until } => {
            let mut work = backup(state, session, *item, 0)?;
            work.keep_until = keep_until.map(|until| until.to_string()).unwrap_or_default();
            match work.machine {
                Some(_) => WorkMessage::Machines(work),
                None => WorkMessage::Backup(work),
            }
        }
        Work::Together { items, moment, .. } => {
            let works = items.iter().map(|item| backup(state, session, *item, *moment));
            let mut works = works.collect::<Result<Vec<_>, _>>()?.into_iter();
            let first = works.next().ok_or(LeaseError::Missing("every machine"))?;
            WorkMessage::Machines(v1::BackupWork {
                together: works.collect(),
                ..first
            })
        }
        Work::Restore { point, target, .. } => WorkMessage::Restore(restore(state, *point, target)?),
        Work::RestoreMachine {
            point, target, machine, ..
        } => WorkMessage::RestoreMachine(v1::RestoreWork {
            machine: Some(target_message(machine)),
            ..restore(state, *point, target)?
        }),
        Work::StartMachine {
            point, target, machine, ..
        } => WorkMessage::StartMachine(v1::RestoreWork {
            machine: Some(target_message(machine)),
            ..restore(state, *point, target)?
        }),
        Work::Serve {
            point, disks, listen, ..
        } => {
            let row = pinned(state, *point)?;
            WorkMessage::Serve(v1::ServeWork {
                point: point.0.to_vec().into(),
                item: row.item.0.to_vec().into(),
                manifest: row.manifest.to_vec().into(),
                disks: disks.clone(),
                listen: listen.clone(),
            })
        }
        Work::Files { point, .. } => {
            let row = pinned(state, *point)?;
            WorkMessage::Files(v1::FilesWork {
                point: point.0.to_vec().into(),
                item: row.item.0.to_vec().into(),
                manifest: row.manifest.to_vec().into(),
                // Who tells it knows.
                secret: bytes::Bytes::new(),
            })
        }
        Work::Verify { point, level } => {
            let row = match point {
                Some(id) => Some(pinned(state, *id)?),
                None => None,
            };
            WorkMessage::Verify(v1::VerifyWork {
                point: point.map(|point| point.0.to_vec()).unwrap_or_default().into(),
                level: level.clone(),
                item: row.map(|row| row.item.0.to_vec()).unwrap_or_default().into(),
                manifest: row.map(|row| row.manifest.to_vec()).unwrap_or_default().into(),
            })
        }
        // Who tells it knows the rest.
        Work::Claim => WorkMessage::Claim(v1::ClaimWork {
            make: makes(vault),
            ..Default::default()
        }),
        Work::Delete => WorkMessage::Delete(v1::DeleteWork {
            is_empty: matches!(vault.state, VaultState::Deleting { is_empty: true, .. }),
        }),
        // Who tells it has the revision.
        Work::Keys { revision, .. } => WorkMessage::Keys(v1::KeysWork {
            name: revision.clone(),
            revision: bytes::Bytes::new(),
        }),
        Work::Sweep { begin, part } => WorkMessage::Sweep(sweep(state, job.spec.vault, *begin, *part)?),
        Work::Store { store, task } => WorkMessage::Store(store_work(state, job.spec.vault, *store, *task)?),
        // A number that the log used up for this attempt, and greater than that of every catalogue before.
        Work::Catalogue => WorkMessage::Catalogue(v1::CatalogueWork {
            index: attempt.session.0,
        }),
    };
    let parents = match job.spec.work.items() {
        [] => None,
        _ => Some(session.pins.as_slice()),
    };
    let told = vault_message(state, job.spec.vault, vault);
    let list = match job.spec.work {
        // ◆ It says which packs are missing for a reason, and which manifests are points. A list that may never count says nothing of that.
        Work::Store { .. } => {
            let counting = state.sweeps().get(&job.spec.vault).and_then(|row| row.list.as_ref());
            counting.map(list_name)
        }
        _ => told.list,
    };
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
            stores: stores::of_lease(state, job.spec.vault, parents),
            list,
            ..told
        }),
        findings: vault.findings,
        // Who tells it knows.
        traceparent: String::new(),
        limit: None,
        work: Some(work),
    })
}

/// On what nobody may rely. A backup does not rely on packs either that are in none of the stores to which it writes, and stores their data again.
fn damage(state: &State, job: &Job) -> Damage {
    let vault = job.spec.vault;
    let known = state.known_damage(vault);
    match state.stores().get(&vault) {
        Some(row) if !job.spec.work.items().is_empty() => known.with(&state.only_elsewhere(vault, &row.writing())),
        _ => known,
    }
}

/// What a worker has to know of a vault to read there, still without its key.
pub fn vault_message(state: &State, id: VaultId, vault: &Vault) -> v1::LeaseVault {
    let (claim, cluster, header) = match vault.state {
        VaultState::Ready(claim) | VaultState::Deleting { claim, .. } => {
            (claim.n, claim.cluster, claim.header.to_vec())
        }
        VaultState::Claiming | VaultState::Removing => (0, 0, Vec::new()),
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
    }
}

/// What a worker is told of a vault's lists of packs.
#[derive(Debug, Default)]
pub(super) struct Lists {
    pub(super) newest: Option<v1::ListName>,
    /// Begin of the newest cycle that has ended after its list counted.
    pub(super) known: u64,
    /// Begins of those that ended since, and whose lists never counted.
    pub(super) uncounted: Vec<u64>,
    /// Begin of the one that runs.
    pub(super) cycle: u64,
}

pub(super) fn lists(state: &State, vault: VaultId) -> Lists {
    let row = state.sweeps().get(&vault);
    row.map_or_else(Lists::default, |row| Lists {
        newest: row.newest_list().map(list_name),
        known: row.known,
        uncounted: row.uncounted.clone(),
        cycle: row.cycle.as_ref().map_or(0, |cycle| cycle.begin),
    })
}

/// A list of packs, as messages name it.
pub fn list_name(list: &ListRow) -> v1::ListName {
    v1::ListName {
        cluster: list.name.cluster,
        begin: list.name.begin,
        session: list.name.session.0,
        number: list.number,
        counted: list.counted,
    }
}

fn store_work(state: &State, vault: VaultId, number: u16, task: StoreTask) -> Result<v1::StoreWork, LeaseError> {
    let row = state.stores().get(&vault).and_then(|row| row.stores.get(&number));
    let row = row.ok_or(LeaseError::Missing("the store"))?;
    let (task, level) = match task {
        StoreTask::Copy => ("copy", ""),
        StoreTask::Verify(level) => ("verify", level.word()),
        StoreTask::Test => ("test", ""),
        StoreTask::Empty => ("empty", ""),
        StoreTask::Check => ("check", ""),
    };
    Ok(v1::StoreWork {
        store: number.into(),
        task: task.to_owned(),
        level: level.to_owned(),
        done: row.done,
        whole: row.level,
        passed: row.passed,
        swept: row.swept,
        keeps: state.keeps_all(vault),
    })
}

fn sweep(state: &State, vault: VaultId, begin: u64, part: SweepPart) -> Result<v1::SweepWork, LeaseError> {
    let cycle = state.sweeps().get(&vault).and_then(|row| row.cycle.as_ref());
    let cycle = cycle.filter(|cycle| cycle.begin == begin).ok_or(LeaseError::Ended)?;
    let spec = &cycle.spec;
    let made = |begin: u64| {
        move |(part, session): &(SweepPart, SessionId)| v1::PaperOf {
            part: part.word().to_owned(),
            number: part.number(),
            begin,
            session: session.0,
        }
    };
    let earlier = cycle
        .marks
        .iter()
        .flat_map(|marks| marks.parts.iter().map(made(marks.begin)));
    Ok(v1::SweepWork {
        begin,
        part: part.word().to_owned(),
        number: part.number(),
        parts: match part {
            SweepPart::Mark { .. } => spec.marks,
            SweepPart::Move { .. } => spec.moves,
            _ => 1,
        },
        open: cycle.open.iter().map(|session| session.0).collect(),
        papers: earlier.chain(cycle.done.iter().map(made(begin))).collect(),
        ripe: spec.ripe,
        young: spec.young,
        moves_max: spec.moves_max,
        dry: spec.kind == SweepKind::Dry,
        urgent: spec.is_urgent,
        returned: state.keeps_all(vault),
    })
}

/// What is told of an item that is backed up. `moment`: that of its group; 0: it has none.
fn backup(state: &State, session: &Session, id: ItemId, moment: u64) -> Result<v1::BackupWork, LeaseError> {
    let item = state.items().get(&id).ok_or(LeaseError::Missing("the item"))?;
    // The session pins the parent of each item: no other point may be inherited from, whatever is the newest by now.
    let mut parent = None;
    for pin in &session.pins {
        let point = state
            .points()
            .get(pin)
            .ok_or(LeaseError::Missing("the pinned parent"))?;
        if point.item == id {
            parent = Some((pin, point));
        }
    }
    let point = parent.map(|(_, point)| point);
    let together = item.spec.policy.and_then(|policy| state.together().get(&policy));
    let together = together.filter(|_| moment != 0).copied();
    Ok(v1::BackupWork {
        item: id.0.to_vec().into(),
        item_name: item.spec.name.clone(),
        disks: item.spec.disks.iter().map(disk).collect(),
        parent: parent.map(|(id, _)| id.0.to_vec()).unwrap_or_default().into(),
        parent_manifest: point.map(|point| point.manifest.to_vec()).unwrap_or_default().into(),
        parent_harmed: point.is_some_and(|point| point.harmed),
        keep_until: String::new(),
        allow_live: item.spec.allow_live,
        allow_backing: item.spec.allow_backing,
        helpers: Vec::new(),
        machine: state.machines().get(&id).map(|row| machine(row, together, moment)),
        together: Vec::new(),
    })
}

fn machine(row: &Machine, together: Option<Together>, moment: u64) -> v1::MachineWork {
    let spec = &row.spec;
    let hook = spec.hook.as_ref();
    let (uuid, qmp) = match &spec.at {
        MachineAt::Libvirt(machine) => (machine.0.to_vec(), String::new()),
        MachineAt::Qmp(socket) => (Vec::new(), socket.clone()),
    };
    let read_all = match row.distrusted {
        Some(_) => "distrusted",
        None if row.is_check_due() => "due",
        None => "",
    };
    v1::MachineWork {
        uuid: uuid.into(),
        freeze: together
            .map_or(spec.hold, |together| together.hold(spec.hold))
            .word()
            .to_owned(),
        mounts: spec.mounts.clone(),
        hook: hook.map(|hook| hook.name.clone()).unwrap_or_default(),
        hook_may_fail: hook.is_some_and(|hook| hook.may_fail),
        hook_limit_ms: hook.map_or(0, |hook| hook.limit_ms),
        read_all: read_all.to_owned(),
        moment,
        qmp,
    }
}

fn pinned(state: &State, id: PointId) -> Result<&Point, LeaseError> {
    state.points().get(&id).ok_or(LeaseError::Missing("the pinned point"))
}

/// A restore of a point, as a worker is told it.
pub(in crate::rpc) fn restore(
    state: &State,
    id: PointId,
    target: &RestoreTarget,
) -> Result<v1::RestoreWork, LeaseError> {
    let point = pinned(state, id)?;
    Ok(v1::RestoreWork {
        point: id.0.to_vec().into(),
        item: point.item.0.to_vec().into(),
        manifest: point.manifest.to_vec().into(),
        disk: target.disk.clone(),
        path: target.path.clone(),
        format: target.format.clone(),
        overwrite: target.overwrite,
        in_place: target.in_place,
        machine: None,
    })
}

/// Whether a claim makes a vault. One that was claimed before is there, whoever made it: then it is taken over, above all claims.
pub(super) fn makes(vault: &Vault) -> bool {
    vault.spec.origin == VaultOrigin::Make && !matches!(vault.state, VaultState::Ready(_))
}

fn disk(disk: &crate::state::command::DiskSpec) -> v1::Disk {
    v1::Disk {
        name: disk.name.clone(),
        path: disk.path.clone(),
        format: disk.format.clone(),
    }
}
