//! Runs file system calls for a store on blocking threads.
//!
//! Calls to a share whose server is down may hang for days, and cannot be cancelled. So they run on a few dedicated threads.
//! In the common blocking pool, one dead share would soon stall every disk, every index and every other store.

use std::io::{Error, Result};
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Concurrent calls to a share: enough to keep a fast network busy. At most this many threads hang if its server goes down.
pub(super) const CALLS_MAX: usize = 8;

/// Network and FUSE file systems, by their magic numbers in `statfs(2)`.
const SHARES: [u32; 9] = [
    0x0000_6969, // NFS
    0x0000_517b, // SMB
    0xfe53_4d42, // SMB 2
    0xff53_4d42, // CIFS
    0x6573_5546, // FUSE: SSHFS, GlusterFS and others
    0x00c3_6400, // Ceph
    0x0102_1997, // 9P
    0x5346_414f, // AFS
    0x0bd0_0bd0, // Lustre
];

#[derive(Debug)]
pub(super) enum Threads {
    /// Tokio's blocking pool, because a local disk either answers or fails.
    Common,
    /// Dedicated threads, bounded by a semaphore.
    Own(Arc<Semaphore>),
}

impl Threads {
    pub(super) fn of(folder: BorrowedFd<'_>) -> Self {
        // Magic numbers have 32 bits, whatever the type of `f_type`.
        let kind = rustix::fs::fstatfs(folder).map(|found| found.f_type as u32);
        match kind.is_ok_and(|kind| SHARES.contains(&kind)) {
            true => Self::own(),
            false => Self::Common,
        }
    }

    pub(super) fn own() -> Self {
        Self::Own(Arc::new(Semaphore::new(CALLS_MAX)))
    }

    /// Runs a call. If the future is dropped, a call that has begun still ends, and keeps its permit until then.
    pub(super) async fn run<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        match self {
            Self::Common => tokio::task::spawn_blocking(call).await.map_err(Error::other),
            Self::Own(permits) => {
                let permit = permit(permits).await;
                let call = move || {
                    let answer = call();
                    drop(permit);
                    answer
                };
                begin(call).await
            }
        }
    }

    /// Starts a listing. It holds no permit while it waits for its consumer, which may have other calls to make.
    /// `look` is a short call to the same directory. On a dead share it hangs with the permit, so listings cannot leak more threads than other calls.
    pub(super) async fn begin_to_list<T: Send + 'static>(
        &self,
        look: impl FnOnce() + Send + 'static,
        list: impl FnOnce() -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        match self {
            Self::Common => {
                let listing = tokio::task::spawn_blocking(list);
                listing.map(|listed| listed.map_err(Error::other)).boxed()
            }
            Self::Own(permits) => {
                let permit = permit(permits).await;
                let list = move || {
                    look();
                    drop(permit);
                    list()
                };
                begin(list).boxed()
            }
        }
    }

    /// Wraps a value whose drop is a file system call, too.
    pub(super) fn keep<T: Send + 'static>(&self, what: T) -> BlockingDrop<T> {
        BlockingDrop {
            what: Some(what),
            is_of_share: matches!(self, Self::Own(_)),
        }
    }
}

async fn permit(permits: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = Arc::clone(permits).acquire_owned().await;
    permit.expect("the semaphore is never closed")
}

/// Starts a call immediately on a new thread.
fn begin<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = Result<T>> + Send {
    let (tell, told) = oneshot::channel();
    let call = move || {
        // The caller may have been cancelled.
        let _ = tell.send(call());
    };
    let begun = std::thread::Builder::new().name(String::from("share")).spawn(call);
    async move {
        begun?;
        told.await.map_err(Error::other)
    }
}

/// A value held between calls, such as a half-written file. On a share, a separate thread drops it, because that may hang.
pub(super) struct BlockingDrop<T: Send + 'static> {
    what: Option<T>,
    is_of_share: bool,
}

impl<T: Send + 'static> BlockingDrop<T> {
    pub(super) fn take(mut self) -> Option<T> {
        self.what.take()
    }
}

impl<T: Send + 'static> Drop for BlockingDrop<T> {
    fn drop(&mut self) {
        if let Some(what) = self.what.take().filter(|_| self.is_of_share) {
            // If spawning fails, the value is dropped here.
            let _ = std::thread::Builder::new().spawn(move || drop(what));
        }
    }
}
