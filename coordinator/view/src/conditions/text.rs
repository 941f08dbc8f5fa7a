//! Explains a condition, and names its cure. Tenants read these texts, so they name no URL, no host and no other item.

use tresor_coordinator_state::State;
use tresor_coordinator_state::rows::Item;
use tresor_proto::v1;
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::shell;
use tresor_vocabulary::values::{ConditionKind, ConditionReason as Reason};

use super::Condition;
use crate::convert;
use crate::disk_coverage::{self, Finding};
use crate::fields::{span_text, time_text};

pub(crate) fn message(state: &State, item: &Item, condition: Condition) -> v1::Condition {
    v1::Condition {
        kind: condition.reason.kind().into(),
        state: condition.reason.state().into(),
        reason: condition.reason.into(),
        evidence_at: time_text(condition.evidence_at),
        why: why(
            &vault_of(state, item, condition),
            store_of(state, item, condition),
            condition,
        ),
        cure: cure(state, item, condition),
    }
}

/// The name of the vault that a condition is about.
fn vault_of(state: &State, item: &Item, condition: Condition) -> String {
    let policy = item
        .spec
        .policy
        .filter(|_| condition.reason.kind() == ConditionKind::BackupCopy);
    let rule = policy.and_then(|policy| state.copy_rule(policy));
    convert::vault_name(state, rule.map_or(item.spec.vault, |rule| rule.vault))
}

/// The store that a condition is about, by its part in the vault.
fn store_of(state: &State, item: &Item, condition: Condition) -> &'static str {
    match state.stores().get(&item.spec.vault).filter(|row| !row.is_alone()) {
        None => "the store",
        Some(row) if condition.store.is_none_or(|store| store == row.main) => "the main store",
        Some(_) => "a replica",
    }
}

fn why(vault: &str, store: &str, condition: Condition) -> String {
    let store = format!("{store} of vault {vault}");
    match condition.reason {
        Reason::PointCurrent => "the newest point is current".into(),
        Reason::NoPoint => "there is no point".into(),
        Reason::PointDamaged => "the newest point is damaged".into(),
        Reason::BackupFailed => "the last backup failed".into(),
        Reason::BackupLate => "a scheduled backup is late".into(),
        Reason::QuotaReached => format!("vault {vault} has reached its quota, so no backup can start"),
        Reason::PointSuspect => "ransomware may have encrypted the newest point".into(),
        Reason::SourceConfirmed => "the newest point has the item's disks".into(),
        Reason::SourceChanged => "the item got other disks or another VM after its newest point".into(),
        Reason::SourceIncomplete => "the VM has a writable disk that its newest point lacks".into(),
        Reason::SourceUnconfirmed => {
            "a source worker has reported the VM as its own, and nobody has confirmed that".into()
        }
        Reason::SourceUnchecked => "the manager of the VM has not confirmed that the newest point has all disks".into(),
        Reason::SourceDisputed => "two hosts may have the VM's current disks".into(),
        Reason::StoreHasPoint => format!("{store} has the newest point"),
        Reason::StoreLost => format!("{store} no longer has the vault"),
        Reason::StoreTakenOver => format!("another cluster has taken {store} over"),
        Reason::StoreExpires => format!("an expiry rule of {store} deletes objects that points need"),
        Reason::StoreUnreachable => format!("{store} does not answer"),
        Reason::StoreSuspected => format!("{store} may have lost data"),
        Reason::StoreUnconfirmed => format!("no store of vault {vault} is confirmed to have the newest point"),
        Reason::VerifyOverdue => format!("the daily verify of {store} is overdue"),
        Reason::KeyAvailable => format!("a key of vault {vault} is available"),
        Reason::KeyUsed => format!("the passphrase of vault {vault} counts by its last use"),
        Reason::KeyLocked => format!("no key manager gives the key of vault {vault}"),
        Reason::KeyRejected => format!("the cluster's key does not open vault {vault}"),
        Reason::ReplicasInSync => "every store has the newest point".into(),
        Reason::ReplicationRunning => format!("replication is bringing the newest point to {store}"),
        Reason::ReplicaBehind => format!("replication has not brought the newest point to {store}"),
        Reason::ReplicaFaulty => format!("{store} is lost, unreachable or unverified"),
        Reason::ReplicaResyncing => format!("{store} is not in sync yet"),
        Reason::LocksCurrent => "the locks last for their whole period".into(),
        Reason::LocksUnconfirmed => format!("no whole round has confirmed the locks in {store}"),
        Reason::LocksBehind => format!("the locks in {store} have fallen behind"),
        Reason::LockProofFailed => format!("a proof found objects without their lock in {store}"),
        Reason::ObjectsTampered => format!("somebody else has deleted or overwritten objects in {store}"),
        Reason::LocksMissing => format!("vault {vault} had a locked store, and has none now"),
        Reason::DrillPassed => "a drill has passed in time".into(),
        Reason::DrillFailed => "the last drill failed".into(),
        Reason::DrillOverdue => "a drill is overdue".into(),
        Reason::NoDrill => "no drill has passed yet".into(),
        Reason::CopiesCurrent => format!("vault {vault} has every backup copy that is due"),
        Reason::CopyPending => format!("a backup copy into vault {vault} is due"),
        Reason::NoCopy => format!("vault {vault} has no backup copy yet"),
        Reason::CopyLate => format!("a backup copy into vault {vault} is more than a day late"),
        Reason::CopyDamaged => format!("the newest backup copy in vault {vault} is damaged"),
        Reason::CopyAtRisk => {
            format!("vault {vault} has the backup copies, and a problem with its stores, key or locks")
        }
        Reason::CopyTargetMissing => "the policy names no other vault of this cluster for the backup copies".into(),
        Reason::PlanLacksDisk => "the recovery plan has not accepted an excluded disk of the VM".into(),
        Reason::PlanReady => "the standby site has a point within the RPO goal".into(),
        Reason::PlanSeeding => "the standby site has no point yet".into(),
        Reason::PlanRpoMissed => "the standby site's point is older than the RPO goal".into(),
        Reason::PlanNotReady => {
            "the recovery plan has a halted run, a failed drill, a faulty host or a silent standby".into()
        }
    }
}

