//! The calls of a gateway, which writes for another process and sees only a part of that process's attempt.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use super::errors::of_all;
use super::placed::PackSet;
use super::{Copies, Member, PackRun};
use crate::backend::BackendError;
use crate::error::Result;
use crate::ids::PackId;

/// A gateway cannot see whether the writer waits for a put. It assumes so after this time, which then counts against a late store.
const UNNOTICED: Duration = Duration::from_secs(5);

impl Copies {
    /// Runs a put on all stores to which the attempt still writes. Fails unless the write quorum succeeds.
    pub(crate) async fn put_in_each<R>(&self, name: &str, put: impl Fn(Member) -> R) -> Result<Vec<u16>, BackendError>
    where
        R: Future<Output = Result<()>> + Send,
    {
        let mut putting = pin!(self.each_or_why(put));
        let (done, why) = match tokio::time::timeout(UNNOTICED, &mut putting).await {
            Ok(ended) => ended,
            Err(_) => {
                let _waits = self.wait();
                putting.await
            }
        };
        match self.are_enough(done.len()) {
            true => Ok(done.into_iter().map(|(store, ())| store).collect()),
            false => Err(of_all("put", name, why)),
        }
    }

    /// Records a pack that these stores have acknowledged.
    pub(crate) fn note_stored(&self, pack: PackId, stores: &[u16]) {
        stores.iter().for_each(|store| self.known.add(*store, [pack]));
    }

    /// The written stores that have all of these packs.
    pub(crate) async fn holding(&self, packs: &BTreeSet<PackId>) -> BTreeSet<u16> {
        let answers = self.each(|member| self.having(member, packs)).await.into_iter();
        let whole = answers.filter(|(_, there)| there.len() == packs.len());
        whole.map(|(store, _)| store).collect()
    }
}

impl PackRun {
    /// The runs that cover these packs.
    pub(crate) fn covering(packs: impl IntoIterator<Item = PackId>) -> Vec<Self> {
        let mut set = PackSet::default();
        packs.into_iter().for_each(|pack| set.add_one(pack));
        set.runs().collect()
    }
}
