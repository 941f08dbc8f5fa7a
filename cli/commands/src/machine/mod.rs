//! libvirt VMs: name resolution, discovery, and rules that protect new VMs.

mod clean;
mod discover;
mod rule;

use tresor_cli_base::app::App;
use tresor_cli_base::args::MachineArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_proto::v1::{ItemSpec, ListItemsRequest, ListMachinesRequest, MachineSpec};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::MachineId;
use tresor_worker::WorkerError;
use tresor_worker::live::LiveError;
use tresor_worker::live::domain::Domain;
use tresor_worker::live::excluded;
use tresor_worker::live::hypervisor::Hypervisor;
use tresor_worker::provider::session::Session;

pub use clean::{after_unprotect, hook, run as clean};
pub use discover::run as discover;
pub(crate) use discover::wait_for_own;
pub use rule::run as rule;

/// Resolves a VM given as `NAME`, `HOST:NAME` or a UUID.
pub async fn named(app: &App, cluster: &Cluster, text: &str) -> Result<MachineSpec, CliError> {
    if text.parse::<MachineId>().is_ok() {
        return Ok(MachineSpec {
            uuid: text.to_owned(),
            ..Default::default()
        });
    }
    if !cluster.is_of_home() {
        let (host, name) = text.split_once(':').unwrap_or(("", text));
        return Ok(MachineSpec {
            name: name.to_owned(),
            host: host.to_owned(),
            ..Default::default()
        });
    }
    // A standalone node learns of VMs from its worker, which may not be running. So ask libvirt directly.
    let Some(hypervisor) = app.settings.machines.of_home().hypervisor() else {
        return Err(CliError::usage_hint(
            "this home has no connection to libvirt",
            "start libvirt, and run the command as root or in the group libvirt; or set `uri` in [machines] of config.toml",
        ));
    };
    Ok(MachineSpec {
        uuid: here(&hypervisor, text).await?.to_string(),
        ..Default::default()
    })
}

/// Resolves `PROVIDER:MACHINE`. A standalone node may have no listing, so this asks the provider.
async fn provided(app: &App, cluster: &Cluster, text: &str) -> Result<MachineSpec, CliError> {
    let mut spec = MachineSpec {
        provider: text.to_owned(),
        ..Default::default()
    };
    if let Some((provider, machine)) = text.split_once(':').filter(|_| cluster.is_of_home()) {
        let found = Session::start(&app.host(), provider).await?.find(machine).await?;
        (spec.provider, spec.read_all_every) = (format!("{provider}:{}", found.id), found.read_all_every);
    }
    Ok(spec)
}

/// Finds a local VM by name or UUID.
async fn here(hypervisor: &dyn Hypervisor, text: &str) -> Result<MachineId, CliError> {
    let machine = find(hypervisor, text).await;
    let machine = machine.doing(|| format!("could not look for VM {text}"))?;
    machine.ok_or_else(|| {
        CliError::usage_hint(
            format!("there is no VM {text} on this host"),
            "`virsh list --all` shows the VMs",
        )
    })
}

/// Finds the item that protects a VM in a vault. It matches by UUID, because the VM may have been renamed.
pub async fn item_of(cluster: &Cluster, spec: &MachineSpec, vault: &str) -> Result<Option<String>, CliError> {
    let mut uuids = vec![spec.uuid.clone()];
    if spec.uuid.is_empty() {
        let seen = cluster
            .machines(ListMachinesRequest::default(), None)
            .await?
            .rows
            .into_iter();
        let seen = seen.filter(|seen| {
            seen.name == spec.name && seen.provider.is_empty() && (spec.host.is_empty() || seen.worker == spec.host)
        });
        uuids = seen.map(|seen| seen.uuid).collect();
    }
    let [uuid] = &uuids[..] else { return Ok(None) };
    let items = cluster.items(ListItemsRequest::default(), None).await?.rows;
    let mut protected = items
        .into_iter()
        .filter(|item| item.protected)
        .filter_map(|item| item.spec);
    let is_it = |item: &ItemSpec| {
        item.machine.as_ref().is_some_and(|machine| machine.uuid == *uuid) && (vault.is_empty() || item.vault == vault)
    };
    Ok(protected.find(is_it).map(|item| item.name))
}

