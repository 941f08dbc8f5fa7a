//! `tresor status` of this home.
//!
//! Checks every vault of the home, but never prompts for a passphrase. A check that cannot be done prints a warning.
//! No worker monitors the stores between commands, so this command probes each store itself.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::embedded;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_cli_commands::output::RUN_SCHEDULES;
use tresor_proto::v1::{self, ListItemsRequest};
use tresor_storage::keys::{KeyError, KeySlotKind, names_slot_kind};
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::names;
use tresor_storage::vault::revisions::read_revisions;
use tresor_vocabulary::causes::chain;

use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::values::{Verdict, WorkerState};
use tresor_vocabulary::{human, shell};
use tresor_worker::guest_files;
use tresor_worker::home::{self, Home, HomeError, KnownPoint, Points, Stores as _, VaultEntry, VaultSelector};
use tresor_worker::unfinished::Entry;

use super::cluster::{self, VerdictOutput};
use super::layout::StatusText;
use crate::verb::vault::kit_advice;
use crate::verb::vault::output::{VaultOutput, VaultRow};

#[derive(Serialize)]
struct ItemOutput {
    item: String,
    item_id: String,
    points: usize,
    newest: String,
    newest_time: String,
    newest_age_seconds: i64,
    size: u64,
    live: bool,
    /// The item's policy. Without one, its points stay until somebody removes them.
    schedule: Option<String>,
}

#[derive(Serialize)]
struct VaultStatus {
    vault: String,
    id: String,
    url: String,
    /// `ok`, or why the store does not work. None if that is unknown.
    store: Option<String>,
    /// `ok`, or why the keys cannot be used. None if that is unknown.
    key: Option<String>,
    recovery_kit: Option<bool>,
    /// Manifests and catalogues that cannot be read, and newest points that the store lacks.
    #[serde(skip)]
    unreadable: usize,
    /// The home's key is missing or does not open the vault. A passphrase counts by its last use instead.
    #[serde(skip)]
    is_key_refused: bool,
    items: Vec<ItemOutput>,
}

#[derive(Serialize)]
struct StatusOutput {
    home: String,
    /// The node's verdict, unless this command finds a worse one. None if the home has no node.
    verdict: Option<VerdictOutput>,
    vaults: Vec<VaultStatus>,
    /// `ok` if file-level restore works on this host, or why not.
    files: String,
    warnings: Vec<String>,
    /// What the home's node reports about items, jobs and itself.
    node: Option<cluster::StatusOutput>,
}

const OK: &str = "ok";
/// Timeout for probing one store of a replicated vault.
pub(super) const STORE_MAX: std::time::Duration = std::time::Duration::from_secs(5);

