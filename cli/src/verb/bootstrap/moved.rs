//! Resumes the node of a moved home, with its policies, items and points.
//!
//! A copied home looks the same as a moved one. But then two nodes would write under one claim, and neither would see the other's deletions.
//! So a node is bound to its location (`embedded/place`). Binding it to a new location claims every vault again, with the highest rank.
//! This fences a copy that runs elsewhere: a backup checks the claims before it reads, and again before it commits its point.
//!
//! The last step saves the new location. After an interruption the home still refuses to write, and the same
//! command continues with the remaining vaults. So several runs can claim vaults with different passphrases.

use std::collections::BTreeSet;
use std::path::Path;

use tresor_cli_base::app::App;
use tresor_cli_base::embedded::{Host, NodeDirectory, NodeHandle, NodeOptions, become_node};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_storage::vault::claim;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::JobId;
use tresor_worker::home::entry::folder_url;
use tresor_worker::home::{self, Home, Stores as _, VaultEntry};

use super::vaults::has_moved;
use super::{adopt, adopt_all, lend};
use crate::verb::wait_done;

/// The verb that other processes see in the node's lock.
const VERB: &str = "node take-over";

/// Binds the node to the home's current location, and returns the vaults that it claimed again.
/// Fails if any vault cannot be claimed now, because a copy of the home could keep writing to it.
pub(crate) async fn take_over(app: &App, home: &Home, place: &NodeDirectory) -> Result<Vec<String>, CliError> {
    let lock = become_node(place, &app.screen).await?;
    // The node must start nothing by itself before all vaults are claimed.
    let serving = NodeOptions::once(true);
    let host = Box::pin(Host::start(&app.settings, place, lock, serving, &BTreeSet::new())).await?;
    let doing = |name: &str| format!("could not claim vault {} again", human::plain(name));
    let mut claimed = Vec::new();
    let old = place.made_elsewhere()?.unwrap_or_default();
    for entry in home.vaults()? {
        let entry = where_it_lies(home, &old, &host.urls_of(entry.id), entry)?;
        let claiming = Box::pin(claim_anew(app, home, &host, &entry)).await;
        let job = claiming.doing(|| doing(&entry.name))?;
        claimed.extend(job.map(|job| (entry.name, job)));
    }
    let seat = NodeHandle::new(&app.settings, &app.screen, place, VERB, true, host.access());
    app.enter(seat.with(host));
    let cluster = app.node_of_home().expect("it was entered just now");
    for (name, job) in &claimed {
        Box::pin(lend(app, home, &cluster, name)).await.doing(|| doing(name))?;
        let job = cluster.get_job(job.0).await?;
        let waiting = Box::pin(wait_done(app, &cluster, job)).await;
        waiting.doing(|| doing(name))?;
        // The home must use the new claim, too.
        Box::pin(adopt(app, home, &cluster, name)).await?;
    }
    Box::pin(adopt_all(app, home, &cluster)).await?;
    place.settle_in()?;
    Ok(claimed.into_iter().map(|(name, _)| name).collect())
}

/// Updates a vault's entry to the store that the node knows. Another store may have replaced the home's one before a command recorded that.
///
/// ◆ Otherwise the node would continue in a store that lacks the newest points. `old` is the home's directory before it was moved
/// with the stores in it. `known` are the vault's stores.
fn where_it_lies(home: &Home, old: &str, known: &[String], entry: VaultEntry) -> Result<VaultEntry, CliError> {
    let Some(main) = known.first() else { return Ok(entry) };
    if known.contains(&entry.url) || has_moved(home, &entry, main)? {
        return Ok(entry);
    }
    let old = folder_url(Path::new(old)).ok();
    let within = old.and_then(|old| main.strip_prefix(&old).filter(|within| within.starts_with('/')));
    let entry = VaultEntry {
        url: match within {
            Some(within) => format!("{}{within}", folder_url(home.root())?),
            None => main.clone(),
        },
        ..entry
    };
    home.note_stores(&entry)?;
    Ok(entry)
}

/// Starts to claim a vault of the node. None if the node does not manage it.
async fn claim_anew(app: &App, home: &Home, host: &Host, entry: &VaultEntry) -> Result<Option<JobId>, CliError> {
    // An earlier run may have written the claim without logging it. The same job then continues, and the claim that it finds is ours.
    if let Some(job) = host.claiming(entry.id) {
        return Ok(Some(job));
    }
    let Some(ours) = host.claim_of(entry.id) else {
        return Ok(None);
    };
    // The home has the new claim already: an earlier run was interrupted after that.
    if home::check_writable(home, &entry.name, &app.stores).await.is_ok() {
        return Ok(None);
    }
    let store = app.stores.open(&entry.url, false)?;
    let holder = claim::holder(store.backend.as_ref(), entry.id).await?;
    if holder.is_some_and(|(listed, _)| listed.number != ours) {
        // Somebody took this vault over on purpose, so do not take it back here.
        app.screen.say(&format!(
            "warning: somebody else has taken over vault {}, so this home does not claim it",
            human::plain(&entry.name)
        ));
        return Ok(None);
    }
    host.claim_anew(entry.id, &entry.url).await.map(Some)
}
