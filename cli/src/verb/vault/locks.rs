//! `tresor vault store set --lock`, the verify level `locks`, and the purge after a garbage collection.

use jiff::Timestamp;
use serde::Serialize;
use serde_json::json;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{StoreSetArgs, VaultVerifyArgs};
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::confirm::confirm;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1;
use tresor_storage::locks::Prover;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::values::{LockCheck, LockMode};
use tresor_worker::home::Stores as _;

use super::cluster::of_either;
use crate::verb::output::some;
use crate::verb::point::named_point;
use crate::verb::wait_done;

/// S3 Standard's price for an extension, which counts as a put, in dollars.
const PRICE: f64 = 0.005 / 1000.0;

#[derive(Debug, Serialize)]
pub(crate) struct LocksOutput {
    store: u32,
    period_seconds: i64,
    mode: Option<String>,
    immutable_until: Option<String>,
    bytes_retained: u64,
    pub(crate) summary: String,
}

impl LocksOutput {
    pub(super) fn all(stores: Vec<v1::StoreLocks>) -> Vec<Self> {
        let shown = stores.into_iter().map(|store| Self {
            store: store.store,
            period_seconds: store.period_seconds,
            mode: some(store.mode),
            immutable_until: some(store.floor),
            bytes_retained: store.bytes_retained,
            summary: human::plain(&store.summary),
        });
        shown.collect()
    }
}

fn request(vault: &v1::Vault, store: &str, task: LockCheck) -> v1::CheckLocksRequest {
    v1::CheckLocksRequest {
        vault: vault.id.clone(),
        store: store.into(),
        task: task.into(),
        ..Default::default()
    }
}

async fn report(app: &App, cluster: &Cluster, request: v1::CheckLocksRequest) -> Result<v1::LocksReport, CliError> {
    let job = Box::pin(wait_done(app, cluster, cluster.check_locks(request).await?)).await?;
    let lost = || {
        CliError::file("read", "the job's report")(std::io::Error::other(
            "the leader has changed; run the command again",
        ))
    };
    job.report.and_then(|report| report.locks).ok_or_else(lost)
}

fn cost(wanted: &v1::StoreLocks, found: &v1::LocksReport) -> String {
    let policy = LockPolicy {
        period: wanted.period_seconds,
        is_governance: wanted.mode() == Some(LockMode::Governance),
    };
    let monthly = found.objects * 30 * 86_400 / (7 * policy.interval().unsigned_abs());
    let (days, distance) = ((policy.period + 8 * policy.interval()) / 86_400, policy.distance());
    human::pairs(&[
        (
            "locks",
            format!(
                "{} with {}, and all new ones",
                human::many(found.objects as usize, "object"),
                human::size(found.bytes)
            ),
        ),
        (
            "requests",
            format!(
                "{} a month, which cost ${:.2} on S3 Standard",
                human::count(monthly),
                monthly as f64 * PRICE
            ),
        ),
        (
            "space",
            match days {
                0 => format!("deleted data stay for about {distance} seconds"),
                _ => format!(
                    "deleted data stay for about {days} days: {} more, if 1 % is deleted each day",
                    human::size(found.bytes / 100 * days.unsigned_abs())
                ),
            },
        ),
        (
            "early end",
            String::from(if policy.is_governance {
                "only by privileged users of the store"
            } else {
                "impossible, even for the bucket's owner"
            }),
        ),
    ])
}

