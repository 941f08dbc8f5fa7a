//! `tresor point …` in a cluster. The cluster's log has the points, so this asks no store.

use std::collections::{BTreeMap, BTreeSet};

use tresor_cli_base::app::App;
use tresor_cli_base::args::{PointCopyArgs, PointListArgs, PointRemoveArgs, PointVerb};
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{self, HoldPointRequest, ListPointsRequest, RemovePointRequest};
use tresor_vocabulary::human;

use super::named_point;
use super::output::PointOutput;
use crate::job::{Finished, finish};

pub(super) async fn run(app: &App, cluster: &Cluster, verb: PointVerb) -> Result<Answer, CliError> {
    match verb {
        PointVerb::List(args) => list(app, cluster, args).await,
        PointVerb::Show { point } => {
            let doing = || format!("could not show point {point}");
            let name = named_point(app, cluster, &point).await.doing(doing)?;
            let point = cluster.get_point(&name).await;
            let shown = PointOutput::from(point.doing(doing)?);
            Ok(app.screen.answer(&shown, || shown.text()))
        }
        PointVerb::Diff(args) => Box::pin(super::diff::in_cluster(app, cluster, args)).await,
        PointVerb::Copy(args) => Box::pin(copy(app, cluster, args)).await,
        PointVerb::Hold { points, reason } => {
            let hold = async |name: String| {
                let request = HoldPointRequest {
                    name,
                    reason: reason.clone(),
                    ..Default::default()
                };
                cluster.hold_point(request).await
            };
            change(app, cluster, points, ("hold", "is held"), hold).await
        }
        PointVerb::Lock { point, until, yes } => Box::pin(lock(app, cluster, point, &until, yes)).await,
        PointVerb::Release(args) => {
            let release = async |name: String| cluster.release_point(&name).await;
            change(app, cluster, args.points, ("release", "is released"), release).await
        }
        PointVerb::Remove(args) if args.forget => forget(app, cluster, args).await,
        PointVerb::Remove(args) => {
            let remove = async |name: String| {
                let request = RemovePointRequest {
                    name,
                    ..Default::default()
                };
                cluster.remove_point(request).await
            };
            change(app, cluster, args.names.points, ("remove", "is removed"), remove).await
        }
        PointVerb::Undelete(args) => {
            let undelete = async |name: String| cluster.undelete_point(&name).await;
            change(app, cluster, args.points, ("undelete", "is visible"), undelete).await
        }
    }
}

async fn list(app: &App, cluster: &Cluster, args: PointListArgs) -> Result<Answer, CliError> {
    let request = ListPointsRequest {
        vault: match &args.item {
            Some(_) => app.meant_vault(cluster)?,
            None => app.cluster_vault(None),
        },
        item: args.item.unwrap_or_default(),
        hidden: args.all,
        with_copies: app.cluster_vault(None).is_empty(),
        ..Default::default()
    };
    let listed = cluster
        .points(request, args.limit.most(app.screen.is_for_person()))
        .await
        .doing(|| String::from("could not list points"))?;
    let points = listed.rows.into_iter().map(PointOutput::from).collect();
    Ok(super::listed(app, points, None, listed.more))
}

async fn copy(app: &App, cluster: &Cluster, args: PointCopyArgs) -> Result<Answer, CliError> {
    app.refuse(args.detach.detach && app.is_node_brief(), "--detach")?;
    let doing = || format!("could not copy point {}", args.point);
    let keep_until = args
        .keep_until
        .as_deref()
        .map(|text| human::parse_keep_until(text, app.now))
        .transpose();
    let request = v1::StartBackupCopyRequest {
        point: named_point(app, cluster, &args.point).await.doing(doing)?,
        to_vault: args.to.clone(),
        keep_until: keep_until
            .map_err(|why| CliError::usage(format!("--keep-until: {why}")))?
            .unwrap_or_default(),
        ..Default::default()
    };
    let job = cluster.start_backup_copy(request).await.doing(doing)?;
    let job = match finish(app, cluster, job, args.detach.detach).await.doing(doing)? {
        Finished::Detached(answer) => return Ok(answer),
        Finished::Done(job) => *job,
    };
    let stored = human::size(job.counts.unwrap_or_default().bytes_stored);
    let shown = PointOutput::from(cluster.get_point(&job.point).await?);
    Ok(app.screen.answer(&shown, || {
        shown.line(&format!("is the copy in vault {}; stored {stored}", job.vault))
    }))
}

