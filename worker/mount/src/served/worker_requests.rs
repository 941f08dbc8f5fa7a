//! Requests from the export process to its connected worker. The worker has the vault's index, and gets leases with the current keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWrite;
use tokio::sync::watch;
use tokio::time::Instant;
use tresor_proto::v1;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult};
use tresor_vocabulary::failure::Kind;
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::gateway::GatewayDiscovery;

use super::orders::{Access, WireGateway};

/// How long a client waits for an answer, and how long the answer is cached.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const HOLDS: Duration = Duration::from_secs(60);
/// Most pieces in one request. Their ids fill a tenth of the longest line.
const ASKED_MAX: usize = 1000;
/// How often to ask for new keys and stores while the known ones fail.
const AGAIN: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportRequest {
    /// Locate these pieces, which no hint or redirect in the vault reaches.
    Where(Vec<[u8; 32]>),
    /// Send the vault's current keys and stores. The worker ends its attempt, because the next attempt has them.
    Access,
    /// Ask the leader for the current gateways, because none of the known ones answers.
    Gateways,
}

/// A worker's message to the process after the initial exchange.
#[derive(Serialize, Deserialize)]
pub enum WorkerReply {
    Places(Vec<([u8; 32], Option<WireLocation>)>),
    Access(Access),
    Gateways(Vec<WireGateway>),
}

/// A serialized `Location`: the pack's writer, then pack number, frame offset, frame length and position in the frame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLocation(String, [u32; 4]);

impl From<Location> for WireLocation {
    fn from(at: Location) -> Self {
        let numbers = [at.pack.seq, at.frame_offset, at.frame_length, at.place];
        Self(at.pack.writer.to_string(), numbers)
    }
}

impl WireLocation {
    fn location(&self) -> Option<Location> {
        let Self(writer, [seq, frame_offset, frame_length, place]) = self;
        Some(Location {
            pack: PackId::new(writer.parse().ok()?, *seq),
            frame_offset: *frame_offset,
            frame_length: *frame_length,
            place: *place,
        })
    }
}

#[derive(Debug, Default)]
struct PendingRequests {
    wanted: BTreeSet<ChunkId>,
    found: BTreeMap<ChunkId, (Instant, Option<Location>)>,
    /// When access was last requested, and how many times.
    access: Option<(Instant, u64)>,
    /// How many times the gateways were requested.
    gateway_requests: u64,
    /// An answer that nobody has taken yet.
    gateways: Option<Vec<WireGateway>>,
}

/// The process's pending requests.
#[derive(Debug)]
pub(super) struct WorkerRequests(watch::Sender<PendingRequests>);

impl WorkerRequests {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(PendingRequests::default()))
    }

    /// Asks for the current keys and stores, at most once per `AGAIN`.
    pub(super) fn ask_access(&self) {
        self.0.send_if_modified(|open| {
            let times = match open.access {
                Some((last, _)) if last.elapsed() < AGAIN => return false,
                Some((_, times)) => times,
                None => 0,
            };
            open.access = Some((Instant::now(), times + 1));
            true
        });
    }

    /// Records the locations that a worker has found.
    pub(super) fn answered(&self, places: Vec<([u8; 32], Option<WireLocation>)>) {
        self.0.send_modify(|open| {
            open.found.retain(|_, (at, _)| at.elapsed() < HOLDS);
            for (id, place) in places {
                let id = ChunkId(id);
                open.wanted.remove(&id);
                let place = place.and_then(|place| place.location());
                open.found.insert(id, (Instant::now(), place));
            }
        });
    }

    pub(super) fn found_gateways(&self, gateways: Vec<WireGateway>) {
        self.0.send_modify(|open| open.gateways = Some(gateways));
    }

    /// Forwards requests to a worker until it disconnects.
    pub(super) async fn ask(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut open = self.0.subscribe();
        let times = |open: &PendingRequests| open.access.map_or(0, |(_, times)| times);
        // A worker that has just connected sends the access without being asked.
        let mut access = times(&open.borrow());
        let mut gateway_requests = open.borrow().gateway_requests;
        let mut asked = BTreeSet::new();
        loop {
            let (wanted, now, gateway_requests_now) = {
                let open = open.borrow_and_update();
                (open.wanted.clone(), times(&open), open.gateway_requests)
            };
            if std::mem::replace(&mut access, now) != now {
                lines::write(to, &ExportRequest::Access).await?;
            }
            if std::mem::replace(&mut gateway_requests, gateway_requests_now) != gateway_requests_now {
                lines::write(to, &ExportRequest::Gateways).await?;
            }
            let new: Vec<[u8; 32]> = wanted.difference(&asked).map(|id| id.0).collect();
            for some in new.chunks(ASKED_MAX) {
                lines::write(to, &ExportRequest::Where(some.to_vec())).await?;
            }
            asked = wanted;
            if open.changed().await.is_err() {
                return Ok(());
            }
        }
    }
}

#[async_trait]
impl GatewayDiscovery for WorkerRequests {
    /// Waits while no worker is connected. An answer that comes after its caller has given up serves the next caller.
    async fn current_gateways(&self) -> Vec<v1::Helper> {
        self.0.send_modify(|open| open.gateway_requests += 1);
        let _ = self.0.subscribe().wait_for(|open| open.gateways.is_some()).await;
        let mut found = None;
        self.0.send_modify(|open| found = open.gateways.take());
        found.iter().flatten().map(WireGateway::message).collect()
    }
}

