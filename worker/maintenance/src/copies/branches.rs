//! Saves branch points: those that a former holder of the vault made in a returning store, and that this cluster never saw.
//!
//! ◆ That holder acknowledged them. Our garbage collection ran without them, so our pack lists have dropped their packs, and the store is about
//! to delete those. Copying the packs back would not help, because a dropped pack name is never relied on again.
//! So each point is read from that store alone, and backed up again.
//!
//! The new point gets a hold, since retention might expire it. Its id derives from the old one, so a retry finds it. The old manifest goes last.
//!
//! The log forgets removed points after some time. So old points that we removed while the store was offline return in the same way, except short ones.

use std::sync::Arc;

use async_trait::async_trait;
use tresor_proto::stored_texts::Hold;
use tresor_storage::index::MemoryIndex;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_storage::verify::{self, Level, Options, Progress, Scope, Target};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{PointId, SessionId};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_pipeline::backup::{self, BackupRequest, Engine, point_source};
use tresor_worker_pipeline::control::catalogue::read_newest_whole;
use tresor_worker_pipeline::control::{Commit, Control, ControlError, OpenSession, Session, manifests};
use tresor_worker_pipeline::error::WorkerError;

use super::{Copier, CopyError, names_in};
use crate::sweep::deleting::delete_all;
use crate::sweep::{ManifestProbe, read_found};

