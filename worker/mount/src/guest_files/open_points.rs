//! The points that this worker's jobs have opened for clients with a ticket.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::files_ticket::{Ticket, TicketError};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, PointId};
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::port::detached::TicketSecret;

use super::{FilesError, Image, OpenPoint, Passphrases};

/// Most images that run on this host at once. Each takes 0.5 or 2 GB of memory, which a hypervisor host may not have to spare.
const IMAGES_MAX: usize = 4;
/// How often a caller polls for a free image permit.
const WAIT: Duration = Duration::from_millis(200);
/// A point is closed after this idle time.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// The idle time if `LATER_MAX` other points were used since. A search opens all points of an item, and a worker runs few such jobs at once.
const IDLE_MIN: Duration = Duration::from_secs(15);
const LATER_MAX: usize = 4;
/// How often a waiting caller resets the idle time.
const TOUCH: Duration = Duration::from_secs(60);

/// An access to a point, for the audit trail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileAccess {
    /// Names and sizes.
    Names(String),
    /// The contents of this file or directory tree.
    Contents(String),
}

/// Records accesses in the audit trail.
#[async_trait]
pub trait AccessAudit: Send + Sync + 'static {
    /// The client gets no data if this fails.
    async fn note(&self, point: PointId, by: &str, seen: FileAccess) -> Result<(), (Kind, String)>;
}

/// The registry of open points. Clones share it.
#[derive(Clone)]
pub struct PointRegistry {
    seats: Arc<Mutex<BTreeMap<JobId, Arc<BrowseSession>>>>,
    room: Arc<Semaphore>,
}

impl Default for PointRegistry {
    fn default() -> Self {
        Self {
            seats: Arc::default(),
            room: Arc::new(Semaphore::new(IMAGES_MAX)),
        }
    }
}

/// A point with a running image. Clones share the image, which stops when the last one is dropped.
#[derive(Clone)]
pub(super) struct RunningImage {
    pub(super) point: OpenPoint,
    /// One of this host's `IMAGES_MAX` permits.
    room: Arc<OwnedSemaphorePermit>,
}

impl RunningImage {
    /// Whether no caller uses the image, which is only cached for the next one.
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.room) == 1
    }
}

/// A point that a job has opened.
pub struct BrowseSession {
    job: JobId,
    secret: TicketSecret,
    notes: Arc<dyn AccessAudit>,
    pub reader: Arc<VaultReader>,
    pub point: Manifest,
    pub image: Image,
    /// Cancelled when the job ends and may release its point.
    over: CancellationToken,
    /// Callers with other passphrases get another image.
    open: tokio::sync::Mutex<Vec<(Passphrases, RunningImage)>>,
    used: Mutex<Instant>,
}

/// A job's entry in the registry. Dropping it ends all access to the point's files.
pub struct PointRegistration {
    desk: PointRegistry,
    reading: Arc<BrowseSession>,
}

impl Drop for PointRegistration {
    fn drop(&mut self) {
        self.reading.over.cancel();
        let mut seats = lock(&self.desk.seats);
        let job = self.reading.job;
        // The next attempt may have registered already.
        if seats.get(&job).is_some_and(|there| Arc::ptr_eq(there, &self.reading)) {
            seats.remove(&job);
        }
    }
}

/// Whether an idle point should be closed. `later` is the number of other points used since.
fn is_over(idle: Duration, later: usize, is_read: bool) -> bool {
    idle >= IDLE_MAX || idle >= IDLE_MIN && later >= LATER_MAX && !is_read
}

impl PointRegistration {
    /// Whether the job may close its point.
    pub fn is_over(&self) -> bool {
        let idle = self.reading.idle();
        let later = lock(&self.desk.seats)
            .values()
            .filter(|other| other.idle() < idle)
            .count();
        is_over(idle, later, self.reading.is_read())
    }

    pub(super) fn reading(&self) -> &BrowseSession {
        &self.reading
    }
}

impl PointRegistry {
    /// Registers a point, so that callers can read its files.
    pub fn sit(&self, reading: Arc<BrowseSession>) -> PointRegistration {
        lock(&self.seats).insert(reading.job, Arc::clone(&reading));
        PointRegistration {
            desk: self.clone(),
            reading,
        }
    }

