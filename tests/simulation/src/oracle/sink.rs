//! The target of the oracle's restores.

use std::sync::Mutex;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tresor_worker::extent::Extent;
use tresor_worker::sink::{DiskSink, SinkError};

/// A new disk in memory.
pub(super) struct MemorySink(Mutex<Vec<u8>>);

impl MemorySink {
    pub(super) fn new(size: u64) -> Self {
        Self(Mutex::new(vec![0; size as usize]))
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }
}

#[async_trait]
impl DiskSink for MemorySink {
    fn size(&self) -> u64 {
        self.0.lock().unwrap().len() as u64
    }

    fn is_zeroed(&self) -> bool {
        true
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        let data = data.concat();
        self.0.lock().unwrap()[offset as usize..][..data.len()].copy_from_slice(&data);
        Ok(())
    }

    async fn zero(&self, _: Extent) -> Result<(), SinkError> {
        unreachable!("a restore skips the holes of a zeroed disk")
    }

    async fn read(&self, _: u64, _: BytesMut) -> Result<BytesMut, SinkError> {
        unreachable!("only a restore in place reads its target")
    }

    async fn sync(&self) -> Result<(), SinkError> {
        Ok(())
    }

    async fn finish(&self) -> Result<(), SinkError> {
        Ok(())
    }

    async fn abandon(&self) {}
}
