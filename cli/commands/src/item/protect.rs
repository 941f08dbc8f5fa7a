//! `tresor item protect`.

use tresor_cli_base::app::App;
use tresor_cli_base::args::ItemProtectArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError, Refusal};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_coordinator::rpc::admin::items::DEFAULT_POLICY;
use tresor_proto::v1::{Item, ItemSpec, Policy, ProtectItemRequest, UpdateItemRequest};
use tresor_storage::vault::naming::check_item_name;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::{human, shell};
use tresor_worker::WorkerError;
use tresor_worker::source::{self, DiskFormat, SourceSpec};

use super::ItemOutput;
use crate::disk_location::{check_absolute, name_formats, parse_place, parse_placed_disks, wire_disks};
use crate::disks::{NamedDisk, why_no_disk};
use crate::hosts::{settle_disks, settle_path};
use crate::machine;
use crate::output::RUN_SCHEDULES;

/// Validates the arguments for a new home, which has no items yet.
pub fn check(args: &ItemProtectArgs) -> Result<(), CliError> {
    check_item_name(&args.item).map_err(|error| CliError::usage(error.to_string()))?;
    if args.machine.names_one() {
        return Ok(());
    }
    if args.disks.is_empty() {
        return Err(no_disks(&args.item, "/PATH"));
    }
    parse_placed_disks(&args.disks, args.worker.as_deref()).map(drop)
}

/// The error for a change to an item that does not exist.
fn no_disks(item: &str, disk: &str) -> CliError {
    CliError::usage_hint(
        format!("there is no item {item} yet; name its disks"),
        format!("run `tresor item protect {} {disk}…`", shell::word(item)),
    )
}

/// Protects an item. Without a disk, it changes an existing one.
pub(super) async fn run(app: &App, mut args: ItemProtectArgs) -> Result<Answer, CliError> {
    if args.no_policy {
        args.policy = Some(String::new());
    }
    let cluster = app.need_cluster("item protect")?;
    check_item_name(&args.item).map_err(|error| CliError::usage(error.to_string()))?;
    let name = human::plain(&args.item);
    let doing = || format!("could not protect {name}");
    let item = if args.disks.is_empty() && !args.machine.names_one() {
        change(app, &cluster, args).await.doing(doing)?
    } else {
        let choices = Choices::of(&args);
        let (spec, is_protected) = match args.machine.names_one() {
            true => of_machine(app, &cluster, args).await?,
            false => (spec(app, &cluster, args).await?, false),
        };
        let protected = match is_protected {
            // It stays under its policy, or without one.
            true => ask(&cluster, spec.clone(), choices).await,
            false => protect(app, &cluster, spec.clone(), choices).await,
        };
        let protected = match protected {
            Err(CliError::Cluster(ClusterError::Refused(refusal))) if refusal.kind == Kind::Fenced => {
                Err(is_there(&cluster, &spec, refusal).await.into())
            }
            protected => protected,
        };
        protected.doing(doing)?
    };
    if let Some(why) = crate::hosts::unknown(&cluster, item.spec.as_ref().map_or("", |spec| &spec.host)).await {
        app.screen.say(&format!(
            "warning: {why}; the item's backups wait until that worker joins"
        ));
    }
    for warning in &item.warnings {
        app.screen.say(&format!("warning: {}", human::plain(warning)));
    }
    let item = ItemOutput::from(item);
    if item.due().is_some() && app.is_node_brief() {
        app.screen
            .say(&format!("warning: nothing runs this schedule; {RUN_SCHEDULES}"));
    }
    Ok(app.screen.answer(&item, || text(&item)))
}

/// The options that are no part of an item's spec.
#[derive(Clone, Copy)]
struct Choices {
    also: bool,
    no_policy: bool,
}

impl Choices {
    fn of(args: &ItemProtectArgs) -> Self {
        Self {
            also: args.also,
            no_policy: args.no_policy,
        }
    }
}

/// Protects the item. Without `--policy`, applies the policy `default` if it exists, and first prints what that policy does.
async fn protect(app: &App, cluster: &Cluster, mut spec: ItemSpec, choices: Choices) -> Result<Item, CliError> {
    if spec.policy.is_empty() && !choices.no_policy {
        match cluster.get_policy(DEFAULT_POLICY).await {
            Ok(policy) => {
                app.screen.say(&default_text(&spec.name, &policy));
                spec.policy = String::from(DEFAULT_POLICY);
            }
            Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => {}
            Err(error) => return Err(error.into()),
        }
    }
    ask(cluster, spec, choices).await
}

