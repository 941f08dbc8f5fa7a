//! Finds out what a bucket's lifecycle rules do to a vault. Needs no keys, and writes nothing.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _, future, stream};

use crate::backend::{Backend, BackendError, Lifecycle, ListedObject, OpenStore};
use crate::error::{ErrorContext as _, Result};
use crate::ids::PackId;
use crate::index::rebuild::UnsortedPacks;
use crate::vault::{listing, names};

/// Packs that are probed at the same time, with a read of one byte each.
const PROBES: usize = 16;

/// Asks a store whether versioning is enabled, and whether a lifecycle rule deletes objects.
///
/// An object's response headers show both. A rule may name a prefix, so this asks for one object of each kind. Catalogues are the newest objects, so
/// they show versioning that was enabled later. Use a dedicated `store`, because other users could consume the result from its counters.
pub async fn lifecycle(store: &OpenStore) -> Result<Lifecycle> {
    let backend = store.backend.as_ref();
    let mut samples = vec![names::HEADER.to_owned()];
    for folder in [names::KEYS, names::POINTS, names::PACKS, names::CATALOGUE] {
        let listed = backend.list(folder).map_ok(|object| object.name);
        let known = listed.try_filter(|name| future::ready(names::is_known(name)));
        let some = known.take(if folder == names::CATALOGUE { usize::MAX } else { 1 });
        let some: Vec<String> = some.try_collect().await.doing(|| format!("list {folder}"))?;
        samples.extend(some.into_iter().max());
    }
    for name in samples {
        match backend.length(&name).await {
            Ok(_) | Err(BackendError::NotFound(..)) => {}
            Err(error) => return Err(error).doing(|| format!("look for {name}")),
        }
    }
    Ok(store.counters.take_lifecycle())
}

/// The packs that are in an archive storage class.
///
/// Rules archive by age, and spare small objects. So unless `is_suspected`, all packs are probed only if the oldest or oldest large one is archived.
pub async fn archived(backend: &dyn Backend, is_suspected: bool) -> Result<BTreeSet<PackId>> {
    let mut packs = UnsortedPacks::default();
    let mut note = |object: ListedObject| {
        if let Some(pack) = names::parse_pack(&object.name) {
            packs.add(pack, object.length);
        }
        true
    };
    listing::visit(backend, names::PACKS, &mut note)
        .await
        .doing(|| format!("list {}", names::PACKS))?;
    let packs = packs.sorted();
    let listed = || Box::new(packs.iter().map(|(pack, length)| (pack, u64::from(length)))) as ListedPacks<'_>;
    Ok(archived_among(backend, &listed, is_suspected).await.archived)
}

/// Packs with their lengths, in order.
pub(crate) type ListedPacks<'a> = Box<dyn Iterator<Item = (PackId, u64)> + Send + 'a>;

/// What reading the first bytes of some packs has shown.
#[derive(Default)]
pub(crate) struct ProbedPacks {
    pub(crate) archived: BTreeSet<PackId>,
    /// The packs whose headers lie in a bad sector.
    pub(crate) unreadable: BTreeSet<PackId>,
}

/// As [`archived`], for a caller that has listed the packs.
pub(crate) async fn archived_among<'a>(
    backend: &dyn Backend,
    listed: &(dyn Fn() -> ListedPacks<'a> + Sync),
    is_suspected: bool,
) -> ProbedPacks {
    /// S3 archives no smaller objects by default, bytes.
    const LARGE: u64 = 128 << 10;
    // Sessions count up within each cluster that has held the vault.
    let (mut clusters, mut with_large, mut oldest) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for (pack, length) in listed() {
        let is_first_large = length >= LARGE && with_large.insert(pack.writer.cluster);
        if clusters.insert(pack.writer.cluster) || is_first_large {
            oldest.push(pack);
        }
    }
    if !is_suspected {
        let samples = probe(backend, &mut oldest.into_iter()).await;
        if samples.archived.is_empty() {
            return samples;
        }
    }
    probe(backend, &mut listed().map(|(pack, _)| pack)).await
}

/// Leaves other errors to the verify job, which distinguishes them from damage.
async fn probe(backend: &dyn Backend, packs: &mut (dyn Iterator<Item = PackId> + Send)) -> ProbedPacks {
    let probes =
        stream::iter(packs).map(|pack| async move { (pack, backend.read_range(&names::pack(pack), 0..1).await) });
    let (mut answers, mut probed) = (probes.buffer_unordered(PROBES), ProbedPacks::default());
    while let Some((pack, read)) = answers.next().await {
        match read {
            Err(error) if error.is_archived() => _ = probed.archived.insert(pack),
            Err(BackendError::Unreadable(..)) => _ = probed.unreadable.insert(pack),
            _ => {}
        }
    }
    probed
}