pub(super) async fn set(app: &App, cluster: &Cluster, args: StoreSetArgs) -> Result<Answer, CliError> {
    let (vault, store) = (
        of_either(app, cluster, Some(&args.name)).await?,
        args.store.unwrap_or_default(),
    );
    let present = vault
        .locks
        .iter()
        .find(|known| known.url == store.trim_end_matches('/') || known.store.to_string() == store);
    let mode = args
        .lock_mode
        .or_else(|| present.map(|known| known.mode.clone()))
        .unwrap_or_default();
    let change = v1::SetLockRequest {
        vault: vault.id.clone(),
        store: store.clone(),
        period: args.lock.unwrap_or_default(),
        mode: mode.clone(),
        ..Default::default()
    };
    let doing = || format!("could not set the locks of store {}", human::url(&store));
    let wanted = cluster
        .set_lock(v1::SetLockRequest {
            dry_run: true,
            ..change.clone()
        })
        .await
        .doing(doing)?
        .locks
        .pop();
    let wanted = wanted.filter(|wanted| wanted.period_seconds > 0);
    if let Some(wanted) = &wanted {
        let found = report(
            app,
            cluster,
            v1::CheckLocksRequest {
                mode,
                period: change.period.clone(),
                ..request(&vault, &store, LockCheck::Probe)
            },
        )
        .await
        .doing(doing)?;
        cost(wanted, &found).lines().for_each(|line| app.screen.say(line));
        if wanted.mode() == Some(LockMode::Governance) && wanted.url.starts_with("az://") {
            app.screen.say("warning: on Azure, a worker's credentials can remove governance locks; only --lock-mode compliance stops a thief");
        }
        confirm(&app.screen, args.yes, "Lock the store?")?;
    }
    cluster.set_lock(change).await.doing(doing)?;
    if wanted.is_some() {
        match report(app, cluster, request(&vault, &store, LockCheck::Round)).await {
            Err(error) if error.failure().code() == Code::Held => app.screen.note(&error.chain()),
            round => _ = round.doing(|| String::from("new objects are locked, but the first round has failed"))?,
        }
    } else {
        app.screen.note("existing locks stay until they end");
    }
    let shown = LocksOutput::all(cluster.get_vault(&vault.id).await?.locks);
    Ok(app.screen.rows("locks", shown.into_iter(), |stores| {
        Vec::from_iter(stores.iter().map(|store| &*store.summary)).join("\n")
    }))
}

/// Resumes the locks that a home has inherited with a vault, and prints what needs a decision. A cluster's leader resumes them by itself.
pub(super) async fn resume(app: &App, cluster: &Cluster, vault: &str) {
    let resuming = async {
        let vault = cluster.get_vault(vault).await?;
        for warning in &vault.protection_warnings {
            app.screen.say(&format!("warning: {}", human::plain(warning)));
        }
        for store in vault.locks.iter().filter(|store| store.pending) {
            let (mode, period) = (store.mode.clone(), format!("{}s", store.period_seconds));
            report(
                app,
                cluster,
                v1::CheckLocksRequest {
                    mode,
                    period,
                    ..request(&vault, &store.url, LockCheck::Probe)
                },
            )
            .await?;
            report(app, cluster, request(&vault, &store.url, LockCheck::Round)).await?;
            app.screen
                .note(&format!("store {} keeps its locks", human::url(&store.url)));
        }
        Ok::<_, CliError>(())
    };
    if let Err(error) = Box::pin(resuming).await {
        app.screen.say(&format!(
            "warning: could not resume the vault's locks: {}",
            error.chain()
        ));
    }
}

/// Warns if the only locked store is about to leave its vault.
pub(super) fn warn_of_last_lock(app: &App, vault: &v1::Vault, store: &str) {
    let locked = Vec::from_iter(vault.locks.iter().filter(|known| known.period_seconds > 0));
    if let [only] = locked[..]
        && (only.url == store.trim_end_matches('/') || only.store.to_string() == store)
    {
        app.screen.say(&format!(
            "warning: only store {} has locks. Without it, the vault is not safe until you run: tresor vault store set {} STORE --lock 30d, or off",
            human::url(&only.url), vault.name
        ));
    }
}

/// Purges the old versions in all versioned stores, and describes the result. A failure only costs space.
pub(super) async fn purge(app: &App, cluster: &Cluster, vault: &v1::Vault) -> Result<(u64, String), CliError> {
    let (mut bytes, mut text) = (0, String::new());
    for url in &vault.versioned {
        match report(app, cluster, request(vault, url, LockCheck::Purge)).await {
            Ok(done) => {
                bytes += done.bytes_purged;
                text += &format!(
                    "\nstore {} has purged {} of old versions, and retains {}",
                    human::url(url),
                    human::size(done.bytes_purged),
                    human::size(done.bytes_retained)
                );
            }
            Err(CliError::Interrupted) => return Err(CliError::Interrupted),
            Err(error) => app
                .screen
                .say(&format!("warning: could not purge old versions: {}", error.chain())),
        }
    }
    Ok((bytes, text))
}

