//! The metrics that need only the state. Pure.

pub mod fleet;
pub mod intruder;
pub mod keys;
pub mod page;
pub mod sites;
