//! What backup copies and moved items need in a home: a second vault with its key, and somebody to start the jobs.

use tresor_cli_base::app::App;
use tresor_cli_base::args::{FilesVerb, ItemVerb, PointVerb, Verb};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::CliError;
use tresor_cli_commands::point::named_point;
use tresor_proto::{some, v1};
use tresor_vocabulary::human;

use super::disk_location::parse_placed_disks;
use super::disks::item_name;
use super::{bootstrap, vault, wait_done};

/// Gives the home's node the second vault that a verb needs.
pub(super) async fn open_vaults(app: &App, verb: &Verb) -> Result<(), CliError> {
    let Some(node) = app.node_of_home() else { return Ok(()) };
    if let Some(vault) = Box::pin(other_vault(app, &node, verb)).await {
        open(app, &node, &vault).await?;
        app.switch_vault(Some(vault));
    }
    match verb {
        Verb::Point(PointVerb::Copy(args)) => open(app, &node, &args.to).await,
        Verb::Item(ItemVerb::Move(args)) => open(app, &node, &args.to).await,
        _ => Ok(()),
    }
}

/// The item or point that a verb looks for in the home's default vault.
enum Subject<'v> {
    Item(&'v str),
    Point(&'v str),
    /// The verb creates this item, if the default vault lacks it.
    NewItem(String),
}

fn subject(verb: &Verb) -> Option<Subject<'_>> {
    Some(match verb {
        Verb::Backup(args) if !args.disks.is_empty() => {
            let disks = parse_placed_disks(&args.disks, args.worker.as_deref()).ok()?;
            Subject::NewItem(item_name(args.item.as_deref(), &disks.there).ok()?)
        }
        Verb::Backup(args) if args.machine.is_some() || args.offer.is_some() => {
            Subject::NewItem(args.item.clone().or(args.machine.clone())?)
        }
        Verb::Backup(args) => Subject::Item(args.item.as_ref()?),
        Verb::Point(PointVerb::List(args)) => Subject::Item(args.item.as_ref()?),
        Verb::Item(ItemVerb::Move(args)) => Subject::Item(&args.item),
        Verb::Files(FilesVerb::Find(args)) => Subject::Item(&args.item),
        Verb::Restore(args) if args.points.len() == 1 => Subject::Point(&args.points[0]),
        Verb::Serve(args) => Subject::Point(&args.point),
        Verb::Files(FilesVerb::Ls(args)) => Subject::Point(&args.point),
        Verb::Files(FilesVerb::Get(args)) => Subject::Point(&args.point),
        Verb::Files(FilesVerb::Tar(args)) => Subject::Point(&args.point),
        Verb::Point(PointVerb::Copy(args)) => Subject::Point(&args.point),
        Verb::Files(FilesVerb::Volumes { point, .. }) | Verb::Point(PointVerb::Show { point }) => Subject::Point(point),
        _ => return None,
    })
}

/// The vault of a verb's subject, if the user names none and it is not the default one. The verb itself reports any error.
async fn other_vault(app: &App, node: &Cluster, verb: &Verb) -> Option<String> {
    let subject = subject(verb).filter(|_| app.cluster_vault(None).is_empty())?;
    if app.home("node").ok()?.vaults().ok()?.len() < 2 {
        return None;
    }
    let default = app.meant_vault(node).ok()?;
    let vault_of = async |item: &str| Some(node.find_item(item, "").await.ok()??.spec?.vault);
    let vault = match subject {
        Subject::Point(text) => {
            node.get_point(&named_point(app, node, text).await.ok()?)
                .await
                .ok()?
                .vault
        }
        Subject::Item(name) => match node.find_item(name, &default).await.ok()? {
            Some(item) => vault_of(&some(item.copy_of)?).await?,
            None => vault_of(name).await?,
        },
        Subject::NewItem(name) => {
            let vault = vault_of(&some(node.find_item(&name, &default).await.ok()??.copy_of)?).await?;
            // The link ends with the last point that the default vault has of the item.
            app.screen.say(&human::plain(&format!(
                "warning: item {name} is in vault {vault}; add `--vault {vault}` to this command"
            )));
            vault
        }
    };
    (vault != default).then_some(vault)
}

async fn open(app: &App, node: &Cluster, vault: &str) -> Result<(), CliError> {
    let home = app.home("node")?;
    Box::pin(bootstrap::adopt(app, &home, node, vault)).await?;
    Box::pin(bootstrap::lend(app, &home, node, vault)).await
}

/// Makes an item's due copies after its backup, if the node ends with this command.
///
/// The backup has succeeded, so a failure only gives a warning. The verdict shows a copy that is late.
pub(super) async fn make_due(app: &App, item: &str) {
    if let Some(node) = app.node_of_home().filter(|_| app.is_node_brief())
        && let Err(error) = Box::pin(serve_target(app, &node, item)).await
    {
        app.screen.say(&format!(
            "warning: could not make a backup copy ({}); the next backup tries again",
            error.chain()
        ));
    }
}

/// Nothing else expires, verifies and locks the copies. So the policy's target gets its maintenance even if no copy is due.
async fn serve_target(app: &App, node: &Cluster, item: &str) -> Result<(), CliError> {
    let item = node.find_item(item, "").await?.unwrap_or_default();
    let Some(copies) = item.copies.into_iter().find(|copies| copies.of_policy) else {
        return Ok(());
    };
    open(app, node, &copies.vault).await?;
    let source = app.switch_vault(Some(copies.vault.clone()));
    let copied = Box::pin(copy_due_points(app, node, copies)).await;
    if !matches!(copied, Err(CliError::Interrupted)) {
        Box::pin(vault::do_due(app)).await;
    }
    app.switch_vault(source);
    copied
}

async fn copy_due_points(app: &App, node: &Cluster, copies: v1::ItemCopies) -> Result<(), CliError> {
    Box::pin(vault::make_ready(app, node)).await?;
    let (mut made, mut result) = (0, Ok(()));
    // A point that always fails must not block the others.
    for point in copies.due {
        let request = v1::StartBackupCopyRequest {
            point,
            to_vault: copies.vault.clone(),
            ..Default::default()
        };
        match async { wait_done(app, node, node.start_backup_copy(request).await?).await }.await {
            Ok(_) => made += 1,
            Err(CliError::Interrupted) => return Err(CliError::Interrupted),
            Err(error) => result = Err(error),
        }
    }
    if made > 0 {
        app.screen.note(&format!(
            "copied {} into vault {}",
            human::many(made, "point"),
            copies.vault
        ));
    }
    result
}

/// Runs the due verifies of the vaults that get no backups, such as the target of `point copy`. Without a running node, nothing else would.
pub(super) async fn verify_other_vaults(app: &App) {
    let (Some(node), Ok(home)) = (app.node_of_home().filter(|_| app.is_node_brief()), app.home("node")) else {
        return;
    };
    let own = app.meant_vault(&node).unwrap_or_default();
    for entry in home.vaults().unwrap_or_default() {
        // A nightly backup must not ask for another vault's passphrase.
        if entry.name == own || !home.has_key(entry.id) {
            continue;
        }
        let verifying = async {
            if !node
                .get_vault(&entry.name)
                .await
                .is_ok_and(|vault| vault.items == 0 && vault.points > 0)
            {
                return Ok(());
            }
            open(app, &node, &entry.name).await?;
            let source = app.switch_vault(Some(entry.name.clone()));
            let verified = Box::pin(vault::verify_due(app, &node)).await;
            app.switch_vault(source);
            verified
        };
        if vault::is_interrupted(app, &format!("verify vault {}", entry.name), verifying).await {
            return;
        }
    }
}
