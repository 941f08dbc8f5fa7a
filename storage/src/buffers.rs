//! Buffer pools. The kernel zeroes new memory, which costs as much as filling it. Memory that another thread frees piles up in the allocator.
//! So paths that move gigabytes per second reuse a few buffers of a fixed size.

use std::io::Read;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Buf as _, Bytes, BytesMut};

#[doc(hidden)]
pub use crate::released::buffers::*;

/// The size of a page on every important platform. If pages are larger, this is still far enough from the start of one.
const PAGE: usize = 4096;

/// A page-aligned byte buffer.
///
/// Allocators place large buffers 16 bytes after a page boundary. On AMD Zen, the kernel copies from the page cache to such an address
/// eight times slower (1.6 instead of 13 GB/s). A buffer that grows beyond its capacity keeps its bytes, but may lose its alignment.
#[derive(Debug, Default)]
pub struct Aligned {
    memory: Vec<u8>,
    start: usize,
}

impl Aligned {
    /// Appends bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.memory.extend_from_slice(bytes);
    }

    /// Truncates or pads with zeros to `length` bytes.
    pub fn resize(&mut self, length: usize) {
        self.memory.resize(self.start + length, 0);
    }

    /// Creates an unaligned buffer, for small data.
    pub fn small(capacity: usize) -> Self {
        Self {
            memory: Vec::with_capacity(capacity),
            start: 0,
        }
    }

    /// Appends the rest of a reader, without zeroing the memory first.
    pub fn read_to_end(&mut self, mut from: impl Read) -> std::io::Result<usize> {
        from.read_to_end(&mut self.memory)
    }
}

impl Deref for Aligned {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..]
    }
}

impl DerefMut for Aligned {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}

impl AsRef<[u8]> for Aligned {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<Aligned> for Bytes {
    fn from(buffer: Aligned) -> Self {
        match buffer.start {
            0 => buffer.memory.into(),
            _ => Self::from_owner(buffer),
        }
    }
}

/// A buffer type that a [`Pool`] can reuse.
pub trait ReusableBuffer: Deref<Target = [u8]> + Default + Send {
    /// Creates an empty buffer with room for `capacity` bytes.
    fn with_capacity(capacity: usize) -> Self;
    /// Clears the buffer. Returns `false` if it no longer has its original `capacity`, because it grew or was split.
    fn reset(&mut self, capacity: usize) -> bool;
}

impl ReusableBuffer for Vec<u8> {
    fn with_capacity(capacity: usize) -> Self {
        Self::with_capacity(capacity)
    }

    fn reset(&mut self, capacity: usize) -> bool {
        self.clear();
        self.capacity() == capacity
    }
}

/// For a buffer that is split among threads. It is page-aligned, like [`Aligned`].
impl ReusableBuffer for BytesMut {
    fn with_capacity(capacity: usize) -> Self {
        let mut buffer = Self::with_capacity(capacity + PAGE);
        let start = buffer.as_ptr().align_offset(PAGE).min(PAGE);
        buffer.resize(start, 0);
        buffer.advance(start);
        drop(buffer.split_off(capacity));
        buffer
    }

    fn reset(&mut self, capacity: usize) -> bool {
        self.clear();
        self.capacity() == capacity
    }
}

impl ReusableBuffer for Aligned {
    fn with_capacity(capacity: usize) -> Self {
        let mut memory: Vec<u8> = Vec::with_capacity(capacity + PAGE);
        let start = memory.as_ptr().align_offset(PAGE).min(PAGE);
        memory.resize(start, 0);
        Self { memory, start }
    }

    fn reset(&mut self, capacity: usize) -> bool {
        self.memory.truncate(self.start);
        self.memory.capacity() == capacity + PAGE
    }
}

/// A pool of buffers of one size. Taking one never blocks, so the caller must bound how many are in use.
#[derive(Debug)]
pub struct Pool<B> {
    capacity: usize,
    idle_max: usize,
    /// Idle buffers to keep when the last shared one is returned.
    resting_max: usize,
    state: Mutex<State<B>>,
}

#[derive(Debug)]
struct State<B> {
    idle: Vec<B>,
    /// Buffers that are shared now.
    shared: usize,
}

impl<B: ReusableBuffer> Pool<B> {
    /// Creates a pool that keeps up to `idle_max` idle buffers of `capacity` bytes.
    pub fn new(capacity: usize, idle_max: usize) -> Arc<Self> {
        Self::while_shared(capacity, idle_max, idle_max)
    }