impl Copier<'_> {
    /// Returns whether the log has new points. `is_known` says whether the log has a point or has removed it.
    pub(super) async fn save_branch_points(
        &self,
        is_known: &(dyn Fn(PointId) -> bool + Sync),
    ) -> Result<bool, WorkerError> {
        // Without a pack list no pack was dropped, and the comparison adopts the points as they are.
        let Some(list) = self
            .list
            .as_ref()
            .map(|counted| &counted.list)
            .filter(|_| holds(Rule::Returning))
        else {
            return Ok(false);
        };
        let main = Vault::in_main(&self.engine.vault);
        // A private index relies on no existing pack of the vault, and still deduplicates among these points.
        let engine = Engine {
            reader: Arc::new(VaultReader::new(Arc::clone(&main), None)),
            vault: main,
            index: Arc::new(MemoryIndex::new()),
            control: Arc::new(Uncommitted(self.engine.session)),
            shares: None,
            helpers: Vec::new(),
            damage: Arc::default(),
            grain_cache: None,
        };
        let mut has_saved = false;
        for name in names_in(self.target(), names::POINTS).await? {
            if names::parse_point(&name).is_none_or(|(_, point)| is_known(point)) {
                continue;
            }
            let branch = match manifests::read(&self.there, &name).await {
                Ok((manifest, _)) => manifest,
                Err(error) if error.is_lost() => continue,
                Err(error) => return Err(error.into()),
            };
            if branch.writer.cluster == self.engine.claim.cluster || list.counts(branch.point, branch.writer) {
                continue;
            }
            let point = self.saved_id(branch.point);
            if self.engine.port.counts(point).await? {
                // An attempt may have ended between the new point and its hold.
                self.hand_over(&engine.vault, &branch).await?;
            } else if !is_known(point) && !has_expired(branch.lineage, &branch.time, self.engine.superseded) {
                if !self.is_whole_here(&branch).await? {
                    continue;
                }
                Box::pin(self.save(&engine, &branch)).await?;
                has_saved = true;
            }
            delete_all(self, &[name]).await?;
        }
        Ok(has_saved)
    }

    async fn is_whole_here(&self, branch: &Manifest) -> Result<bool, WorkerError> {
        let checking = async {
            for pack in self.needed(&self.there).by(branch).await? {
                self.target().length(&names::pack(pack)).await?;
            }
            Ok::<_, tresor_storage::Error>(())
        };
        match checking.await {
            Ok(()) => Ok(true),
            Err(error) if error.is_lost() => {
                tracing::error!(point = %branch.point, error = chain(&error), "cannot save a damaged point of a former holder");
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn save(&self, engine: &Engine, branch: &Manifest) -> Result<(), WorkerError> {
        let (main, point) = (&engine.vault, self.saved_id(branch.point));
        let name = names::point(branch.item, point);
        // An earlier attempt may have uploaded the manifest without reaching the log.
        main.backend.delete(&name).await.map_err(tresor_storage::Error::from)?;
        backup::run(engine, self.request(branch).await?, self.steering.clone()).await?;
        read_back(main, branch, point).await?;
        // ◆ Garbage collection does not wait for a copy job's session. Only the second list that finds a pack unneeded deletes it, and a catalogue
        // names the first list before that. The new point voids any collection in progress. So its packs are safe if no newer list is named now.
        if self.has_newer_list().await? {
            return Err(CopyError::Overtaken(branch.point).into());
        }
        self.hand_over(main, branch).await
    }

    /// Has the log adopt and hold the saved point.
    async fn hand_over(&self, main: &Vault, branch: &Manifest) -> Result<(), WorkerError> {
        let point = self.saved_id(branch.point);
        let name = names::point(branch.item, point);
        let catalogue = read_newest_whole(main).await?.catalogue;
        if let ManifestProbe::Point(mut saved, _) = read_found(main, &catalogue, name).await? {
            saved.held = Some(Hold::saved_from(branch.point));
            self.engine.port.adopt(&[*saved]).await?;
        }
        // ◆ Confirm the adoption, because the old manifest is deleted next.
        if !self.engine.port.counts(point).await? {
            return Err(CopyError::Overtaken(branch.point).into());
        }
        tracing::warn!(was = %branch.point, %point, item = branch.item_name, "saved and held a point that only the returning store had");
        Ok(())
    }

    async fn request(&self, branch: &Manifest) -> Result<BackupRequest, WorkerError> {
        let reader = Arc::new(VaultReader::new(Arc::clone(&self.there), None));
        reader.moves().list().await;
        point_source::request(&reader, branch, self.saved_id(branch.point)).await
    }

    /// ◆ Two returning stores may have the same point. With one id, the job of each would replace the manifest of the other.
    fn saved_id(&self, branch: PointId) -> PointId {
        let input = [&branch.0[..], &self.engine.store.number.to_le_bytes()].concat();
        let hash = blake3::derive_key("tresor 2026 id of a saved branch point", &input);
        PointId(*hash.first_chunk().expect("a hash has 32 bytes"))
    }
}

/// ◆ Fails unless the saved point is intact, because the returning store is about to delete the original.
async fn read_back(main: &Arc<Vault>, branch: &Manifest, saved: PointId) -> Result<(), WorkerError> {
    let options = Options {
        scope: Scope::Point(saved),
        expected: [(branch.item, saved)].into_iter().collect(),
        ..Options::default()
    };
    let (target, progress) = (Target::opened(Arc::clone(main), None), Progress::default());
    let report = Box::pin(verify::run_confirmed(&target, Level::All, &options, &progress)).await?;
    if report.has_damage() {
        return Err(CopyError::SavedDamaged(branch.point).into());
    }
    Ok(())
}

/// Lets a backup upload packs and manifest under the copy job's session without a commit. The job has the log adopt the point afterwards.
struct Uncommitted(Session);

#[async_trait]
impl Control for Uncommitted {
    async fn open_session(&self, _: OpenSession) -> Result<Session, ControlError> {
        Ok(self.0)
    }

    async fn commit(&self, _: Commit) -> Result<(), ControlError> {
        Ok(())
    }

    async fn pins(&self) -> Vec<PointId> {
        Vec::new()
    }

    async fn close_session(&self, _: SessionId) {}
}

/// Whether this is a short point from before the failover. This site had it, and has given it up.
fn has_expired(lineage: Lineage, time: &str, (term, before): (u64, i64)) -> bool {
    // Manifests have whole seconds, so the last one counts as later.
    let is_earlier = |time: jiff::Timestamp| time.as_millisecond() + 1000 <= before;
    lineage.is_short && lineage.term == term && time.parse().is_ok_and(is_earlier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_points_from_before_the_failover_are_not_saved() {
        for (is_short, term, second, expected) in [
            (true, 2, 4, true),
            (true, 2, 5, false),
            (true, 4, 4, false),
            (false, 2, 4, false),
        ] {
            let lineage = Lineage {
                is_short,
                term,
                ..Lineage::default()
            };
            assert_eq!(
                has_expired(lineage, &format!("1970-01-01T00:00:0{second}Z"), (2, 5500)),
                expected
            );
        }
    }
}
