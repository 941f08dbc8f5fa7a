//! `tresor limit …`.

use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{LimitRemoveArgs, LimitSetArgs, LimitVerb, OwnLimitArgs};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, LimitRule, LimitSubject, ListLimitsRequest, RemoveLimitRequest, SetLimitRequest};
use tresor_storage::throttle::Rates;
use tresor_vocabulary::human::{self, Table};

use super::output::some;

#[derive(Debug, Serialize)]
struct RuleOutput {
    when: Vec<String>,
    zone: Option<String>,
    upload_bytes: Option<u64>,
    download_bytes: Option<u64>,
    requests: Option<u32>,
    concurrency: Option<u32>,
}

#[derive(Debug, Serialize)]
struct LimitOutput {
    kind: &'static str,
    name: String,
    jobs: u64,
    now: RuleOutput,
    rules: Vec<RuleOutput>,
}

impl From<LimitRule> for RuleOutput {
    fn from(rule: LimitRule) -> Self {
        Self {
            when: rule.windows,
            zone: some(rule.zone),
            upload_bytes: rule.upload,
            download_bytes: rule.download,
            requests: rule.requests,
            concurrency: rule.concurrency,
        }
    }
}

impl From<v1::LimitRow> for LimitOutput {
    fn from(row: v1::LimitRow) -> Self {
        let subject = row.subject.unwrap_or_default();
        let (kind, name) = if !subject.store.is_empty() {
            ("store", human::url(&subject.store))
        } else if !subject.worker.is_empty() {
            ("worker", subject.worker)
        } else if !subject.host.is_empty() {
            ("host", subject.host)
        } else {
            ("job", subject.job.to_string())
        };
        Self {
            kind,
            name,
            jobs: row.jobs,
            now: row.now.unwrap_or_default().into(),
            rules: row.rules.into_iter().map(RuleOutput::from).collect(),
        }
    }
}

impl RuleOutput {
    /// `upload 50 MB/s, 4 at a time`.
    fn rates(&self) -> String {
        let bytes = |word: &str, bytes: Option<u64>| bytes.map(|bytes| format!("{word} {}/s", human::size(bytes)));
        let parts = [
            bytes("upload", self.upload_bytes),
            bytes("download", self.download_bytes),
            self.requests.map(|requests| format!("{requests} requests/s")),
            self.concurrency.map(|count| format!("{count} at a time")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        match parts.is_empty() {
            true => String::from("-"),
            false => parts.join(", "),
        }
    }

    fn hours(&self) -> String {
        match (self.when.is_empty(), &self.zone) {
            (true, _) => String::from("always"),
            (false, None) => self.when.join("; "),
            (false, Some(zone)) => format!("{} {zone}", self.when.join("; ")),
        }
    }
}

fn subject(of: &str, name: &str) -> Result<LimitSubject, CliError> {
    let mut subject = LimitSubject::default();
    match of {
        "store" => name.clone_into(&mut subject.store),
        "worker" => name.clone_into(&mut subject.worker),
        "host" => name.clone_into(&mut subject.host),
        _ => {
            let number = name.parse().ok().filter(|number| *number > 0);
            subject.job = number.ok_or_else(|| {
                CliError::usage_hint(
                    format!("{} is not the number of a job", human::plain(name)),
                    "`tresor job list` shows the numbers",
                )
            })?;
        }
    }
    Ok(subject)
}

/// The command's `--limit-*` options as a rule for its job. None if there are none.
pub fn own_rule(own: OwnLimitArgs) -> Option<LimitRule> {
    let rule = LimitRule {
        upload: own.limit_upload,
        download: own.limit_download,
        ..LimitRule::default()
    };
    Some(rule).filter(|rule| *rule != LimitRule::default())
}

/// The command's `--limit-*` options as rates for in-process work.
pub(crate) fn own_rates(own: OwnLimitArgs) -> Rates {
    Rates {
        upload: own.limit_upload,
        download: own.limit_download,
        ..Rates::NONE
    }
}

pub async fn run(app: &App, verb: LimitVerb) -> Result<Answer, CliError> {
    match verb {
        LimitVerb::Set(args) => set(app, args).await,
        LimitVerb::List => list(app).await,
        LimitVerb::Remove(args) => remove(app, args).await,
    }
}

async fn set(app: &App, args: LimitSetArgs) -> Result<Answer, CliError> {
    if (args.upload, args.download).eq(&(None, None)) && (args.requests, args.concurrency).eq(&(None, None)) {
        return Err(CliError::usage_hint(
            "no limit given".to_owned(),
            "use at least one of --upload, --download, --requests and --concurrency",
        ));
    }
    let name = human::plain(&args.name);
    let request = SetLimitRequest {
        subject: Some(subject(&args.of, &args.name)?),
        rule: Some(LimitRule {
            windows: args.windows,
            zone: args.zone.unwrap_or_default(),
            upload: args.upload,
            download: args.download,
            requests: args.requests,
            concurrency: args.concurrency,
        }),
        ..Default::default()
    };
    let cluster = app.need_cluster("limit set")?;
    crate::hosts::warn_unknown(app, &cluster, request.subject.as_ref().map_or("", |of| &of.host)).await;
    let limit = cluster.set_limit(request).await;
    let limit = LimitOutput::from(limit.doing(|| format!("could not limit {} {name}", args.of))?);
    Ok(app.screen.answer(&limit, || {
        let name = human::plain(&limit.name);
        format!("limited {} {name}; now: {}", limit.kind, limit.now.rates())
    }))
}

async fn list(app: &App) -> Result<Answer, CliError> {
    let listed = match app.cluster_to_list("limit list")? {
        Some(cluster) => cluster.list_limits(ListLimitsRequest {}).await,
        None => Ok(v1::ListLimitsResponse::default()),
    };
    let listed = listed.doing(|| String::from("could not list limits"))?;
    let limits = listed.limits.into_iter().map(LimitOutput::from);
    Ok(app.screen.rows("limits", limits, |limits| {
        if limits.is_empty() {
            return String::from("no limits; `tresor limit set` makes one");
        }
        let mut table = Table::new(&["KIND", "NAME", "HOURS", "LIMIT", "NOW", "JOBS"]);
        for limit in limits {
            for (place, rule) in limit.rules.iter().enumerate() {
                let first = |text: String| if place == 0 { text } else { String::new() };
                table.row([
                    first(limit.kind.to_owned()),
                    first(human::plain(&limit.name)),
                    rule.hours(),
                    rule.rates(),
                    first(limit.now.rates()),
                    first(limit.jobs.to_string()),
                ]);
            }
        }
        table.render()
    }))
}

async fn remove(app: &App, args: LimitRemoveArgs) -> Result<Answer, CliError> {
    let name = human::plain(&args.name);
    let request = RemoveLimitRequest {
        subject: Some(subject(&args.of, &args.name)?),
        windows: args.windows,
        only_always: args.always,
        ..Default::default()
    };
    let removed = app.need_cluster("limit remove")?.remove_limit(request).await;
    let kind = &args.of;
    removed.doing(|| format!("could not remove the limit of {kind} {name}"))?;
    let shown = json!({"kind": kind, "name": args.name, "removed": true});
    Ok(app
        .screen
        .answer(&shown, || format!("removed the limit of {kind} {name}")))
}
