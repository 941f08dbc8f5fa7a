//! Lists the packs of a large vault by their 256 prefixes, many at once.
//!
//! One listing waits for each page before it asks for the next. So latency bounds it, and one worker can run many.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::names;
use crate::backend::{Backend, BackendError, ListedObject};
use crate::bounds::REQUESTS_IN_FLIGHT;

/// Up to this many packs, one listing needs far fewer requests than 256 listings.
const ONE_LISTING_MAX: usize = 16_000;

/// Calls `each` once for each object in a directory, in no order, until it returns false.
/// Among very many packs, it may omit foreign objects that are under none of the prefixes.
pub(crate) async fn visit(
    store: &dyn Backend,
    folder: &str,
    each: &mut (dyn FnMut(ListedObject) -> bool + Send),
) -> Result<(), BackendError> {
    let mut visited = BTreeSet::new();
    let mut listing = store.list(folder);
    while visited.len() < ONE_LISTING_MAX {
        let Some(listed) = listing.try_next().await? else {
            return Ok(());
        };
        if folder == names::PACKS {
            visited.insert(listed.name.clone());
        }
        if !each(listed) {
            return Ok(());
        }
    }
    let prefixes = stream::iter(0..=u8::MAX).map(|prefix| store.list(&format!("{folder}{prefix:02x}/")));
    listing = prefixes.flatten_unordered(REQUESTS_IN_FLIGHT).boxed();
    while let Some(listed) = listing.try_next().await? {
        if !visited.contains(&listed.name) && !each(listed) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::backend::Memory;
    use crate::backend::faulty::Faulty;
    use crate::ids::{ClusterId, PackId, PartId, Writer};

    #[tokio::test]
    async fn only_many_packs_are_listed_by_prefix_and_each_comes_once() {
        for (packs, listings) in [(1000, 1), (17_000, 257)] {
            let (memory, writer) = (Memory::new(), Writer::new(ClusterId(1), SessionId(2), PartId(3)));
            for seq in 0..packs {
                memory.replace(&names::pack(PackId::new(writer, seq)), "pack");
            }
            let (store, mut found) = (Faulty::new(memory.clone(), 1), Vec::new());
            let mut note = |listed: ListedObject| {
                found.push(listed.name);
                true
            };
            visit(&store, names::PACKS, &mut note).await.unwrap();
            found.sort();
            assert!(found.iter().eq(memory.objects().keys()));
            assert_eq!(store.calls(), listings);
        }
    }
}
