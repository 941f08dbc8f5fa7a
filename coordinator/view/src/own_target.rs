//! The restore targets that belong to a point's own item. Pure.

use jiff::tz::TimeZone;
use tresor_coordinator_leader::inventory::PowerState;
use tresor_coordinator_leader::placement::{machine_of, unreached};
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::command::{Failure, ItemSpec};
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, WorkerId};
use tresor_vocabulary::provider::machine_id;
use tresor_vocabulary::targets::{IMAGES, plain_name};

use super::error::{RequestError, found};
use super::scope::{has_item, own_machine_at};
use super::{convert, resolve};

/// Fills in an empty path, and refuses every target that `scope` does not allow.
///
/// ◆ A limited caller names no host path. Else one tenant overwrites another's disk.
pub fn settle(
    state: &State,
    presence: &Presence,
    scope: &Scope,
    request: &mut v1::StartRestoreRequest,
) -> Result<(), RequestError> {
    let replaces = request.overwrite || request.in_place;
    let is_bound = scope.is_limited() || scope.own_disks_only && replaces;
    let is_open = request.path.is_empty() && request.provider.is_empty() && (replaces || request.machine.is_some());
    if !is_bound && !is_open {
        return Ok(());
    }
    let point = resolve::point_within(state, scope, &request.point, &TimeZone::UTC)?;
    let id = found(state.points().get(&point), "point", point)?.item;
    // A backup copy has the targets of its source.
    let id = state
        .source_of(id)
        .filter(|source| has_item(state, scope, *source))
        .unwrap_or(id);
    let item = found(state.items().get(&id), "item", id)?;
    // ◆ The target was checked for this point, so a newer one or a renamed item must not take its place.
    request.point = point.to_string();
    check_managed(
        state,
        id,
        is_open || scope.is_limited() && request.provider.is_empty(),
        request,
    )?;
    let own_vm = machine_of(state, id).filter(|_| item.protected).map(|machine| {
        let seen = presence.machines().place(machine);
        seen.map_or(&item.spec.name, |(_, seen)| &seen.name)
    });
    if let Some(name) = own_vm.filter(|_| is_open && request.machine.is_none() && request.disk.is_empty()) {
        replace_own_vm(name, request);
    }
    if scope.is_limited() {
        check_tenant(state, id, request)?;
        confine_name(&item.spec.name, own_vm, request);
        // The machine of that item may be lost, and its next backup would read this one.
        if !state.foreign_items_of(machine_id(&request.provider), scope).is_empty() {
            return Err(RequestError::invalid(
                "provider",
                "names a machine that another item has; choose another name",
            ));
        }
    }
    if !request.provider.is_empty() {
        // A provider only creates machines.
        Ok(())
    } else if is_bound && !item.protected && request.machine.as_ref().is_some_and(|vm| vm.same_identity) {
        // ◆ The VM of an unprotected item may belong to somebody else by now.
        Err(foreign())
    } else if request.machine.is_some() {
        machine(state, presence, (id, &item.spec), is_bound, request)
    } else if replaces && item.protected && !state.machines().contains(&id) {
        disk(state, &item.spec, is_bound, request)
    } else if own_vm.is_some() && is_open {
        Err(RequestError::invalid(
            "disk",
            "cannot be restored alone over a VM; restore all disks, or a new VM",
        ))
    } else if is_bound {
        // An unprotected item's path may belong to somebody else by now.
        Err(foreign())
    } else {
        Err(RequestError::invalid(
            "path",
            "is missing, and the item has no disk files of its own",
        ))
    }
}

