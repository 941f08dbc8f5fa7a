//! A queue with helpers in this process, for tests and simulations. It needs a paused clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

use super::{BatchQueue, BatchState, Divider, QueueChange, QueueStatus, Task, TaskResult};

/// A late helper runs its batch after the job has taken it back.
const LATE: Duration = Duration::from_secs(45);
/// With faults, each kind strikes one of so many batches or exchanges.
const FAULT_ODDS: u8 = 10;

/// Runs a batch on a helper. `None`: it fails.
pub type HelperFn = Box<dyn Fn(Task) -> BoxFuture<'static, Option<TaskResult>> + Send + Sync>;

pub struct LocalFleet {
    helpers: usize,
    permits: Semaphore,
    run: HelperFn,
    log: Mutex<FleetLog>,
}

#[derive(Default)]
struct FleetLog {
    batches: BTreeMap<u64, BatchState>,
    checkpoint: Bytes,
    completed: usize,
    /// Chooses the faults. `None`: there are none.
    dice: Option<blake3::OutputReader>,
}

impl LocalFleet {
    /// With a seed, helpers are killed or late, and requests and responses get lost.
    pub fn new(helpers: usize, fault_seed: Option<u64>, run: HelperFn) -> Arc<Self> {
        let dice = fault_seed.map(|seed| blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof());
        Arc::new(Self {
            helpers,
            permits: Semaphore::new(helpers),
            run,
            log: Mutex::new(FleetLog {
                dice,
                ..FleetLog::default()
            }),
        })
    }

    /// Divides even the smallest work.
    pub fn divider(self: &Arc<Self>) -> Divider {
        Divider {
            queue: Arc::new(Arc::clone(self)),
            packs_min: 0,
        }
    }

    /// How many results the helpers have delivered.
    pub fn completed(&self) -> usize {
        self.log().completed
    }

    fn log(&self) -> MutexGuard<'_, FleetLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_fault(&self) -> bool {
        self.log().dice.as_mut().is_some_and(|dice| {
            let mut byte = [0];
            dice.fill(&mut byte);
            byte[0] % FAULT_ODDS == 0
        })
    }

    async fn help(self: Arc<Self>, id: u64, task: Task) {
        let _permit = self.permits.acquire().await;
        match self.log().batches.get_mut(&id) {
            Some(state) => *state = BatchState::Running,
            None => return,
        }
        if self.has_fault() {
            // Real time: none passes, because the users of this fleet pause the clock.
            tokio::time::sleep(LATE).await;
        }
        // A helper may be killed before its work, or before its report.
        let result = if self.has_fault() { None } else { (self.run)(task).await };
        let result = result.filter(|_| !self.has_fault());
        let mut log = self.log();
        if let (Some(_), Some(result)) = (log.batches.remove(&id), result) {
            log.batches.insert(id, BatchState::Done(result.to_bytes()));
            log.completed += 1;
        }
    }
}

#[async_trait]
impl BatchQueue for Arc<LocalFleet> {
    async fn exchange(&self, change: QueueChange) -> Option<QueueStatus> {
        if self.has_fault() {
            return None;
        }
        let mut log = self.log();
        log.batches.retain(|id, _| !change.remove.contains(id));
        log.checkpoint = change.checkpoint.unwrap_or_else(|| log.checkpoint.clone());
        for (id, task) in change.add {
            if !log.batches.contains_key(&id) {
                // A free helper takes its lease at once. Else a job whose work takes no time would run every batch itself.
                let open = log
                    .batches
                    .values()
                    .filter(|state| !matches!(state, BatchState::Done(_)));
                let state = if open.count() < self.helpers {
                    BatchState::Running
                } else {
                    BatchState::Queued
                };
                log.batches.insert(id, state);
                tokio::spawn(Self::clone(self).help(id, Task::from_bytes(task)?));
            }
        }
        let status = QueueStatus {
            helpers: self.helpers,
            batches: log.batches.clone(),
            checkpoint: log.checkpoint.clone(),
        };
        drop(log);
        (!self.has_fault()).then_some(status)
    }
}
