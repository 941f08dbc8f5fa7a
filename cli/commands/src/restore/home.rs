//! `tresor restore` by this process.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join;
use serde::Serialize;
use tokio_util::sync::CancellationToken;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::embedded::NodeDirectory;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::stored_texts::Hold;
use tresor_proto::v1::NoteRestoreRequest;
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_worker::WorkerError;
use tresor_worker::home::{self, OpenVault};
use tresor_worker::live::encryption::Passphrase;
use tresor_worker::live::{excluded, saved};
use tresor_worker::progress::Progress;
use tresor_worker::restore::{self, Damage, DisksRequest, Existing, PlacedDisk, RestoreOutcome, merge_gap};
use tresor_worker::sink::DiskAccess;

use super::{limits, plan};

/// Maximum number of damaged ranges in text output. `--json` has all.
const DAMAGE_SHOWN: usize = 20;

#[derive(Serialize)]
pub(super) struct DamageOutput {
    offset: u64,
    length: u64,
    why: String,
}

#[derive(Serialize)]
pub(super) struct DiskOutput {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) format: String,
    pub(super) size: u64,
    pub(super) bytes_written: u64,
    pub(super) bytes_equal: u64,
    pub(super) bytes_fetched: u64,
    pub(super) damage: Vec<DamageOutput>,
}

#[derive(Serialize)]
struct RestoreOutput {
    point: String,
    item: String,
    disks: Vec<DiskOutput>,
    requests: Requests,
    elapsed_ms: u64,
}

