//! `tresor worker …`.

mod drain;
mod endpoints;

use std::collections::BTreeMap;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{WorkerRemoveArgs, WorkerTrustArgs, WorkerVerb};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, ListWorkersRequest, RemoveWorkerRequest};
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::{TrustLevel, WorkerState};

use crate::verb::output::{labels, some};

/// Clock skew from which a warning is shown. It is half the skew that stops a coordinator from leading.
const CLOCK_SHOWN_MS: u64 = 30_000;

#[derive(Debug, Serialize)]
pub(crate) struct WorkerOutput {
    worker: String,
    worker_id: u64,
    host: String,
    version: String,
    pub(crate) state: String,
    running: u32,
    permits: u32,
    labels: BTreeMap<String, String>,
    stores: Vec<String>,
    silent_ms: u64,
    clock_ms: i64,
    jobs: bool,
    slots: u32,
    serves: Option<String>,
    region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    takers: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    faults: Vec<FaultOutput>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ephemeral: bool,
    #[serde(skip_serializing_if = "is_zero")]
    maintenance: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    trust: Option<v1::Trust>,
}

#[derive(Debug, Serialize)]
struct FaultOutput {
    kind: String,
    why: String,
}

#[derive(Serialize)]
struct Removed {
    worker: String,
    removed: bool,
}

impl From<v1::Worker> for WorkerOutput {
    fn from(worker: v1::Worker) -> Self {
        Self {
            worker: worker.name,
            worker_id: worker.id,
            host: worker.host,
            version: worker.version,
            state: worker.state,
            running: worker.running,
            permits: worker.permits,
            labels: worker.labels,
            stores: worker.stores.iter().map(|url| human::url(url)).collect(),
            silent_ms: worker.silent_ms,
            clock_ms: worker.clock_ms,
            jobs: !worker.no_jobs,
            slots: worker.slots,
            serves: some(worker.serves),
            region: some(worker.region),
            items: worker.items,
            takers: worker.takers,
            ephemeral: worker.ephemeral,
            maintenance: worker.maintenance,
            trust: worker.trust,
            faults: worker
                .faults
                .into_iter()
                .map(|v1::WorkerFault { kind, why }| FaultOutput { kind, why })
                .collect(),
        }
    }
}

pub(crate) async fn run(app: &App, verb: WorkerVerb) -> Result<Answer, CliError> {
    match verb {
        WorkerVerb::Start(args) => Box::pin(super::process::worker::run(app, *args)).await,
        WorkerVerb::List => list(app).await,
        WorkerVerb::Show { name } => show(app, &name).await,
        WorkerVerb::Drain(args) => drain::drain(app, &args).await,
        WorkerVerb::Undrain { name } => drain::undrain(app, &name).await,
        WorkerVerb::Endpoints { name } => endpoints::run(app, name.as_deref()).await,
        WorkerVerb::Trust(args) => trust(app, args).await,
        WorkerVerb::Remove(args) => remove(app, args).await,
        WorkerVerb::Clean(args) => Box::pin(super::machine::clean(app, &args)).await,
        WorkerVerb::Hook => Box::pin(super::machine::hook(app)).await,
        WorkerVerb::Guard => Box::pin(super::process::guard::run(app)).await,
        WorkerVerb::Lab => Box::pin(super::process::lab::run(app)).await,
        WorkerVerb::Serve => Box::pin(super::process::serve::run(app)).await,
    }
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("worker list")?;
    let listed = cluster
        .workers(ListWorkersRequest::default(), None)
        .await
        .doing(|| String::from("could not list workers"))?;
    let workers = listed.rows.into_iter().map(WorkerOutput::from);
    Ok(app.screen.rows("workers", workers, |workers| match workers {
        [] => String::from("no workers; make a token for one with `tresor cluster join-token create --role worker`"),
        workers => table(workers),
    }))
}

async fn show(app: &App, name: &str) -> Result<Answer, CliError> {
    let worker = app.need_cluster("worker show")?.get_worker(name).await;
    let worker = WorkerOutput::from(worker.doing(|| format!("could not show worker {}", human::plain(name)))?);
    Ok(app.screen.answer(&worker, || details(&worker)))
}

