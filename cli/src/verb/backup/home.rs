//! Validates `tresor backup` in standalone mode, before the request to the node.

use tresor_cli_base::app::App;
use tresor_cli_base::args::BackupArgs;
use tresor_cli_base::config::Origin;
use tresor_cli_base::error::CliError;
use tresor_vocabulary::human;
use tresor_worker::WorkerError;
use tresor_worker::home::{HomeError, MAIN};

use crate::verb::disk_location::parse_placed_disks;
use crate::verb::disks::{item_name, why_no_disk};

/// Rejects a named vault that this home does not have. Only `main` is created automatically.
fn check_vault(app: &App) -> Result<(), CliError> {
    let setting = &app.settings.vault;
    if setting.origin == Origin::Default || setting.value == MAIN {
        return Ok(());
    }
    let path = &app.settings.home.value;
    if path.exists() {
        app.home("backup")?.vault(&setting.value)?;
        return Ok(());
    }
    Err(CliError::Home(HomeError::NoVault {
        name: setting.value.clone(),
        home: path.display().to_string(),
        known: Vec::new(),
    }))
}

/// Refuses what this home cannot back up. Without a node, the home does not know the disks of any item.
pub(crate) fn check(app: &App, args: &BackupArgs, has_node: bool) -> Result<(), CliError> {
    if has_node {
        return check_disks(app, args);
    }
    // The node runs only as long as this command, so nobody would finish the job.
    app.refuse(args.detach.detach, "--detach")?;
    app.refuse(args.worker.is_some(), "--worker")?;
    if args.disks.is_empty() && args.machine.is_none() && args.offer.is_none() {
        return Err(CliError::usage_hint(
            "give at least one disk: this home does not know where the item's disks are",
            "run `tresor backup DISK… --item NAME`",
        ));
    }
    check_disks(app, args)?;
    check_vault(app)
}

/// Rejects invalid arguments that need no worker to detect, and disks that are missing on this host.
fn check_disks(app: &App, args: &BackupArgs) -> Result<(), CliError> {
    let disks = parse_placed_disks(&args.disks, None)?.there;
    if !disks.is_empty() {
        item_name(args.item.as_deref(), &disks)?;
    }
    keep_until(app, args)?;
    for disk in disks {
        if let Some(source) = why_no_disk(&disk.path) {
            return Err(WorkerError::Source {
                disk: disk.name,
                source,
            }
            .into());
        }
    }
    Ok(())
}

/// The date until which the point must be kept, RFC 3339.
pub(super) fn keep_until(app: &App, args: &BackupArgs) -> Result<Option<String>, CliError> {
    let until = args
        .keep_until
        .as_deref()
        .map(|text| human::parse_keep_until(text, app.now));
    until
        .transpose()
        .map_err(|why| CliError::usage(format!("--keep-until: {why}")))
}