pub(super) async fn run(app: &App, node: Option<&Cluster>, check: bool) -> Result<Answer, CliError> {
    let home = app.home("status")?;
    let mut shown = StatusOutput {
        home: home.root().display().to_string(),
        verdict: None,
        vaults: Vec::new(),
        files: match guest_files::image() {
            Ok(_) => OK.to_owned(),
            Err(error) => [Some(chain(&error)), error.hint().map(str::to_owned)]
                .into_iter()
                .flatten()
                .collect::<Vec<_>>()
                .join("; "),
        },
        warnings: Vec::new(),
        node: None,
    };
    let mut known_items = Vec::new();
    let mut taken_over = BTreeMap::new();
    if let Some(node) = node {
        // A node answers a moment before its worker has sent the first heartbeat.
        let is_starting = |worker: &tresor_proto::v1::Worker| {
            matches!(worker.state(), Some(WorkerState::Joined | WorkerState::Silent))
        };
        for _ in 0..30 {
            let workers = node.list_workers(Default::default()).await;
            if !workers.is_ok_and(|list| list.workers.iter().any(is_starting)) {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        // No process asks the key managers between commands. A failure becomes part of the node's answer.
        for entry in home
            .vaults()?
            .iter()
            .filter(|entry| !home.key_managers(entry.id).is_empty())
        {
            let _ = node.check_key_access(&entry.id.to_string()).await;
        }
        let says = cluster::ask(node).await?;
        shown.warnings.extend(says.warnings.iter().cloned());
        shown.verdict.clone_from(&says.verdict);
        shown.node = Some(says);
        taken_over = Box::pin(super::copy_targets::taken_over(app, node)).await?;
        let items = node.items(ListItemsRequest::default(), None).await;
        known_items = items
            .doing(|| String::from("could not list the items of the node"))?
            .rows;
    }
    // This is no warning, because a home that cron drives is sound.
    if app.is_node_brief() && known_items.iter().any(|item| !item.next_due.is_empty()) {
        app.screen.note(&format!(
            "note: nothing runs the schedules of this home; {RUN_SCHEDULES}"
        ));
    }
    let policies: BTreeMap<String, String> = known_items
        .iter()
        .filter_map(|item| {
            let policy = item.spec.as_ref()?.policy.clone();
            (!policy.is_empty()).then(|| (item.id.clone(), policy))
        })
        .collect();
    let mut unusable = 0;
    for entry in home.vaults()? {
        let mut lost = lost_stores(app, &entry).await;
        lost.extend(taken_over.get(&entry.name).cloned());
        let (mut vault, mut warnings) = look(app, &home, entry, &known_items).await;
        if let (Some(first), Some(OK)) = (lost.first(), vault.store.as_deref()) {
            vault.store = Some(first.clone());
            warnings.extend(lost.iter().map(|why| format!("vault {}: {why}", vault.vault)));
        }
        unusable += usize::from(vault.is_unusable());
        for item in &mut vault.items {
            item.schedule = policies.get(&item.item_id).cloned();
        }
        shown.vaults.push(vault);
        shown.warnings.extend(warnings);
    }
    let unfinished = embedded::NodeDirectory::of(home.root()).unfinished();
    shown.warnings.extend(unfinished.all().iter().map(unfinished_text));
    shown.warnings.extend(unfinished.partial_files().iter().map(|file| {
        format!(
            "an interrupted restore has left {} in {}. The next restore to {} continues it; else delete it",
            human::size(file.bytes),
            file.path.display(),
            file.target.display()
        )
    }));
    if unusable > 0
        && shown
            .verdict
            .as_ref()
            .is_none_or(|verdict| verdict.state() == Some(Verdict::Safe))
    {
        shown.verdict = Some(VerdictOutput {
            state: Verdict::NotSafe.into(),
            summary: match taken_over.keys().next() {
                Some(vault) => format!("vault {vault} was taken over"),
                None => format!("{} cannot be read in full", human::many(unusable, "vault")),
            },
        });
    }
    let answer = app.screen.answer(&shown, || text(&shown, app.now));
    Ok(cluster::checked(answer, check, shown.verdict.as_ref()))
}

/// Probes each store of a replicated vault. Returns an error text for each one that is unreachable or lacks the vault's header.
async fn lost_stores(app: &App, entry: &VaultEntry) -> Vec<String> {
    let urls = std::iter::once(&entry.url).chain(&entry.others);
    let looks = urls
        .filter(|_| !entry.others.is_empty())
        .map(|url| store_fault(app, url));
    futures::future::join_all(looks).await.into_iter().flatten().collect()
}

/// Reads the vault's header from a store, and returns the error if that fails.
pub(crate) async fn store_fault(app: &App, url: &str) -> Option<String> {
    let looking = async {
        let store = app.stores.open(url, false).map_err(tresor_storage::Error::from)?;
        open_header(store.backend.as_ref(), url).await
    };
    match tokio::time::timeout(STORE_MAX, looking).await {
        Ok(looked) => looked.err().map(|error| chain(&error)),
        Err(_) => Some(format!("store {url} does not answer")),
    }
}

/// Advice for a disk whose restore is unfinished.
fn unfinished_text(entry: &Entry) -> String {
    let Entry {
        mark, path, disk, item, ..
    } = entry;
    let format = entry.format_to_name().map(|format| format!(" --format {format}"));
    format!(
        "{path} is unfinished: a restore of {disk} of {item} began to write it at {}. It cannot boot. Run `tresor restore {} --disk {} --to {}{} --in-place` again",
        mark.since,
        mark.point,
        shell::word(disk),
        shell::word(path),
        format.unwrap_or_default()
    )
}

/// Whether a passphrase opens the vault, according to the first store that answers.
async fn has_passphrase(app: &App, entry: &VaultEntry) -> bool {
    for url in std::iter::once(&entry.url).chain(&entry.others) {
        let Ok(store) = app.stores.open(url, false) else {
            continue;
        };
        if let Ok(Ok(revisions)) = tokio::time::timeout(STORE_MAX, read_revisions(store.backend.as_ref())).await {
            return names_slot_kind(entry.id, &revisions.objects, KeySlotKind::Passphrase);
        }
    }
    false
}

/// How many items of a vault have a newest point, according to the node, that the stores do not list.
fn missing_points(vault: &str, known_items: &[v1::Item], points: &Points) -> usize {
    let listed: BTreeSet<String> = points
        .points
        .iter()
        .map(|point| point.manifest.point.to_string())
        .collect();
    let is_in_vault = |item: &&v1::Item| item.spec.as_ref().is_some_and(|spec| spec.vault == vault);
    let newest = known_items.iter().filter(is_in_vault).map(|item| &item.newest_point);
    newest
        .filter(|point| !point.is_empty() && !listed.contains(*point))
        .count()
}

async fn look(app: &App, home: &Home, entry: VaultEntry, known_items: &[v1::Item]) -> (VaultStatus, Vec<String>) {
    let mut warnings = Vec::new();
    let mut status = VaultStatus {
        vault: entry.name.clone(),
        id: entry.id.to_string(),
        url: entry.url.clone(),
        store: None,
        key: None,
        recovery_kit: None,
        unreadable: 0,
        is_key_refused: false,
        items: Vec::new(),
    };
    let mut warn = |text: String| warnings.push(format!("vault {}: {text}", entry.name));
    let secrets = app.secrets.without_asking();
    let opening = home::open_for_reading(Some(home), VaultSelector::Named(&entry.name), &secrets, &app.stores);
    let loaded = async {
        let vault = Box::pin(opening).await?;
        let points = home::load_points(&vault.vault).await?;
        Ok::<_, CliError>((vault, points))
    };
    match loaded.await {
        Ok((vault, points)) => {
            status.store = Some(OK.to_owned());
            status.key = Some(OK.to_owned());
            let kit = vault.keys.revision.slots().any(|slot| slot.kind == KeySlotKind::Kit);
            status.recovery_kit = Some(kit);
            if !kit {
                warn(format!("it has no recovery kit; {}", kit_advice(&entry.name)));
            }
            for ignored in &vault.keys.ignored {
                warn(format!("{} is ignored: {}", ignored.name, ignored.why));
            }
            let derived = Vec::from_iter(
                points
                    .damaged
                    .iter()
                    .filter(|object| !object.name.starts_with(names::POINTS)),
            );
            for object in &derived {
                warn(format!(
                    "cannot read {}, which no restore needs; `tresor vault verify {}` says more",
                    object.name, entry.name
                ));
            }
            status.unreadable = points.damaged_total - derived.len();
            if status.unreadable > 0 {
                let verify = format!("tresor vault verify {}", entry.name);
                let manifests = human::many(status.unreadable, "manifest");
                warn(format!("cannot read {manifests}; `{verify}` says more"));
            }
            // An unreadable manifest is not listed either, and has its warning already.
            let missing = missing_points(&entry.name, known_items, &points);
            if missing > status.unreadable {
                status.unreadable = missing;
                let verify = format!("tresor vault verify {} --level names", entry.name);
                let items = human::many(missing, "item");
                warn(format!(
                    "the store lacks the newest point of {items}; `{verify}` says more"
                ));
            }
            status.items = items(&points, app.now);
        }
        Err(error) => {
            let lacks_key = matches!(error, CliError::Home(HomeError::NoKey { .. }));
            let needs_passphrase = lacks_key && has_passphrase(app, &entry).await;
            let why = match () {
                () if needs_passphrase => String::from(
                    "its key is not in this home, and `tresor status` does not ask for a passphrase; set TRESOR_PASSPHRASE_FILE=FILE to see its contents",
                ),
                () if lacks_key => format!(
                    "its key file is missing; put a copy back, or run `tresor vault key add replacement --vault {} --new-key-file {} --recovery-kit KIT`",
                    entry.name,
                    shell::word(&home.key_path(entry.id).display().to_string())
                ),
                () => error.chain(),
            };
            if is_key(&error) {
                status.store = Some(OK.to_owned());
                status.key = Some(why.clone());
                status.is_key_refused = !needs_passphrase;
            } else {
                status.store = Some(why.clone());
            }
            warn(why);
        }
    }
    (status, warnings)
}

/// Whether only the keys are missing, and the store answered.
fn is_key(error: &CliError) -> bool {
    use tresor_storage::Error as Storage;
    fn of(error: &Storage) -> bool {
        match error {
            Storage::While(_, source) => of(source),
            // These errors are about objects in the vault.
            Storage::Key(KeyError::Revisions(..) | KeyError::Header(..)) => false,
            Storage::Key(_) => true,
            _ => false,
        }
    }
    match error {
        CliError::Home(HomeError::NoKey { .. }) => true,
        CliError::Home(HomeError::Storage(error)) | CliError::Storage(error) => of(error),
        _ => false,
    }
}

/// The items with points that are not soft-deleted, sorted by name. `points` is sorted newest first.
fn items(points: &Points, now: Timestamp) -> Vec<ItemOutput> {
    let mut items: BTreeMap<ItemId, (&KnownPoint, usize)> = BTreeMap::new();
    for point in points.visible() {
        items.entry(point.manifest.item).or_insert((point, 0)).1 += 1;
    }
    let mut shown: Vec<ItemOutput> = items
        .into_iter()
        .map(|(item, (newest, count))| ItemOutput {
            item: newest.manifest.item_name.clone(),
            item_id: item.to_string(),
            points: count,
            newest: newest.manifest.point.to_string(),
            newest_time: newest.manifest.time.clone(),
            newest_age_seconds: now.duration_since(newest.time()).as_secs(),
            size: newest.manifest.disks.iter().map(|disk| disk.root.size).sum(),
            live: newest.manifest.live,
            schedule: None,
        })
        .collect();
    shown.sort_by(|a, b| (&a.item, &a.item_id).cmp(&(&b.item, &b.item_id)));
    shown
}

fn text(shown: &StatusOutput, now: Timestamp) -> String {
    let summary = match &shown.verdict {
        _ if shown.vaults.is_empty() => {
            "nothing is protected, because this home has no vault; `tresor backup DISK` makes one"
        }
        Some(verdict) => &verdict.summary,
        None => "there is no verdict without the home's node; `tresor point list` shows the points",
    };
    let known = |vault: &VaultStatus| shown.node.as_ref()?.vaults.iter().find(|known| known.has_id(&vault.id));
    let text = StatusText {
        headline: format!("home: {summary}"),
        members: format!(
            "standalone in {}; {}",
            shown.home,
            human::many(shown.vaults.len(), "vault")
        ),
        files: match shown.files.as_str() {
            _ if shown.vaults.is_empty() => None,
            OK => Some(String::from("available")),
            why => Some(format!("not available; {why}")),
        },
        vaults: shown.vaults.iter().map(|vault| vault.row(known(vault))).collect(),
        report: shown.node.as_ref(),
        warnings: &shown.warnings,
    };
    text.render(now)
}

impl VaultStatus {
    fn is_unusable(&self) -> bool {
        self.store.as_deref() != Some(OK) || self.unreadable > 0 || self.is_key_refused
    }

    /// What this command has seen in the store outranks what the node knows.
    fn row(&self, known: Option<&VaultOutput>) -> VaultRow {
        let mut row = known.map(VaultOutput::row).unwrap_or_default();
        (row.name, row.url) = (self.vault.clone(), self.url.clone());
        if self.is_unusable() && Verdict::of(&row.state) != Some(Verdict::Damaged) {
            row.state = Verdict::NotSafe.into();
        }
        if self.key.as_deref() == Some(OK) {
            row.items = row.items.or(Some(self.items.len() as u64));
            row.points = row
                .points
                .or(Some(self.items.iter().map(|item| item.points as u64).sum()));
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_status_with_a_vault_that_is_well_and_one_that_is_not() {
        let item = ItemOutput {
            item: String::from("web-03"),
            item_id: "ab".repeat(16),
            points: 12,
            newest: "cd".repeat(16),
            newest_time: String::from("2026-03-10T12:00:00Z"),
            newest_age_seconds: 7300,
            size: 20 << 30,
            live: false,
            schedule: Some(String::from("nightly")),
        };
        let vault = |name: &str, store: &str, key: Option<&str>, items| VaultStatus {
            vault: name.to_owned(),
            id: "ef".repeat(16),
            url: format!("file:///backup/{name}"),
            store: Some(store.to_owned()),
            key: key.map(str::to_owned),
            recovery_kit: key.map(|_| true),
            unreadable: 0,
            is_key_refused: false,
            items,
        };
        let shown = StatusOutput {
            home: String::from("/h"),
            verdict: None,
            vaults: vec![
                vault("main", OK, Some(OK), vec![item]),
                vault("away", "it did not answer", None, Vec::new()),
            ],
            files: String::from("there is no image; install it"),
            warnings: vec![String::from("vault away: it did not answer")],
            node: None,
        };
        let now = "2026-03-10T14:01:40Z".parse().expect("a time");
        insta::assert_snapshot!(text(&shown, now), @"
        home: there is no verdict without the home's node; `tresor point list` shows the points
        standalone in /h; 2 vaults
        file-level restore: not available; there is no image; install it

        VAULT  STATE     STORE                ITEMS  POINTS  WRITTEN  TO FREE
        main             file:///backup/main      1      12
        away   not safe  file:///backup/away

        warning: vault away: it did not answer
        ");
    }
}
