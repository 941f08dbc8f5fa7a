//! The node of a home: a coordinator and a worker in one process, without a network.
//!
//! The first command that writes something in a home makes the node. `tresor node start` runs it all the time:
//! schedules run, and other commands use its socket. Without such a process, each command runs the node itself, with
//! the same state and services. Then the node starts nothing that nobody asked for.
//!
//! ```text
//! node/lock           who is the node now
//! node/wanted         a `tresor node start` waits for it
//! node/socket         for guests
//! node/coordinator/   its state
//! node/worker/        its chunk indexes, and the list of disks that are not restored completely
//! node/ballast        room for its state if the disk is full
//! ```

mod host;
mod node_handle;
mod place;
mod reserve_file;

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tresor_proto::tls::local;
use tresor_worker::control::ControlError;
use tresor_worker::home::lock::Lock;

use crate::error::{CliError, Doing as _};
use crate::screen::Screen;

use place::{START, serves_on};

pub use host::{Host, Serving, found};
pub use node_handle::{Access, Seat, ToLend};
pub use place::Place;

/// Printed when a home gets a node.
pub const MADE: &str =
    "this home now has a node, which keeps its state; schedules run only while `tresor node start` runs";
const PAUSE: Duration = Duration::from_millis(30);
/// How long `tresor node start` waits for a command without saying so.
const SILENT: Duration = Duration::from_secs(5);

/// Which process runs the node.
pub enum Found {
    /// This process may run it, while it holds the lock.
    Host(Lock),
    /// Another process runs it. `is_brief` says that it does so for one command only.
    Guest { is_brief: bool },
}

/// Takes the lock of the node, or finds the process that holds it.
///
/// # Errors
/// [`ControlError::Busy`] with the holder, if it opens no socket within `patience`.
pub async fn find(place: &Place, verb: &str, patience: Duration) -> Result<Found, CliError> {
    place.prepare()?;
    let began = Instant::now();
    loop {
        match place.take(verb) {
            Ok(lock) => return Ok(Found::Host(lock)),
            Err(ControlError::Busy { holder }) if local::is_served(&place.socket()) => {
                return Ok(Found::Guest {
                    is_brief: !serves_on(&holder),
                });
            }
            Err(ControlError::Busy { .. }) if began.elapsed() < patience => sleep(PAUSE).await,
            Err(error) => return Err(error).doing(|| String::from("could not reach the node of this home")),
        }
    }
}

/// Takes the lock of the node for `tresor node start`. Waits for commands that run the node themselves, and says so if one takes long.
///
/// # Errors
/// [`ControlError::Busy`] if another `tresor node start` holds it.
pub async fn become_node(place: &Place, screen: &Screen) -> Result<Lock, CliError> {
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
