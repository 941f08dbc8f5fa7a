//! Finds the ranges in which two points of a vault differ. It reads only recipes.

use std::sync::Arc;

use tresor_proto::v1;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::recipe::{NodeSource, Tree, diff};
use tresor_storage::vault::{VaultError, VaultReader};
use tresor_storage::{ErrorContext as _, Result};

/// Compares all disks, or `only` one.
pub async fn compare(
    reader: &Arc<VaultReader>,
    from: &Manifest,
    to: &Manifest,
    only: Option<&str>,
) -> Result<v1::PointDiff> {
    let mut pairs = pair(from, to);
    if let Some(name) = only {
        pairs.retain(|(a, b)| [a, b].into_iter().flatten().any(|disk| disk.name == name));
        if pairs.is_empty() {
            return Err(VaultError::NotThere("disk", name.to_owned()).into());
        }
    }
    let mut disks = Vec::with_capacity(pairs.len());
    for pair in pairs {
        disks.push(Box::pin(compare_disk(reader, pair)).await?);
    }
    Ok(v1::PointDiff {
        from: from.point.to_string(),
        to: to.point.to_string(),
        disks,
    })
}

type Pair<'a> = (Option<&'a ManifestDisk>, Option<&'a ManifestDisk>);

/// Pairs the disks of two points by name. If both points have only one disk, those two are a pair.
fn pair<'a>(from: &'a Manifest, to: &'a Manifest) -> Vec<Pair<'a>> {
    if let ([a], [b]) = (from.disks.as_slice(), to.disks.as_slice()) {
        return vec![(Some(a), Some(b))];
    }
    let in_to = |name: &str| to.disks.iter().find(|disk| disk.name == name);
    let only_to = to
        .disks
        .iter()
        .filter(|disk| !from.disks.iter().any(|other| other.name == disk.name));
    let pairs = from.disks.iter().map(|disk| (Some(disk), in_to(&disk.name)));
    pairs.chain(only_to.map(|disk| (None, Some(disk)))).collect()
}

async fn compare_disk(reader: &Arc<VaultReader>, (from, to): Pair<'_>) -> Result<v1::DiskDiff> {
    let name = to.or(from).map(|disk| disk.name.clone()).unwrap_or_default();
    let ranges = match (from, to) {
        (Some(from), Some(to)) => {
            let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
            let tree = |disk: &ManifestDisk| Tree::new(disk.root, reader.vault().ids.clone(), Arc::clone(&source));
            diff(&tree(from), &tree(to))
                .await
                .doing(|| format!("compare disk {name}"))?
        }
        (Some(only), None) | (None, Some(only)) => vec![(0, only.root.size)],
        (None, None) => Vec::new(),
    };
    Ok(v1::DiskDiff {
        name,
        from_size: from.map(|disk| disk.root.size),
        to_size: to.map(|disk| disk.root.size),
        bytes_differing: ranges.iter().map(|(_, length)| length).sum(),
        ranges: ranges
            .into_iter()
            .map(|(offset, length)| v1::ByteRange { offset, length })
            .collect(),
        ranges_more: 0,
    })
}
