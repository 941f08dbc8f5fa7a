//! Has a worker compare two points.

use tresor_coordinator_state::State;
use tresor_coordinator_view::error::{found, shown};
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;

use super::detached::vault_readers;
use super::jobs::vault_of_point;
use super::points::point_named;
use crate::rpc::agent::lease;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::host_probe::DIFF_PATIENCE;
use crate::rpc::refused::{Answer, Refused};

impl Services {
    pub(crate) async fn diff_points(&self, _: &Caller, message: v1::DiffPointsRequest) -> Answer<v1::PointDiff> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let (workers, pair, id, mut vault, wrapped) = self
            .look(|state| {
                let ((from, id), (to, other)) = (compared(state, &message.from)?, compared(state, &message.to)?);
                if id != other {
                    return Err(Refused::invalid(
                        "to",
                        "must be a point of the same vault, because each vault has its own chunk ids",
                    ));
                }
                self.check_unlocked(state, id)?;
                let row = found(state.vaults().get(&id), "vault", id)?;
                let all = state.workers().iter().map(|(worker, _)| *worker).collect();
                let workers = vault_readers(state, &presence, &all, id, now_ms);
                let pair = v1::PointPair {
                    from: Some(from),
                    to: Some(to),
                    disk: message.disk.clone(),
                };
                Ok((
                    workers,
                    pair,
                    id,
                    lease::vault_message(state, id, row),
                    row.spec.key.clone(),
                ))
            })
            .await?;
        vault.key = self.any_key(id, &wrapped)?;
        self.add_keys(&mut vault);
        let look = v1::Look {
            diff: Some(pair),
            vault: Some(vault),
            ..Default::default()
        };
        let answer = self.looks.ask_once_able(&workers, look, DIFF_PATIENCE).await;
        let answer = answer.ok_or_else(|| {
            Refused::held(
                "no worker of version 0.2 or later can read the vault now",
                "`tresor worker list` shows the workers",
            )
        })?;
        let unreadable = |kind| Refused::VaultUnreadable {
            kind,
            why: shown(&answer.message),
            hint: shown(&answer.hint),
        };
        answer.diff.ok_or_else(|| match Kind::of(&answer.kind) {
            Some(Kind::Missing) if !message.disk.is_empty() => Refused::invalid("disk", shown(&answer.message)),
            // The log has both points, so an object that the store lacks is damage.
            Some(Kind::Missing) => unreadable(Kind::Corrupt),
            kind => unreadable(kind.unwrap_or(Kind::Retry)),
        })
    }
}

fn compared(state: &State, name: &str) -> Answer<(v1::ComparedPoint, VaultId)> {
    let id = point_named(state, name)?;
    let row = found(state.points().get(&id), "point", name)?;
    let point = v1::ComparedPoint {
        point: id.0.to_vec().into(),
        item: row.item.0.to_vec().into(),
        manifest: row.manifest.to_vec().into(),
    };
    Ok((point, vault_of_point(state, id)?))
}