/// An item as a command names it.
pub(crate) fn name_in_command(state: &State, item: &Item) -> String {
    let name = shell::word(&item.spec.name);
    let mut namesakes = state
        .items_named(&item.spec.name)
        .filter(|id| state.source_of(*id).is_none());
    match namesakes.nth(1) {
        Some(_) => format!("{name} --vault {}", convert::vault_name(state, item.spec.vault)),
        None => name.to_string(),
    }
}

/// The cure for the disks that an item's newest point lacks.
fn cure_lacking_disks(state: &State, item: &Item) -> String {
    let is_this = |id: &ItemId| state.items().get(id) == Some(item);
    let id = state.items_named(&item.spec.name).find(is_this);
    let findings = id.map(|id| disk_coverage::findings(state, id)).unwrap_or_default();
    let unreadable = Vec::from_iter(findings.into_iter().filter_map(|finding| match finding {
        Finding::Lacking(disk) if disk.is_unreadable => Some(disk),
        _ => None,
    }));
    if let Some(disk) = unreadable.iter().find(|disk| disk.is_undefined) {
        return format!(
            "The host does not define {}. Let the manager start the VM anew, then run: tresor backup --item {}",
            disk.label(),
            name_in_command(state, item)
        );
    }
    match id.filter(|_| !unreadable.is_empty()) {
        Some(id) => format!(
            "Protect {} as an item, or run: {}",
            Vec::from_iter(unreadable.iter().map(|disk| disk.label())).join(", "),
            disk_coverage::exclude_command(state, id, &unreadable)
        ),
        None => format!("Run: tresor backup --item {}", name_in_command(state, item)),
    }
}