pub(super) async fn run(app: &App, args: &RestoreArgs, point: &str) -> Result<Answer, CliError> {
    let begun = Instant::now();
    app.refuse(args.detach.detach, "--detach")?;
    app.refuse(args.worker.is_some(), "--worker")?;
    app.refuse(args.machine.provider.is_some(), "--provider")?;
    app.refuse(args.machine.machine.is_some(), "--machine")?;
    let to = args
        .to
        .as_deref()
        .ok_or_else(|| CliError::usage("name the target with --to PATH"))?;
    let vault = app.open_for_reading("restore", None).await?;
    app.secrets.stop_at_revocation(&vault);
    limits::keep(app, args.limit, &vault.url).await;
    // The store may have high latency, so list the relocations of garbage collection concurrently.
    let (points, ()) = join(app.points_for(&vault, point), vault.reader.moves().list()).await;
    let points = points?;
    let manifest = &app.resolve(&points, point)?.manifest;
    let is_clean = |other: &&tresor_worker::home::KnownPoint| {
        other.manifest.item == manifest.item && other.held.as_deref().map(Hold::of) == Some(Hold::LastClean)
    };
    if let Some(clean) = points
        .points
        .iter()
        .find(is_clean)
        .map(|clean| &clean.manifest)
        .filter(|clean| clean.point != manifest.point && clean.time <= manifest.time)
    {
        super::warn_suspect(
            app,
            &format!(
                "Ransomware may have encrypted {}. The last clean point is {} of {}",
                clean.item_name, clean.point, clean.time
            ),
        );
    }
    let disks = restore::choose_disks(manifest, &args.disks)?;
    let mut work = restore::place_disks(disks, to, args.format);
    let existing = Existing::of(args.overwrite, args.in_place);
    if (args.overwrite || args.in_place) && args.disks.is_empty() {
        Box::pin(spare_excluded(app, &vault, manifest, &mut work)).await?;
    }
    let secrets = app.host().secrets;
    Box::pin(Passphrase::Original(Some(&secrets)).unless(args.decrypt).apply(
        &vault.reader,
        manifest,
        &mut work,
        existing,
    ))
    .await?;
    if args.dry_run {
        return preview(app, &vault, manifest, (&work, &access_of(args, &work), to), existing).await;
    }
    restore::refuse_wrong_names(&vault.reader, &work).await?;
    restore::refuse_wrong_targets(&work, existing)?;
    if let Some(libvirt) = app.settings.machines.of_home().hypervisor() {
        Box::pin(saved::refuse_their_disks(&libvirt, &work))
            .await
            .map_err(WorkerError::from)?;
    }
    for warning in tresor_worker::live::losses(&vault.reader, manifest, (&work, existing), false).await {
        app.screen.say(&format!("warning: {}", human::plain(&warning)));
    }
    note(app, args, to, manifest).await;
    restore::make_folder(&work, to).map_err(|source| WorkerError::Sink {
        disk: work.first().map_or_else(String::new, |work| work.disk.name.clone()),
        source,
    })?;

    let (signals, cancel) = app.signals()?;
    let restored = restore_disks(app, args, &vault, manifest, &work, (cancel, &signals.terminated)).await;
    let disks = restored.map_err(|error| as_damage(error, manifest))?;
    let shown = RestoreOutput {
        point: manifest.point.to_string(),
        item: manifest.item_name.clone(),
        disks,
        requests: vault.requests(),
        elapsed_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    let damaged = tell_damage(app, args, &shown);
    let answer = app.screen.answer(&shown, || text(&shown));
    Ok(answer.with_code_if(damaged, Code::Damage))
}

fn access_of(args: &RestoreArgs, work: &[PlacedDisk<'_>]) -> Vec<DiskAccess> {
    let access = DiskAccess {
        allow_backing: args.allow_backing,
        ..DiskAccess::default()
    };
    vec![access; work.len()]
}

/// Takes excluded disks out of the restore. Without the node, only the point says which disks these are.
async fn spare_excluded(
    app: &App,
    vault: &OpenVault,
    point: &Manifest,
    work: &mut Vec<PlacedDisk<'_>>,
) -> Result<(), CliError> {
    let mut item = None;
    if let Some(node) = app.node_of_home() {
        item = node.find_item(&point.item.to_string(), "").await?;
        if let Some(copy) = item.take_if(|item| !item.copy_of.is_empty()) {
            item = node.find_item(&copy.copy_of, "").await?;
        }
    }
    let patterns = DiskPattern::parse_known(
        &item
            .and_then(|item| item.spec?.machine)
            .unwrap_or_default()
            .exclude_disks,
    );
    let restore = excluded::Replacement {
        patterns: &patterns,
        machine: None,
    };
    let libvirt = app.settings.machines.of_home().hypervisor();
    let spared = excluded::spare(
        libvirt.as_ref().map(|libvirt| libvirt as _),
        &vault.reader,
        point,
        restore,
        work,
    )
    .await?;
    for warning in spared.warnings {
        app.screen.say(&format!("warning: {}", human::plain(&warning)));
    }
    Ok(())
}

/// Records this restore in the node's audit trail. A failure to do so only prints a warning.
async fn note(app: &App, args: &RestoreArgs, to: &Path, manifest: &Manifest) {
    let Some(node) = app.node_of_home() else { return };
    let path = std::path::absolute(to).unwrap_or_else(|_| to.to_owned());
    let request = NoteRestoreRequest {
        point: manifest.point.to_string(),
        host: home::host_name(),
        path: path.to_string_lossy().into_owned(),
        allow_damage: args.allow_damage,
        ..Default::default()
    };
    if let Err(error) = node.note_restore(request).await {
        app.screen.say(&format!(
            "warning: could not note this restore in the audit trail: {error}"
        ));
    }
}

/// Restores the disks concurrently, with one progress bar.
async fn restore_disks(
    app: &App,
    args: &RestoreArgs,
    vault: &OpenVault,
    manifest: &Manifest,
    work: &[PlacedDisk<'_>],
    (cancel, terminated): (CancellationToken, &CancellationToken),
) -> Result<Vec<DiskOutput>, CliError> {
    let progress = Arc::new(Progress::default());
    let _watch = app.screen.watch(&manifest.item_name, Arc::clone(&progress));
    let unfinished = NodeDirectory::of(&app.settings.home.value).unfinished();
    let request = DisksRequest {
        point: manifest,
        disks: work,
        unfinished: &unfinished,
        existing: Existing::of(args.overwrite, args.in_place),
        allow_damage: args.allow_damage,
        merge_gap: merge_gap(&vault.url),
        cores: app.settings.cores.value,
        pace: ThrottleChain::new(Arc::clone(&app.disks), []),
        progress,
        cancel,
    };
    let access = access_of(args, work);
    let resumption = restore::Resumption {
        // SIGTERM comes from a shutdown, and not from a person.
        is_cancelled: &|| request.cancel.is_cancelled() && !terminated.is_cancelled(),
        is_repeated: false,
    };
    let restored = restore::run_disks_with(
        &vault.reader,
        &request,
        (&access, Some(resumption)),
        Vec::new(),
        |disk, restored| restored.doing(|| format!("could not restore disk {disk} of {}", manifest.item_name)),
    );
    let outcomes = Box::pin(restored).await?;
    Ok(work
        .iter()
        .zip(outcomes)
        .map(|(work, outcome)| disk_shown(work, outcome))
        .collect())
}

/// Reports a missing or corrupt part of the point as damage, not as a user error.
fn as_damage(error: CliError, manifest: &Manifest) -> CliError {
    if is_lost(&error) {
        let what = format!("point {} of {}", manifest.point, manifest.item_name);
        return CliError::Damage(what, Box::new(error));
    }
    error
}

fn is_lost(error: &CliError) -> bool {
    match error {
        CliError::While(_, source) => is_lost(source),
        CliError::Storage(error) | CliError::Worker(WorkerError::Storage(error)) => {
            matches!(error.kind(), Kind::Missing | Kind::Corrupt)
        }
        _ => false,
    }
}

fn disk_shown(work: &PlacedDisk<'_>, outcome: RestoreOutcome) -> DiskOutput {
    let damage = outcome
        .damage
        .into_iter()
        .map(|Damage { offset, length, why }| DamageOutput { offset, length, why });
    DiskOutput {
        name: work.disk.name.clone(),
        path: work.target.path.display().to_string(),
        format: work.target.format.name().to_owned(),
        size: work.disk.root.size,
        bytes_written: outcome.bytes_written,
        bytes_equal: outcome.bytes_equal,
        bytes_fetched: outcome.bytes_fetched,
        damage: damage.collect(),
    }
}

/// Prints the damaged ranges. Returns whether there are any.
fn tell_damage(app: &App, args: &RestoreArgs, shown: &RestoreOutput) -> bool {
    let mut damaged = false;
    for disk in shown.disks.iter().filter(|disk| !disk.damage.is_empty()) {
        damaged = true;
        let bytes: u64 = disk.damage.iter().map(|damage| damage.length).sum();
        let what = match (args.allow_damage, args.in_place) {
            (false, _) => "and it is not complete",
            (true, false) => "where it has zeros now",
            (true, true) => "where it is unchanged",
        };
        let count = disk.damage.len();
        let (name, ranges) = (human::plain(&disk.name), human::many(count, "damaged range"));
        app.screen.say(&format!(
            "error: disk {name} has {ranges} ({}), {what}:",
            human::size(bytes)
        ));
        for damage in disk.damage.iter().take(DAMAGE_SHOWN) {
            app.screen.say(&format!(
                "  {}+{}: {}",
                damage.offset,
                damage.length,
                human::plain(&damage.why)
            ));
        }
        if count > DAMAGE_SHOWN {
            app.screen
                .say(&format!("  and {} more; --json names all", count - DAMAGE_SHOWN));
        }
    }
    if damaged {
        let vault = &app.settings.vault.value;
        let more = if args.allow_damage {
            ""
        } else {
            "; --allow-damage restores the rest"
        };
        app.screen
            .say(&format!("hint: tresor vault verify {vault} --level contents{more}"));
    }
    damaged
}

fn text(shown: &RestoreOutput) -> String {
    let mut text = String::new();
    for disk in &shown.disks {
        let equal = if disk.bytes_equal > 0 {
            format!(", {} were there", human::size(disk.bytes_equal))
        } else {
            String::new()
        };
        text.push_str(&format!(
            "{} ({}) to {}: {} written{equal}, {} fetched\n",
            human::plain(&disk.name),
            human::size(disk.size),
            disk.path,
            human::size(disk.bytes_written),
            human::size(disk.bytes_fetched),
        ));
    }
    text.push_str(&format!(
        "{} of point {} in {}",
        human::plain(&shown.item),
        shown.point,
        human::elapsed(shown.elapsed_ms)
    ));
    text
}

async fn preview(
    app: &App,
    vault: &OpenVault,
    manifest: &Manifest,
    (work, access, to): (&[PlacedDisk<'_>], &[DiskAccess], &Path),
    existing: Existing,
) -> Result<Answer, CliError> {
    let planned = restore::outlook_with(
        &vault.reader,
        manifest,
        (work, access),
        to,
        existing,
        (merge_gap(&vault.url), restore::PreviewEffort::Full),
    );
    let mut planned = Box::pin(planned).await;
    if let Ok(plan) = &mut planned {
        if app.secrets.unwrapped_by(&vault.unlock).is_some() || work.iter().any(|disk| disk.secret.is_some()) {
            plan.key_access = String::from("OK");
        }
        plan.warnings
            .extend(tresor_worker::live::losses(&vault.reader, manifest, (work, existing), false).await);
    }
    let planned = planned.doing(|| format!("could not plan the restore of {}", manifest.item_name));
    let of = plan::PlanSubject {
        point: manifest.point.to_string(),
        item: manifest.item_name.clone(),
        time: human::in_zone(&manifest.time, &zone_of(app, manifest).await),
        starts_now: false,
    };
    Ok(plan::answer(
        app,
        of,
        planned.map_err(|error| as_damage(error, manifest))?,
    ))
}

/// The time zone of the item's policy. Empty without a policy or a node, and then times are in UTC.
async fn zone_of(app: &App, manifest: &Manifest) -> String {
    let Some(node) = app.node_of_home() else {
        return String::new();
    };
    node.get_point(&manifest.point.to_string())
        .await
        .map(|point| point.zone)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_storage::FormatError;
    use tresor_storage::backend::BackendError;
    use tresor_worker::sink::SinkError;

    #[test]
    fn a_lost_pack_is_damage_and_an_unreachable_store_is_not() {
        let lost = CliError::from(BackendError::NotFound(String::from("packs/x")));
        let lost = Err::<(), _>(lost)
            .doing(|| String::from("could not restore"))
            .expect_err("an error stays one");
        assert!(is_lost(&lost));
        assert!(is_lost(&CliError::from(FormatError::Checksum("frame"))));
        let silent = BackendError::Unavailable("read", String::from("packs/x"), "timed out".into());
        assert!(!is_lost(&CliError::from(silent)));
        let missing = SinkError::Missing("/t".into());
        assert!(!is_lost(&CliError::from(WorkerError::Sink {
            disk: String::from("vda"),
            source: missing
        })));
    }
}
