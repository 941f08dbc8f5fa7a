//! Tiers, requirements, seeds and waiting, for the tests of all crates. `docs/internals/testing.md` has the rules.

pub mod key_manager;
pub mod needs;
pub mod random;
pub mod released;
pub mod tier;
pub mod wait;
