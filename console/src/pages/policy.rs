//! The policy editor, with a preview of schedule and retention.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::shell;

use super::first_steps;
use super::policy_form::{self, PolicyForm, drills_of};
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::frame::{FormProblem, Frame, Section};
use crate::labels::{count, many, url};
use crate::pickers::{RetentionPicker, vault_names};
use crate::reply::{PageError, Reply, page};

/// Upcoming backups in the preview.
const RUNS: usize = 5;
/// The runs from which the timeline takes the usual time between backups.
const SAMPLED_RUNS: u32 = 15;
/// Expiring points that the preview lists.
const NAMED: usize = 8;

struct Preview {
    words: Vec<String>,
    /// When the next backups begin, in the policy's time zone.
    runs: Vec<String>,
    zone: String,
    /// The timeline of the kept points; may be empty.
    timeline: String,
    /// The effect of the retention on one item's points.
    points: Option<Points>,
}

struct Points {
    now: String,
    stay: String,
    /// The times of the points that would expire, newest first.
    go: Vec<String>,
    more: usize,
}

#[derive(Template)]
#[template(path = "policy.html")]
struct Page {
    frame: Frame,
    /// The saved name; empty for a new policy.
    name: String,
    version: u64,
    items: u64,
    items_text: String,
    spec: v1::PolicySpec,
    form: PolicyForm,
    /// The item whose points the preview uses.
    item: String,
    /// None if the preview failed. Then `unclear` says why.
    preview: Option<Preview>,
    unclear: String,
    /// Why saving failed.
    wrong: Option<String>,
    command: String,
    /// Why the user may not change the policy.
    why: Option<String>,
}

/// The defaults of a new policy.
fn usual(zone: &str) -> v1::PolicySpec {
    v1::PolicySpec {
        schedule: String::from("daily 02:00"),
        zone: zone.to_owned(),
        jitter: String::from("1h"),
        retention: String::from("daily 14, weekly 8, monthly 12"),
        late_after: String::from("26h"),
        ..v1::PolicySpec::default()
    }
}

/// The usual time between these runs, in hours. None without two runs.
fn interval(runs: &[String]) -> Option<f64> {
    let time = |run: Option<&String>| run?.parse::<jiff::Timestamp>().ok();
    let span = time(runs.last())?.duration_since(time(runs.first())?).as_secs_f64() / 3600.0;
    (span > 0.0).then(|| span / (runs.len() - 1) as f64)
}

fn points(clock: &Clock, verdicts: &[v1::PointVerdict]) -> Option<Points> {
    let mut go: Vec<&str> = verdicts
        .iter()
        .filter(|point| !point.stays)
        .map(|point| point.time.as_str())
        .collect();
    // The API's timestamps sort chronologically as strings.
    go.sort_unstable_by(|a, b| b.cmp(a));
    (!verdicts.is_empty()).then(|| Points {
        now: count(verdicts.len() as u64),
        stay: count((verdicts.len() - go.len()) as u64),
        more: go.len().saturating_sub(NAMED),
        go: go.into_iter().take(NAMED).map(|time| clock.short(time)).collect(),
    })
}

/// Previews a policy. The inner error is the cluster's reason for refusing.
async fn previewed(
    ask: &RequestContext,
    spec: &v1::PolicySpec,
    item: &str,
) -> Result<Result<Preview, String>, PageError> {
    let request = v1::PreviewPolicyRequest {
        spec: Some(v1::PolicySpec {
            name: Some(spec.name.as_str())
                .filter(|name| !name.is_empty())
                .unwrap_or("new")
                .to_owned(),
            ..spec.clone()
        }),
        item: item.to_owned(),
        runs: SAMPLED_RUNS,
        name: ask.fields.get("name").to_owned(),
    };
    let preview = match ask.api.preview_policy(request).await {
        Ok(preview) => preview,
        Err(PageError::Refused { message, .. } | PageError::Missing(message)) => return Ok(Err(message)),
        Err(trouble) => return Err(trouble),
    };
    let clock = Clock::new(ask.now, &preview.zone);
    Ok(Ok(Preview {
        timeline: RetentionPicker::rules(&spec.retention)
            .zip(interval(&preview.runs))
            .map(|(rules, interval)| crate::draw::kept(&rules, interval))
            .unwrap_or_default(),
        runs: preview.runs.iter().take(RUNS).map(|run| clock.run(run)).collect(),
        zone: clock.name().to_owned(),
        points: points(&clock, &preview.points),
        words: preview.words,
    }))
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    draw(ask, None).await
}

