//! `tresor item move`.

use tresor_cli_base::app::App;
use tresor_cli_base::args::ItemMoveArgs;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{ChangedAccess, GetItemRequest, ItemLabels, OwnerChange, StartItemMoveRequest, Vault};
use tresor_vocabulary::human;
use tresor_vocabulary::storage_class::StorageClass;

use super::output::ItemOutput;
use crate::job::{Finished, finish};

pub(super) async fn run(app: &App, args: ItemMoveArgs) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("item move")?;
    app.refuse(args.detach.detach && app.is_node_brief(), "--detach")?;
    let doing = || format!("could not move item {}", args.item);
    let get = |name: String, vault: String| cluster.get_item(GetItemRequest { name, vault });
    let item = get(args.item.clone(), app.cluster_vault(None)).await.doing(doing)?;
    let from = item.spec.unwrap_or_default().vault;
    let labels = (args.no_labels || !args.labels.is_empty()).then(|| ItemLabels {
        labels: args.labels.iter().cloned().collect(),
    });
    let request = StartItemMoveRequest {
        name: item.id,
        to_vault: args.to.clone(),
        skip_read: args.skip_read,
        policy: args.policy.clone(),
        labels,
        ..Default::default()
    };
    let change = match cluster.plan_item_move(request.clone()).await {
        Ok(change) => Some(change),
        // ◆ An older coordinator would ignore the new policy and labels.
        Err(error) if args.dry_run || request.policy.is_some() || request.labels.is_some() => {
            return Err(error).doing(doing);
        }
        // The request below reports any other error.
        Err(_) => None,
    };
    if let Some(change) = change.as_ref().filter(|change| !change.refusal.is_empty()) {
        return Err(CliError::usage_hint(
            human::plain(&change.refusal),
            human::plain(&change.hint),
        ))
        .doing(doing);
    }
    let lines = change.as_ref().map(change_lines).unwrap_or_default();
    if args.dry_run {
        let text = || {
            if lines.is_empty() {
                String::from("no limited role has access, and no protection ends")
            } else {
                lines.join("\n")
            }
        };
        return Ok(app.screen.answer(&change, text));
    }
    lines.iter().for_each(|line| app.screen.say(line));
    if let (Ok(source), Ok(target)) = (cluster.get_vault(&from).await, cluster.get_vault(&args.to).await) {
        let warnings = move_warnings(&source, &target, args.skip_read)
            .into_iter()
            .map(|line| human::plain(&line));
        warnings
            .filter(|line| !lines.contains(line))
            .for_each(|line| app.screen.say(&line));
    }
    let question = format!(
        "This copies the points of {} into vault {}, and then removes them from vault {from}. Continue?",
        args.item, args.to
    );
    confirm(&app.screen, args.yes, &human::plain(&question))?;
    let job = cluster.start_item_move(request).await.doing(doing)?;
    let job = match finish(app, &cluster, job, args.detach.detach).await.doing(doing)? {
        Finished::Detached(answer) => return Ok(answer),
        Finished::Done(job) => *job,
    };

    let moved = get(job.item_id, String::new()).await?;
    if let Some(left) = moved.copies.iter().find(|copies| copies.vault == from) {
        let points = human::many(left.points as usize, "point");
        app.screen.say(&format!(
            "warning: vault {from} keeps {points} of the item, because a move removes no held, locked or damaged point"
        ));
    }
    let points = human::many(moved.points as usize, "verified point");
    let shown = ItemOutput::from(moved);
    Ok(app.screen.answer(&shown, || {
        human::plain(&format!(
            "moved {} into vault {}, with {points}; the originals in vault {from} are soft-deleted",
            shown.item, shown.vault
        ))
    }))
}

fn change_lines(change: &OwnerChange) -> Vec<String> {
    let access = change.access.iter().map(ChangedAccess::sentence);
    let ended = change.ended_protections.iter().map(|ended| format!("warning: {ended}"));
    access.chain(ended).map(|line| human::plain(&line)).collect()
}

/// The protections that a move ends, for coordinators that do not say so, and the reads that it may be billed for.
fn move_warnings(source: &Vault, target: &Vault, skips_read: bool) -> Vec<String> {
    let has_locks = |vault: &Vault| vault.locks.iter().any(|store| store.period_seconds > 0);
    let (from, to, mut lines) = (&source.name, &target.name, Vec::new());
    // A limited role does not see the stores of a shared vault.
    if target.url.is_empty() {
        return lines;
    }
    if has_locks(source) && !has_locks(target) {
        lines.push(format!(
            "warning: vault {from} has object locks, and vault {to} has none"
        ));
    }
    if source.stores.len() > target.stores.len() {
        lines.push(format!(
            "warning: vault {from} has {} stores, and vault {to} has only {}",
            source.stores.len(),
            target.stores.len().max(1)
        ));
    }
    if !skips_read && StorageClass::is_offered_by(&target.url) {
        lines.push(format!(
            "this reads the copies back from {} twice, which its provider may bill; --skip-read waives the second read",
            human::url(&target.url)
        ));
    }
    lines
}
