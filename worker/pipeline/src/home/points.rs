//! Lists what a vault contains, from its manifests. This needs only the store and the key.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use tresor_proto::damage::Damage;
use tresor_storage::catalogue::Catalogue;
use tresor_storage::ids::ClusterId;
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::{List, read_list};
use tresor_storage::vault::{Vault, VaultError, names};
use tresor_storage::{Error, ErrorContext as _, Result};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{PointId, SessionId};

use crate::control::POINTS_MAX;
use crate::control::catalogue::{NewestCatalogue, is_damage, read_newest_whole, read_state};
use crate::control::manifests;
use crate::damage::of_catalogue;

/// Manifests read at once: they are small, and the store bounds what is in flight.
const READS: usize = 24;
/// Most damaged objects that are kept with their errors. Further ones are only counted.
const DAMAGED_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownPoint {
    pub manifest: Manifest,
    /// The time of the soft delete, RFC 3339. The point is restorable until garbage collection deletes it.
    pub removed_at: Option<String>,
    /// The reason of a legal hold, which prevents removal.
    pub held: Option<String>,
}

impl KnownPoint {
    /// The point's time. An unparsable time sorts as the oldest.
    pub fn time(&self) -> Timestamp {
        self.manifest.time.parse().unwrap_or(Timestamp::MIN)
    }

    /// The sort key. Times have whole seconds, so the session number breaks ties.
    fn age(&self, time: Timestamp) -> (Timestamp, SessionId, PointId) {
        (time, self.manifest.writer.session, self.manifest.point)
    }

    /// Whether the same writer made another point after this one.
    fn is_before(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.manifest.writer, other.manifest.writer);
        ours.cluster == theirs.cluster && ours.session < theirs.session
    }
}

/// Sorts points, newest first. A point dated in the future came from a fast clock, so it sorts just before its writer's next point in time.
/// That keeps the last point made on top.
pub(super) fn sort(points: &mut [KnownPoint], now: Timestamp) {
    let ahead = points.iter().filter(|point| point.time() > now).map(|point| {
        let next = points.iter().filter(|other| point.is_before(other));
        let next = next.map(KnownPoint::time).filter(|time| *time <= now).min();
        (point.manifest.point, next.unwrap_or(now))
    });
    let ahead: HashMap<PointId, Timestamp> = ahead.collect();
    points.sort_by_cached_key(|point| {
        let time = ahead.get(&point.manifest.point).copied();
        // ◆ A fenced site may have made a later point.
        Reverse((
            point.manifest.lineage.term,
            point.age(time.unwrap_or_else(|| point.time())),
        ))
    });
}

#[derive(Debug)]
pub struct DamagedObject {
    pub name: String,
    pub error: Error,
}

/// The contents of a vault.
#[derive(Debug, Default)]
pub struct Points {
    /// Newest first, including soft-deleted points.
    pub points: Vec<KnownPoint>,
    /// The first 1000 unreadable manifests and newer catalogues.
    pub damaged: Vec<DamagedObject>,
    pub damaged_total: usize,
    /// The highest session of each cluster that a manifest or a readable catalogue names.
    pub sessions: HashMap<ClusterId, u64>,
    /// The coordinators' state from the catalogue, which only they read. Empty if a home wrote the catalogue.
    pub cluster_state: Bytes,
    /// Verify results from the catalogue.
    pub known_damage: Arc<Damage>,
    /// The list of packs that the catalogue names.
    pub list: Option<Arc<List>>,
}

impl Points {
    fn note_damage(&mut self, name: String, error: Error) {
        // The caller reports this.
        tracing::info!(object = name, error = chain(&error), "cannot read an object");
        self.damaged_total += 1;
        if self.damaged.len() < DAMAGED_MAX {
            self.damaged.push(DamagedObject { name, error });
        }
    }

    fn note_session(&mut self, cluster: ClusterId, number: u64) {
        let highest = self.sessions.entry(cluster).or_default();
        *highest = number.max(*highest);
    }

