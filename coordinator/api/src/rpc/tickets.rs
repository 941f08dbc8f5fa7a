//! Tickets for files of a point. They follow from the cluster key, so no coordinator has to remember one.

use tresor_proto::files_ticket::Ticket;
use tresor_vocabulary::ids::{JobId, PointId};
use zeroize::Zeroizing;

use super::caller::Caller;
use crate::security::ClusterKey;
use crate::state::entry::Time;

const CONTEXT: &str = "tresor control v1 tickets for files";
/// How long a ticket counts, milliseconds. A file that began to come within it comes whole.
const COUNTS_MS: i64 = 15 * 60 * 1000;

/// What coordinators and the worker of a job seal and open tickets with.
pub(super) fn secret(key: &ClusterKey, job: JobId, point: PointId) -> Zeroizing<[u8; 32]> {
    key.derive(CONTEXT, &[job.0.to_be_bytes().as_slice(), &point.0].concat())
}

/// A ticket for a caller who may restore.
pub(super) fn issue(key: &ClusterKey, job: JobId, point: PointId, caller: &Caller, now: Time) -> Vec<u8> {
    let ticket = Ticket {
        expires_ms: now.plus(COUNTS_MS).0.unsigned_abs(),
        by: caller.name.clone(),
    };
    ticket.seal(&secret(key, job, point))
}
