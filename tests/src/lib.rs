//! What stories about whole vaults are told with: disks and deciding sides in memory, vaults made by the real code, seeded randomness.
//!
//! Read `vault` (the stage), then `disk`, `control`, `random`; `machine` plays a host whose machines run; `parsers` are the ways in for foreign bytes, shared with
//! the fuzz targets. `servers` serve recovery points to whatever reads them.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

pub mod browser;
pub mod control;
pub mod disk;
pub mod machine;
pub mod parsers;
pub use tresor_testkit::random;
pub mod servers;
pub mod sweeps;
pub mod vault;
