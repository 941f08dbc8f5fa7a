//! The page of one vault: stores, replication, garbage collection and verification.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values::{StoreRole, SweepAction, SweepStep};
use tresor_vocabulary::{human, shell};

use super::vault_usage::Usage;
use super::vaults::{StatusBadge, sign_of, to_free};
use crate::ask::RequestContext;
use crate::clock::Clock;
use crate::frame::{Frame, Section};
use crate::labels::{count, many, url};
use crate::reply::{PageError, Reply, page};

struct Store {
    url: String,
    region: String,
    sign: StatusBadge,
    /// Synchronous or asynchronous.
    role: &'static str,
    points: String,
    read: String,
    /// The full error, or why the store needs a resync.
    why: String,
    /// The URL of the replication job; empty if there is none.
    job_url: String,
}

/// Condemned data that awaits deletion.
struct PendingDeletion {
    size: String,
    when: String,
}

struct Space {
    /// The current step of garbage collection; empty if none runs.
    now: String,
    job_url: String,
    is_paused: bool,
    needed: Option<String>,
    waits: Vec<PendingDeletion>,
    to_free: Option<String>,
    freed: Option<String>,
    /// Removed points whose data only a legal hold keeps.
    held: Option<String>,
    error: String,
    tried: Option<String>,
}

