//! Output for the results of verify jobs, for one store or all stores of a vault.

use std::time::Duration;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, VerifyStoreRequest};
use tresor_vocabulary::human;
use tresor_vocabulary::level::Level;

use super::verify::{self, VerifyShown};
use crate::verb::job::{JobOutput, wait_done};

#[derive(Serialize)]
pub(super) struct Verified {
    #[serde(skip)]
    findings: u64,
    /// Objects that the verify has repaired from other stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    repaired: Option<u64>,
    #[serde(flatten)]
    shown: VerifyOutput,
}

#[derive(Serialize)]
#[serde(untagged)]
enum VerifyOutput {
    /// The detailed report, shown in standalone mode.
    Details(Box<VerifyShown>),
    Job(Box<JobOutput>),
}

#[derive(Serialize)]
struct StoreVerified {
    store: u32,
    url: String,
    error: Option<String>,
    #[serde(flatten)]
    verified: Option<Verified>,
}

#[derive(Serialize)]
struct AllVerified {
    vault: String,
    stores: Vec<StoreVerified>,
}

impl Verified {
    pub(super) fn new(app: &App, cluster: &Cluster, job: v1::Job) -> Self {
        let findings = job.findings;
        let in_detail = job.report.clone().and_then(|report| report.verify);
        let is_harmless = in_detail
            .as_ref()
            .is_some_and(|report| report.points_known && report.points_harmed.is_empty());
        if findings > 0 && !is_harmless && cluster.is_of_home() {
            app.screen
                .note("the next backup stores lost data again, where the disks still have it");
        }
        let repaired = in_detail
            .as_ref()
            .map(|report| report.repaired)
            .filter(|count| *count > 0);
        let shown = match in_detail.filter(|_| cluster.is_of_home()) {
            Some(report) => {
                let took = Duration::from_millis(job.counts.map_or(0, |counts| counts.took_ms));
                let details = VerifyShown::new(job.vault.clone(), Some(job.id), report, took);
                VerifyOutput::Details(Box::new(details))
            }
            None => VerifyOutput::Job(Box::new(JobOutput::from(job))),
        };
        Self {
            findings,
            repaired,
            shown,
        }
    }

    fn text(&self) -> String {
        let repaired = self.repaired.map(|count| {
            format!(
                "repaired {} from another store",
                human::many(count as usize, "damaged object")
            )
        });
        match &self.shown {
            VerifyOutput::Details(shown) => verify::text_after(shown, repaired.as_deref()),
            VerifyOutput::Job(job) => match self.findings {
                0 => format!("{}: {}", job.about(), verify::result(None, repaired.as_deref())),
                count => format!(
                    "{}: {}; `tresor point list` shows the damaged points",
                    job.about(),
                    verify::result(Some(human::many(count as usize, "finding")), repaired.as_deref())
                ),
            },
        }
    }

    pub(super) fn answer(&self, app: &App) -> Answer {
        let answer = app.screen.answer(self, || self.text());
        answer.with_code_if(self.findings > 0, Code::Damage)
    }
}

impl StoreVerified {
    fn text(&self) -> String {
        let found = match (&self.error, &self.verified) {
            (Some(why), _) => format!("not verified: {why}"),
            (None, Some(verified)) => verified.text(),
            (None, None) => String::new(),
        };
        format!("store {}: {found}", self.url)
    }
}

/// Verifies each store of a multi-store vault. An unreadable store does not suppress the results of the others.
pub(super) async fn verify_all(
    app: &App,
    cluster: &Cluster,
    vault: v1::Vault,
    level: Level,
) -> Result<Answer, CliError> {
    let stay = vault.stores.iter().filter(|store| store.stays());
    let mut begun = Vec::new();
    for store in stay {
        let url = human::url(&store.url);
        let request = VerifyStoreRequest {
            vault: vault.id.clone(),
            store: store.number.to_string(),
            level: level.word().to_owned(),
            ..Default::default()
        };
        let job = cluster.verify_store(request).await;
        let job = job.doing(|| format!("could not verify store {url}"))?;
        app.awaits(job.id);
        begun.push((store.number, url, job));
    }
    let (mut stores, mut failed) = (Vec::new(), None);
    for (store, url, job) in begun {
        let (error, verified) = match Box::pin(wait_done(app, cluster, job)).await {
            Ok(job) => (None, Some(Verified::new(app, cluster, job))),
            Err(CliError::Interrupted) => return Err(CliError::Interrupted),
            Err(error) => {
                failed.get_or_insert(error.failure().code());
                (Some(error.chain()), None)
            }
        };
        stores.push(StoreVerified {
            store,
            url,
            error,
            verified,
        });
    }
    let has_findings = |store: &StoreVerified| store.verified.as_ref().is_some_and(|found| found.findings > 0);
    let is_damaged = stores.iter().any(has_findings);
    let all = AllVerified {
        vault: vault.name,
        stores,
    };
    let answer = app.screen.answer(&all, || {
        let texts: Vec<String> = all.stores.iter().map(StoreVerified::text).collect();
        texts.join("\n")
    });
    let answer = answer.with_code(failed.unwrap_or(Code::Done));
    Ok(answer.with_code_if(is_damaged, Code::Damage))
}
