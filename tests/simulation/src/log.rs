//! Prints the product's log with simulated times and the names of the hosts, if `TRESOR_LOG` has a filter.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::world::system::{running_host, wall};

fn time_and_host(writer: &mut Writer<'_>) -> std::fmt::Result {
    write!(writer, "# {} {}", wall().strftime("%m-%d %H:%M:%S%.3f"), running_host())
}

/// Call this on another thread than the story's. A filter makes hash maps, which would change the keys of all later ones.
pub(crate) fn start() {
    let filter = EnvFilter::try_from_env("TRESOR_LOG").unwrap_or_else(|_| EnvFilter::new("off"));
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(false)
        .with_ansi(false);
    log.with_timer(time_and_host as fn(&mut Writer<'_>) -> std::fmt::Result)
        .init();
}
