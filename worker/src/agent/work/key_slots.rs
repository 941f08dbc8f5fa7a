//! Drafts the key revision that a cluster asks for, and reports a vault's key slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use tresor_proto::v1;
use tresor_storage::ids::{PartId, Writer};
use tresor_storage::keys::{
    Change, Draft, Grant, Key, KeyError, KeySlotInfo, KeySlotKind, NewKeySlot, OpenedKeys, RevisionObject, Stamp,
    StretchedPassphrase, Unlock, open_revisions,
};
use tresor_storage::vault::Vault;
use tresor_storage::vault::claim::check_standing;
use tresor_storage::vault::revisions::{delete_superseded, open_keys, read_revisions};
use tresor_storage::vault::spares::repair_originals;
use tresor_vocabulary::key_manager::secret_id;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::{KeyGrant, SlotAction};
use tresor_worker_lease::wire;

use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::vaults::JobVault;

/// Returns the next revision, and a secret of the cluster that opens it.
pub(super) fn draft(
    job: &Job,
    vault: &JobVault,
    work: &v1::KeysWork,
    asked: &v1::SlotChange,
) -> Result<(RevisionObject, Unlock), JobError> {
    let claim = job.claim()?;
    let stamp = Stamp {
        writer: Writer::new(claim.cluster, job.lease.session, PartId::random()),
        claim: claim.number,
        now: tresor_worker_pipeline::home::now(),
    };
    let change = change(&vault.keys, work, asked).map_err(JobError::Lease)?;
    let checked = vault.keys.change(&stamp, &change).and_then(|draft| {
        let proof = check(&draft, &change, &job.lease.vault.keys.own, work.allows_single)?;
        Ok((draft.object, proof))
    });
    Ok(checked.map_err(tresor_storage::Error::from)?)
}

fn change(keys: &OpenedKeys, work: &v1::KeysWork, asked: &v1::SlotChange) -> Result<Change, String> {
    let slot = asked.slot.clone();
    // ◆ A store may keep the old revision. Without a new generation, the platform's key would read all future backups from there.
    let was_file = keys
        .revision
        .slots()
        .any(|old| old.name == slot && old.kind == KeySlotKind::File);
    let compromised = |is_managed: bool| asked.compromised || was_file && is_managed && holds(Rule::Generation);
    match asked.action() {
        Some(SlotAction::Upgrade) => Ok(Change::Upgrade),
        Some(SlotAction::Remove) => Ok(Change::Remove {
            slot,
            compromised: compromised(keys.revision.slots().any(|other| other.managed.is_some())),
        }),
        Some(SlotAction::Rotate) => Ok(Change::Replace {
            slot,
            unlock: new_unlock(work, asked)?,
            cost: Default::default(),
            compromised: compromised(work.managed.is_some()),
        }),
        Some(SlotAction::Add) => Ok(Change::Add(NewKeySlot {
            grant: grant(asked)?,
            ..NewKeySlot::full(&slot, new_unlock(work, asked)?)
        })),
        Some(SlotAction::Check) | None => Err(format!("this version cannot {:?} a key slot", asked.action)),
    }
}

fn grant(asked: &v1::SlotChange) -> Result<Grant, &'static str> {
    Ok(match asked.grant().ok_or("the grant must be full, read or sweep")? {
        KeyGrant::Full => Grant::Full,
        KeyGrant::Read => Grant::Read,
        KeyGrant::Sweep => Grant::Sweep,
    })
}

fn new_unlock(work: &v1::KeysWork, asked: &v1::SlotChange) -> Result<Unlock, String> {
    let key = Key::from_bytes(
        asked
            .secret
            .as_ref()
            .try_into()
            .map_err(|_| "the new secret must have 32 bytes")?,
    );
    let unlock = match (
        &work.managed,
        asked.passphrase.as_ref().map(wire::stretching).transpose()?,
    ) {
        (Some(managed), _) => Unlock::Managed(key, wire::managed_secret(managed)),
        (_, Some((salt, cost))) => Unlock::Stretched(StretchedPassphrase { key, salt, cost }),
        _ if asked.kind == KeySlotKind::Kit.word() => Unlock::Kit(key),
        _ => Unlock::File(key),
    };
    Ok(unlock)
}