    /// Like [`Self::new`], but frees all idle buffers except `resting_max` once no buffer is shared.
    pub fn while_shared(capacity: usize, idle_max: usize, resting_max: usize) -> Arc<Self> {
        let (idle, shared) = (Vec::new(), 0);
        Arc::new(Self {
            capacity,
            idle_max,
            resting_max,
            state: Mutex::new(State { idle, shared }),
        })
    }

    fn state(&self) -> MutexGuard<'_, State<B>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An empty buffer with the pool's capacity.
    pub fn take(&self) -> B {
        self.take_idle().unwrap_or_else(|| B::with_capacity(self.capacity))
    }

    /// The buffer that was returned last, if any is idle.
    pub(crate) fn take_idle(&self) -> Option<B> {
        self.state().idle.pop()
    }

    /// Returns a buffer, whatever it contains. A buffer that grew is freed, so the pool's memory stays the same.
    pub fn give(&self, mut buffer: B) {
        let as_made = buffer.reset(self.capacity);
        let mut state = self.state();
        if as_made && state.idle.len() < self.idle_max {
            state.idle.push(buffer);
        }
    }

    /// Converts a buffer to `Bytes`. It returns to the pool when the last reference is dropped.
    pub fn share(self: &Arc<Self>, buffer: B) -> Bytes
    where
        B: 'static,
    {
        self.state().shared += 1;
        Bytes::from_owner(Shared {
            buffer,
            pool: Arc::clone(self),
        })
    }
}

struct Shared<B: ReusableBuffer> {
    buffer: B,
    pool: Arc<Pool<B>>,
}

impl<B: ReusableBuffer> AsRef<[u8]> for Shared<B> {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl<B: ReusableBuffer> Drop for Shared<B> {
    fn drop(&mut self) {
        self.pool.give(std::mem::take(&mut self.buffer));
        let mut state = self.pool.state();
        state.shared -= 1;
        if state.shared == 0 && state.idle.len() > self.pool.resting_max {
            let unused = state.idle.split_off(self.pool.resting_max);
            // Freeing takes time, so release the lock first.
            drop(state);
            drop(unused);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Aligned, PAGE, Pool, ReusableBuffer};

    #[test]
    fn a_shared_buffer_comes_back_with_its_last_slice() {
        let pool = Pool::<Vec<u8>>::new(64, 2);
        let mut buffer = pool.take();
        buffer.extend_from_slice(b"pack");
        let place = buffer.as_ptr();
        let bytes = pool.share(buffer);
        let slice = bytes.slice(1..3);
        drop(bytes);
        let other = pool.take();
        assert_ne!(other.as_ptr(), place, "a slice of it is alive");
        drop(slice);
        let again = pool.take();
        assert_eq!((again.as_ptr(), again.len(), again.capacity()), (place, 0, 64));
    }

    #[test]
    fn grown_buffers_and_those_beyond_the_bound_are_freed() {
        let pool = Pool::<Vec<u8>>::new(64, 1);
        pool.give(Vec::with_capacity(65));
        pool.give(Vec::with_capacity(64));
        pool.give(Vec::with_capacity(64));
        assert_eq!(pool.state().idle.len(), 1);
        assert_eq!(pool.take().capacity(), 64);
    }

    #[test]
    fn a_pool_may_free_its_buffers_with_the_last_one_that_is_shared() {
        for resting in [0, 1] {
            let pool = Pool::<Vec<u8>>::while_shared(64, 3, resting);
            let [one, two, three] = [(); 3].map(|()| pool.share(pool.take()));
            drop((one, two));
            assert_eq!(pool.state().idle.len(), 2);
            drop(three);
            assert_eq!(pool.state().idle.len(), resting);
        }
    }

    #[test]
    fn aligned_buffers_start_with_a_page_each_time() {
        let pool = Pool::<Aligned>::new(100_000, 1);
        for round in 0..3 {
            let mut buffer = pool.take();
            assert!(buffer.is_empty());
            buffer.extend_from_slice(&[round; 100_000]);
            assert_eq!(buffer.as_ptr().align_offset(PAGE), 0);
            assert_eq!(buffer[99_999], round);
            pool.give(buffer);
            assert_eq!(pool.state().idle.len(), 1, "it did not grow");
        }
        let mut grown = pool.take();
        grown.resize(200_000);
        assert_eq!(grown.len(), 200_000);
        assert!(!grown.reset(100_000));
    }
}
