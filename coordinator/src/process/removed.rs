//! Tells a coordinator that it was removed, if its own log does not say so.
//!
//! A removed coordinator is cut off at once, often before it learns of its removal, and would wait for a leader for ever. So while it
//! knows no leader, it connects to the other members with its own certificate. One refusal is enough: the peer has presented a member's
//! certificate, and refuses only coordinators that its log has removed. A coordinator with an empty log asks the members it joined through.
//! The probe uses a separate connection, because a channel often reports a refused handshake only as a broken connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tresor_coordinator_node::node::Handle;
use tresor_coordinator_state::State;
use tresor_proto::tls::{Connector, NothingRevoked, PeerName, Refusal, Role, SharedIdentity, Trust, refusal};
use tresor_vocabulary::ids::MemberId;

/// How long to wait without a leader before asking others, and between two rounds. This is the time of several
/// elections, so a healthy cluster is never asked.
const PAUSE: Duration = Duration::from_secs(5);
/// Timeout for probing one member.
const PATIENCE: Duration = Duration::from_secs(5);

/// A connector that presents this coordinator's certificate, and accepts only that member's.
pub(super) fn connector(identity: &SharedIdentity, member: MemberId, address: &str) -> Option<Connector> {
    let own = identity.current();
    let name = PeerName {
        cluster: own.name().cluster,
        role: Role::Coordinator,
        id: member.0,
    };
    let trust = Trust::exactly(own.ca().clone(), name);
    let made = Connector::with_identity(
        vec![address.to_owned()],
        trust,
        identity.clone(),
        Arc::new(NothingRevoked),
    );
    match made {
        Ok(connector) => Some(connector),
        Err(error) => {
            tracing::error!(%member, address, %error, "cannot use the address of a coordinator");
            None
        }
    }
}

/// Returns when another member has said that this one was removed. `joined` are the members that its store knew when it was opened.
pub(super) async fn heard_of_removal(handle: Handle, identity: SharedIdentity, joined: BTreeMap<MemberId, String>) {
    let mut leadership = handle.leadership();
    loop {
        if leadership
            .wait_for(|leadership| leadership.leader.is_none())
            .await
            .is_err()
        {
            // The node has ended, and everything else ends with it.
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(PAUSE).await;
        if leadership.borrow().leader.is_some() {
            continue;
        }
        let me = handle.me();
        for (member, address) in handle.read(|state| to_ask(state, me, &joined)) {
            let Some(connector) = connector(&identity, member, &address) else {
                continue;
            };
            let asked = tokio::time::timeout(PATIENCE, is_refused(&connector)).await;
            if asked.unwrap_or(false) {
                tracing::error!(by = %member, "another coordinator refuses this one, because it was removed from the cluster");
                return;
            }
        }
    }
}

/// The members to ask: those in the log, or those that were known when this one joined, if the log has none yet.
fn to_ask(state: &State, me: MemberId, joined: &BTreeMap<MemberId, String>) -> Vec<(MemberId, String)> {
    let rows = state.members().iter().filter(|(_, row)| !row.removed);
    let mut known: BTreeMap<MemberId, String> = rows.map(|(id, row)| (*id, row.address.clone())).collect();
    if state.members().is_empty() {
        known.clone_from(joined);
    }
    known.remove(&me);
    known.into_iter().collect()
}

/// Whether the peer rejects this coordinator as removed. In TLS 1.3, the client finishes its handshake before the server checks its
/// certificate, so only the first read shows a rejection. A server that accepts the connection sends first.
async fn is_refused(connector: &Connector) -> bool {
    let found = match connector.connect().await {
        Ok(mut stream) => stream.read_u8().await.err().and_then(|error| refusal(&error)),
        Err(error) => refusal(&error),
    };
    found == Some(Refusal::Removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_removed_before_it_heard_of_anything_asks_those_through_which_it_joined() {
        let me = MemberId(7);
        let joined = BTreeMap::from([(MemberId(1), String::from("c1:7420")), (me, String::from("c7:7420"))]);
        let nothing = State::default();
        assert_eq!(to_ask(&nothing, me, &joined), [(MemberId(1), String::from("c1:7420"))]);
    }
}
