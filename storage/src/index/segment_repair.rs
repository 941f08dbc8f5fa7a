//! Rebuilds damaged index segments from the footers of their packs.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt as _;

use super::segment::IndexSegmentBuilder;
use crate::backend::{ListedObject, uncached};
use crate::error::{ErrorContext, Result};
use crate::ids::{PackId, Writer};
use crate::pack::read_footer;
use crate::seal::{ObjectKind, seal_object};
use crate::vault::{Vault, names};
use crate::verify::small;

/// Replaces these segments in one store. Returns those that it has read back, or deleted because they have no pack left.
///
/// ◆ A segment is the only sign of some lost packs. So the caller must have resolved all recipes, and must report what they miss.
pub async fn rebuild(vault: &Vault, damaged: &BTreeSet<PackId>) -> Result<BTreeSet<PackId>> {
    let mut packs: BTreeMap<Writer, BTreeSet<PackId>> = damaged
        .iter()
        .map(|segment| (segment.writer, BTreeSet::new()))
        .collect();
    let note = |listed: ListedObject| {
        if let Some(pack) = names::parse_pack(&listed.name)
            && let Some(of_writer) = packs.get_mut(&pack.writer)
        {
            of_writer.insert(pack);
        }
    };
    vault.list_each(names::PACKS, note).await?;
    let mut rebuilt = BTreeSet::new();
    for (writer, mut unlisted) in packs {
        let listing = vault.backend.list(&format!("{}{writer}/", names::INDEX));
        for ListedObject { name, .. } in listing.try_collect::<Vec<_>>().await? {
            if names::parse_index_segment(&name).is_some_and(|segment| !damaged.contains(&segment)) {
                let listed = packs_in(vault, &name).await?;
                unlisted.retain(|pack| !listed.contains(pack));
            }
        }
        for segment in damaged.range(PackId::new(writer, 0)..=PackId::new(writer, u32::MAX)) {
            match write(vault, *segment, &mut unlisted).await {
                Ok(()) => _ = rebuilt.insert(*segment),
                // A pack has lost its footer, too.
                Err(error) if error.is_lost() => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(rebuilt)
}

async fn packs_in(vault: &Vault, name: &str) -> Result<BTreeSet<PackId>> {
    let read = vault.read_small(name, small::LENGTH_MAX, |bytes| small::open_segment(vault, name, bytes));
    Ok(uncached(read).await?.iter().map(|entry| entry.pack).collect())
}

/// Fills a segment as its writer did, with the first packs of `unlisted`.
async fn write(vault: &Vault, segment: PackId, unlisted: &mut BTreeSet<PackId>) -> Result<()> {
    let (name, mut builder) = (names::index_segment(segment), IndexSegmentBuilder::default());
    while let Some(pack) = unlisted.pop_first() {
        let (length, _, footer) = read_footer(vault.backend.as_ref(), &vault.keyring, vault.id, pack, None).await?;
        if builder.add(pack, length, footer)? {
            break;
        }
    }
    if builder.is_empty() {
        return vault.backend.delete(&name).await.doing(|| format!("delete {name}"));
    }
    let sealed = seal_object(
        &vault.keyring,
        ObjectKind::Segment,
        vault.id,
        segment.writer,
        segment.seq,
        &name,
        &builder.finish(),
    )?;
    vault
        .backend
        .overwrite(&name, &[sealed])
        .await
        .doing(|| format!("rebuild {name}"))?;
    packs_in(vault, &name).await.map(drop)
}