async fn lock(app: &App, cluster: &Cluster, name: String, until: &str, yes: bool) -> Result<Answer, CliError> {
    // A span would end at another time when an approved command is repeated.
    let parsed = human::start_time(until, &jiff::tz::TimeZone::system())
        .and_then(|_| human::parse_keep_until(until, app.now).ok());
    let until = parsed.ok_or_else(|| CliError::usage("--until must be a future date such as 2033-12-31"))?;
    let point = find(app, cluster, vec![name], "lock").await?.remove(0);
    let mut stores = cluster.get_vault(&point.vault).await?.locks;
    stores.retain(|store| store.period_seconds > 0);
    if stores.is_empty() {
        return Err(CliError::usage_hint(
            format!("vault {} has no locked store", point.vault),
            "`tresor vault store set VAULT STORE --lock 30d` locks one",
        ));
    }
    let question = format!(
        "This locks {} of {} until {until}, and you pay for its space. Go on?",
        point.item_name, point.time
    );
    confirm(&app.screen, yes, &human::plain(&question))?;
    let mut failed = None;
    for store in stores {
        let request = v1::LockPointRequest {
            point: point.id.clone(),
            store: store.store.to_string(),
            until: until.clone(),
            ..Default::default()
        };
        let locking = async { crate::job::wait_done(app, cluster, cluster.lock_point(request).await?).await };
        if let Err(error) = Box::pin(locking)
            .await
            .doing(|| format!("could not lock the point in store {}", store.store))
        {
            defer(app, &mut failed, error)?;
        }
    }
    failed.map_or(Ok(()), Err)?;
    let shown = PointOutput::from(cluster.get_point(&point.id).await?);
    Ok(app.screen.answer(&shown, || shown.text()))
}

/// Goes on after a change that needs an approval, so that one command makes all its requests. Other errors end the command.
fn defer(app: &App, last: &mut Option<CliError>, error: CliError) -> Result<(), CliError> {
    if !error.needs_approval() {
        return Err(error);
    }
    if let Some(earlier) = last.replace(error) {
        app.screen.say(&format!("error: {}", earlier.chain()));
    }
    Ok(())
}

/// Deletes points permanently, without waiting for the end of the undelete period.
async fn forget(app: &App, cluster: &Cluster, args: PointRemoveArgs) -> Result<Answer, CliError> {
    let points = find(app, cluster, args.names.points, "forget").await?;
    let what = match &points[..] {
        [one] => format!("{} of {}", one.item_name, human::in_zone(&one.time, &one.zone)),
        points => human::many(points.len(), "recovery point"),
    };
    let notes = Box::pin(cautions(app, cluster, &points)).await?;
    let cautions: String = points
        .iter()
        .filter_map(|point| {
            let note = notes.get(&point.id)?;
            Some(format!(
                "{} of {} is {note}. ",
                point.item_name,
                human::in_zone(&point.time, &point.zone)
            ))
        })
        .collect();
    let question = format!("{cautions}Nobody can restore {what} after this, and Tresor deletes the data. Go on?");
    for point in points.iter().filter(|point| !point.copied_to.is_empty()) {
        let vaults = point.copied_to.join(", ");
        app.screen.say(&format!(
            "warning: the backup copy of point {} in vault {vaults} stays, with the same data",
            point.id
        ));
    }
    confirm(&app.screen, args.yes, &human::plain(&question))?;
    let forget = async |name: String| {
        let request = RemovePointRequest {
            name,
            forget: true,
            ..Default::default()
        };
        // The response is the point's former state, but it can no longer be undeleted.
        cluster.remove_point(request).await.map(|was| v1::Point {
            undo_until: String::new(),
            ..was
        })
    };
    each(app, points, ("forget", "is given up"), &notes, forget).await
}