/// How long the command waits for a VM that no worker has reported.
const DISCOVERY_SECONDS: u32 = 5;

async fn ask(cluster: &Cluster, spec: ItemSpec, choices: Choices) -> Result<Item, CliError> {
    let is_discovered = spec.machine.as_ref().is_some_and(|machine| !machine.name.is_empty());
    let request = ProtectItemRequest {
        spec: Some(spec),
        also: choices.also,
        no_policy: choices.no_policy,
        ..Default::default()
    };
    // A script may have defined the VM a moment ago, and its worker is about to report it.
    let retries = if is_discovered && !cluster.is_of_home() {
        DISCOVERY_SECONDS
    } else {
        0
    };
    for _ in 0..retries {
        match cluster.protect_item(request.clone()).await {
            Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
            answer => return Ok(answer?),
        }
    }
    Ok(cluster.protect_item(request).await?)
}

/// The error for an item that is protected already. It says how to change the item.
async fn is_there(cluster: &Cluster, asked: &ItemSpec, refusal: Box<Refusal>) -> ClusterError {
    if asked.machine.is_some() {
        // The refusal already names the conflicting item: it has this VM, or this name for another VM.
        let hint = "give each VM an item of its own, or unprotect the other item first; --also protects one in another vault, too";
        return ClusterError::from(Box::new(Refusal {
            hint: hint.to_owned(),
            ..*refusal
        }));
    }
    let protected = async |vault: &str| {
        let item = cluster.find_item(&asked.name, vault).await.ok().flatten();
        item.filter(|item| item.protected).and_then(|item| item.spec)
    };
    let name = human::plain(&asked.name);
    let typed = shell::word(&name);
    let (known, hint) = if let Some(known) = protected(&asked.vault).await {
        let hint = match known.disks == asked.disks {
            true if asked.policy.is_empty() => {
                format!("to change the item, run `tresor item protect {typed} --policy NAME` without a disk")
            }
            true => format!(
                "to change the item, leave out the disks: `tresor item protect {typed} --policy {}`",
                asked.policy
            ),
            false => {
                format!(
                    "the item has other disks; to replace them, run `tresor item unprotect {typed}`, then protect it again"
                )
            }
        };
        (known, hint)
    } else if let Some(known) = protected("").await {
        (known, String::from("use --also to protect it in this vault, too"))
    } else {
        // The cluster refused the item for another reason.
        return ClusterError::from(refusal);
    };
    ClusterError::from(Box::new(Refusal {
        message: format!("item {name} is already protected in vault {}", known.vault),
        hint,
        ..*refusal
    }))
}

fn default_text(item: &str, policy: &Policy) -> String {
    let item = human::plain(item);
    let mut text =
        format!("{item} gets the policy {DEFAULT_POLICY}, because you named none (choose another with --policy NAME):");
    for sentence in &policy.words {
        text.push_str("\n  ");
        text.push_str(&human::plain(sentence));
    }
    text.push_str("\nThis does not make a recovery point yet.");
    text
}

/// Changes an existing item as the options say. Protects it again if it is not protected.
async fn change(app: &App, cluster: &Cluster, args: ItemProtectArgs) -> Result<Item, CliError> {
    let Some(known) = cluster.find_item(&args.item, &app.cluster_vault(None)).await? else {
        let disk = if cluster.is_of_home() { "/PATH" } else { "HOST:/PATH" };
        return Err(no_disks(&args.item, disk));
    };
    let choices = Choices::of(&args);
    let version = known.version;
    let mut known_spec = known.spec.unwrap_or_default();
    known_spec.machine = machine::changed(app, cluster, known_spec.machine, &args.machine).await?;
    let spec = changed(known_spec, args)?;
    if !known.protected {
        return protect(app, cluster, spec, choices).await;
    }
    let request = UpdateItemRequest {
        version,
        name: spec.name.clone(),
        vault: spec.vault.clone(),
        spec: Some(spec),
        ..Default::default()
    };
    Ok(cluster.update_item(request).await?)
}

/// Applies the options to the item's spec, and keeps all other fields.
fn changed(known: ItemSpec, args: ItemProtectArgs) -> Result<ItemSpec, CliError> {
    let mut spec = known;
    args.formats.check(spec.disks.iter().map(|disk| disk.name.as_str()))?;
    for disk in &mut spec.disks {
        if let Some(format) = args.formats.of(&disk.name) {
            format.name().clone_into(&mut disk.format);
        }
    }
    if let Some(policy) = args.policy {
        spec.policy = policy;
    }
    if let Some(worker) = args.worker {
        spec.host = worker;
    }
    spec.worker_labels.extend(args.worker_labels);
    spec.labels.extend(args.labels);
    spec.allow_live |= args.allow_live;
    spec.allow_backing |= args.allow_backing;
    Ok(spec)
}