/// Refuses the targets that a manager's machine does not have, and names the restore that works.
fn check_managed(
    state: &State,
    item: ItemId,
    needs_own_target: bool,
    request: &v1::StartRestoreRequest,
) -> Result<(), RequestError> {
    let Some(row) = state.managed(item).filter(|_| needs_own_target) else {
        return Ok(());
    };
    let name = convert::item_name(state, item);
    let why = match row.retired() {
        Some(why) => format!("the machine of item {name} is {why}"),
        None if machine_of(state, item).is_none() => format!("item {name} is never restored in place"),
        None if !request.path.is_empty() && request.machine.is_none() => return Err(foreign_in_cloud(&row.provider)),
        None => return Ok(()),
    };
    let hint = format!("restore it as a new machine, with --provider {}", row.provider);
    Err(RequestError::Held { why, hint })
}

fn foreign_in_cloud(provider: &str) -> RequestError {
    RequestError::Denied {
        why: String::from("your role may write only to the item's own disks, or to a new machine"),
        hint: format!("leave out the path, and use --in-place or --provider {provider}"),
    }
}

/// ◆ Fails the backup of a machine whose id another tenant's restore has taken. A provider may choose ids, so [`settle`] cannot refuse all.
pub fn displaced_machine(state: &State, job: JobId) -> Option<Failure> {
    let items = state.jobs().get(&job)?.spec.work.items();
    let item = items.iter().find(|item| state.is_displaced(**item))?;
    let name = convert::item_name(state, *item);
    Some(Failure {
        kind: Kind::Invalid,
        message: format!("the machine of item {name} is lost, and another tenant's restored machine now has its id"),
        hint: format!("restore the item as a new machine, and protect that; then run: tresor item unprotect {name}"),
    })
}

/// Whether another host than this worker's runs a point's VM, or was the last one that did.
#[doc(hidden)]
pub fn is_elsewhere(state: &State, presence: &Presence, point: PointId, worker: WorkerId) -> bool {
    let Some(item) = state.points().get(&point).map(|point| point.item) else {
        return false;
    };
    let item = state.source_of(item).unwrap_or(item);
    let mut reports = machine_of(state, item)
        .into_iter()
        .flat_map(|machine| presence.machines().reports_of(machine));
    let own = worker_on(state, &own_machine_at(state, presence, item));
    own.is_some_and(|own| own != convert::worker_name(state, worker))
        || reports.any(|(other, seen)| other != worker && seen.doing != PowerState::Off)
}

/// The item of a VM names no files. So a restore over it that is no rollback replaces the VM's definition, and writes the disks into its own directory.
fn replace_own_vm(name: &str, request: &mut v1::StartRestoreRequest) {
    request.machine = Some(v1::MachineTarget {
        name: name.to_owned(),
        same_identity: true,
        ..Default::default()
    });
    (request.overwrite, request.in_place, request.allow_backing) = (true, false, false);
}

/// A host refuses a name that it has. So a tenant's new VM begins with the name of its item, or the tenant could probe for foreign VMs.
fn confine_name(item: &str, own_vm: Option<&String>, request: &mut v1::StartRestoreRequest) {
    let Some(target) = request.machine.as_mut().filter(|target| !target.name.is_empty()) else {
        return;
    };
    if !target.name.starts_with(item) && Some(&target.name) != own_vm {
        target.name = format!("{item}-{}", target.name);
    }
}

fn foreign() -> RequestError {
    RequestError::Denied {
        why: String::from("your role may write only to the item's own disks, or to a new VM"),
        hint: String::from(
            "leave out the path, and use --in-place or --machine NAME; other targets need an unlimited token with --overwrite-any",
        ),
    }
}

fn check_tenant(state: &State, item: ItemId, request: &v1::StartRestoreRequest) -> Result<(), RequestError> {
    let reading = state.machines().get(&item).and_then(|row| row.spec.at.provider());
    let own = reading
        .map(|(provider, _)| provider)
        .or(state.managed(item).map(|row| &*row.provider));
    let wanted = request.provider.split_once(':').map(|(provider, _)| provider);
    let mut networks = request.machine.iter().flat_map(|machine| &machine.networks);
    let what = match () {
        () if wanted.is_some() && wanted != own => "use another provider",
        () if wanted.is_some() && !request.host.is_empty() => "name a provider's host",
        () if state.managed(item).is_some() && networks.clone().next().is_some() => "map the resources of a cloud",
        () if networks.any(|(old, new)| old != new) => "connect a VM to another network",
        () if request.decrypt => "decrypt disks",
        () if request.allow_backing => "allow backing files",
        () => return Ok(()),
    };
    Err(RequestError::denied(format!("a limited role may not {what}")))
}

