//! In-process `tresor vault verify`: with `--store`, for one pack, or without a usable node. The node's verify jobs share its output format.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio_util::sync::CancellationToken;
use tresor_cli_base::app::App;
use tresor_cli_base::args::VaultVerifyArgs;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::ids::{PackId, Writer};
use tresor_storage::vault::create::open_header;
use tresor_storage::verify::{self, Options, Progress, Scope, Target};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::hex;
use tresor_vocabulary::level::Level;
use tresor_worker::agent::verify_report;
use tresor_worker::home::{Points, Stores as _};

/// Maximum findings in text output. `--json` has more.
const FINDINGS_SHOWN: usize = 50;

#[derive(Serialize)]
struct FindingOutput {
    kind: String,
    object: String,
    what: String,
    points: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct VerifyShown {
    vault: String,
    level: String,
    objects: u64,
    /// Bytes of objects that were read completely.
    bytes: u64,
    frames: u64,
    pieces: u64,
    disks: u64,
    chunks: u64,
    findings: Vec<FindingOutput>,
    findings_more: u64,
    points_harmed: Vec<String>,
    /// Whether the findings name all damaged points.
    points_known: bool,
    notes: Vec<String>,
    /// The node's job, if the node did the verify.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<u64>,
    elapsed_ms: u64,
}

impl VerifyShown {
    pub(super) fn new(vault: String, job: Option<u64>, report: v1::VerifyReport, took: Duration) -> Self {
        let finding = |finding: v1::FindingReport| FindingOutput {
            kind: finding.kind,
            object: finding.object,
            what: finding.what,
            points: finding.points.iter().map(|point| hex(point)).collect(),
        };
        Self {
            vault,
            level: report.level,
            objects: report.objects,
            bytes: report.bytes,
            frames: report.frames,
            pieces: report.pieces,
            disks: report.disks,
            chunks: report.chunks,
            findings: report.findings.into_iter().map(finding).collect(),
            findings_more: report.findings_more,
            points_harmed: report.points_harmed.iter().map(|point| hex(point)).collect(),
            points_known: report.points_known,
            notes: report.notes,
            job,
            elapsed_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

struct VerifySubject {
    name: String,
    target: Target,
    options: Options,
}

pub(super) async fn run(app: &App, args: &VaultVerifyArgs) -> Result<Answer, CliError> {
    let begun = Instant::now();
    app.refuse(args.detach.detach, "--detach")?;
    if args.point.is_some() {
        return Err(app.none_chosen("vault verify --point"));
    }
    let Some(level) = args.level else {
        return Box::pin(super::locks::verify_here(app, args)).await;
    };
    let scope = args
        .pack
        .as_deref()
        .map_or(Ok(Scope::Vault), |text| parse_pack(text).map(Scope::Pack))?;
    let subject = open(app, args.name.as_deref(), level, scope).await?;

    let (_signals, cancel) = app.signals()?;
    let progress = Arc::new(Progress::default());
    let watch = app.screen.watch_verify(&subject.name, Arc::clone(&progress));
    let running = verify::run_confirmed(&subject.target, level, &subject.options, &progress);
    let report = tokio::select! {
        report = Box::pin(running) => report,
        () = stop(&cancel, &progress) => return Err(CliError::Interrupted),
    };
    drop(watch);
    let report = report.doing(|| format!("could not verify vault {}", subject.name))?;
    if !report.is_complete {
        return Err(CliError::Interrupted);
    }
    if !report.marks.is_empty() {
        advise(app, &subject.name);
    }
    let whole = verify_report(&report, usize::MAX, usize::MAX);
    let shown = VerifyShown::new(subject.name, None, whole, begun.elapsed());
    let answer = app.screen.answer(&shown, || text(&shown));
    let answer = answer.with_code_if(report.has_unsupported(), Code::Failed);
    Ok(answer.with_code_if(report.has_damage(), Code::Damage))
}

async fn stop(cancel: &CancellationToken, progress: &Progress) {
    cancel.cancelled().await;
    progress.stop();
}

/// Parses a pack name as messages print it.
fn parse_pack(text: &str) -> Result<PackId, CliError> {
    let parse = || {
        let (writer, seq) = text.trim_start_matches("packs/").rsplit_once('/')?;
        // An object name has two more digits before the writer. They are derived from the writer, so skip them.
        let writer = writer.rsplit_once('/').map_or(writer, |(_, writer)| writer);
        let writer: Writer = writer.parse().ok()?;
        let seq = if seq.len() == 8 {
            u32::from_str_radix(seq, 16).ok()
        } else {
            None
        }?;
        Some(PackId { writer, seq })
    };
    parse().ok_or_else(|| {
        CliError::usage_hint(
            format!("{text:?} is not a pack"),
            "write WRITER/SEQ, as in findings and errors",
        )
    })
}

/// Opens the vault with its keys. If there are no keys and the level needs none, opens it without.
async fn open(app: &App, name: Option<&str>, level: Level, scope: Scope) -> Result<VerifySubject, CliError> {
    let error = match app.open_alone("vault verify", name).await {
        Ok(vault) => {
            let points = match scope {
                Scope::Vault => app.points(&vault).await?,
                _ => Points::default(),
            };
            let expected = points.points.iter();
            let expected = expected.map(|point| (point.manifest.item, point.manifest.point));
            let target = Target::opened(Arc::clone(&vault.vault), None).with_root_check();
            return Ok(VerifySubject {
                name: vault.name,
                target,
                options: Options {
                    scope,
                    expected: expected.collect(),
                    ..Options::default()
                },
            });
        }
        Err(error) => error,
    };
    let no_key = matches!(error.failure(), tresor_cli_base::exit::Failure::Vault(Kind::Denied));
    if !no_key || level.needs_keys() || app.has_explicit_key() {
        return Err(error);
    }
    let (name, url) = match app.store() {
        Some(url) => (url.to_owned(), url.to_owned()),
        None => {
            let home = app.home("vault verify")?;
            let entry = home.vault(&app.vault_name(&home, name)?)?;
            (entry.name, entry.url)
        }
    };
    let store = app.stores.open(&url, false)?;
    // Some store errors look like a missing key. In that case this call fails with the same error.
    let (header, _) = open_header(store.backend.as_ref(), &store.url).await?;
    app.screen.note(&format!(
        "{}; so the command cannot say which recovery points the damage affects",
        error.chain()
    ));
    let target = Target::keyless(store.backend, header.vault);
    Ok(VerifySubject {
        name,
        target,
        options: Options {
            scope,
            ..Options::default()
        },
    })
}

/// Advises a verify through the node. Only that records the damage for the next backup, because this process is read-only.
fn advise(app: &App, name: &str) {
    if app.store().is_none() {
        app.screen.note(&format!(
            "run `tresor vault verify {name}`; the next backup then uploads the lost data again"
        ));
    }
}

/// Joins the texts of the remaining damage and of the repairs.
pub(super) fn result(remaining: Option<String>, repaired: Option<&str>) -> String {
    match (repaired, remaining) {
        (None, None) => String::from("no damage found"),
        (None, Some(remaining)) => remaining,
        (Some(repaired), None) => format!("{repaired}, and no damage remains"),
        (Some(repaired), Some(remaining)) => format!("{repaired}; still {remaining}"),
    }
}

fn text(shown: &VerifyShown) -> String {
    text_after(shown, None)
}

pub(super) fn text_after(shown: &VerifyShown, repaired: Option<&str>) -> String {
    let mut text = String::new();
    for finding in shown.findings.iter().take(FINDINGS_SHOWN) {
        text.push_str(&format!(
            "{}: {}: {}\n",
            finding.kind,
            finding.object,
            human::plain(&finding.what)
        ));
        for point in &finding.points {
            text.push_str(&format!("  affects point {point}\n"));
        }
    }
    let more = (shown.findings.len() as u64 + shown.findings_more).saturating_sub(FINDINGS_SHOWN as u64);
    if more > 0 {
        text.push_str(&format!(
            "and {} more findings; --json names more\n",
            human::count(more)
        ));
    }
    for note in &shown.notes {
        text.push_str(&format!("note: {}\n", human::plain(note)));
    }
    let count = shown.findings.len() + shown.findings_more as usize;
    let harmed = human::many(shown.points_harmed.len(), "recovery point");
    let remaining = (count > 0).then(|| format!("{}, {harmed} damaged", human::many(count, "finding")));
    let result = result(remaining, repaired);
    let read = match (shown.objects, shown.bytes) {
        (0, 0) => String::from("no pack read"),
        (objects, bytes) => format!(
            "{} looked at, {} read",
            human::many(objects as usize, "object"),
            human::size(bytes)
        ),
    };
    text.push_str(&format!(
        "vault {} at level {}: {result}; {read}, in {}",
        shown.vault,
        shown.level,
        human::elapsed(shown.elapsed_ms)
    ));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_storage::ids::{ClusterId, PartId};
    use tresor_storage::vault::names;
    use tresor_vocabulary::ids::SessionId;

    #[test]
    fn a_pack_is_understood_as_messages_and_as_findings_name_it() {
        let pack = PackId::new(Writer::new(ClusterId(1), SessionId(2), PartId(3)), 0xabc);
        for text in [pack.to_string(), names::pack(pack)] {
            assert_eq!(parse_pack(&text).ok(), Some(pack), "{text}");
        }
        for text in ["", "x", "1-2-3/0", "packs/"] {
            assert!(parse_pack(text).is_err(), "{text}");
        }
    }
}