#[derive(Template)]
#[template(path = "vault.html")]
struct Page {
    frame: Frame,
    /// The URL of each bucket, and its storage class for packs.
    buckets: Vec<(String, String)>,
    name: String,
    sign: StatusBadge,
    facts: Vec<(&'static str, String)>,
    items_url: String,
    stores: Vec<Store>,
    /// Failover targets that must be in sync before backups continue.
    turning: Vec<String>,
    keys: Option<v1::VaultKeys>,
    locks: Vec<v1::StoreLocks>,
    /// `cluster.key` does not open the vault.
    is_managed: bool,
    /// The URL of the failover page; empty without replicas, and in standalone mode, which shows a command instead.
    turn_url: String,
    turn_command: String,
    turn_why: Option<String>,
    space: Space,
    usage: Usage,
    backlogs: Vec<String>,
    scrubs: Vec<String>,
    costs: Vec<super::vault_costs::StoreCosts>,
    /// How prices limit repacking; may be empty.
    repacking: String,
    /// Stores with object versioning; may be empty.
    versioned: String,
    levels: Vec<(&'static str, &'static str)>,
    verify_why: Option<String>,
    sweep_why: Option<String>,
    store_why: Option<String>,
    /// Whether the vault has a recovery kit, as far as the cluster knows.
    has_kit: bool,
    key_copy_confirmed: bool,
    /// What a takeover has missed; may be empty.
    unaccounted: String,
}

impl Page {
    /// The address of another page about this vault.
    fn address(&self, path: &str) -> String {
        url(path, &[("name", &self.name)])
    }
}

const LEVELS: [(&str, &str); 4] = [
    ("checks", "Lengths and checksums"),
    ("names", "All objects exist (quick)"),
    ("recipes", "All needed chunks exist"),
    ("all", "Every byte (slow)"),
];

/// `has_others`: another store is reachable.
fn store(clock: &Clock, store: v1::Store, has_others: bool) -> Store {
    Store {
        sign: sign_of(&store),
        url: human::url(&store.url),
        role: store.role().unwrap_or(StoreRole::Direct).label(),
        points: count(store.points),
        read: match store.read_at.as_str() {
            "" => String::from("not yet"),
            at => clock.short(at),
        },
        why: match store.away_since.as_str() {
            "" => [store.error, store.why]
                .into_iter()
                .find(|why| !why.is_empty())
                .unwrap_or_default(),
            since if has_others => format!("since {}. Restores read the other stores", clock.short(since)),
            since => format!("since {}", clock.short(since)),
        },
        job_url: match store.job {
            0 => String::new(),
            job => url("/job", &[("id", &job.to_string())]),
        },
        region: store.region,
    }
}

fn space(clock: &Clock, sweep: v1::Sweep) -> Space {
    let size = |bytes: u64| Some(bytes).filter(|bytes| *bytes > 0).map(human::size);
    let waits = sweep.waits.iter().map(|wait| PendingDeletion {
        size: human::size(wait.bytes),
        when: match (wait.goes_at.as_str(), wait.job) {
            ("", 0) => String::from("in a later run"),
            ("", job) => format!("when job {job} has ended"),
            (at, _) => format!("after {}", clock.short(at)),
        },
    });
    let has_looked = !sweep.listed_at.is_empty();
    Space {
        now: match sweep.step() {
            None if sweep.step.is_empty() => String::new(),
            Some(SweepStep::Delete) => format!("{} are being deleted", human::size(sweep.going)),
            _ => String::from("Garbage collection is running"),
        },
        job_url: match sweep.job {
            0 => String::new(),
            job => url("/job", &[("id", &job.to_string())]),
        },
        is_paused: sweep.paused,
        needed: has_looked.then(|| {
            if sweep.stored == 0 {
                return String::from("The vault was empty at the last run");
            }
            format!(
                "Points need {} of {}",
                human::size(sweep.needed),
                human::size(sweep.stored)
            )
        }),
        waits: waits.collect(),
        to_free: to_free(&sweep).filter(|bytes| *bytes > 0).map(human::size),
        freed: size(sweep.freed),
        held: Some(sweep.held)
            .filter(|held| *held > 0)
            .map(|held| many(held, "removed point")),
        tried: sweep.tried.map(|tried| {
            format!(
                "{}: {} could be freed",
                clock.short(&tried.at),
                human::size(tried.struck.saturating_add(tried.going))
            )
        }),
        error: sweep.error,
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let name = ask.fields.get("name").to_owned();
    let vault = ask.api.get_vault(v1::GetVaultRequest { name }).await?;
    let buckets = buckets(&vault);
    // A shared vault tells a limited role nothing but its items.
    if ask.frame.who.is_limited && vault.url.is_empty() {
        return Ok(Reply::Go(url("/items", &[("vault", &vault.name)])));
    }
    // An older cluster does not know this call.
    let growth = ask
        .api
        .get_vault_growth(v1::GetVaultRequest {
            name: vault.name.clone(),
        })
        .await;
    let usage = Usage::of(&vault, &growth.unwrap_or_default());
    let clock = &ask.frame.clock;
    let (has_kit, sign) = (
        super::recovery_kit::has_kit(&vault),
        super::vaults::sign_of_vault(&vault),
    );
    let redundancy = super::vault_settings::redundancy(&vault);
    let has_several = vault.stores.len() > 1;
    let has_others = vault.stores.iter().any(|store| store.away_since.is_empty());
    let turning = vault
        .stores
        .iter()
        .filter(|store| vault.turning.contains(&store.number));
    let turning = turning.map(|store| human::url(&store.url)).collect();
    let sweep = vault.sweep.unwrap_or_default();
    let mut facts = vec![
        ("Store", human::url(&vault.url)),
        ("Region", vault.region),
        ("Redundancy", redundancy.to_owned()),
        ("Points", count(vault.points)),
        ("Total written", human::size(vault.bytes_stored)),
    ];

    if !vault.catalogue_at.is_empty() {
        facts.push(("Catalogue", clock.ago(&vault.catalogue_at)));
    }
    if let Some(verdict) = vault.verdict {
        facts.push(("Data", verdict.summary));
        facts.push((
            "Verified",
            match vault.verified_at.as_str() {
                "" => String::from("not yet"),
                at => clock.ago(at),
            },
        ));
    }
    if vault.least > 1 {
        facts.push(("Write quorum", format!("{} stores", vault.least)));
    }
    facts.retain(|(_, value)| !value.is_empty());
    let is_managed = vault.keys.is_some() && vault.key != "kept";
    page(&Page {
        sign,
        buckets,
        items_url: url("/items", &[("vault", &vault.name)]),
        stores: vault
            .stores
            .into_iter()
            .map(|row| store(clock, row, has_others))
            .collect(),
        turning,
        keys: vault.keys,
        locks: vault.locks,
        is_managed,
        turn_url: match ask.frame.home {
            None if has_several => url("/vault/fail-over", &[("name", &vault.name)]),
            _ => String::new(),
        },
        turn_command: match ask.frame.home {
            Some(_) if has_several => format!("tresor vault fail-over {} --to STORE", shell::word(&vault.name)),
            _ => String::new(),
        },
        turn_why: ask.frame.who.may("FailOver"),
        space: space(clock, sweep),
        usage,
        costs: vault.costs.iter().map(Into::into).collect(),
        repacking: vault.repacking,
        scrubs: vault.scrubs.iter().map(|scrub| scrub.summary.clone()).collect(),
        backlogs: vault
            .backlogs
            .iter()
            .map(|left| human::backlog(&left.task, left.bytes, left.seconds_left))
            .collect(),
        facts,
        versioned: vault
            .versioned
            .iter()
            .map(|url| human::url(url))
            .collect::<Vec<_>>()
            .join(", "),
        levels: LEVELS.to_vec(),
        verify_why: ask.frame.who.may("StartVerify"),
        sweep_why: ask.frame.who.may("SweepVault"),
        has_kit,
        key_copy_confirmed: vault.key_copy_confirmed,
        unaccounted: vault.unaccounted,
        store_why: ask.frame.who.may("AddStore"),
        frame: ask.frame.titled(vault.name.as_str(), Section::Vaults),
        name: vault.name,
    })
}

pub(crate) async fn verify(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::StartVerifyRequest {
        idempotency_key: ask.key()?,
        vault: ask.fields.get("name").to_owned(),
        level: ask.fields.get("level").to_owned(),
        ..v1::StartVerifyRequest::default()
    };
    let job = ask.api.start_verify(request).await?;
    Ok(Reply::Go(url("/job", &[("id", &job.id.to_string())])))
}

/// Controls garbage collection: dry run, run now, pause or resume.
pub(crate) async fn sweep(ask: RequestContext) -> Result<Reply, PageError> {
    let (name, action) = (ask.fields.get("name"), ask.fields.get("action"));
    if SweepAction::of(action) == Some(SweepAction::Now) && ask.fields.get("sure").trim() != name {
        let why = "the typed name does not match the vault's name";
        return Err(PageError::refused(Kind::Invalid, why, "go back, and type its name"));
    }
    let request = v1::SweepVaultRequest {
        idempotency_key: ask.key()?,
        name: name.to_owned(),
        action: action.to_owned(),
        ..v1::SweepVaultRequest::default()
    };
    ask.api.sweep_vault(request).await?;
    Ok(Reply::Go(url("/vault", &[("name", name)])))
}

fn buckets(vault: &v1::Vault) -> Vec<(String, String)> {
    let replicas = vault
        .stores
        .iter()
        .map(|store| &store.url)
        .filter(|url| **url != vault.url);
    let urls = std::iter::once(&vault.url)
        .chain(replicas)
        .filter(|url| StorageClass::is_offered_by(url));
    urls.map(|url| (url.clone(), vault.storage_classes.get(url).cloned().unwrap_or_default()))
        .collect()
}

pub(crate) async fn set_storage_class(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::SetStorageClassRequest {
        idempotency_key: ask.key()?,
        vault: ask.text("name"),
        store: ask.text("store"),
        storage_class: ask.text("class"),
    };
    let vault = ask.api.set_storage_class(request).await?;
    Ok(Reply::Go(url("/vault", &[("name", &vault.name)])))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame};

    fn hostile(name: &str) -> v1::Vault {
        let text = || name.to_owned();
        v1::Vault {
            name: text(),
            url: text(),
            region: text(),
            state: text(),
            stores: vec![v1::Store {
                url: text(),
                region: text(),
                error: text(),
                ..v1::Store::default()
            }],
            sweep: Some(v1::Sweep {
                error: text(),
                listed_at: text(),
                ..v1::Sweep::default()
            }),
            ..v1::Vault::default()
        }
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let vault = hostile(name);
            let clock = frame().clock;
            let page = Page {
                buckets: Vec::new(),
                frame: frame(),
                name: name.to_owned(),
                sign: StatusBadge::warn(name),
                facts: vec![("Store", name.to_owned())],
                items_url: url("/items", &[("vault", name)]),
                stores: vault.stores.into_iter().map(|row| store(&clock, row, true)).collect(),
                turning: vec![name.to_owned()],
                is_managed: true,
                locks: Vec::new(),
                keys: Some(v1::VaultKeys {
                    warnings: vec![name.to_owned()],
                    access: vec![v1::KeyAccess {
                        slot: name.to_owned(),
                        ..Default::default()
                    }],
                    ..Default::default()
                }),
                turn_url: url("/vault/fail-over", &[("name", name)]),
                turn_command: name.to_owned(),
                turn_why: Some(name.to_owned()),
                space: space(&clock, vault.sweep.unwrap()),
                usage: Usage::default(),
                backlogs: Vec::new(),
                scrubs: vec![name.to_owned()],
                costs: vec![From::from(&v1::StoreCosts {
                    url: name.to_owned(),
                    prices: name.to_owned(),
                    maintenance_budget: name.to_owned(),
                    tasks: vec![v1::TaskTraffic {
                        task: name.to_owned(),
                        ..Default::default()
                    }],
                    ..Default::default()
                })],
                repacking: name.to_owned(),
                has_kit: false,
                key_copy_confirmed: false,
                unaccounted: name.to_owned(),
                versioned: name.to_owned(),
                levels: LEVELS.to_vec(),
                verify_why: None,
                sweep_why: None,
                store_why: None,
            };
            page.render().unwrap()
        });
    }

    #[tokio::test]
    async fn space_is_freed_at_once_only_if_the_vault_was_named() {
        let cluster = Cluster::new();
        let form = "key=00000000000000000000000000000007&name=main&action=now";
        let refused = sweep(cluster.ask(form)).await;
        assert!(matches!(refused, Err(PageError::Refused { .. })));
        let Reply::Go(to) = sweep(cluster.ask(&format!("{form}&sure=main"))).await.unwrap() else {
            panic!("it goes back to the vault");
        };
        assert_eq!(to, "/vault?name=main");
        let asked: Vec<v1::SweepVaultRequest> = cluster.asked("SweepVault");
        assert_eq!((asked.len(), asked[0].action.as_str()), (1, "now"));
    }

    #[tokio::test]
    async fn whoever_is_on_call_reads_what_a_store_that_is_away_means() {
        let away = v1::Store {
            number: 1,
            url: String::from("s3://eu-1/main"),
            away_since: String::from("2026-12-21T01:31:00Z"),
            ..v1::Store::default()
        };
        let other = v1::Store {
            number: 2,
            url: String::from("s3://us-2/main"),
            state: String::from("whole"),
            job: 77,
            ..v1::Store::default()
        };
        let vault = v1::Vault {
            name: String::from("main"),
            stores: vec![away, other],
            turning: vec![2],
            ..v1::Vault::default()
        };
        let cluster = Cluster::new().answers("GetVault", &vault);
        let Reply::Page(html) = show(cluster.ask("name=main")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in [
            "since 02:31. Restores read the other stores",
            "/job?id=77",
            "Backups wait until s3://us-2/main is in sync.",
            "/vault/fail-over?name=main",
        ] {
            assert!(html.contains(part), "{part} is missing in {html}");
        }
    }

    #[tokio::test]
    async fn a_vault_says_what_goes_and_when() {
        let vault = v1::Vault {
            name: String::from("main"),
            state: String::from("ready"),
            sweep: Some(v1::Sweep {
                listed_at: String::from("2026-12-20T00:00:00Z"),
                stored: 4 << 30,
                needed: 3 << 30,
                waits: vec![v1::SweepWait {
                    bytes: 1 << 30,
                    goes_at: String::from("2026-12-22T02:00:00Z"),
                    ..v1::SweepWait::default()
                }],
                ..v1::Sweep::default()
            }),
            ..v1::Vault::default()
        };
        let cluster = Cluster::new().answers("GetVault", &vault);
        let Reply::Page(html) = show(cluster.ask("name=main")).await.unwrap() else {
            panic!("it is a page");
        };
        for part in ["Points need 3.0 GiB of 4.0 GiB", "1.0 GiB", "after 22 Dec 03:00"] {
            assert!(html.contains(part), "{part}");
        }
    }
}
