//! Opens points in this process, for callers that would otherwise call a remote worker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tonic::transport::Channel;
use tresor_proto::files_ticket::Ticket;
use tresor_proto::tls::http2;
use tresor_proto::tls::inside::{InProcessConnector, doorway};
use tresor_proto::v1;
use tresor_proto::v1::files_server::FilesServer;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::{JobId, PointId, random_bytes};
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::port::detached::TicketSecret;

use super::Image;
use super::open_points::{AccessAudit, BrowseSession, IDLE_MAX, PointRegistration, PointRegistry};
use super::service::FilesService;

/// Lifetime of a ticket.
const HOUR_MS: u64 = 60 * 60 * 1000;

/// The points that this process has opened.
pub struct InProcessFiles {
    desk: PointRegistry,
    door: InProcessConnector,
    secret: TicketSecret,
    notes: Arc<dyn AccessAudit>,
    seats: Mutex<BTreeMap<PointId, (JobId, PointRegistration)>>,
    opened: AtomicU64,
}

impl InProcessFiles {
    /// Serves the calls of `files.proto`, in the runtime of the caller. Nothing is open yet.
    pub fn new(notes: Arc<dyn AccessAudit>) -> Self {
        let (desk, (door, incoming)) = (PointRegistry::default(), doorway());
        let service = FilesServer::new(FilesService { desk: desk.clone() });
        tokio::spawn(async move {
            if let Err(error) = http2::server().add_service(service).serve_with_incoming(incoming).await {
                tracing::error!(%error, "this process no longer reads files of points");
            }
        });
        Self {
            desk,
            door,
            secret: TicketSecret(random_bytes()),
            notes,
            seats: Mutex::default(),
            opened: AtomicU64::new(0),
        }
    }

    pub fn channel(&self) -> Channel {
        self.door.user(rustix::process::geteuid().as_raw())
    }

    /// A ticket for a point that is open.
    pub fn access(&self, point: PointId) -> Option<v1::FilesAccess> {
        let seats = lock(&self.seats);
        let (job, seat) = seats.get(&point)?;
        seat.reading().touch();
        Some(self.ticket(*job))
    }

    fn ticket(&self, job: JobId) -> v1::FilesAccess {
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let ticket = Ticket {
            expires_ms: now_ms + HOUR_MS,
            by: String::from("the user of this home"),
        };
        v1::FilesAccess {
            job: job.0,
            ticket: ticket.seal(&self.secret.0).into(),
            passphrases: Vec::new(),
        }
    }

    /// Opens a point. Its image boots on the first call.
    pub fn open(&self, reader: Arc<VaultReader>, point: Manifest, image: Image) -> v1::FilesAccess {
        let id = point.point;
        let job = JobId(self.opened.fetch_add(1, Ordering::Relaxed));
        let reading = BrowseSession::new(
            (job, self.secret.clone()),
            Arc::clone(&self.notes),
            reader,
            point,
            image,
        );
        let seat = self.desk.sit(Arc::new(reading));
        lock(&self.seats).insert(id, (job, seat));
        self.ticket(job)
    }

    /// Closes the points that were idle for `IDLE_MAX`.
    pub fn tidy(&self) {
        lock(&self.seats).retain(|_, (_, seat)| seat.reading().idle() < IDLE_MAX);
    }
}
