//! `tresor item discover`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use tresor_proto::v1::{self, ListMachinesRequest};
use tresor_worker::live::hypervisor::Hypervisor as _;

use crate::app::App;
use crate::args::ItemDiscoverArgs;
use crate::cluster::{Cluster, ListedRows};
use crate::error::{CliError, ResultContext as _};
use crate::human::{self, Table};
use crate::output::some;
use crate::screen::Answer;

/// How long a standalone worker may take to report its VMs.
const PATIENCE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize)]
struct MachineOutput {
    machine: String,
    uuid: String,
    worker: Option<String>,
    state: Option<String>,
    bytes: u64,
    disks: u32,
    metadata: BTreeMap<String, String>,
    standing: String,
    item: Option<String>,
    vault: Option<String>,
    rule: Option<String>,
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
            worker: some(machine.worker),
            state: some(machine.state),
            bytes: machine.bytes,
            disks: machine.disks,
            metadata: machine.metadata,
            standing: machine.standing,
            item: some(machine.item),
            vault: some(machine.vault),
            rule: some(machine.rule),
        }
    }
}

pub async fn run(app: &App, args: ItemDiscoverArgs) -> Result<Answer, CliError> {
    let request = ListMachinesRequest {
        standing: args.standing.unwrap_or_default(),
        ..Default::default()
    };
    let listed = match app.cluster_to_list("item discover")? {
        Some(cluster) => {
            wait_for_own(app, &cluster).await;
            cluster.machines(request, None).await
        }
        None => Ok(ListedRows::new()),
    };
    let listed = listed.doing(|| String::from("could not list the VMs"))?;
    let shown = Machines {
        machines: listed.rows.into_iter().map(MachineOutput::from).collect(),
    };
    Ok(app.screen.answer(&shown, || match shown.machines.is_empty() {
        false => table(&shown.machines),
        true => String::from("no such VMs; workers see those of libvirt if `uri` in [machines] of config.toml is set"),
    }))
}

/// Waits until the newly started standalone worker has reported the local VMs.
async fn wait_for_own(app: &App, cluster: &Cluster) {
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

fn table(machines: &[MachineOutput]) -> String {
    let mut table = Table::new(&["machine", "worker", "state", ">disks", ">size", "standing", "item"]);
    for machine in machines {
        let standing = match &machine.rule {
            Some(rule) => format!("{}; rule {rule} protects it soon", machine.standing),
            None => machine.standing.clone(),
        };
        table.row([
            machine.machine.clone(),
            machine.worker.clone().unwrap_or_default(),
            machine.state.clone().unwrap_or_default(),
            human::count(machine.disks.into()),
            human::size(machine.bytes),
            standing,
            machine.item.clone().unwrap_or_default(),
        ]);
    }
    let mut text = table.render();
    let forgotten = machines
        .iter()
        .filter(|machine| machine.standing == "new" && machine.rule.is_none());
    let add = "`tresor item rule add all --policy POLICY` protects";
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
