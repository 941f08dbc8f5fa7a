//! The switch between the real host and the deterministic simulation.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use tokio::sync::mpsc::Receiver;

use crate::net::Stream;

/// The simulated network, as the host that is running sees it.
pub trait Network: Send + Sync {
    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;

    /// Accepts connections until the receiver is dropped.
    fn listen(&self, port: u16) -> Receiver<(Stream, SocketAddr)>;
}

#[cfg(feature = "simulation")]
static NETWORK: std::sync::OnceLock<Box<dyn Network>> = std::sync::OnceLock::new();

/// Makes this process a simulation, for the rest of its life.
///
/// # Panics
/// If it is one already.
#[cfg(feature = "simulation")]
pub fn begin(network: Box<dyn Network>) {
    assert!(NETWORK.set(network).is_ok(), "each story has its own process");
}

#[cfg(feature = "simulation")]
pub(crate) fn network() -> Option<&'static dyn Network> {
    NETWORK.get().map(Box::as_ref)
}

#[cfg(not(feature = "simulation"))]
#[inline]
pub(crate) const fn network() -> Option<&'static dyn Network> {
    None
}

/// Whether this process is a simulation, which must start no thread that affects its course.
#[inline]
pub fn is_simulated() -> bool {
    network().is_some()
}
