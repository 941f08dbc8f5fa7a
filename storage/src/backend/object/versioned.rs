//! The versions and locks of a real bucket.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, Method};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

use super::ObjectBackend;
use crate::backend::version_dialect::{Call, Dialect};
use crate::backend::{
    Backend, BackendError, Bounded, FlightBounds, Lock, PageToken, RefusalCause, Retrying, Version, Versions,
};
use crate::locks::is_locked_at_put;
use crate::vault::names;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);

impl ObjectBackend {
    fn dialect(&self) -> Dialect {
        self.client.stores().versions.dialect
    }

    pub(super) fn is_azure(&self) -> bool {
        self.dialect() == Dialect::Azure
    }

    pub(super) fn is_locked_azure(&self) -> bool {
        self.lock.is_some() && self.is_azure()
    }

    /// Whether an interrupted [`Self::delete_locked_blob`] has left this blob. It counts as absent, because no object of a vault is empty.
    pub(super) fn is_delete_marker(&self, name: &str, length: u64) -> bool {
        length == 0 && self.is_azure() && is_locked_at_put(name)
    }

    /// Azure refuses to delete a blob while its current version is locked. So this first puts an empty version without a lock.
    ///
    /// ◆ Listings of versions show an empty one as a delete marker. So a kill between the steps counts as a deletion, and not as tampering.
    pub(super) async fn delete_locked_blob(&self, name: &str) -> Result<(), BackendError> {
        let refusal = match self.delete_blob(name).await {
            Err(refusal) if refusal.reason() == Some(RefusalCause::Immutable) => refusal,
            deleted => return deleted,
        };
        match self.head(name, &self.path("delete", name)?).await {
            // The container's default policy has locked an earlier marker. Another one would prolong that lock.
            Ok(0) => return Err(refusal),
            Ok(_) => self.put_version(name, Bytes::new(), None).await?,
            Err(BackendError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
        self.delete_blob(name).await
    }

    /// object_store would send a batch, whose answer loses the error's code.
    async fn delete_blob(&self, name: &str) -> Result<(), BackendError> {
        self.send_delete(
            name,
            Call {
                method: Method::DELETE,
                ..Call::default()
            },
        )
        .await
    }

    async fn send_delete(&self, name: &str, call: Call) -> Result<(), BackendError> {
        match self.call("delete", Some(name), call).await {
            Ok(_) | Err(BackendError::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Google turns governance into compliance only with a bypass. ◆ That header also allows a shorter lock, so the later date counts.
    async fn harden_google_lock(
        &self,
        version: &Version,
        lock: Lock,
        refusal: BackendError,
    ) -> Result<(), BackendError> {
        let present = self.lock_of(version).await?.filter(|present| present.is_governance);
        let mut call = Dialect::Google.set_lock(version, present.ok_or(refusal)?.with(lock));
        call.headers
            .push(("x-goog-bypass-governance-retention", String::from("true")));
        self.call("lock", Some(&version.name), call).await.map(drop)
    }

    fn retrying(self) -> impl Backend {
        let policy = self.patience.policy;
        Retrying::new(Bounded::new(self, FlightBounds::default()), policy)
    }

    /// Without `name`, the call is for the bucket.
    async fn call(
        &self,
        operation: &'static str,
        name: Option<&str>,
        call: Call,
    ) -> Result<(HeaderMap, String), BackendError> {
        let key = name.map(|name| format!("{}{name}", self.prefix)).unwrap_or_default();
        let (name, mut tries) = (name.unwrap_or("versions"), self.patience.tries());
        loop {
            let client = self.client.stores().versions;
            self.counters.count_call(&call.method);
            let error = match tokio::time::timeout(CALL_TIMEOUT, client.send(&key, &call)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => self.refine(operation, name, 0, &error),
                Err(elapsed) => BackendError::unavailable(operation, name, elapsed),
            };
            tries.again(error).await?;
        }
    }
}

#[async_trait]
impl Versions for ObjectBackend {
    /// Every job reads the vault's header first, so this seldom needs a request.
    async fn now(&self) -> Result<StoreTime, BackendError> {
        if self.counters.store_time().is_none() {
            self.page(names::HEADER, &PageToken::default()).await?;
        }
        self.counters
            .store_time()
            .ok_or_else(|| BackendError::refused("tell", "its time", "its answers have no Date header"))
    }

    async fn page(&self, prefix: &str, token: &PageToken) -> Result<(Vec<Version>, Option<PageToken>), BackendError> {
        let (_, page) = self
            .call(
                "list",
                None,
                self.dialect().list(&format!("{}{prefix}", self.prefix), token),
            )
            .await?;
        let page = self.dialect().parse_page(&page, &self.prefix);
        page.ok_or_else(|| BackendError::refused("list", "versions", "its answer is no listing of versions"))
    }

    async fn read_version(&self, version: &Version, range: Range<u64>) -> Result<Bytes, BackendError> {
        if range.end > version.length {
            return Err(BackendError::Range(version.name.clone(), range.end));
        }
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let view = Self {
            version: Some(version.id.clone()).filter(|id| !id.is_empty()),
            ..self.clone()
        };
        view.retrying().read_range(&version.name, range).await
    }

    async fn put_version(&self, name: &str, bytes: Bytes, lock: Option<LockPolicy>) -> Result<(), BackendError> {
        Self { lock, ..self.clone() }.retrying().overwrite(name, &[bytes]).await
    }

    async fn delete_version(&self, version: &Version) -> Result<(), BackendError> {
        // Azure never deletes a current version by its id. A deletion by name makes it a previous one, unless it is locked.
        if self.dialect() == Dialect::Azure && version.is_current && !version.id.is_empty() {
            self.delete_blob(&version.name).await?;
        }
        self.send_delete(&version.name, self.dialect().on_version(Method::DELETE, version))
            .await
    }

    async fn delete_by_name(&self, name: &str, policy: LockPolicy) -> Result<bool, BackendError> {
        let locked = Self {
            lock: Some(policy),
            ..self.clone()
        };
        locked.retrying().delete(name).await.map(|()| true)
    }

    async fn lock_of(&self, version: &Version) -> Result<Option<Lock>, BackendError> {
        let (headers, _) = self
            .call(
                "read the lock of",
                Some(&version.name),
                self.dialect().on_version(Method::HEAD, version),
            )
            .await?;
        Ok(self.dialect().parse_lock(&headers))
    }

    async fn set_lock(&self, version: &Version, mut lock: Lock) -> Result<(), BackendError> {
        // ◆ Azure shortens an unlocked policy without any error.
        if self.dialect() == Dialect::Azure {
            lock = self.lock_of(version).await?.map_or(lock, |present| present.with(lock));
        }
        match self
            .call("lock", Some(&version.name), self.dialect().set_lock(version, lock))
            .await
        {
            Err(refusal @ (BackendError::Denied(..) | BackendError::Refused(..)))
                if self.dialect() == Dialect::Google && !lock.is_governance =>
            {
                self.harden_google_lock(version, lock, refusal).await
            }
            answer => answer.map(drop),
        }
    }
}