    /// The points that are not soft-deleted.
    pub fn visible(&self) -> impl Iterator<Item = &KnownPoint> {
        self.points.iter().filter(|point| point.removed_at.is_none())
    }
}

/// Reads all manifests and the catalogue. Damaged objects are reported and hide no others. Objects of a newer version are an error.
pub async fn load_points(vault: &Vault) -> Result<Points> {
    let mut found = Points::default();
    let manifests = read_manifests(vault, list_manifests(vault).await?, &mut found).await?;
    // Read this after the manifests, so that points removed meanwhile are marked.
    let catalogue = read_catalogue(vault, &mut found).await?;
    Ok(with_manifests(found, &catalogue, manifests))
}

/// Chooses among the listed points, given the coordinators' state from the catalogue.
#[doc(hidden)]
pub type ChoosePoints<'a> = &'a (dyn Fn(&[u8], &BTreeSet<PointId>) -> BTreeSet<PointId> + Sync);

/// As [`load_points`], but reads only the manifests of the chosen points.
#[doc(hidden)]
pub async fn load_chosen_points(vault: &Vault, choose: ChoosePoints<'_>) -> Result<Points> {
    let mut found = Points::default();
    let mut listed = list_manifests(vault).await?;
    let catalogue = read_catalogue(vault, &mut found).await?;
    let chosen = choose(&found.cluster_state, &listed.iter().map(|(point, _)| *point).collect());
    listed.retain(|(point, _)| chosen.contains(point));
    let manifests = read_manifests(vault, listed, &mut found).await?;
    Ok(with_manifests(found, &catalogue, manifests))
}

/// Each point with the name of its manifest.
async fn list_manifests(vault: &Vault) -> Result<Vec<(PointId, String)>> {
    let mut manifests = Vec::new();
    let mut listing = vault.backend.list(names::POINTS);
    while let Some(object) = listing.try_next().await.doing(|| String::from("list the points"))? {
        if manifests.len() >= POINTS_MAX {
            return Err(VaultError::TooMany(names::POINTS, POINTS_MAX).into());
        }
        if let Some((_, point)) = names::parse_point(&object.name) {
            manifests.push((point, object.name));
        }
    }
    Ok(manifests)
}

async fn read_manifests(vault: &Vault, manifests: Vec<(PointId, String)>, found: &mut Points) -> Result<Vec<Manifest>> {
    let reads = manifests.into_iter().map(|(_, name)| async move {
        let read = read_manifest(vault, &name).await;
        (name, read)
    });
    let mut reads = stream::iter(reads).buffer_unordered(READS);
    let mut points = Vec::new();
    while let Some((name, read)) = reads.next().await {
        match read {
            Ok(Some(manifest)) => points.push(manifest),
            // Somebody deleted it after it was listed.
            Ok(None) => {}
            Err(error) if is_damage(&error) => found.note_damage(name, error),
            Err(error) => return Err(error),
        }
    }
    Ok(points)
}

/// Reads the newest catalogue, with its state and its pack list.
async fn read_catalogue(vault: &Vault, found: &mut Points) -> Result<Catalogue> {
    let NewestCatalogue { id, catalogue, damaged } = read_newest_whole(vault).await?;
    for (name, error) in damaged {
        found.note_damage(name, error);
    }
    found.known_damage = Arc::new(of_catalogue(&catalogue));
    if let Some(id) = id {
        match read_state(vault, id, &catalogue).await {
            Ok(state) => found.cluster_state = state.into(),
            // The soft-deleted points are still known.
            Err(error) if is_damage(&error) => found.note_damage(id.object_name(), error),
            Err(error) => return Err(error),
        }
    }
    if let Some(id) = id {
        found.note_session(id.cluster, id.index);
    }
    if let Some(list) = catalogue.list {
        match read_list(vault, list).await {
            Ok(list) => found.list = Some(Arc::new(list)),
            Err(error) if is_damage(&error) => found.note_damage(names::list(list), error),
            Err(error) => return Err(error),
        }
    }
    Ok(catalogue)
}