/// `wrong`: why saving the form failed.
async fn draw(ask: RequestContext, wrong: Option<String>) -> Result<Reply, PageError> {
    let fields = &ask.fields;
    let name = fields.get("name").to_owned();
    let known = match name.as_str() {
        "" => v1::Policy::default(),
        _ => ask.api.get_policy(v1::GetPolicyRequest { name: name.clone() }).await?,
    };
    let spec = match (fields.is("edit", "1"), &known.spec) {
        (true, _) => policy_form::read(fields),
        (false, Some(spec)) => spec.clone(),
        (false, None) => usual(&ask.frame.cluster_zone),
    };
    let item = match fields.get("item").trim() {
        "" if known.items > 0 && !fields.is("edit", "1") => any_item(&ask, &name).await?,
        item => item.to_owned(),
    };
    let (preview, unclear) = match previewed(&ask, &spec, &item).await? {
        Ok(preview) => (Some(preview), String::new()),
        Err(unclear) => (None, unclear),
    };
    let had_drills = known.spec.as_ref().and_then(drills_of).is_some() || fields.is("had_drills", "1");
    let form = PolicyForm::new(&spec, &vault_names(&ask).await?, had_drills);
    let is_old = fields.number("version").is_some_and(|version| version != known.version);
    let method = if name.is_empty() {
        "CreatePolicy"
    } else {
        "UpdatePolicy"
    };
    page(&Page {
        why: ask.frame.who.may(method),
        frame: ask.frame.titled(
            if name.is_empty() { "New policy" } else { name.as_str() },
            Section::Policies,
        ),
        command: command(&known.spec.unwrap_or_default(), &spec),
        // A preview keeps the version that the user loaded, so that saving detects concurrent edits.
        version: match (fields.number("version"), &wrong) {
            (Some(version), None) => version,
            _ => known.version,
        },
        form,
        items: known.items,
        items_text: many(known.items, "item"),
        name,
        spec,
        item,
        preview,
        unclear,
        wrong: wrong.map(|wrong| match is_old {
            true => format!(
                "{wrong}. Another user has changed this policy since you opened it. Saving now overwrites their change."
            ),
            false => wrong,
        }),
    })
}

/// Any item under the policy, for the preview.
async fn any_item(ask: &RequestContext, policy: &str) -> Result<String, PageError> {
    let request = v1::ListItemsRequest {
        page_size: 1,
        policy: policy.to_owned(),
        ..v1::ListItemsRequest::default()
    };
    let found = ask.api.list_items(request).await?;
    let spec = found.items.into_iter().next().and_then(|item| item.spec);
    Ok(spec.map(|spec| spec.name).unwrap_or_default())
}

