//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod catalogue {
    #[deprecated(note = "use `DecodedCatalogue`")]
    pub type Decoded = crate::catalogue::DecodedCatalogue;
}

pub(crate) mod convert {
    #[deprecated(note = "use `ItemsByHost`")]
    pub use crate::convert::ItemsByHost as Reach;
}