async fn trust(app: &App, args: WorkerTrustArgs) -> Result<Answer, CliError> {
    let name = human::plain(&args.name);
    let request = v1::SetWorkerTrustRequest {
        name: args.name,
        trust: Some(v1::Trust {
            level: args.level,
            vaults: args.only_vault,
        }),
        ..Default::default()
    };
    let worker = app.need_cluster("worker trust")?.set_worker_trust(request).await;
    let worker = WorkerOutput::from(worker.doing(|| format!("could not set the trust of worker {name}"))?);
    let limits = trust_limits(&worker);
    if limits.is_some() {
        app.screen
            .note("if the host has mounts or credentials beyond this trust, remove or rotate them");
    }
    let limits = limits.unwrap_or_else(|| String::from("full trust"));
    Ok(app
        .screen
        .answer(&worker, || human::plain(&format!("worker {name}: {limits}"))))
}

fn trust_limits(worker: &WorkerOutput) -> Option<String> {
    worker.trust.as_ref()?.limits()
}

async fn remove(app: &App, args: WorkerRemoveArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("worker remove")?;
    let name = human::plain(&args.name);
    confirm(
        &app.screen,
        args.yes,
        &format!("The cluster will refuse worker {name} for ever, and other workers start its jobs again. Remove it?"),
    )?;
    let request = RemoveWorkerRequest {
        name: args.name.clone(),
        force: args.force,
        ..Default::default()
    };
    let removed = cluster.remove_worker(request).await;
    removed.doing(|| format!("could not remove worker {name}"))?;
    let shown = Removed {
        worker: args.name,
        removed: true,
    };
    Ok(app.screen.answer(&shown, || format!("removed worker {name}")))
}