/// Builds the spec of a VM item, and says whether it is already protected. An existing item keeps the fields that no option sets.
async fn of_machine(app: &App, cluster: &Cluster, args: ItemProtectArgs) -> Result<(ItemSpec, bool), CliError> {
    let vault = app.cluster_vault(None);
    let known = cluster.find_item(&args.item, &vault).await?.unwrap_or_default();
    let mut spec = known.spec.unwrap_or_else(|| ItemSpec {
        name: args.item.clone(),
        vault,
        ..Default::default()
    });
    let machine = machine::changed(app, cluster, spec.machine.take(), &args.machine).await?;
    let mut machine = machine.unwrap_or_default();
    // The host of the item's former disk files need not be the host of its VM.
    spec.host.clear();
    spec.worker_labels = args.worker_labels.into_iter().collect();
    spec.allow_live |= args.allow_live;
    if !machine.qmp.is_empty() {
        let (host, path) = settle_path(cluster, parse_place(&machine.qmp)?).await?;
        (spec.host, machine.qmp) = (host, path.to_string_lossy().into_owned());
    }
    spec.machine = Some(machine);
    if let Some(policy) = args.policy {
        spec.policy = policy;
    }
    spec.labels.extend(args.labels);
    Ok((spec, known.protected))
}

/// Reads the item and its disks from the command line.
async fn spec(app: &App, cluster: &Cluster, args: ItemProtectArgs) -> Result<ItemSpec, CliError> {
    // This call rejects options that apply only to VMs.
    machine::changed(app, cluster, None, &args.machine).await?;
    let placed = parse_placed_disks(&args.disks, args.worker.as_deref())?;
    let (host, disks) = if placed.host.is_none() && !args.worker_labels.is_empty() {
        // Any of several workers may read the disks, so the path must be the same on all of them.
        for disk in &placed.there {
            check_absolute(&disk.path)?;
        }
        (String::new(), placed.there)
    } else {
        settle_disks(cluster, placed).await?
    };
    if cluster.is_of_home() {
        for why in disks.iter().filter_map(|disk| why_no_disk(&disk.path)) {
            app.screen
                .say(&format!("warning: {why}; backups fail until this changes"));
        }
    }
    // An existing item keeps its disk formats.
    let has_new_ending = disks.iter().any(|disk| DiskFormat::of_new_disk(&disk.path).is_some());
    let known = match cluster.is_of_home() || has_new_ending {
        true => cluster.find_item(&args.item, &app.cluster_vault(None)).await?,
        false => None,
    };
    let mut wired = wire_disks(&disks, &args.formats)?;
    name_formats(&mut wired, known.as_ref().and_then(|item| item.spec.as_ref()));
    if cluster.is_of_home() && known.is_none() {
        // The node's worker is local but may not be running, so probe the disks here. In a cluster a worker probes them.
        for (disk, wired) in disks.iter().zip(&wired) {
            look(disk, wired.format.parse().ok())?;
        }
    }
    Ok(ItemSpec {
        name: args.item,
        vault: app.cluster_vault(None),
        policy: args.policy.unwrap_or_default(),
        host,
        worker_labels: args.worker_labels.into_iter().collect(),
        labels: args.labels.into_iter().collect(),
        disks: wired,
        allow_live: args.allow_live,
        allow_backing: args.allow_backing,
        machine: None,
    })
}

/// Rejects a disk whose first backup would need an explicit format.
fn look(disk: &NamedDisk, format: Option<DiskFormat>) -> Result<(), CliError> {
    let spec = SourceSpec {
        format,
        ..SourceSpec::new(&disk.path)
    };
    source::look(&spec).map_err(|source| {
        let disk = disk.name.clone();
        CliError::from(WorkerError::Source { disk, source })
    })
}

fn text(item: &ItemOutput) -> String {
    let mut text = format!(
        "{} is now protected in vault {}",
        human::plain(&item.item),
        human::plain(&item.vault)
    );
    match item.due() {
        Some(due) => text.push_str(&format!("; its next backup is due {}", human::plain(&due))),
        None => {
            let backup = format!(
                "; it has no schedule, so back it up with `tresor backup --item {}`",
                shell::word(&human::plain(&item.item))
            );
            text.push_str(&backup);
        }
    }
    if let Some(access) = &item.key_access {
        text.push_str(&format!("\nkey access: {}", human::plain(access)));
    }
    text
}