async fn find(hypervisor: &dyn Hypervisor, name: &str) -> Result<Option<MachineId>, WorkerError> {
    for machine in hypervisor.machines().await.map_err(LiveError::from)? {
        let definition = hypervisor.domain(machine).await.map_err(LiveError::from)?;
        if name == machine.to_string() || Domain::of(&definition).is_ok_and(|domain| domain.name == name) {
            return Ok(Some(machine));
        }
    }
    Ok(None)
}

/// Applies the options to a VM spec, and keeps all other fields. None if the item is not a VM and the options name none.
pub async fn changed(
    app: &App,
    cluster: &Cluster,
    known: Option<MachineSpec>,
    args: &MachineArgs,
) -> Result<Option<MachineSpec>, CliError> {
    let MachineArgs {
        machine,
        qmp,
        provider,
        offered,
        freeze,
        mounts,
        hook,
        hook_limit,
        hook_may_fail,
        read_all_every,
        exclude_disks,
    } = args;
    let says_more = freeze.is_some()
        || !mounts.is_empty()
        || hook.is_some()
        || hook_limit.is_some()
        || *hook_may_fail
        || read_all_every.is_some()
        || !exclude_disks.is_empty();
    let located = match (machine, provider) {
        (Some(text), _) => named(app, cluster, text).await?,
        (_, Some(text)) => provided(app, cluster, text).await?,
        _ => MachineSpec {
            qmp: qmp.clone().unwrap_or_default(),
            offered: *offered,
            ..Default::default()
        },
    };
    let known = match known {
        known if !args.names_one() => known,
        None => Some(located),
        Some(known) => Some(MachineSpec {
            uuid: located.uuid,
            name: located.name,
            host: located.host,
            qmp: located.qmp,
            provider: located.provider,
            offered: located.offered,
            ..known
        }),
    };
    let Some(mut spec) = known else {
        return match says_more {
            false => Ok(None),
            true => Err(CliError::usage_hint(
                "the item is not a VM, so these options mean nothing for it",
                "name the VM, too: --machine NAME",
            )),
        };
    };
    if let Some(freeze) = freeze {
        spec.freeze.clone_from(freeze);
    }
    if !mounts.is_empty() {
        spec.mounts = mounts.iter().filter(|mount| !mount.is_empty()).cloned().collect();
    }
    if let Some(hook) = hook {
        spec.hook.clone_from(hook);
        spec.hook_may_fail = false;
    }
    if let Some(limit) = hook_limit {
        spec.hook_limit.clone_from(limit);
    }
    spec.hook_may_fail |= hook_may_fail;
    if let Some(every) = read_all_every {
        spec.read_all_every = *every;
    }
    if !exclude_disks.is_empty() {
        spec.exclude_disks = exclude_disks
            .iter()
            .filter(|pattern| !pattern.is_empty())
            .cloned()
            .collect();
        if app.is_node_brief() {
            check_exclusions(app, &spec).await?;
        }
    }
    Ok(Some(spec))
}

/// A node that runs for one command knows no VMs, so this asks libvirt. If that fails, the next backup checks the patterns.
async fn check_exclusions(app: &App, spec: &MachineSpec) -> Result<(), CliError> {
    if let (Some(hypervisor), Ok(machine)) = (app.settings.machines.of_home().hypervisor(), spec.uuid.parse())
        && let Ok(definition) = hypervisor.domain(machine).await
        && let Ok(mut domain) = Domain::of(&definition)
    {
        let warnings = excluded::mark(&mut domain, &DiskPattern::parse_known(&spec.exclude_disks));
        for warning in warnings.map_err(|error| CliError::usage(error.to_string()))? {
            app.screen.say(&format!("warning: {warning}"));
        }
    }
    Ok(())
}
