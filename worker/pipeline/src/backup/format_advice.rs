//! Tells the operator once that a vault of format 1 would store much less in format 2.
//!
//! A backup reads no old data, so it estimates the gain from the recipes alone.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use tresor_storage::bounds::GRAIN;
use tresor_storage::chunk::Profile;
use tresor_storage::recipe::Leaf;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;

use super::step::Run;

/// A smaller gain is not worth an upgrade that nobody can undo.
const BYTES_MIN: u64 = 4 << 20;
const ADVICE: &str = "this backup has many small writes, which take much less space in vault format 2; see `tresor vault upgrade --help`";

/// The bytes of a segment's new chunks that probably differ from the parent's in only a few grains.
///
/// Content decides where chunks end. So a new chunk with the bounds of the old one has kept much of its content.
/// Fixed chunks always keep their bounds, so they count only between unchanged neighbours.
pub(super) fn slightly_changed(profile: Profile, parent: &Leaf, runs: &[Run]) -> u64 {
    let (mut old_chunks, mut start) = (BTreeSet::new(), 0);
    for entry in &parent.entries {
        old_chunks.extend(entry.whole_chunk().map(|_| (start, entry.grains())));
        start += entry.grains();
    }
    let is_new = |at: usize| matches!(runs.get(at), Some(Run::New { .. }));
    let (mut grains, mut start) = (0, 0);
    for (at, run) in runs.iter().enumerate() {
        let is_isolated = !is_new(at + 1) && !at.checked_sub(1).is_some_and(is_new);
        if is_new(at) && old_chunks.contains(&(start, run.grains())) && (is_isolated || profile != Profile::Fixed64k) {
            grains += run.grains();
        }
        start += run.grains();
    }
    u64::from(grains) * u64::from(GRAIN)
}

/// The advice, if it is due and this worker has not given it. An empty file beside the grain cache records that.
pub(super) async fn once(grain_cache: &Path, vault: VaultId, slightly_changed: u64, bytes_new: u64) -> Option<String> {
    // About half of all small writes move a bound, and are not counted. Unrelated data keep 2 % of the bounds.
    if slightly_changed.min(bytes_new) < BYTES_MIN || slightly_changed < bytes_new / 4 {
        return None;
    }
    let record = grain_cache.with_file_name(format!("format-advice-{vault}"));
    blocking(move || File::create_new(record)).await.ok()?;
    tracing::warn!("{ADVICE}");
    Some(ADVICE.to_owned())
}