/// Proves the locks in all locked stores. For a single `store`, it first undoes foreign changes.
pub(super) async fn verify(
    app: &App,
    cluster: &Cluster,
    name: Option<&str>,
    store: Option<String>,
    point: Option<&str>,
    detach: bool,
) -> Result<Answer, CliError> {
    if detach {
        return Err(CliError::usage("the level locks cannot be used with --detach"));
    }
    let (vault, task) = (
        of_either(app, cluster, name).await?,
        if store.is_some() {
            LockCheck::Repair
        } else {
            LockCheck::Prove
        },
    );
    let locked = vault
        .locks
        .iter()
        .filter(|known| known.period_seconds > 0)
        .map(|known| known.url.clone());
    let mut stores = store.map_or_else(|| locked.collect(), |store| vec![store]);
    stores.extend(stores.is_empty().then(|| vault.url.clone()));
    let point = match point {
        Some(point) => named_point(app, cluster, point).await?,
        None => String::new(),
    };
    let mut reports = Vec::new();
    for store in stores {
        let found = report(
            app,
            cluster,
            v1::CheckLocksRequest {
                point: point.clone(),
                ..request(&vault, &store, task)
            },
        )
        .await;
        let known = vault
            .locks
            .iter()
            .find(|known| known.url == store || known.store.to_string() == store);
        let found = found.doing(|| format!("could not verify the locks of store {}", human::url(&store)))?;
        reports.push((
            known.map_or(store, |known| known.url.clone()),
            known.map_or(0, |known| known.period_seconds),
            found,
        ));
    }
    Ok(proven(app, &reports))
}

/// Proves the locks from the store and a key alone, as an auditor would.
pub(super) async fn verify_here(app: &App, args: &VaultVerifyArgs) -> Result<Answer, CliError> {
    if args.pack.is_some() {
        return Err(CliError::usage("the level locks cannot be used with --pack"));
    }
    let vault = app.open_alone("vault verify", args.name.as_deref()).await?;
    let store = app.stores.open(&vault.url, false)?.versions()?;
    let (now, known) = (store.now().await?.as_second(), app.points(&vault).await?);
    let damaged = known
        .damaged
        .iter()
        .filter_map(|damaged| tresor_storage::vault::names::parse_point(&damaged.name));
    let points = known
        .points
        .iter()
        .map(|point| (point.manifest.item, point.manifest.point))
        .chain(damaged)
        .collect();
    let mut prover = Prover::new(store, vault.keys.revision.object_name(), None);
    let points = tresor_worker::locks::prove(&mut prover, &vault.vault, points, &std::env::temp_dir()).await?;
    Ok(proven(
        app,
        &[(
            vault.url,
            0,
            v1::LocksReport {
                points,
                now,
                ..Default::default()
            },
        )],
    ))
}

/// Each report comes with its store's URL and lock period.
fn proven(app: &App, reports: &[(String, i64, v1::LocksReport)]) -> Answer {
    let (mut stores, mut texts, mut is_broken) = (Vec::new(), Vec::new(), false);
    for (url, period, report) in reports {
        let until = |point: &v1::PointLock| {
            Timestamp::from_second(point.until)
                .ok()
                .filter(|_| point.until > report.now)
                .map(human::time)
        };
        let (mut table, mut points) = (
            Table::new(&["point", "item", "time", "immutable until", "first to end"]),
            Vec::new(),
        );
        for point in &report.points {
            let end = until(point);
            points.push(json!({
                "point": point.point, "item": point.item_name, "time": point.time,
                "immutable_until": end, "object": point.object,
            }));
            table.row([
                point.point.chars().take(12).collect(),
                point.item_name.clone(),
                point.time.clone(),
                end.unwrap_or_else(|| "NOT LOCKED".into()),
                point.object.clone(),
            ]);
        }
        let (url, short) = (
            human::url(url),
            report
                .points
                .iter()
                .filter(|point| point.until <= report.now + period)
                .count(),
        );
        let count = human::many(report.points.len() + report.points_more as usize, "point");
        let mut verdict = match (short, report.points.first().and_then(until)) {
            (0, Some(until)) => format!("{count}, all immutable until {until}"),
            (0, None) => count,
            _ => format!("{count}, {short} of them not locked long enough, as far as these credentials may read locks"),
        };
        verdict.extend((report.repaired > 0).then(|| format!("; foreign changes undone: {}", report.repaired)));
        verdict.extend(
            (report.foreign > 0).then(|| format!("; objects that somebody else has changed: {}", report.foreign)),
        );
        is_broken |= short > 0 || report.foreign > 0;
        texts.push(format!("{}\nstore {url} has {verdict}", table.render()));
        stores.push(json!({
            "store": url, "points": points, "points_more": report.points_more, "points_unlocked": short,
            "objects_tampered": report.foreign, "objects_repaired": report.repaired,
        }));
    }
    app.screen
        .answer(&json!({"level": "locks", "stores": stores}), || texts.join("\n\n"))
        .with_code_if(is_broken, Code::Damage)
}