/// The clock skew as text. Empty if it is small.
pub(crate) fn clock(clock_ms: i64) -> String {
    if clock_ms.unsigned_abs() < CLOCK_SHOWN_MS {
        return String::new();
    }
    let way = if clock_ms < 0 { "behind" } else { "ahead" };
    format!("clock {} {way}", human::elapsed(clock_ms.unsigned_abs()))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The running jobs that count against the permits of backups and restores.
fn without_maintenance(worker: &WorkerOutput) -> u32 {
    worker.running.saturating_sub(worker.maintenance)
}

fn remarks(worker: &WorkerOutput) -> String {
    let maintenance = (worker.maintenance > 0).then(|| String::from("runs maintenance"));
    let ephemeral = worker.ephemeral.then(|| String::from("ephemeral"));
    let clock = Some(clock(worker.clock_ms)).filter(|clock| !clock.is_empty());
    Vec::from_iter(
        [trust_limits(worker), maintenance, ephemeral, clock]
            .into_iter()
            .flatten(),
    )
    .join(", ")
}

fn jobs(worker: &WorkerOutput) -> String {
    match worker.jobs {
        true => format!("{} of {}", without_maintenance(worker), worker.permits),
        false => String::from("none"),
    }
}

fn number(number: Option<u64>) -> String {
    number.map(human::count).unwrap_or_default()
}

/// The number of index slots. Empty if the worker serves none.
fn slots(worker: &WorkerOutput) -> String {
    match (&worker.serves, worker.slots) {
        (None, 0) => String::new(),
        (_, slots) => slots.to_string(),
    }
}

/// Prefixes of the stores that the worker reaches.
fn stores(worker: &WorkerOutput) -> String {
    match worker.stores.as_slice() {
        _ if worker.trust.as_ref().and_then(v1::Trust::level) == Some(TrustLevel::Source) => {
            String::from("via gateways")
        }
        [] => String::from("all"),
        stores => stores.join(" "),
    }
}

fn heard(worker: &WorkerOutput) -> String {
    match WorkerState::of(&worker.state) {
        Some(WorkerState::Joined) => String::from("never"),
        _ => format!("{} ago", human::elapsed(worker.silent_ms)),
    }
}

fn faults(worker: &WorkerOutput) -> String {
    let faults = worker
        .faults
        .iter()
        .map(|fault| format!("{}: {}", fault.kind, fault.why));
    human::plain(&faults.collect::<Vec<_>>().join("; "))
}

fn details(worker: &WorkerOutput) -> String {
    let free = worker.permits.saturating_sub(without_maintenance(worker));
    let jobs = match worker.jobs {
        true => format!("{} running, room for {free} more", worker.running),
        false => String::from("none: it only answers for slots of the index"),
    };
    human::pairs(&[
        ("worker", worker.worker.clone()),
        ("host", worker.host.clone()),
        ("region", worker.region.clone().unwrap_or_default()),
        ("state", worker.state.clone()),
        ("trust", trust_limits(worker).unwrap_or_default()),
        ("faults", faults(worker)),
        ("ephemeral", String::from(if worker.ephemeral { "yes" } else { "" })),
        ("last seen", heard(worker)),
        ("clock", clock(worker.clock_ms)),
        ("version", worker.version.clone()),
        ("labels", labels(&worker.labels)),
        ("jobs", jobs),
        ("items in reach", number(worker.items)),
        ("stores", stores(worker)),
        ("serves at", worker.serves.clone().unwrap_or_default()),
        ("slots", slots(worker)),
        ("could take them", number(worker.takers.map(u64::from))),
    ])
}

pub(crate) fn table(workers: &[WorkerOutput]) -> String {
    let headings = [
        "worker", "host", "region", "state", ">jobs", ">items", ">slots", "heard", "version", "stores", "labels", "",
    ];
    let mut table = Table::new(&headings);
    for worker in workers {
        table.row([
            worker.worker.clone(),
            worker.host.clone(),
            worker.region.clone().unwrap_or_default(),
            worker.state.clone(),
            jobs(worker),
            number(worker.items),
            slots(worker),
            heard(worker),
            worker.version.clone(),
            stores(worker),
            labels(&worker.labels),
            remarks(worker),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_workers_says_what_is_wrong_with_them() {
        let ready = v1::Worker {
            id: 4,
            name: String::from("kvm-7"),
            host: String::from("kvm-7.x.org"),
            version: String::from("0.1.0"),
            labels: BTreeMap::from([(String::from("site"), String::from("a"))]),
            permits: 4,
            running: 2,
            state: String::from("ready"),
            silent_ms: 900,
            clock_ms: -29_000,
            region: String::from("north"),
            slots: 2048,
            serves: String::from("kvm-7.x.org:7430"),
            items: Some(1200),
            ..Default::default()
        };
        let silent = v1::Worker {
            name: String::from("kvm-8"),
            state: String::from("silent"),
            silent_ms: 185_000,
            clock_ms: -95_000,
            stores: vec![String::from("s3://user:secret@north/")],
            serves: String::new(),
            slots: 0,
            ..ready.clone()
        };
        let index = v1::Worker {
            name: String::from("index-1"),
            no_jobs: true,
            permits: 0,
            running: 0,
            items: Some(0),
            labels: BTreeMap::new(),
            region: String::new(),
            ..ready.clone()
        };
        let shown = v1::Worker {
            takers: Some(1),
            ..ready.clone()
        };
        insta::assert_snapshot!(details(&WorkerOutput::from(shown)), @"
        worker           kvm-7
        host             kvm-7.x.org
        region           north
        state            ready
        last seen        0.9 s ago
        version          0.1.0
        labels           site=a
        jobs             2 running, room for 2 more
        items in reach   1 200
        stores           all
        serves at        kvm-7.x.org:7430
        slots            2048
        could take them  1
        ");
        let workers = [ready, silent, index].map(WorkerOutput::from);
        insta::assert_snapshot!(table(&workers), @"
        WORKER   HOST         REGION  STATE     JOBS  ITEMS  SLOTS  HEARD           VERSION  STORES       LABELS
        kvm-7    kvm-7.x.org  north   ready   2 of 4  1 200   2048  0.9 s ago       0.1.0    all          site=a
        kvm-8    kvm-7.x.org  north   silent  2 of 4  1 200         3 min 05 s ago  0.1.0    s3://north/  site=a  clock 1 min 35 s behind
        index-1  kvm-7.x.org          ready     none      0   2048  0.9 s ago       0.1.0    all
        ");
    }
}
