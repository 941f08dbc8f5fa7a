//! Checks for a source worker that the stores have all data of a point. Drills and a standby's hosts need that.

use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::verify::{Progress, Target};
use tresor_worker_site::missing_data;

use super::clients::{Client, Freshness};
use super::error::{GatewayError, Served};
use crate::agent::port::detached::PointRead;
use crate::agent::work::damage_in_recipes;

impl Client {
    pub(super) async fn check_point(&self, request: &v1::GatewayCheckRequest) -> Served<v1::GatewayCheck> {
        let (grant, opened) = self.open(Freshness::Recent).await?;
        let granted = grant
            .readable
            .iter()
            .find(|((_, point), _)| point.0 == request.point[..]);
        let (&(item, point), &manifest) =
            granted.ok_or_else(|| GatewayError::denied("the lease may not read that point"))?;
        let vault = &opened.vault.vault;
        let finding = if request.resolves_chunks {
            let index = self.index_for_reading(&grant, &opened.vault).await?;
            let (target, of) = (
                Target::opened(Arc::clone(vault), index),
                PointRead { item, point, manifest },
            );
            Box::pin(damage_in_recipes(&target, &grant.vault, &of, &Progress::default())).await?
        } else {
            Box::pin(missing_data(vault, (item, point), Some(manifest))).await?
        };
        // ◆ A finding's text may name the id of a foreign piece, so only this worker's log gets it.
        let damage = finding.map(|finding| {
            tracing::warn!(%point, object = finding.object, what = finding.what, "a point is damaged");
            format!("{} {}", finding.kind.word(), finding.object)
        });
        Ok(v1::GatewayCheck {
            damage: damage.unwrap_or_default(),
        })
    }
}