/// A read-only index.
#[async_trait]
impl ChunkIndex for WorkerRequests {
    async fn lookup(&self, _: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        Ok(vec![LookupResult::New; ids.len()])
    }

    async fn insert(&self, _: IndexSession, _: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        Ok(())
    }

    async fn mark_lost(&self, _: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        Ok(())
    }

    /// Fails while no worker runs, so a piece that is not at its hint cannot be read until one connects.
    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        self.0.send_if_modified(|open| {
            let is_known = |id: &&ChunkId| open.found.get(*id).is_some_and(|(at, _)| at.elapsed() < HOLDS);
            let new: Vec<ChunkId> = ids.iter().filter(|id| !is_known(id)).copied().collect();
            for id in &new {
                open.found.remove(id);
                open.wanted.insert(*id);
            }
            !new.is_empty()
        });
        let mut open = self.0.subscribe();
        let answered = open.wait_for(|open| ids.iter().all(|id| open.found.contains_key(id)));
        if let Ok(Ok(open)) = tokio::time::timeout(ANSWER_MAX, answered).await {
            return Ok(ids.iter().map(|id| open.found.get(id)?.1).collect());
        }
        // Withdraw the request, so that the next reader asks again.
        self.0.send_modify(|open| {
            for id in ids {
                open.wanted.remove(id);
            }
        });
        Err(IndexError::database("ask a worker", Kind::Retry, "none answers"))
    }

    async fn add_damage(&self, _: PackId, _: Option<u32>) -> Result<(), IndexError> {
        Ok(())
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        Ok(Vec::new())
    }

    async fn count(&self) -> Result<u64, IndexError> {
        Ok(0)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::io::BufReader;
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    #[tokio::test]
    async fn a_worker_is_asked_once_and_its_answer_holds_for_a_while() {
        let asking = WorkerRequests::new();
        let at = Location {
            pack: PackId::new(Writer::new(ClusterId(1), SessionId(20), PartId(3)), 4),
            frame_offset: 5,
            frame_length: 6,
            place: 7,
        };
        let (here, nowhere) = (ChunkId([1; 32]), ChunkId([2; 32]));
        let (ours, mut theirs) = tokio::io::duplex(1 << 10);
        let works = async {
            let mut reader = BufReader::new(ours);
            let question = lines::read::<ExportRequest>(&mut reader).await.unwrap();
            assert_eq!(question, Some(ExportRequest::Where(vec![here.0, nowhere.0])));
            asking.answered(vec![(here.0, Some(at.into())), (nowhere.0, None)]);
            lines::read::<ExportRequest>(&mut reader).await.unwrap()
        };
        let reads = async {
            for _ in 0..2 {
                let found = asking.locate(&[here, nowhere]).await.unwrap();
                assert_eq!(found, [Some(at), None]);
            }
            for _ in 0..2 {
                asking.ask_access();
            }
        };
        let both = async { tokio::join!(works, reads).0 };
        tokio::select! {
            _ = asking.ask(&mut theirs) => panic!("the worker listens"),
            next = both => assert_eq!(next, Some(ExportRequest::Access)),
        }
    }

    #[tokio::test]
    async fn each_question_fits_into_a_line_however_many_pieces_are_looked_for() {
        let asking = WorkerRequests::new();
        let id = |number: u32| {
            let mut id = [200; 32];
            id[..4].copy_from_slice(&number.to_be_bytes());
            ChunkId(id)
        };
        let ids: Vec<ChunkId> = (0..20_000).map(id).collect();
        let (ours, mut theirs) = tokio::io::duplex(1 << 10);
        let works = async {
            let (mut reader, mut asked) = (BufReader::new(ours), 0);
            while asked < ids.len() {
                let Some(ExportRequest::Where(some)) = lines::read(&mut reader).await.unwrap() else {
                    panic!("only pieces are asked for");
                };
                asked += some.len();
                asking.answered(some.into_iter().map(|id| (id, None)).collect());
            }
        };
        let both = async { tokio::join!(asking.locate(&ids), works).0 };
        tokio::select! {
            _ = asking.ask(&mut theirs) => panic!("the worker listens"),
            found = both => assert_eq!(found.unwrap().len(), ids.len()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_does_not_wait_for_ever_when_no_worker_runs() {
        let error = WorkerRequests::new().locate(&[ChunkId([1; 32])]).await.unwrap_err();
        assert_eq!(error.kind(), Kind::Retry);
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_that_got_no_answer_is_asked_again() {
        let (asking, id) = (WorkerRequests::new(), ChunkId([1; 32]));
        let (ours, mut theirs) = tokio::io::duplex(1 << 10);
        let works = async {
            let mut reader = BufReader::new(ours);
            for has_answer in [false, true] {
                let question = lines::read::<ExportRequest>(&mut reader).await.unwrap();
                assert_eq!(question, Some(ExportRequest::Where(vec![id.0])));
                if has_answer {
                    asking.answered(vec![(id.0, None)]);
                }
            }
        };
        let reads = async {
            asking.locate(&[id]).await.unwrap_err();
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(asking.locate(&[id]).await.unwrap(), [None]);
        };
        let both = async { tokio::join!(works, reads) };
        tokio::select! {
            _ = asking.ask(&mut theirs) => panic!("the worker listens"),
            _ = both => {}
        }
    }
}
