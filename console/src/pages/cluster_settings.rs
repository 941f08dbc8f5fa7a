//! The settings and confirmations of the whole cluster: limits of stores, time zone, clock, and the copy of its key.

use std::num::NonZeroU32;

use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;

use super::confirmation::Confirmation;
use crate::ask::RequestContext;
use crate::frame::Section;
use crate::reply::{PageError, Reply};

pub(crate) async fn limit_store(ask: RequestContext) -> Result<Reply, PageError> {
    let number = |name: &str| {
        let text = tresor_proto::some(ask.text(name));
        let parsed = text.map(|text| text.parse::<NonZeroU32>().map(u32::from)).transpose();
        parsed.map_err(|_| {
            PageError::refused(
                Kind::Invalid,
                format!("{name} is no whole number above 0"),
                "go back, and correct it",
            )
        })
    };
    let rule = v1::LimitRule {
        upload: number("upload")?.map(|rate| u64::from(rate) << 20),
        download: number("download")?.map(|rate| u64::from(rate) << 20),
        concurrency: number("jobs")?,
        ..Default::default()
    };
    let (idempotency_key, subject) = (
        ask.key()?,
        Some(v1::LimitSubject {
            store: ask.text("store"),
            ..Default::default()
        }),
    );
    if rule == v1::LimitRule::default() {
        ask.api
            .remove_limit(v1::RemoveLimitRequest {
                idempotency_key,
                subject,
                windows: Vec::new(),
                only_always: true,
            })
            .await?;
    } else {
        ask.api
            .set_limit(v1::SetLimitRequest {
                idempotency_key,
                subject,
                rule: Some(rule),
            })
            .await?;
    }
    Ok(Reply::Go("/cluster#limits".into()))
}

pub(crate) async fn set_zone(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::SetZoneRequest {
        idempotency_key: ask.key()?,
        zone: ask.text("zone"),
    };
    ask.api.set_zone(request).await?;
    Ok(Reply::Go(String::from("/cluster#zone")))
}

pub(crate) async fn ask_clock(ask: RequestContext) -> Result<Reply, PageError> {
    let status = ask.api.get_status(v1::GetStatusRequest { brief: true }).await?;
    let clock = &ask.frame.clock;
    let confirmation = Confirmation {
        title: String::from("Confirm the clock"),
        section: Section::Cluster,
        paragraphs: vec![
            format!(
                "The cluster's time is {}, in {}.",
                clock.full(&status.time),
                clock.zone()
            ),
            String::from("If you confirm it, points expire again. With a wrong clock, they would expire too early."),
            String::from("After a recovery of the cluster, check its policies and holds first."),
        ],
        action: "/cluster/confirm-clock",
        button: String::from("The time is right"),
        command: String::from("tresor cluster confirm-clock"),
        back: String::from("/"),
        ..Confirmation::default()
    };
    confirmation.show(ask)
}

pub(crate) async fn confirm_clock(ask: RequestContext) -> Result<Reply, PageError> {
    let idempotency_key = ask.key()?;
    ask.api
        .confirm_clock(v1::ConfirmClockRequest { idempotency_key })
        .await?;
    Ok(Reply::Go(String::from("/")))
}

pub(crate) async fn ask_key_copy(ask: RequestContext) -> Result<Reply, PageError> {
    let confirmation = Confirmation {
        title: String::from("Keep a copy of cluster.key"),
        section: Section::Cluster,
        paragraphs: vec![
            String::from(
                "A recovery kit opens its vault. Only this file also brings back the cluster, with its policies and schedules.",
            ),
            String::from(
                "Each coordinator has it, usually as `/var/lib/tresor/coordinator/cluster.key`. No page or API gives it out.",
            ),
            String::from("Copy it to a safe place outside this site, and then confirm that here."),
        ],
        action: "/cluster/confirm-key",
        button: String::from("I keep a copy elsewhere"),
        command: String::from("tresor cluster confirm-key"),
        back: String::from("/"),
        ..Confirmation::default()
    };
    confirmation.show(ask)
}

pub(crate) async fn confirm_key_copy(ask: RequestContext) -> Result<Reply, PageError> {
    let idempotency_key = ask.key()?;
    ask.api
        .confirm_key_copy(v1::ConfirmKeyCopyRequest { idempotency_key })
        .await?;
    Ok(Reply::Go(String::from("/")))
}