    pub(super) fn find(&self, job: JobId) -> Option<Arc<BrowseSession>> {
        lock(&self.seats).get(&job).cloned()
    }

    /// Waits for an image permit, and stops an idle image if necessary.
    async fn room(&self) -> Arc<OwnedSemaphorePermit> {
        loop {
            if let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() {
                return Arc::new(permit);
            }
            let mut readings: Vec<Arc<BrowseSession>> = lock(&self.seats).values().cloned().collect();
            readings.sort_by_key(|reading| Reverse(reading.idle()));
            if !readings.iter().any(|reading| reading.end_idle()) {
                tokio::time::sleep(WAIT).await;
            }
        }
    }
}

impl BrowseSession {
    pub fn new(
        (job, secret): (JobId, TicketSecret),
        notes: Arc<dyn AccessAudit>,
        reader: Arc<VaultReader>,
        point: Manifest,
        image: Image,
    ) -> Self {
        Self {
            job,
            secret,
            notes,
            reader,
            point,
            image,
            over: CancellationToken::new(),
            open: tokio::sync::Mutex::default(),
            used: Mutex::new(Instant::now()),
        }
    }

    /// Resets the idle time.
    pub(super) fn touch(&self) {
        *lock(&self.used) = Instant::now();
    }

    /// Waits for `work` unless the point is closed. Waiting counts as use, so the point does not time out.
    pub(super) async fn while_open<T>(
        &self,
        work: impl Future<Output = Result<T, FilesError>>,
    ) -> Result<T, FilesError> {
        let mut work = std::pin::pin!(work);
        loop {
            self.touch();
            tokio::select! {
                done = &mut work => return done,
                () = self.over.cancelled() => return Err(FilesError::NotOpen),
                () = tokio::time::sleep(TOUCH) => {}
            }
        }
    }

    pub fn idle(&self) -> Duration {
        lock(&self.used).elapsed()
    }

    /// Verifies a ticket.
    pub(super) fn check(&self, ticket: &[u8], now_ms: u64) -> Result<Ticket, TicketError> {
        Ticket::open(&self.secret.0, ticket, now_ms)
    }

    /// Records an access in the audit trail.
    pub(super) async fn note(&self, by: &str, seen: FileAccess) -> Result<(), (Kind, String)> {
        self.notes.note(self.point.point, by, seen).await
    }

    /// Opens the point with these passphrases. The first caller waits for the image to boot.
    pub(super) async fn open(
        &self,
        desk: &PointRegistry,
        passphrases: Passphrases,
    ) -> Result<RunningImage, FilesError> {
        let mut open = self.open.lock().await;
        let there = open.iter().position(|(with, _)| *with == passphrases);
        if let Some((at, opened)) = there.map(|at| (at, open[at].1.clone())) {
            if !opened.point.has_ended().await {
                return Ok(opened);
            }
            // One of the point's file systems may have crashed the image. A new image may read the others.
            open.remove(at);
        }
        open.retain(|(_, opened)| !opened.is_idle());
        let room = desk.room().await;
        let opening = OpenPoint::open(&self.reader, &self.point, &self.image, &passphrases);
        let point = Box::pin(opening).await?;
        let opened = RunningImage { point, room };
        open.push((passphrases, opened.clone()));
        Ok(opened)
    }

    /// Whether a caller is opening the point or still reading from it, however slowly.
    fn is_read(&self) -> bool {
        let open = self.open.try_lock();
        !open.is_ok_and(|open| open.iter().all(|(_, opened)| opened.is_idle()))
    }

    /// Stops one idle image. Returns false if there is none.
    fn end_idle(&self) -> bool {
        // A caller that holds the lock is opening an image, and has already stopped the idle ones.
        let Ok(mut open) = self.open.try_lock() else {
            return false;
        };
        let idle = open.iter().position(|(_, opened)| opened.is_idle());
        idle.map(|at| open.remove(at)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_through_many_points_leaves_few_of_them_open() {
        assert!(is_over(IDLE_MAX, 0, true));
        assert!(!is_over(IDLE_MIN, LATER_MAX - 1, false));
        assert!(is_over(IDLE_MIN, LATER_MAX, false));
        assert!(
            !is_over(IDLE_MIN, LATER_MAX, true),
            "somebody saves a file to a slow disk"
        );
        assert!(!is_over(Duration::ZERO, 100, false));
    }
}