fn with_manifests(mut found: Points, catalogue: &Catalogue, points: Vec<Manifest>) -> Points {
    for manifest in points {
        found.note_session(manifest.writer.cluster, manifest.writer.session.0);
        // ◆ The point was abandoned, or came too late. Its data may be deleted, and its manifest soon will be.
        let is_left = |list: &Arc<List>| !list.counts(manifest.point, manifest.writer);
        if found.list.as_ref().is_some_and(is_left) {
            continue;
        }
        let removed_at = removed_at(catalogue, &manifest);
        let held = catalogue.held.get(&manifest.point).cloned();
        found.points.push(KnownPoint {
            manifest,
            removed_at,
            held,
        });
    }
    sort(&mut found.points, Timestamp::now());
    found
}

async fn read_manifest(vault: &Vault, name: &str) -> Result<Option<Manifest>> {
    match manifests::read(vault, name).await {
        Ok((manifest, _)) => Ok(Some(manifest)),
        Err(error) if error.is_missing() => Ok(None),
        Err(error) => Err(error),
    }
}

/// When a point was soft-deleted, as far as the store tells.
///
/// ◆ A safety point is that from its start, but its manifest comes before the catalogue that says so. It must never pass for the newest point.
/// So only a hold, or a catalogue that is a day younger, shows that a person has undeleted it.
pub fn removed_at(catalogue: &tresor_storage::catalogue::Catalogue, point: &Manifest) -> Option<String> {
    if let Some(hidden) = catalogue.hidden.get(&point.point) {
        return Some(hidden.removed_at.clone());
    }
    let seconds = |time: &str| time.parse::<jiff::Timestamp>().map_or(0, jiff::Timestamp::as_second);
    let is_undeleted =
        catalogue.held.contains_key(&point.point) || seconds(&catalogue.written_at) - seconds(&point.time) > 24 * 3600;
    let is_safety_point = point
        .attachments
        .iter()
        .any(|file| file.name == crate::backup::attachments::SAFETY_POINT);
    (is_safety_point && !is_undeleted).then(|| point.time.clone())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_storage::ids::{PartId, Writer};
    use tresor_vocabulary::consistency::Consistency;
    use tresor_vocabulary::ids::{ItemId, VaultId};

    /// The sessions of points with these times, in display order on 23 November 2026.
    fn sorted(made: &[(u64, &str)]) -> Vec<u64> {
        let point = |&(session, time): &(u64, &str)| KnownPoint {
            manifest: Manifest {
                vault: VaultId([0; 16]),
                item: ItemId([1; 16]),
                item_name: "web".into(),
                point: PointId([session as u8; 16]),
                writer: Writer {
                    cluster: ClusterId(1),
                    session: SessionId(session),
                    part: PartId(1),
                },
                parent: None,
                time: time.into(),
                keep_until: None,
                consistency: Consistency::Crash,
                consistency_reason: String::new(),
                live: false,
                disks: Vec::new(),
                attachments: Vec::new(),
                bytes_read: 0,
                bytes_new: 0,
                bytes_stored: 0,
                lineage: Default::default(),
            },
            removed_at: None,
            held: None,
        };
        let mut points: Vec<KnownPoint> = made.iter().map(point).collect();
        sort(&mut points, "2026-11-23T02:00:00Z".parse().unwrap());
        points.iter().map(|point| point.manifest.writer.session.0).collect()
    }

    #[test]
    fn the_newest_point_is_the_one_that_was_made_last_whatever_the_clock_said() {
        let ahead = [(1, "2026-11-20T02:00:00Z"), (2, "2027-11-20T02:00:00Z")];
        // As long as nothing came after it, it is the newest.
        assert_eq!(sorted(&ahead), [2, 1]);
        let later = [(3, "2026-11-21T02:00:00Z"), (4, "2026-11-22T02:00:00Z")];
        assert_eq!(sorted(&[ahead, later].concat()), [4, 3, 2, 1]);
    }
}