/// The command that creates the policy, or changes it from `known` to `spec`.
fn command(known: &v1::PolicySpec, spec: &v1::PolicySpec) -> String {
    let together = |spec: &v1::PolicySpec| match spec.together.as_str() {
        "" => String::from("none"),
        together => together.to_owned(),
    };
    let settings = |spec: &v1::PolicySpec| {
        [
            ("schedule", spec.schedule.clone()),
            ("zone", spec.zone.clone()),
            ("jitter", spec.jitter.clone()),
            ("retention", spec.retention.clone()),
            ("late-after", spec.late_after.clone()),
            ("priority", spec.priority.to_string()),
            ("together", together(spec)),
        ]
    };
    let mut options: Vec<(&str, String)> = Vec::new();
    if !known.name.is_empty() && known.name != spec.name {
        options.push(("rename", spec.name.clone()));
    }
    let both = settings(known).into_iter().zip(settings(spec));
    options.extend(both.filter(|(before, now)| before != now).map(|(_, now)| now));
    if known.windows != spec.windows {
        options.extend(spec.windows.iter().map(|window| ("window", window.clone())));
    }
    let [before, copies] = [known, spec].map(|spec| spec.copies.clone().unwrap_or_default());
    let mut flags = String::new();
    if !known.windows.is_empty() && spec.windows.is_empty() {
        flags.push_str(" --no-windows");
    }
    if before != copies && copies.vault.is_empty() {
        flags.push_str(" --no-copies");
    } else if before != copies {
        options.extend([("copy-to", copies.vault), ("copy-retention", copies.retention)]);
    }
    let [drills_before, drills] = [known, spec].map(|spec| drills_of(spec).cloned());
    match drills {
        _ if drills == drills_before => {}
        None => options.push(("drill-every", String::from("off"))),
        Some(drills) => {
            let checks = drills.checks.unwrap_or_default();
            options.push(("drill-every", drills.every));
            let before = drills_before.unwrap_or_default();
            let checks_before = before.checks.unwrap_or_default();
            // The command keeps each setting that it does not name.
            let mut list = |option, before: &[String], now: Vec<String>, none: &str| {
                let cleared = (now.is_empty() && !before.is_empty()).then(|| none.to_owned());
                options.extend(now.into_iter().chain(cleared).map(|value| (option, value)));
            };
            list("drill-window", &before.windows, drills.windows, "always");
            list("drill-check", &checks_before.checks, checks.checks, "default");
            if checks.timeout != checks_before.timeout {
                options.push(("drill-timeout", checks.timeout));
            }
        }
    }
    let (verb, name) = match known.name.as_str() {
        "" => ("create", &spec.name),
        _ if options.is_empty() && flags.is_empty() => ("show", &known.name),
        _ => ("edit", &known.name),
    };
    let mut command = format!("tresor policy {verb} {}", shell::word(name));
    for (option, value) in options {
        command.push_str(&format!(" --{option} {}", shell::word(&value)));
    }
    command + &flags
}

/// Redirects to the saved policy, or shows the form again with the error.
async fn saved(mut ask: RequestContext, answer: Result<v1::Policy, PageError>) -> Result<Reply, PageError> {
    match answer {
        Ok(policy) => {
            let name = policy.spec.unwrap_or_default().name;
            first_steps::go_on(&ask, url("/policy", &[("name", &name)])).await
        }
        Err(PageError::Refused { message, hint, .. }) => {
            let wrong = match hint.as_str() {
                "" => message,
                hint => format!("{message} ({hint})"),
            };
            if first_steps::is_guided(&ask) {
                ask.frame.guide = Some(first_steps::read(&ask).await?);
            }
            draw(ask, Some(wrong)).await
        }
        Err(error @ PageError::NeedsApproval(_)) => {
            ask.frame.problem = FormProblem::of(&error);
            draw(ask, None).await
        }
        Err(trouble) => Err(trouble),
    }
}

pub(crate) async fn create(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::CreatePolicyRequest {
        idempotency_key: ask.key()?,
        spec: Some(policy_form::read(&ask.fields)),
    };
    let answer = ask.api.create_policy(request).await;
    saved(ask, answer).await
}

pub(crate) async fn change(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::UpdatePolicyRequest {
        update_mask: Vec::new(),
        idempotency_key: ask.key()?,
        name: ask.fields.get("name").to_owned(),
        version: ask.fields.number("version").unwrap_or_default(),
        spec: Some(policy_form::read(&ask.fields)),
    };
    let answer = ask.api.update_policy(request).await;
    saved(ask, answer).await
}

pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RemovePolicyRequest {
        idempotency_key: ask.key()?,
        name: ask.fields.get("name").to_owned(),
    };
    ask.api.remove_policy(request).await?;
    Ok(Reply::Go(String::from("/policies")))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
