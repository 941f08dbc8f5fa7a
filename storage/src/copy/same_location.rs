//! Detects stores of a vault whose different URLs lead to the same location.
//!
//! ◆ Every point there would count as two copies, although one disaster would destroy both. Deleting one store would delete the other.

use std::sync::Arc;

use bytes::Bytes;
use tresor_vocabulary::ids::{hex, random_bytes};

use crate::backend::{Backend, BackendError};
use crate::error::{ErrorContext as _, Result};

/// Content of the probe object, which is written to one store and looked for in the others.
const PROBE: &[u8] = b"which stores have this?";

/// Whether a store shares its location with another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocationOverlap {
    /// No other store has this location.
    Own,
    /// The index of the first other store with this location.
    Shared(usize),
    /// The store at this index did not answer, and no other store has this location.
    Unclear(usize),
}

/// Writes a probe object to `store`, looks for it in the others, and deletes it. Only errors of `store` are returned.
pub async fn find_place(store: &dyn Backend, others: &[Arc<dyn Backend>]) -> Result<LocationOverlap> {
    if others.is_empty() {
        return Ok(LocationOverlap::Own);
    }
    let name = format!("probe/{}/place", hex(&random_bytes::<16>()));
    let put = store.create(&name, &[Bytes::from_static(PROBE)]).await;
    put.doing(|| format!("put {name}"))?;
    let mut place = LocationOverlap::Own;
    for (position, other) in others.iter().enumerate() {
        match other.length(&name).await {
            Ok(_) => {
                place = LocationOverlap::Shared(position);
                break;
            }
            Err(BackendError::NotFound(..)) => {}
            Err(_) if place == LocationOverlap::Own => place = LocationOverlap::Unclear(position),
            Err(_) => {}
        }
    }
    // A leftover probe object does no harm.
    let _ = store.delete(&name).await;
    Ok(place)
}

/// Like [`find_place`], but also works if `store` accepts no writes. The probe object is then written to the others.
pub async fn find_place_of_full(store: &Arc<dyn Backend>, others: &[Arc<dyn Backend>]) -> LocationOverlap {
    if let Ok(place) = find_place(store.as_ref(), others).await {
        return place;
    }
    let store = std::slice::from_ref(store);
    let mut place = LocationOverlap::Own;
    for (position, other) in others.iter().enumerate() {
        match find_place(other.as_ref(), store).await {
            Ok(LocationOverlap::Own) => {}
            Ok(LocationOverlap::Shared(_)) => return LocationOverlap::Shared(position),
            Ok(LocationOverlap::Unclear(_)) | Err(_) => place = LocationOverlap::Unclear(position),
        }
    }
    place
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Memory;
    use crate::backend::faulty::{CallKind, Fault, Faulty, Rule};

    fn refusing(store: &Memory, on: Option<CallKind>) -> Arc<dyn Backend> {
        let rule = Rule::always(Fault::Unavailable);
        let rule = match on {
            Some(on) => rule.on(on),
            None => rule,
        };
        Arc::new(Faulty::new(store.clone(), 0).rule(rule))
    }

    #[tokio::test]
    async fn a_place_is_known_also_by_a_store_that_is_full_and_nothing_stays_there() {
        let (one, two, three) = (Memory::new(), Memory::new(), Memory::new());
        let open = |store: &Memory| -> Arc<dyn Backend> { Arc::new(store.clone()) };
        let others = [open(&two), open(&three)];
        let full = refusing(&one, Some(CallKind::Put));
        for store in [open(&one), full] {
            assert_eq!(find_place_of_full(&store, &others).await, LocationOverlap::Own);
            let shared = [open(&two), open(&one)];
            assert_eq!(find_place_of_full(&store, &shared).await, LocationOverlap::Shared(1));
            let silent = [refusing(&two, None), open(&three)];
            assert_eq!(find_place_of_full(&store, &silent).await, LocationOverlap::Unclear(0));
        }
        for store in [one, two, three] {
            assert!(store.objects().is_empty());
        }
    }
}
