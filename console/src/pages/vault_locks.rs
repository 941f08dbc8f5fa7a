//! Sets and checks the object locks of a store.

use askama::Template;
use bytes::Bytes;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::values::{LockCheck, LockMode};

use super::confirmation::Confirmation;
use super::job_display::job_url;
use super::vault_settings::settings_url;
use crate::ask::{Fields, RequestContext, key_for};
use crate::command_line::CommandLine;
use crate::frame::Section;
use crate::labels::many;
use crate::pickers::{Select, span_label};
use crate::reply::{PageError, Reply};

const OFF: &str = "off";
const DAY: i64 = 86_400;

/// A vault's name or id, and the URL of one of its stores.
type Place<'a> = (&'a str, &'a str);

#[derive(Template)]
#[template(path = "pickers/locks.html")]
pub(super) struct LockChoice {
    period: String,
    mode: LockMode,
}

impl LockChoice {
    pub(super) fn read(fields: &Fields) -> Self {
        Self {
            period: fields.text_or("lock", OFF),
            mode: LockMode::of(fields.get("lock_mode")).unwrap_or(LockMode::Compliance),
        }
    }

    pub(super) fn of(locks: Option<&v1::StoreLocks>) -> Self {
        Self {
            period: match locks.map_or(0, |locks| locks.period_seconds) {
                0 => OFF.to_owned(),
                seconds if seconds % DAY == 0 => format!("{}d", seconds / DAY),
                seconds => format!("{seconds}s"),
            },
            mode: locks.and_then(v1::StoreLocks::mode).unwrap_or(LockMode::Compliance),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.period != OFF
    }

    fn periods(&self) -> Select {
        Select::new("Object locks", "lock", &self.period)
            .option(OFF, "None")
            .spans(&["7d", "14d", "30d", "90d", "365d"])
            .help("Locks stop ransomware. The bucket needs versioning and object lock.")
    }

    fn modes(&self) -> Select {
        Select::new("Who can end a lock early", "lock_mode", self.mode)
            .option(LockMode::Compliance, "Nobody (compliance)")
            .option(LockMode::Governance, "The store's administrators (governance)")
    }

    pub(super) fn summary(&self) -> String {
        let period = span_label(&self.period);
        match self.mode {
            _ if !self.is_on() => String::from("None. Whoever has the store's credentials can delete the backups."),
            LockMode::Compliance => format!(
                "Nobody can delete data within {period}, not even the bucket's owner. You pay for it that long."
            ),
            LockMode::Governance => format!("Only privileged users of the store can delete data within {period}."),
        }
    }

    pub(super) fn command(&self, vault: &str, store: &str) -> CommandLine {
        CommandLine::new("tresor vault store set")
            .argument_or(vault, "NAME")
            .argument(store)
            .option("lock", &self.period)
            .options("lock-mode", self.is_on().then_some(self.mode.word()))
    }

    fn request(&self, (vault, store): Place<'_>) -> v1::SetLockRequest {
        v1::SetLockRequest {
            vault: vault.to_owned(),
            store: store.to_owned(),
            period: self.period.clone(),
            mode: self.mode.into(),
            ..Default::default()
        }
    }

    /// Has a worker prove that the store accepts these locks. The cluster sets none without that.
    pub(super) async fn probe(
        &self,
        ask: &RequestContext,
        key: &Bytes,
        place: Place<'_>,
    ) -> Result<v1::LocksReport, PageError> {
        let request = v1::CheckLocksRequest {
            mode: self.mode.into(),
            period: self.period.clone(),
            ..job_request(key, place, LockCheck::Probe)
        };
        let job = ask.api.finished(ask.api.check_locks(request).await?).await?;
        Ok(job.report.and_then(|report| report.locks).unwrap_or_default())
    }

    pub(super) async fn apply(&self, ask: &RequestContext, key: &Bytes, place: Place<'_>) -> Result<(), PageError> {
        let request = v1::SetLockRequest {
            idempotency_key: key_for(key, place.1),
            ..self.request(place)
        };
        ask.api.set_lock(request).await?;
        if self.is_on() {
            // The leader starts the first round by itself, too. Until it ends, the vault's page promises nothing.
            let _ = ask.api.check_locks(job_request(key, place, LockCheck::Round)).await;
        }
        Ok(())
    }
}

fn job_request(key: &Bytes, (vault, store): Place<'_>, task: LockCheck) -> v1::CheckLocksRequest {
    v1::CheckLocksRequest {
        idempotency_key: key_for(key, &format!("{task} {store}")),
        vault: vault.to_owned(),
        store: store.to_owned(),
        task: task.into(),
        ..Default::default()
    }
}

/// Probes the store, and shows what its locks would mean.
pub(crate) async fn review(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, choice) = (ask.key()?, LockChoice::read(&ask.fields));
    let (vault, store) = (ask.text("name"), ask.text("store"));
    let dry_run = v1::SetLockRequest {
        dry_run: true,
        ..choice.request((&vault, &store))
    };
    let wanted = ask.api.set_lock(dry_run).await?.locks.pop().unwrap_or_default();
    let paragraphs = if choice.is_on() {
        let found = choice.probe(&ask, &key, (&vault, &store)).await?;
        let policy = LockPolicy {
            period: wanted.period_seconds,
            is_governance: choice.mode == LockMode::Governance,
        };
        let days = (policy.distance() + DAY - 1) / DAY;
        let azure = "On Azure, a worker's credentials can remove governance locks. Only compliance locks stop a thief.";
        let texts = [
            format!(
                "The store accepts these locks. They cover {} with {}, and all new ones.",
                many(found.objects, "object"),
                human::size(found.bytes)
            ),
            choice.summary(),
            format!(
                "Deleted data stay in the bucket for about {}.",
                many(days.unsigned_abs(), "day")
            ),
        ];
        texts
            .into_iter()
            .chain((policy.is_governance && store.starts_with("az://")).then(|| azure.to_owned()))
            .collect()
    } else {
        vec![
            String::from("New objects get no locks, and existing locks stay until they end."),
            String::from("After that, whoever has the store's credentials can delete the backups."),
        ]
    };
    let confirmation = Confirmation {
        title: format!("Object locks of {}", human::url(&store)),
        section: Section::Vaults,
        paragraphs,
        action: "/vault/locks",
        button: String::from(if choice.is_on() {
            "Lock the store"
        } else {
            "End the locks"
        }),
        command: choice.command(&vault, &store).to_string(),
        back: settings_url(&vault, "locks"),
        typed: vault.clone(),
        fields: vec![
            ("name", vault),
            ("store", store),
            ("lock", choice.period),
            ("lock_mode", choice.mode.into()),
        ],
        ..Confirmation::default()
    };
    confirmation.show(ask)
}

pub(crate) async fn set(ask: RequestContext) -> Result<Reply, PageError> {
    let (key, vault) = (ask.key()?, ask.text("name"));
    ask.check_typed(&vault)?;
    LockChoice::read(&ask.fields)
        .apply(&ask, &key, (&vault, &ask.text("store")))
        .await?;
    Ok(Reply::Go(settings_url(&vault, "locks")))
}

/// Starts a proof of the locks, or a repair of foreign changes.
pub(crate) async fn check(ask: RequestContext) -> Result<Reply, PageError> {
    let task = if ask.fields.is("repair", "1") {
        LockCheck::Repair
    } else {
        LockCheck::Prove
    };
    let request = job_request(&ask.key()?, (&ask.text("name"), &ask.text("store")), task);
    Ok(Reply::Go(job_url(&ask.api.check_locks(request).await?)))
}
