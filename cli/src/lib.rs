//! What the program `tresor` is made of: arguments, settings, output. The other crates do the work.

mod app;
mod args;
mod cluster;
mod config;
mod confirm;
mod embedded;
mod error;
mod exit;
mod hint;
mod logging;
mod metrics;
mod otlp;
mod resolve;
mod run;
mod screen;
mod signals;
mod support;
mod unlock;
mod verb;

pub use run::run;

use tresor_vocabulary::human;
