//! `tresor vault rebuild`.

use std::time::Instant;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::embedded::NodeDirectory;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_storage::index::rebuild::{Finding, Report};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::human;
use tresor_worker::home::{RebuiltIndex, rebuild_index};

use crate::verb::catalogue_summary::CatalogueSummary;

/// Maximum findings in text output. `--json` has more.
const FINDINGS_SHOWN: usize = 20;

#[derive(Serialize)]
struct FindingOutput {
    object: String,
    what: String,
}

/// Summary of the catalogue that an earlier cluster wrote to the vault.
#[derive(Serialize)]
struct CatalogueOutput {
    cluster: String,
    time: String,
    policies: Vec<String>,
    items: u64,
    points: u64,
    held: u64,
    whole: bool,
}

#[derive(Serialize)]
struct Rebuilt {
    vault: String,
    entries: u64,
    packs: u64,
    segments_read: u64,
    footers_read: u64,
    packs_scanned: u64,
    findings: Vec<FindingOutput>,
    findings_total: u64,
    cluster: Option<CatalogueOutput>,
    elapsed_ms: u64,
}

/// Rebuilds the index. Unreadable objects are listed, and give the exit code for damage.
pub(super) async fn run(app: &App, name: Option<&str>) -> Result<Answer, CliError> {
    let begun = Instant::now();
    let home = app.home("vault rebuild")?;
    let name = app.vault_name(&home, name)?;
    app.refuse_store(&name)?;
    home.vault(&name)?;
    if !app.is_node() {
        return Err(CliError::usage_hint(
            "the running node is using the index",
            "stop `tresor node start`, then try again",
        ));
    }
    let watch = app.screen.count(&name);
    let mut show = |report: &Report| {
        let one_by_one = report.packs_listed.saturating_sub(report.packs_in_segments);
        let done = report.segments_read + report.footers_read + report.packs_scanned;
        watch.at(done, report.segments_listed + one_by_one);
    };
    // This process runs the node, and the node's worker has not opened the index.
    let indexes = NodeDirectory::of(home.root()).indexes();
    let rebuilding = rebuild_index(&home, &name, &indexes, &app.secrets, &app.stores, &mut show);
    let rebuilt = Box::pin(rebuilding).await;
    drop(watch);
    let RebuiltIndex {
        entries,
        report,
        points,
    } = rebuilt.doing(|| format!("could not rebuild the index of vault {name}"))?;
    let finding = |finding: &Finding| FindingOutput {
        object: finding.object.clone(),
        what: chain(&finding.error),
    };
    let shown = Rebuilt {
        vault: name,
        entries,
        packs: report.packs_listed,
        segments_read: report.segments_read,
        footers_read: report.footers_read,
        packs_scanned: report.packs_scanned,
        findings: report.findings.iter().map(finding).collect(),
        findings_total: report.findings_total,
        cluster: CatalogueSummary::read(&points.cluster_state).map(|left| CatalogueOutput {
            held: left.held(),
            cluster: left.cluster,
            time: left.time,
            policies: left.policies,
            items: left.items,
            points: left.points,
            whole: left.is_whole,
        }),
        elapsed_ms: u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX),
    };
    let answer = app.screen.answer(&shown, || text(&shown));
    Ok(answer.with_code_if(shown.findings_total > 0, Code::Damage))
}

fn text(shown: &Rebuilt) -> String {
    let mut text = format!(
        "built the index of vault {} with {} entries of {} packs, from {} segments, {} footers and {} packs in {}",
        shown.vault,
        human::count(shown.entries),
        human::count(shown.packs),
        human::count(shown.segments_read),
        human::count(shown.footers_read),
        human::count(shown.packs_scanned),
        human::elapsed(shown.elapsed_ms),
    );
    if let Some(left) = &shown.cluster {
        text.push_str(&format!(
            "\nthe vault has a catalogue of cluster {} from {}: items {}, points {}, held {}, policies {}{}; `tresor cluster restore` with --from-store recovers that cluster",
            human::plain(&left.cluster),
            left.time,
            human::count(left.items),
            human::count(left.points),
            human::count(left.held),
            if left.policies.is_empty() { "none".into() } else { human::plain(&left.policies.join(", ")) },
            if left.whole { "" } else { " (incomplete, for lack of room)" },
        ));
    }
    for finding in shown.findings.iter().take(FINDINGS_SHOWN) {
        text.push_str(&format!("\n{}: {}", finding.object, human::plain(&finding.what)));
    }
    if shown.findings_total > FINDINGS_SHOWN as u64 {
        text.push_str(&format!(
            "\nand {} more",
            human::count(shown.findings_total - FINDINGS_SHOWN as u64)
        ));
    }
    text
}
