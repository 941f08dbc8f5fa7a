//! The node of a home: a coordinator and a worker in one process, without a network.
//!
//! The first command that writes in a home creates the node. `tresor node start` runs it as a daemon: schedules run, and other commands
//! use its socket. Without a daemon, each command runs the node itself, with the same state and services, but starts no unrequested jobs.
//!
//! ```text
//! node/lock           held by the process that runs the node
//! node/wanted         a `tresor node start` waits for the lock
//! node/socket         for other commands
//! node/coordinator/   the coordinator's state
//! node/worker/        chunk indexes, and the list of partly restored disks
//! node/ballast        reserved space for the state, in case the disk fills up
//! ```

mod host;
mod node_directory;
mod node_handle;
mod reserve_file;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_proto::tls::local;
use tresor_worker::control::ControlError;
use tresor_worker::home::lock::Lock;

use crate::error::{CliError, ResultContext as _};
use crate::screen::Screen;

use node_directory::{START, serves_on};

pub use host::{Host, NodeOptions, found};
pub use node_directory::NodeDirectory;
pub use node_handle::{Access, KeyLoan, NodeHandle};

/// Printed when a home gets a node.
pub const MADE: &str =
    "this home now has a node, which keeps its state; schedules run only while `tresor node start` runs";
const PAUSE: Duration = Duration::from_millis(30);
/// How long `tresor node start` waits for the lock before it prints a notice.
const SILENT: Duration = Duration::from_secs(5);

/// Which process runs the node.
pub enum NodeOwner {
    /// This process holds the lock, and may run the node.
    Host(Lock),
    /// Another process runs the node. With `is_brief`, it does so for one command only.
    Guest { is_brief: bool },
}

/// Takes the node's lock, or finds its holder. Fails with [`ControlError::Busy`] if the holder opens no socket within `patience`.
pub async fn find(place: &NodeDirectory, verb: &str, patience: Duration) -> Result<NodeOwner, CliError> {
    place.prepare()?;
    let began = Instant::now();
    loop {
        match place.take(verb) {
            Ok(lock) => return Ok(NodeOwner::Host(lock)),
            Err(ControlError::Busy { holder }) if local::is_served(&place.socket()) => {
                return Ok(NodeOwner::Guest {
                    is_brief: !serves_on(&holder),
                });
            }
            Err(ControlError::Busy { .. }) if began.elapsed() < patience => sleep(PAUSE).await,
            Err(error) => return Err(error).doing(|| String::from("could not reach the node of this home")),
        }
    }
}

/// Takes the node's lock for `tresor node start`. Waits for commands that run the node themselves, with a notice if one takes long.
/// Fails with [`ControlError::Busy`] if another `tresor node start` holds the lock.
pub async fn become_node(place: &NodeDirectory, screen: &Screen) -> Result<Lock, CliError> {
    place.prepare()?;
    let (began, mut is_told) = (Instant::now(), false);
    loop {
        match place.take(START) {
            Ok(lock) => {
                place.take_wish();
                return Ok(lock);
            }
            Err(ControlError::Busy { holder }) if !serves_on(&holder) => {
                place.ask_for_it();
                if !is_told && began.elapsed() > SILENT {
                    screen.note(&format!("waiting for {holder} to end"));
                    is_told = true;
                }
                sleep(PAUSE).await;
            }
            Err(error) => return Err(error).doing(|| String::from("could not run the node of this home")),
        }
    }
}

pub fn failed(doing: &str, error: impl std::error::Error + Send + Sync + 'static) -> CliError {
    CliError::Process(doing.to_owned(), None, Box::new(error))
}
