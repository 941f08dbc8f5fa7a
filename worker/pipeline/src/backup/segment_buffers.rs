//! The memory for the segments that a backup reads.

use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use tresor_storage::bounds::SEGMENT;

/// Reusable segment buffers. Fresh ones would fault on every page.
#[derive(Debug, Default)]
pub(super) struct BufferPool {
    free: Mutex<Vec<BytesMut>>,
}

impl BufferPool {
    pub(super) fn take(self: &Arc<Self>, length: usize) -> Pooled {
        let buffer = self.free.lock().expect("no panic while held").pop();
        let mut buffer = buffer.unwrap_or_else(|| tresor_worker_disk::source::buffer(SEGMENT as usize));
        buffer.resize(SEGMENT as usize, 0);
        Pooled {
            buffer,
            length,
            pool: Arc::clone(self),
        }
    }
}

/// A buffer that returns to the pool when its last slice is dropped.
pub(super) struct Pooled {
    pub(super) buffer: BytesMut,
    length: usize,
    pool: Arc<BufferPool>,
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        // A failed read has taken the buffer with it.
        if buffer.capacity() >= SEGMENT as usize {
            self.pool.free.lock().expect("no panic while held").push(buffer);
        }
    }
}