/// The directory's name has the item's id, so it holds no disk of another item. The worker replaces only a VM with the point's UUID.
fn machine(
    state: &State,
    presence: &Presence,
    (id, item): (ItemId, &ItemSpec),
    is_bound: bool,
    request: &mut v1::StartRestoreRequest,
) -> Result<(), RequestError> {
    let target = request.machine.clone().unwrap_or_default();
    let newest = || {
        state
            .newest_point(id)
            .and(state.noted_host(id))
            .unwrap_or_default()
            .to_owned()
    };
    let hosts = [own_machine_at(state, presence, id), item.host.clone(), newest()];
    let own = hosts
        .into_iter()
        .find(|host| !host.is_empty())
        .and_then(|host| worker_on(state, &host));
    let path = format!("{IMAGES}/{}.{id}/", plain_name(&target.name, 0, 200));
    let is_elsewhere = !request.host.is_empty() && worker_on(state, &request.host) != own
        || !request.path.is_empty() && request.path != path;
    if is_bound && (is_elsewhere || request.in_place || request.overwrite && !target.same_identity) {
        return Err(foreign());
    }
    if request.host.is_empty() {
        request.host =
            own.ok_or_else(|| RequestError::invalid("host", "is missing, and no worker sees the item's VM"))?;
    }
    request.path = path;
    Ok(())
}

fn disk(
    state: &State,
    item: &ItemSpec,
    is_bound: bool,
    request: &mut v1::StartRestoreRequest,
) -> Result<(), RequestError> {
    let disk = match &item.disks[..] {
        [only] if request.disk.is_empty() => only,
        _ if request.disk.is_empty() && !request.path.is_empty() => return Err(foreign()),
        _ if request.disk.is_empty() => return Err(RequestError::invalid("disk", "must name one of the item's disks")),
        disks => found(
            disks.iter().find(|disk| disk.name == request.disk),
            "disk",
            &request.disk,
        )?,
    };
    if request.host.is_empty() {
        request.host = worker_on(state, &item.host)
            .ok_or_else(|| RequestError::invalid("host", "is missing, and the item names no worker's host"))?;
    }
    // The same path on another host is another disk.
    let worker = match resolve::worker(state, &request.host) {
        Err(_) if is_bound => return Err(foreign()),
        worker => state.workers().get(&worker?),
    };
    let is_here = worker.is_some_and(|worker| unreached(state, worker, item).is_none());
    let is_own = is_here
        && (request.path.is_empty() || request.path == disk.path)
        && (request.format.is_empty() || request.format == disk.format);
    if !is_own {
        return Err(if is_bound {
            foreign()
        } else {
            RequestError::invalid("path", "is missing")
        });
    }
    (request.disk, request.path, request.format) = (disk.name.clone(), disk.path.clone(), disk.format.clone());
    // The item's backups follow the same backing files.
    request.allow_backing |= item.allow_backing && request.in_place && state.has_damage_tables();
    Ok(())
}

/// The name of the worker with this name, or on this host.
fn worker_on(state: &State, host: &str) -> Option<String> {
    let mut present = state
        .workers()
        .iter()
        .filter(|(_, row)| !row.removed && row.facts.jobs && row.facts.host == host && !host.is_empty());
    let id = resolve::worker(state, host).ok().or_else(|| Some(*present.next()?.0))?;
    Some(convert::worker_name(state, id))
}