/// ◆ Refuses a revision that locks the cluster out, or that leaves a key manager's key as the only one.
fn check(draft: &Draft, change: &Change, own: &[Key], allows_single: bool) -> Result<Unlock, KeyError> {
    let open = |unlock: &Unlock| draft.check_read_back(&draft.object.bytes, unlock);
    let refusal = |why: &str| KeyError::Slot(why.to_owned());
    if let Change::Add(NewKeySlot { unlock, .. }) | Change::Replace { unlock, .. } = change {
        open(unlock)?;
    }
    let full = draft.revision.slots().filter(|slot| slot.grant == Grant::Full);
    let mut holders = Vec::from_iter(full.map(|slot| slot.managed.map(|managed| managed.label)));
    holders.dedup();
    if matches!(holders[..], [Some(_)])
        && !matches!(change, Change::Add(_) | Change::Upgrade)
        && !allows_single
        && holds(Rule::SecondSlot)
    {
        return Err(refusal(
            "a key manager would have the only full key; first run `tresor vault recovery-kit`, or `tresor vault key confirm-single`",
        ));
    }
    let proof = own
        .iter()
        .cloned()
        .map(Unlock::Slot)
        .find(|unlock| open(unlock).is_ok_and(|keys| keys.keyring.cut.is_some()));
    proof.ok_or_else(|| {
        refusal(
            "jobs would have no key that opens the vault; first add a key manager, or run `tresor vault key import`",
        )
    })
}

/// Reads the slots in the main store, and finds those of the cluster's secrets. Also deletes the revisions that a killed change has left.
pub(super) async fn list(job: &Job, vault: &JobVault, unlock: &Unlock) -> Result<v1::SlotListing, JobError> {
    let (main, header) = (Vault::in_main(&vault.vault), &vault.header_hash);
    let store = main.backend.as_ref();
    check_standing(store, main.id, job.claim()?).await?;
    Box::pin(repair_originals(store, header)).await?;
    let keys = open_keys(store, main.id, header, unlock).await?;
    check_standing(store, main.id, job.claim()?).await?;
    delete_superseded(store, &keys.revision).await?;
    let objects = read_revisions(store).await?.objects;
    let own = job.lease.vault.keys.own.iter().filter_map(|key| {
        let opened = open_revisions(main.id, Some(header), &objects, &Unlock::Slot(key.clone())).ok()?;
        Some((opened.slot, Bytes::from(secret_id(main.id, key.expose()).to_vec())))
    });
    let own: BTreeMap<_, _> = own.collect();
    let slot = |slot: KeySlotInfo| {
        // A wrapped secret begins with its id, so a revoked slot is recognised, too.
        let id = slot
            .managed
            .as_ref()
            .map(|managed| managed.wrapped.iter().take(16).copied().collect());
        v1::KeySlot {
            secret_id: id
                .or_else(|| own.get(&slot.name).cloned())
                .filter(|_| slot.grant == Grant::Full)
                .unwrap_or_default(),
            slot: slot.name,
            kind: slot.kind.word().to_owned(),
            grant: slot.grant.word().to_owned(),
            created_at: slot.created_at,
            key_manager: slot.managed.map(|managed| managed.label).unwrap_or_default(),
        }
    };
    Ok(v1::SlotListing {
        revision: keys.revision.number(),
        generation: keys.keyring.newest().0,
        slots: keys.revision.slots().map(slot).collect(),
        old_revisions: keys.revision.superseded(&objects).len() as u32,
        upgraded: keys.keyring.is_upgraded,
    })
}
