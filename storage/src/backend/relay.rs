//! Reads an unreachable store through another process, the relay.
//!
//! ◆ Only the store itself may report an object as missing. A relay that cannot reach the store returns [`BackendError::Unavailable`].

use std::ops::Range;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};

use super::{Backend, BackendError, ListedObject, check_name, check_prefix, range_length};
use crate::throttle::{Direction, ThrottleChain};

/// The part of an object to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayRead {
    /// The whole object, if it has at most this many bytes.
    Whole(usize),
    /// Exactly this range.
    Range(Range<u64>),
}

/// A streamed object or range.
pub struct RelayedBody {
    /// Total length in bytes.
    pub length: u64,
    /// The bytes, in order.
    pub pieces: BoxStream<'static, Result<Bytes, BackendError>>,
}

/// Reads from a store on behalf of this process. The errors are those of [`Backend`].
#[async_trait]
pub trait Relay: Send + Sync + 'static {
    /// Reads an object or a range. Fails with [`BackendError::TooLarge`] and [`BackendError::Range`] as `Backend`'s reads do.
    async fn read(&self, name: &str, wanted: RelayRead) -> Result<RelayedBody, BackendError>;

    /// The object's length.
    async fn length(&self, name: &str) -> Result<u64, BackendError>;

    /// Lists the objects below a prefix.
    fn list(&self, prefix: &str) -> BoxStream<'static, Result<ListedObject, BackendError>>;
}

/// A read-only store behind a relay.
pub(super) struct Relayed<R> {
    relay: R,
    pace: ThrottleChain,
}

impl<R: Relay> Relayed<R> {
    pub(super) fn new(relay: R, pace: ThrottleChain) -> Self {
        Self { relay, pace }
    }

    async fn gather(&self, name: &str, wanted: RelayRead, max: usize) -> Result<Bytes, BackendError> {
        check_name("read", name)?;
        let pace = self.pace.of_request();
        let broken = |why: String| BackendError::unavailable("read", name, why);
        let RelayedBody { length, mut pieces } = self.relay.read(name, wanted).await?;
        BackendError::check_length(name, length, max)?;
        let mut all = BytesMut::with_capacity(length as usize);
        while let Some(piece) = pieces.try_next().await? {
            if all.len() + piece.len() > length as usize {
                return Err(broken(format!("more than the {length} bytes announced")));
            }
            pace.moved();
            pace.take(Direction::Download, piece.len()).await;
            all.extend_from_slice(&piece);
        }
        match all.len() as u64 == length {
            true => Ok(all.freeze()),
            false => Err(broken(format!("{} bytes of {length}", all.len()))),
        }
    }
}

#[async_trait]
impl<R: Relay> Backend for Relayed<R> {
    async fn create(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        Err(BackendError::refused("put", name, ONLY_READ))
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.gather(name, RelayRead::Whole(max), max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let length = range_length(name, &range)?;
        let bytes = self.gather(name, RelayRead::Range(range), length).await?;
        match bytes.len() == length {
            true => Ok(bytes),
            false => Err(BackendError::unavailable(
                "read",
                name,
                "another range than was asked for",
            )),
        }
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        check_name("read", name)?;
        self.relay.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        match check_prefix(prefix) {
            Ok(()) => self.relay.list(prefix),
            Err(error) => futures::stream::iter([Err(error)]).boxed(),
        }
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        Err(BackendError::refused("delete", name, ONLY_READ))
    }
}

const ONLY_READ: &str = "this process does not reach the store, and only reads there through others";

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use super::super::{Memory, OpenStore, RetryPolicy, StoreConfig};
    use super::*;

    /// Relays an in-memory store in pieces of three bytes. It may lose the last piece.
    #[derive(Clone)]
    struct Slices {
        memory: Memory,
        loses: bool,
    }

    #[async_trait]
    impl Relay for Slices {
        async fn read(&self, name: &str, wanted: RelayRead) -> Result<RelayedBody, BackendError> {
            let bytes = match wanted {
                RelayRead::Whole(max) => self.memory.read(name, max).await?,
                RelayRead::Range(range) => self.memory.read_range(name, range).await?,
            };
            let mut pieces: Vec<_> = bytes.chunks(3).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
            if self.loses {
                pieces.pop();
            }
            Ok(RelayedBody {
                length: bytes.len() as u64,
                pieces: futures::stream::iter(pieces).boxed(),
            })
        }

        async fn length(&self, name: &str) -> Result<u64, BackendError> {
            self.memory.length(name).await
        }

        fn list(&self, prefix: &str) -> BoxStream<'static, Result<ListedObject, BackendError>> {
            let (memory, prefix) = (self.memory.clone(), prefix.to_owned());
            let names = async move { memory.list(&prefix).collect::<Vec<_>>().await };
            futures::stream::once(names).flat_map(futures::stream::iter).boxed()
        }
    }

    fn opened(memory: &Memory, loses: bool) -> Arc<dyn Backend> {
        let memory = memory.clone();
        let config = StoreConfig {
            retry: RetryPolicy::NEVER,
            ..StoreConfig::default()
        };
        OpenStore::relayed("memory://far", Slices { memory, loses }, &config).backend
    }

    #[tokio::test]
    async fn a_store_behind_a_relay_is_read_as_any_other_and_not_written() {
        let memory = Memory::new();
        let large = vec![7; (1 << 20) + 5];
        memory.replace("packs/a", &b"0123456789"[..]);
        memory.replace("packs/b", large.clone());
        let store = opened(&memory, false);
        assert_eq!(store.read("packs/a", 10).await.unwrap(), &b"0123456789"[..]);
        assert_eq!(store.read("packs/b", 1 << 22).await.unwrap(), large);
        assert_eq!(store.read_range("packs/a", 2..7).await.unwrap(), &b"23456"[..]);
        assert_eq!(store.length("packs/a").await.unwrap(), 10);
        let names: Vec<ListedObject> = store.list("packs/").try_collect().await.unwrap();
        assert_eq!(names.len(), 2);

        let error = |answer: Result<Bytes, BackendError>| answer.unwrap_err();
        assert!(matches!(
            error(store.read("packs/c", 10).await),
            BackendError::NotFound(..)
        ));
        assert!(matches!(
            error(store.read("packs/a", 9).await),
            BackendError::TooLarge(_, 10, 9)
        ));
        assert!(matches!(
            error(store.read_range("packs/a", 5..11).await),
            BackendError::Range(..)
        ));
        assert!(store.create("packs/c", &[Bytes::new()]).await.is_err());
        assert!(store.delete("packs/a").await.is_err());
    }

    #[tokio::test]
    async fn an_object_that_arrives_in_part_is_none() {
        let memory = Memory::new();
        memory.replace("packs/a", &b"0123456789"[..]);
        let answer = opened(&memory, true).read("packs/a", 10).await;
        assert!(matches!(answer, Err(BackendError::Unavailable(..))));
    }
}
