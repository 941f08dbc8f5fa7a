//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod root {
    #[deprecated(note = "use `detached`")]
    pub use tresor_worker_lease::detached as apart;
}