fn cure(state: &State, item: &Item, condition: Condition) -> String {
    let id = item.spec.vault;
    let vault = convert::vault_name(state, id);
    let name = name_in_command(state, item);
    let store = condition
        .store
        .or_else(|| Some(state.stores().get(&id)?.main))
        .unwrap_or_default();
    let lock = || {
        let own = state
            .store_url(id, store)
            .ok()
            .and_then(|url| state.pending_lock(id, url));
        let policy = state.store_locks(id, store).and_then(|row| row.policy).or(own);
        let policy = policy.or_else(|| Some(state.pending_locks(id).next()?.1));
        let mode = if policy.is_some_and(|policy| policy.is_governance) {
            " --lock-mode governance"
        } else {
            ""
        };
        let period = span_text(policy.map_or(0, |policy| policy.period) * 1000);
        format!(
            "tresor vault store set {vault} {store} --lock {}{mode}",
            shell::word(&period)
        )
    };
    match condition.reason {
        Reason::PointCurrent
        | Reason::SourceConfirmed
        | Reason::StoreHasPoint
        | Reason::KeyAvailable
        | Reason::KeyUsed
        | Reason::ReplicasInSync
        | Reason::ReplicationRunning
        | Reason::LocksCurrent
        | Reason::DrillPassed
        | Reason::CopiesCurrent
        | Reason::CopyPending
        | Reason::PlanReady => String::new(),
        Reason::NoCopy | Reason::CopyLate => format!(
            "See why the copies wait: tresor job list --vault {}",
            vault_of(state, item, condition)
        ),
        Reason::CopyDamaged => format!(
            "Run: tresor point copy {name} --to {}",
            vault_of(state, item, condition)
        ),
        Reason::CopyTargetMissing => {
            let policy = item
                .spec
                .policy
                .and_then(|id| state.policies().get(&id))
                .map_or("", |row| &row.spec.name);
            format!("Choose another vault: tresor policy edit {policy} --copy-to VAULT")
        }
        Reason::CopyAtRisk => format!("Run: tresor vault show {}", vault_of(state, item, condition)),
        Reason::NoPoint | Reason::PointDamaged | Reason::BackupLate | Reason::SourceChanged => {
            format!("Run: tresor backup --item {name}")
        }
        Reason::SourceUnchecked => format!("Once the manager answers, run: tresor backup --item {name}"),
        Reason::SourceIncomplete => cure_lacking_disks(state, item),
        Reason::BackupFailed => format!("Solve the error, then run: tresor backup --item {name}"),
        Reason::QuotaReached => format!("Keep fewer points, or ask an admin to run: tresor vault quota {vault} 10TiB"),
        Reason::PointSuspect => format!("Check the guest. If the change is yours, run: tresor item accept {name}"),
        Reason::SourceDisputed | Reason::SourceUnconfirmed => {
            format!("Name the right host: tresor item locate {name} --worker NAME")
        }
        Reason::StoreLost | Reason::StoreUnreachable | Reason::ReplicaFaulty => {
            format!("Repair or replace the store. For the error, run: tresor vault show {vault}")
        }
        Reason::StoreTakenOver => {
            format!("Back up through the vault's new owner. For its name, run: tresor vault show {vault}")
        }
        Reason::StoreExpires => {
            format!("Remove the rule from the bucket, then run: tresor vault verify {vault} --level names")
        }
        Reason::StoreSuspected => {
            format!("A verify follows by itself, or run: tresor vault verify {vault} --level all")
        }
        Reason::VerifyOverdue => {
            format!("Give a worker access to the store, then run: tresor vault verify {vault} --level names")
        }
        Reason::StoreUnconfirmed | Reason::ReplicaBehind | Reason::ReplicaResyncing => {
            format!("Let the vault's jobs finish: tresor job list --vault {vault}")
        }
        Reason::KeyLocked => format!("Restore access to the key, then run: tresor vault key check --vault {vault}"),
        Reason::KeyRejected => format!("Name a present key or the kit to: tresor vault key import --vault {vault}"),
        Reason::LocksUnconfirmed | Reason::LocksBehind => format!("A round follows by itself, or run: {}", lock()),
        Reason::LockProofFailed => format!("Run `{}`, then: tresor vault verify {vault} --level locks", lock()),
        Reason::ObjectsTampered => format!(
            "Replace the store's credentials, then run: tresor vault store verify {vault} {store} --level locks"
        ),
        Reason::LocksMissing => format!(
            "Run `{}`, or accept the end of the locks: tresor vault store set {vault} {store} --lock off",
            lock()
        ),
        Reason::DrillFailed | Reason::DrillOverdue | Reason::NoDrill => format!("Run: tresor recovery drill {name}"),
        Reason::PlanSeeding | Reason::PlanRpoMissed | Reason::PlanLacksDisk | Reason::PlanNotReady => {
            let plan = state.recovery_plan(id).map_or("", |plan| &plan.name);
            format!("Run: tresor recovery show {plan}")
        }
    }
}
