//! The points that jobs of this worker have opened, for whoever shows a ticket.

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

use super::{FilesError, Image, OpenPoint, Passphrases};
use crate::blocking::lock;
use crate::port::detached::TicketSecret;

/// Images that run on this host at once. Each takes half a gigabyte of memory, or two, which a host of machines may not have to spare.
const IMAGES_MAX: usize = 4;
/// How often a caller looks again whether there is room for one more.
const WAIT: Duration = Duration::from_millis(200);
/// A point is closed when nobody has asked for a file for so long.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// The same, if so many other points were used since. A search opens all points of an item, and a worker has room for few jobs of this kind.
const IDLE_MIN: Duration = Duration::from_secs(15);
const LATER_MAX: usize = 4;
/// How often whoever waits says so.
const TOUCH: Duration = Duration::from_secs(60);

/// What somebody reads of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Seen {
    /// Names and sizes.
    Names(String),
    /// The contents of this file, or of all in this folder.
    Contents(String),
}

/// Writes down who reads what.
#[async_trait]
pub trait Notes: Send + Sync + 'static {
    /// Nothing is handed over if this fails. The error is its kind, and a text.
    async fn note(&self, point: PointId, by: &str, seen: Seen) -> Result<(), (Kind, String)>;
}

/// All of them. Clones share it.
#[derive(Clone)]
pub struct Desk {
    seats: Arc<Mutex<BTreeMap<JobId, Arc<Reading>>>>,
    room: Arc<Semaphore>,
}

impl Default for Desk {
    fn default() -> Self {
        Self {
            seats: Arc::default(),
            room: Arc::new(Semaphore::new(IMAGES_MAX)),
        }
    }
}

/// A point whose files can be read. Clones share the image, which ends with the last of them.
#[derive(Clone)]
pub(super) struct Opened {
    pub(super) point: OpenPoint,
    /// Its share of the room on this host.
    room: Arc<OwnedSemaphorePermit>,
}

impl Opened {
    /// Nobody reads there, except that it is kept for the next caller.
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.room) == 1
    }
}

/// A point that a job has opened.
pub struct Reading {
    job: JobId,
    secret: TicketSecret,
    notes: Arc<dyn Notes>,
    pub reader: Arc<VaultReader>,
    pub point: Manifest,
    pub image: Image,
    /// The job ends, and may let its point go.
    over: CancellationToken,
    /// Callers with other passphrases get another image.
    open: tokio::sync::Mutex<Vec<(Passphrases, Opened)>>,
    used: Mutex<Instant>,
}

/// A job's place at the desk. Without it, nobody gets files of its point any more.
pub struct Seat {
    desk: Desk,
    reading: Arc<Reading>,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.reading.over.cancel();
        let mut seats = lock(&self.desk.seats);
        let job = self.reading.job;
        // The next attempt may sit there already.
        if seats.get(&job).is_some_and(|there| Arc::ptr_eq(there, &self.reading)) {
            seats.remove(&job);
        }
    }
}

/// Whether a point is closed that nobody has used for some time. `later`: how many others were used since.
fn is_over(idle: Duration, later: usize, is_read: bool) -> bool {
    idle >= IDLE_MAX || idle >= IDLE_MIN && later >= LATER_MAX && !is_read
}

impl Seat {
    /// Whether the job may close its point.
    pub fn is_over(&self) -> bool {
        let idle = self.reading.idle();
        let later = lock(&self.desk.seats)
            .values()
            .filter(|other| other.idle() < idle)
            .count();
        is_over(idle, later, self.reading.is_read())
    }

    pub(super) fn reading(&self) -> &Reading {
        &self.reading
    }
}

impl Desk {
    /// From now on callers get files of a point.
    pub fn sit(&self, reading: Arc<Reading>) -> Seat {
        lock(&self.seats).insert(reading.job, Arc::clone(&reading));
        Seat {
            desk: self.clone(),
            reading,
        }
    }

    /// What a job has opened.
    pub(super) fn find(&self, job: JobId) -> Option<Arc<Reading>> {
        lock(&self.seats).get(&job).cloned()
    }

    /// Waits until one more image may run. If need be, one that nobody uses is ended for it.
    async fn room(&self) -> Arc<OwnedSemaphorePermit> {
        loop {
            if let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() {
                return Arc::new(permit);
            }
            let mut readings: Vec<Arc<Reading>> = lock(&self.seats).values().cloned().collect();
            readings.sort_by_key(|reading| Reverse(reading.idle()));
            if !readings.iter().any(|reading| reading.end_idle()) {
                tokio::time::sleep(WAIT).await;
            }
        }
    }
}

impl Reading {
    pub fn new(
        (job, secret): (JobId, TicketSecret),
        notes: Arc<dyn Notes>,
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

    /// Somebody uses it.
    pub(super) fn touch(&self) {
        *lock(&self.used) = Instant::now();
    }

    /// Waits for `work`, as long as the point is open. It stays open as long as somebody waits.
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

    /// For how long nobody has used it.
    pub fn idle(&self) -> Duration {
        lock(&self.used).elapsed()
    }

    /// Who shows a ticket.
    pub(super) fn check(&self, ticket: &[u8], now_ms: u64) -> Result<Ticket, TicketError> {
        Ticket::open(&self.secret.0, ticket, now_ms)
    }

    /// Tells the audit trail who reads what.
    pub(super) async fn note(&self, by: &str, seen: Seen) -> Result<(), (Kind, String)> {
        self.notes.note(self.point.point, by, seen).await
    }

    /// The point as these passphrases open it. The first caller waits for the image.
    pub(super) async fn open(&self, desk: &Desk, passphrases: Passphrases) -> Result<Opened, FilesError> {
        let mut open = self.open.lock().await;
        let there = open.iter().position(|(with, _)| *with == passphrases);
        if let Some((at, opened)) = there.map(|at| (at, open[at].1.clone())) {
            if !opened.point.has_ended().await {
                return Ok(opened);
            }
            // A file system of the point may have crashed it. Another image may read the rest.
            open.remove(at);
        }
        open.retain(|(_, opened)| !opened.is_idle());
        let room = desk.room().await;
        let opening = OpenPoint::open(&self.reader, &self.point, &self.image, &passphrases);
        let point = Box::pin(opening).await?;
        let opened = Opened { point, room };
        open.push((passphrases, opened.clone()));
        Ok(opened)
    }

    /// Whether somebody opens it now, or takes what comes out of it, however slowly.
    fn is_read(&self) -> bool {
        let open = self.open.try_lock();
        !open.is_ok_and(|open| open.iter().all(|(_, opened)| opened.is_idle()))
    }

    /// Ends an image that nobody uses. False: there is none.
    fn end_idle(&self) -> bool {
        // Where somebody opens one now, the others may be idle, but that caller has ended them already.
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
