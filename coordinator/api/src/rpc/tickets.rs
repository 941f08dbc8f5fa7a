//! Tickets for file-level restore. Their secret is derived from the cluster key, so coordinators store nothing.

use tresor_coordinator_security::ClusterKey;
use tresor_coordinator_state::entry::Time;
use tresor_proto::files_ticket::Ticket;
use tresor_vocabulary::ids::{JobId, PointId};
use zeroize::Zeroizing;

use super::caller::Caller;

const CONTEXT: &str = "tresor control v1 tickets for files";
/// Ticket lifetime, in milliseconds. A download that starts in time runs to its end.
const COUNTS_MS: i64 = 15 * 60 * 1000;

/// The secret with which coordinators seal a job's tickets, and its worker opens them.
pub(super) fn secret(key: &ClusterKey, job: JobId, point: PointId) -> Zeroizing<[u8; 32]> {
    key.derive(CONTEXT, &[job.0.to_be_bytes().as_slice(), &point.0].concat())
}

/// Issues a ticket. The caller must already be authorised to restore.
pub(super) fn issue(key: &ClusterKey, job: JobId, point: PointId, caller: &Caller, now: Time) -> Vec<u8> {
    let ticket = Ticket {
        expires_ms: now.plus(COUNTS_MS).0.unsigned_abs(),
        by: caller.name.clone(),
    };
    ticket.seal(&secret(key, job, point))
}
