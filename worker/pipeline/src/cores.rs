//! A job's thread pool for CPU work. Cutting and compressing never exceed the job's cores, and do not queue behind blocked threads.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::error::WorkerError;

/// A FIFO pool for work that never blocks.
#[derive(Debug)]
pub struct Cores {
    /// The simulation has none.
    threads: Option<rayon_core::ThreadPool>,
    count: usize,
    /// Total nanoseconds of all finished calls.
    worked: Arc<AtomicU64>,
}

impl Cores {
    /// Starts `count` threads, at least one.
    pub fn new(count: usize) -> Result<Self, WorkerError> {
        let count = count.max(1);
        let builder = rayon_core::ThreadPoolBuilder::new()
            .num_threads(count)
            .thread_name(|number| format!("tresor-core-{number}"));
        let threads = (!tresor_runtime::is_simulated()).then(|| builder.build()).transpose();
        let threads = threads.map_err(|error| WorkerError::Threads(error.to_string()))?;
        let worked = Arc::default();
        Ok(Self { threads, count, worked })
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// The total run time of all finished calls.
    pub(crate) fn worked(&self) -> Duration {
        Duration::from_nanos(self.worked.load(Ordering::Relaxed))
    }

    /// Runs `call` as soon as a core is free, even if the future is never polled or is dropped. A panic in `call` propagates to the future.
    pub fn run<T, F>(&self, call: F) -> impl Future<Output = T> + Send + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (done_in, done) = oneshot::channel();
        let worked = Arc::clone(&self.worked);
        let work = move || {
            let began = Instant::now();
            let answer = catch_unwind(AssertUnwindSafe(call));
            let took = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
            worked.fetch_add(took, Ordering::Relaxed);
            // The future may have been dropped.
            let _ = done_in.send(answer);
        };
        match &self.threads {
            Some(threads) => threads.spawn_fifo(work),
            None => work(),
        }
        async move {
            match done.await {
                Ok(Ok(value)) => value,
                Ok(Err(panic)) => resume_unwind(panic),
                Err(_) => unreachable!("every call is begun and answers"),
            }
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::Cores;

    #[tokio::test]
    async fn what_is_begun_runs_without_being_polled_and_at_most_on_that_many_threads() {
        let cores = Cores::new(2).unwrap();
        let (sender, mut receiver) = tokio::sync::mpsc::channel(64);
        let waiting: Vec<_> = (0..32)
            .map(|_| {
                let sender = sender.clone();
                cores.run(move || {
                    let _ = sender.blocking_send(std::thread::current().name().map(str::to_owned));
                })
            })
            .collect();
        let mut names = std::collections::BTreeSet::new();
        for _ in 0..32 {
            names.insert(receiver.recv().await.unwrap().unwrap());
        }
        assert!(names.iter().all(|name| name.starts_with("tresor-core-")), "{names:?}");
        assert!(names.len() <= 2, "{names:?}");
        for one in waiting {
            one.await;
        }
    }

    #[tokio::test]
    async fn a_panic_reaches_who_waits_and_the_thread_lives_on() {
        let cores = Cores::new(1).unwrap();
        let panicking = tokio::spawn(cores.run(|| panic!("seen")));
        assert!(panicking.await.unwrap_err().is_panic());
        assert_eq!(cores.run(|| 7).await, 7);
    }
}