/// Warnings before permanent deletion, by point id: the point's keep-until date has not passed, or it is its item's last point.
async fn cautions(app: &App, cluster: &Cluster, points: &[v1::Point]) -> Result<BTreeMap<String, String>, CliError> {
    let mut last = BTreeSet::new();
    for item in points.iter().map(|point| &point.item).collect::<BTreeSet<_>>() {
        let request = ListPointsRequest {
            item: item.clone(),
            ..Default::default()
        };
        let visible = cluster.points(request, Some(points.len() + 1)).await?.rows;
        if visible
            .iter()
            .all(|other| points.iter().any(|point| point.id == other.id))
        {
            let going = points.iter().filter(|point| point.item == *item);
            last.extend(
                going
                    .max_by_key(|point| point.time.parse::<jiff::Timestamp>().ok())
                    .map(|point| &point.id),
            );
        }
    }
    let caution = |point: &v1::Point| {
        let is_kept = point
            .keep_until
            .parse()
            .is_ok_and(|until: jiff::Timestamp| until > app.now);
        let kept = is_kept.then(|| format!("to be kept until {}", human::in_zone(&point.keep_until, &point.zone)));
        let is_last = last
            .contains(&point.id)
            .then(|| String::from("the last point of its item"));
        let parts: Vec<String> = kept.into_iter().chain(is_last).collect();
        (!parts.is_empty()).then(|| (point.id.clone(), parts.join(", and is ")))
    };
    Ok(points.iter().filter_map(caution).collect())
}

/// Applies `call` to points. Resolves all names first, because an item's name means another point once the newest one is removed.
async fn change(
    app: &App,
    cluster: &Cluster,
    names: Vec<String>,
    words: (&'static str, &'static str),
    call: impl AsyncFn(String) -> Result<v1::Point, ClusterError>,
) -> Result<Answer, CliError> {
    let points = find(app, cluster, names, words.0).await?;
    each(app, points, words, &BTreeMap::new(), call).await
}

/// Resolves names to points, without duplicates.
async fn find(app: &App, cluster: &Cluster, names: Vec<String>, verb: &str) -> Result<Vec<v1::Point>, CliError> {
    let mut points: Vec<v1::Point> = Vec::with_capacity(names.len());
    for name in names {
        let doing = || format!("could not {verb} point {name}");
        let name = named_point(app, cluster, &name).await.doing(doing)?;
        let point = cluster.get_point(&name).await.doing(doing)?;
        if !points.iter().any(|known| known.id == point.id) {
            points.push(point);
        }
    }
    Ok(points)
}

async fn each(
    app: &App,
    points: Vec<v1::Point>,
    (verb, end): (&'static str, &'static str),
    notes: &BTreeMap<String, String>,
    call: impl AsyncFn(String) -> Result<v1::Point, ClusterError>,
) -> Result<Answer, CliError> {
    let (mut changed, mut ends, mut failed) = (Vec::new(), Vec::new(), None);
    for v1::Point { id, .. } in points {
        let point = call(id.clone()).await.doing(|| {
            let before = match changed.len() {
                0 => String::new(),
                count => format!(" ({count} earlier points are done)"),
            };
            format!("could not {verb} point {id}{before}")
        });
        let point = match point {
            Ok(point) => point,
            Err(error) => {
                defer(app, &mut failed, error)?;
                continue;
            }
        };
        ends.push(
            notes
                .get(&id)
                .map_or_else(|| end.to_owned(), |note| format!("{end}, although it is {note}")),
        );
        changed.push(PointOutput::from(point));
    }
    failed.map_or(Ok(()), Err)?;
    Ok(app.screen.rows("points", changed.into_iter(), |points| {
        let lines: Vec<String> = points.iter().zip(&ends).map(|(point, end)| point.line(end)).collect();
        lines.join("\n")
    }))
}
