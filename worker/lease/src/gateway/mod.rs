//! How a source worker reaches a vault: through gateways, which present all of its stores as one.
//!
//! ```text
//! pipelines ▸ store: small objects and uploads ─┐
//!           ▸ pieces: chunks and recipes        ├▸ client ▸ (gRPC, mutual TLS) ▸ any gateway of the lease
//!           ▸ index: lookups                   ─┘
//! ```

mod client;
mod discovery;
mod index;
mod pieces;
mod store;
pub mod wire;

pub use client::Gateways;
pub use discovery::{GatewayDiscovery, LeaderDiscovery};
