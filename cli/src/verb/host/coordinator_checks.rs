//! Answers `tresor doctor` for a running coordinator.

use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tresor_coordinator::node::Handle;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::MemberId;
use tresor_worker::doctor::{self, Check, Finding};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn listen(handle: Handle, own: MemberId) -> Option<AbortOnDropHandle<()>> {
    doctor::listen(&doctor::socket_of_service()?, move |_| Box::pin(examine(handle, own)))
}

async fn examine(handle: Handle, own: MemberId) -> Vec<Finding> {
    if let Some(stalled) = handle.stalled_for() {
        let message = format!("it has made no progress for {} s", stalled.as_secs());
        return vec![Check::Disk.failed(message, "check the disk of /var/lib/tresor")];
    }
    let members: Vec<(MemberId, String)> = handle.read(|state| {
        let present = state.members().iter().filter(|(_, member)| !member.removed);
        present.map(|(id, member)| (*id, member.address.clone())).collect()
    });
    let probes = members.iter().map(|(id, address)| async move {
        let message = format!("nothing answers at {address}");
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => None,
            _ if *id == own => Some(Check::Coordinators.warning(
                format!("{message}, which is its own address"),
                "check that name, and --listen in /etc/tresor/coordinator.env",
            )),
            _ => Some(Check::Coordinators.warning(message, "start that coordinator, or open its port")),
        }
    });
    let silent = join_all(probes).await.into_iter().flatten();
    let has_leader = handle.leadership().borrow().leader.is_some();
    let leader = match has_leader && members.iter().any(|(id, _)| *id == own) {
        true => Check::Coordinators.ok(format!(
            "the cluster has {} and a leader",
            human::many(members.len(), "coordinator")
        )),
        false => Check::Coordinators.failed(
            "it follows no leader",
            "most coordinators must run and reach each other; if this one was removed, see \"Joining again\" in docs/operations/setup.md",
        ),
    };
    [leader].into_iter().chain(silent).collect()
}
