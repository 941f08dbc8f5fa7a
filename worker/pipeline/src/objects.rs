//! Presents a vault's stores, one or several, as a single backend.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tresor_storage::backend::{Backend, BackendError, Copies, ListedObject, Member, OpenStore};
use tresor_storage::vault::Vault;
use tresor_vocabulary::causes::chain;

#[derive(Clone)]
pub struct Objects {
    pub backend: Arc<dyn Backend>,
    pub copies: Option<Arc<Copies>>,
}

impl Objects {
    /// Opens the stores for a read-only process that outlives its worker. `stores` has their numbers and URLs, in read order.
    /// If none opens, returns the first store's error.
    pub fn to_read(
        stores: &[(u16, String)],
        main: u16,
        open: impl Fn(&str) -> Result<OpenStore, BackendError>,
    ) -> Result<Self, BackendError> {
        let (mut members, mut failed) = (Vec::with_capacity(stores.len()), Vec::new());
        for (number, url) in stores {
            let backend: Arc<dyn Backend> = match open(url) {
                Ok(store) => store.backend,
                Err(error) => {
                    let shut = Arc::new(UnavailableStore(chain(&error)));
                    failed.push(error);
                    shut
                }
            };
            members.push(Member {
                number: *number,
                backend,
                writes: false,
            });
        }
        if failed.len() == members.len()
            && let Some(error) = failed.into_iter().next()
        {
            return Err(error);
        }
        if let [only] = members.as_slice() {
            let backend = Arc::clone(&only.backend);
            return Ok(Self { backend, copies: None });
        }
        let copies = Arc::new(Copies::new(members, main, main, Arc::default()));
        Ok(Self {
            backend: Arc::clone(&copies) as _,
            copies: Some(copies),
        })
    }

    /// The vault in these stores. `open` builds it from one backend.
    pub fn vault(self, open: impl FnOnce(Arc<dyn Backend>) -> Vault) -> Vault {
        let vault = open(self.backend);
        match self.copies {
            Some(copies) => vault.in_copies(copies),
            None => vault,
        }
    }
}

/// A stand-in for a store that could not be opened. Every call fails with the reason.
pub struct UnavailableStore(pub String);

impl UnavailableStore {
    fn error(&self, operation: &'static str, name: &str) -> BackendError {
        BackendError::Unavailable(operation, name.to_owned(), self.0.clone().into())
    }
}

#[async_trait]
impl Backend for UnavailableStore {
    async fn create(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        Err(self.error("put", name))
    }

    async fn read(&self, name: &str, _: usize) -> Result<Bytes, BackendError> {
        Err(self.error("read", name))
    }

    async fn read_range(&self, name: &str, _: Range<u64>) -> Result<Bytes, BackendError> {
        Err(self.error("read", name))
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Err(self.error("look at", name))
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        stream::iter([Err(self.error("list", prefix))]).boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        Err(self.error("delete", name))
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::backend::StoreConfig;

    use super::*;

    #[test]
    fn who_only_reads_goes_on_with_the_stores_that_can_be_opened() {
        let open = |url: &str| tresor_storage::backend::open(url, &StoreConfig::default());
        let read = |urls: &[&str]| {
            let stores: Vec<(u16, String)> = (0..).zip(urls.iter().map(|url| (*url).to_owned())).collect();
            Objects::to_read(&stores, 0, open)
        };
        assert!(read(&["nowhere://a"]).is_err());
        assert!(read(&["memory://reads-a"]).is_ok_and(|objects| objects.copies.is_none()));
        let both = read(&["nowhere://a", "memory://reads-a"]);
        assert!(both.is_ok_and(|objects| objects.copies.is_some()));
    }

    #[tokio::test]
    async fn a_store_that_is_not_reached_takes_nothing_for_missing() {
        let shut = UnavailableStore(String::from("no way there"));
        let error = shut.length("vault.pb").await.err();
        assert!(matches!(error, Some(BackendError::Unavailable(..))));
        assert!(matches!(
            shut.list("packs/").next().await,
            Some(Err(BackendError::Unavailable(..)))
        ));
    }
}
