//! Listens for other workers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tresor_proto::tls::{Acceptor, SharedIdentity, VerifyError, http2};
use tresor_proto::trace;
use tresor_proto::v1::slots_server::SlotsServer;
use tresor_runtime::net::Listener;
use tresor_worker_lease::listener::bind;
use tresor_worker_pipeline::control::ControlError;

use super::owner::Owner;
use super::revoked::Revoked;
use super::service::SlotService;
use super::wire::MESSAGE_MAX;

/// The default port for calls between workers.
pub const PORT: u16 = 7422;
/// The largest HTTP/2 frame that others may send. Each frame wakes a task, and the default of 16 KiB makes a gateway's uploads costly.
const HTTP2_FRAME_MAX: u32 = 128 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listen {
    /// `None` means [`PORT`], or any free port if that is in use.
    pub port: Option<u16>,
    /// The name or address that is advertised to other workers.
    pub host: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("could not listen for other workers on port {port}")]
    Listen { port: u16, source: io::Error },
    #[error("could not prepare TLS for other workers")]
    Tls(#[source] VerifyError),
    #[error(transparent)]
    Folder(ControlError),
}

/// This host's address for other workers, derived from the route to the coordinators (`HOST:PORT`). `None` if there is no route.
/// This resolves names, and sends nothing else.
///
/// A local coordinator is reached over loopback, even by name if `/etc/hosts` says `127.0.1.1`, as on Debian. Other hosts cannot use that.
/// So remote coordinators come first, then the local one's name. A numeric loopback address means that the whole cluster is on one host.
pub fn own_host(coordinators: &[String]) -> Option<String> {
    host_towards(coordinators, |address| Some(local_address(address)?.ip()))
}

fn host_towards(coordinators: &[String], seen_by: impl Fn(&str) -> Option<IpAddr>) -> Option<String> {
    let mut beside = None;
    for address in coordinators {
        match seen_by(address) {
            Some(ip) if !ip.is_loopback() => return Some(ip.to_string()),
            Some(ip) => beside = beside.or(Some((address, ip))),
            None => {}
        }
    }
    let (address, ip) = beside?;
    let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
    let is_number = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    Some(if is_number { ip.to_string() } else { host.to_owned() })
}

/// The source address that the system would use for `towards`. Nothing is sent.
fn local_address(towards: &str) -> Option<SocketAddr> {
    use std::net::ToSocketAddrs as _;
    let to = towards.to_socket_addrs().ok()?.next()?;
    let any: SocketAddr = match to.ip() {
        IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).ok()?;
    socket.connect(to).ok()?;
    socket.local_addr().ok()
}

/// Starts the server, and returns its advertised address.
pub(super) async fn start(
    listen: &Listen,
    identity: &SharedIdentity,
    owner: Owner,
    services: Routes,
    callers: Revoked,
    tasks: &mut JoinSet<()>,
    stop: &CancellationToken,
) -> Result<String, ServeError> {
    let port = listen.port.unwrap_or(PORT);
    let listener = match Listener::bind(port, bind(port)).await {
        Err(error) if listen.port.is_none() && error.kind() == io::ErrorKind::AddrInUse => {
            tracing::warn!(
                port,
                "another process uses the port, so this worker answers others on a free port"
            );
            bind(0).await.map(Listener::from)
        }
        listener => listener,
    };
    let failed = |source| ServeError::Listen { port, source };
    let listener = listener.map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    let acceptor = Acceptor::new(identity, Arc::new(callers.clone())).map_err(ServeError::Tls)?;
    let service = SlotsServer::new(SlotService { owner, callers })
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX);
    let server = http2::server()
        .max_frame_size(HTTP2_FRAME_MAX)
        .trace_fn(|request| trace::call(request.headers(), request.uri().path()))
        .add_routes(services.add_service(service));
    let stopped = stop.clone().cancelled_owned();
    tasks.spawn(async move {
        if let Err(error) = server
            .serve_with_incoming_shutdown(acceptor.incoming_from(listener), stopped)
            .await
        {
            tracing::error!(%error, "this worker no longer answers other workers");
        }
    });
    let host = match listen.host.parse() {
        Ok(IpAddr::V6(address)) => format!("[{address}]"),
        _ => listen.host.clone(),
    };
    tracing::info!(port, host, "this worker answers other workers");
    Ok(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Routes on the first of three hosts, whose own name resolves to loopback.
    fn on_c1(address: &str) -> Option<IpAddr> {
        match address {
            "c1.example:7420" | "127.0.0.1:7420" | "127.9.9.1:7420" => Some(Ipv4Addr::LOCALHOST.into()),
            "[::1]:7420" => Some(Ipv6Addr::LOCALHOST.into()),
            "c2.example:7420" => Some(Ipv4Addr::new(192, 0, 2, 1).into()),
            _ => None,
        }
    }

    #[test]
    fn a_worker_beside_a_coordinator_tells_others_no_address_of_loopback() {
        let host = |addresses: &[&str]| {
            let addresses: Vec<String> = addresses.iter().map(|address| (*address).to_owned()).collect();
            host_towards(&addresses, on_c1)
        };
        let elsewhere = Some(String::from("192.0.2.1"));
        assert_eq!(host(&["c1.example:7420", "c2.example:7420"]), elsewhere);
        assert_eq!(host(&["127.0.0.1:7420", "c2.example:7420"]), elsewhere);
        // The other coordinators are unreachable, or there are none.
        let named = Some(String::from("c1.example"));
        assert_eq!(host(&["c1.example:7420", "c3.example:7420"]), named);
        assert_eq!(host(&["c1.example:7420"]), named);
        assert_eq!(host(&["c3.example:7420"]), None);
    }

    #[test]
    fn a_cluster_on_one_machine_is_found_on_loopback() {
        let host = |address: &str| host_towards(&[address.to_owned()], on_c1);
        assert_eq!(host("127.9.9.1:7420"), Some(String::from("127.0.0.1")));
        assert_eq!(host("[::1]:7420"), Some(String::from("::1")));
    }
}
