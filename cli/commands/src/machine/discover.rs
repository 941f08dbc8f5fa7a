//! `tresor item discover`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ItemDiscoverArgs;
use tresor_cli_base::cluster::{Cluster, ListedRows};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, ListMachinesRequest};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::manager;
use tresor_vocabulary::provider::machine_id;
use tresor_vocabulary::values::{MachineStanding, WorkerFaultKind};
use tresor_worker::live::hypervisor::Hypervisor as _;

use crate::output::some;

/// How long a standalone worker may take to report its VMs.
const PATIENCE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize)]
struct MachineOutput {
    machine: String,
    uuid: String,
    /// `PROVIDER:MACHINE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    worker: Option<String>,
    state: Option<String>,
    bytes: u64,
    disks: u32,
    metadata: BTreeMap<String, String>,
    standing: String,
    item: Option<String>,
    vault: Option<String>,
    rule: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    also_on: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restored_from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tag_problem: Option<String>,
}

#[derive(Serialize)]
struct Machines {
    machines: Vec<MachineOutput>,
}

impl From<v1::Machine> for MachineOutput {
    fn from(machine: v1::Machine) -> Self {
        Self {
            machine: machine.name,
            uuid: machine.uuid,
            provider: some(machine.provider),
            worker: some(machine.worker),
            state: some(machine.state),
            bytes: machine.bytes,
            disks: machine.disks,
            metadata: machine.metadata,
            standing: machine.standing,
            item: some(machine.item),
            vault: some(machine.vault),
            rule: some(machine.rule),
            also_on: machine.also_on,
            source_problem: some(machine.source_problem),
            tag_problem: some(machine.tag_problem),
            restored_from: some(machine.restored_from),
        }
    }
}

pub async fn run(app: &App, args: ItemDiscoverArgs) -> Result<Answer, CliError> {
    let request = ListMachinesRequest {
        standing: args.standing.clone().unwrap_or_default(),
        ..Default::default()
    };
    let cluster = app.cluster_to_list("item discover")?;
    let listed = match &cluster {
        Some(cluster) => {
            wait_for_own(app, cluster).await;
            cluster.machines(request, None).await
        }
        None => Ok(ListedRows::new()),
    };
    let mut listed = listed.doing(|| String::from("could not list the VMs"))?;
    if cluster.as_ref().is_none_or(Cluster::is_of_home) && listed.rows.iter().all(|row| row.provider.is_empty()) {
        let provided = provided_here(app, cluster.as_ref()).await?.into_iter();
        listed
            .rows
            .extend(provided.filter(|row| args.standing.as_ref().is_none_or(|wanted| *wanted == row.standing)));
    }
    let has_faults = match cluster.as_ref().filter(|cluster| !cluster.is_of_home()) {
        Some(cluster) => warn_of_hypervisors(app, cluster).await,
        None => false,
    };
    let shown = Machines {
        machines: listed.rows.into_iter().map(MachineOutput::from).collect(),
    };
    Ok(app.screen.answer(&shown, || match shown.machines.is_empty() {
        false => table(&shown.machines),
        true if has_faults => String::from("no such VMs"),
        true => String::from("no such VMs; workers see those of libvirt if `uri` in [machines] of config.toml is set"),
    }))
}

/// Names the workers whose VMs are missing from the list, and returns whether there are any. Not every caller may list workers.
async fn warn_of_hypervisors(app: &App, cluster: &Cluster) -> bool {
    let workers = cluster.workers(Default::default(), None).await;
    let mut has_warned = false;
    for worker in workers.map(|listed| listed.rows).unwrap_or_default() {
        for fault in worker
            .faults
            .iter()
            .filter(|fault| fault.kind() == Some(WorkerFaultKind::Hypervisor))
        {
            app.screen.say(&format!(
                "warning: worker {}: {}",
                worker.name,
                human::plain(&fault.why)
            ));
            has_warned = true;
        }
    }
    has_warned
}

/// The machines of this host's providers. A node that runs for one command does not list them.
async fn provided_here(app: &App, node: Option<&Cluster>) -> Result<Vec<v1::Machine>, CliError> {
    let items = match node {
        Some(node) => node.items(Default::default(), None).await?.rows,
        None => Vec::new(),
    };
    let items: BTreeMap<&str, _> = items
        .iter()
        .filter_map(|item| {
            let spec = item.spec.as_ref()?;
            Some((spec.machine.as_ref()?.provider.as_str(), item.protected.then_some(spec)))
        })
        .collect();
    let mut rows = Vec::new();
    for (name, listed) in crate::provider::list_here(app, &Vec::from_iter(items.keys().copied())).await {
        let listed = listed.inspect_err(|error| app.screen.say(&format!("warning: {}", human::plain(&error.message))));
        rows.extend(listed.into_iter().flatten().map(|machine| {
            let provider = format!("{name}:{}", machine.id);
            let (standing, item, vault) = match items.get(provider.as_str()) {
                Some(Some(spec)) => ("protected", spec.name.clone(), spec.vault.clone()),
                known => (known.map_or("new", |_| "unprotected"), String::new(), String::new()),
            };
            v1::Machine {
                uuid: machine_id(&provider).to_string(),
                name: machine.name,
                state: machine.state,
                bytes: machine.bytes,
                disks: machine.disks,
                metadata: machine.metadata,
                standing: standing.to_owned(),
                item,
                vault,
                provider,
                ..Default::default()
            }
        }));
    }
    Ok(rows)
}

