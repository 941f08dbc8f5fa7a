//! Actions on a recovery point: hold, release, remove, undelete, verify and copy.

use tresor_proto::v1;

use super::item::point_url;
use super::job_display::job_url;
use crate::ask::RequestContext;
use crate::reply::{PageError, Reply};

fn name(ask: &RequestContext) -> String {
    ask.fields.get("point").to_owned()
}

pub(crate) async fn hold(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::HoldPointRequest {
        idempotency_key: ask.key()?,
        name: name(&ask),
        reason: ask.fields.get("reason").trim().to_owned(),
    };
    let point = ask.api.hold_point(request).await?;
    Ok(Reply::Go(point_url(&point)))
}

pub(crate) async fn release(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ReleasePointRequest {
        idempotency_key: ask.key()?,
        name: name(&ask),
    };
    let point = ask.api.release_point(request).await?;
    Ok(Reply::Go(point_url(&point)))
}

/// Soft-deletes a point. Its page shows the deadline for undelete.
pub(crate) async fn remove(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::RemovePointRequest {
        idempotency_key: ask.key()?,
        name: name(&ask),
        forget: false,
    };
    let point = ask.api.remove_point(request).await?;
    Ok(Reply::Go(point_url(&point)))
}

pub(crate) async fn undelete(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::UndeletePointRequest {
        idempotency_key: ask.key()?,
        name: name(&ask),
    };
    let point = ask.api.undelete_point(request).await?;
    Ok(Reply::Go(point_url(&point)))
}

pub(crate) async fn verify(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::StartVerifyRequest {
        idempotency_key: ask.key()?,
        point: name(&ask),
        level: String::from("all"),
        vault: String::new(),
    };
    let job = ask.api.start_verify(request).await?;
    Ok(Reply::Go(job_url(&job)))
}

pub(crate) async fn copy(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::StartBackupCopyRequest {
        idempotency_key: ask.key()?,
        point: name(&ask),
        to_vault: ask.text("to"),
        keep_until: match ask.fields.get("keep_until") {
            "" => String::new(),
            day => format!("{day}T23:59:59Z"),
        },
    };
    Ok(Reply::Go(job_url(&ask.api.start_backup_copy(request).await?)))
}

pub(crate) async fn drill(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::StartDrillRequest {
        idempotency_key: ask.key()?,
        point: name(&ask),
        ..Default::default()
    };
    Ok(Reply::Go(job_url(&ask.api.start_drill(request).await?)))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::Cluster;

    #[tokio::test]
    async fn a_change_leads_back_to_its_point() {
        let point = v1::Point {
            id: String::from("bb02"),
            item_name: String::from("a/b"),
            vault: String::from("main"),
            ..v1::Point::default()
        };
        let cluster = ["HoldPoint", "ReleasePoint", "RemovePoint", "UndeletePoint"]
            .into_iter()
            .fold(Cluster::new(), |cluster, method| cluster.answers(method, &point));
        let ask = || cluster.ask("key=000102030405060708090a0b0c0d0e0f&point=bb02&reason=+audit+2026+");
        let replies = [
            hold(ask()).await,
            release(ask()).await,
            remove(ask()).await,
            undelete(ask()).await,
        ];
        for reply in replies {
            let Reply::Go(to) = reply.unwrap() else {
                panic!("it leads to the point");
            };
            assert_eq!(to, "/item?name=a%2Fb&vault=main&point=bb02#points");
        }
        let held: Vec<v1::HoldPointRequest> = cluster.asked("HoldPoint");
        assert_eq!((held[0].reason.as_str(), held[0].name.as_str()), ("audit 2026", "bb02"));
        assert!(!cluster.asked::<v1::RemovePointRequest>("RemovePoint")[0].forget);
        assert!(matches!(
            hold(cluster.ask("point=bb02")).await,
            Err(PageError::Refused { .. })
        ));
    }
}