/// Waits until the newly started standalone worker has reported the local VMs.
pub(crate) async fn wait_for_own(app: &App, cluster: &Cluster) {
    let Some(hypervisor) = app
        .settings
        .machines
        .of_home()
        .hypervisor()
        .filter(|_| cluster.is_of_home())
    else {
        return;
    };
    let Ok(here) = hypervisor.machines().await else { return };
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE {
        match cluster.machines(ListMachinesRequest::default(), None).await {
            Ok(told) if told.rows.iter().filter(|machine| !machine.worker.is_empty()).count() < here.len() => {}
            _ => return,
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Sentences about a VM's other copies and its origin.
fn notes(machine: &MachineOutput) -> Vec<String> {
    let (name, mut notes) = (&machine.machine, Vec::new());
    if !machine.also_on.is_empty() {
        notes.push(format!("{name} is also defined on {}", machine.also_on.join(", ")));
    }
    notes.extend(machine.tag_problem.iter().map(|problem| format!("{name}: {problem}")));
    if let Some(problem) = &machine.source_problem {
        notes.push(format!(
            "{name} is not backed up, because {problem}; see `tresor item locate --help`"
        ));
    }
    if let Some(source) = machine.restored_from.as_ref().filter(|_| machine.item.is_none()) {
        notes.push(format!(
            "{name} was restored from item {source}, so only the rules of that item's vault protect it"
        ));
    }
    notes
}

fn table(machines: &[MachineOutput]) -> String {
    let place = if machines.iter().any(|machine| machine.provider.is_some()) {
        "where"
    } else {
        "worker"
    };
    let mut table = Table::new(&["machine", place, "state", ">disks", ">size", "standing", "item"]);
    for machine in machines {
        let standing = match &machine.rule {
            Some(rule) => format!("{}; rule {rule} protects it soon", machine.standing),
            None => machine.standing.clone(),
        };
        table.row([
            match manager::describe(&machine.metadata) {
                Some(managed) => format!("{} ({})", machine.machine, human::plain(&managed)),
                None => machine.machine.clone(),
            },
            machine.provider.clone().or(machine.worker.clone()).unwrap_or_default(),
            machine.state.clone().unwrap_or_default(),
            human::count(machine.disks.into()),
            human::size(machine.bytes),
            standing,
            machine.item.clone().unwrap_or_default(),
        ]);
    }
    let mut text = table.render();
    let notes: Vec<String> = machines
        .iter()
        .flat_map(notes)
        .map(|note| human::plain(&note))
        .collect();
    if !notes.is_empty() {
        text.push_str(&format!("\n\n{}", notes.join("\n")));
    }
    let forgotten = machines.iter().filter(|machine| {
        MachineStanding::of(&machine.standing) == Some(MachineStanding::New) && machine.rule.is_none()
    });
    let provider = if forgotten.clone().any(|machine| machine.provider.is_some()) {
        " [--provider NAME]"
    } else {
        ""
    };
    let add = format!("`tresor item rule add all --policy POLICY{provider}` protects");
    match forgotten.count() {
        0 => {}
        1 => text.push_str(&format!("\n\n1 new VM is not protected; {add} it")),
        count => {
            let count = human::count(count as u64);
            text.push_str(&format!("\n\n{count} new VMs are not protected; {add} them"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_machines() {
        let web = v1::Machine {
            name: String::from("web"),
            worker: String::from("kvm-7"),
            state: String::from("running"),
            bytes: 20 << 30,
            disks: 2,
            standing: String::from("protected"),
            item: String::from("web"),
            ..Default::default()
        };
        let new = v1::Machine {
            name: String::from("db"),
            standing: String::from("new"),
            item: String::new(),
            rule: String::from("all"),
            ..web.clone()
        };
        let forgotten = v1::Machine {
            name: String::from("mail"),
            rule: String::new(),
            ..new.clone()
        };
        let text = table(&[web, new.clone()].map(MachineOutput::from));
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1][..3], ["web", "kvm-7", "running"]);
        assert!(text.contains("new; rule all protects it soon"), "{text}");
        assert!(!text.contains("not protected"), "{text}");
        let text = table(&[new, forgotten].map(MachineOutput::from));
        assert!(text.contains("1 new VM is not protected"), "{text}");
    }
}
