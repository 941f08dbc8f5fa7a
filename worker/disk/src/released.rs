//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod source {
    #[deprecated(note = "use `FormatHint`")]
    pub type Likeness = crate::source::FormatHint;
    #[deprecated(note = "use `ReadStability`")]
    pub type Steadiness = crate::source::ReadStability;
}

pub(crate) mod unfinished {
    #[deprecated(note = "use `UnfinishedDisks`")]
    pub type Unfinished = crate::unfinished::UnfinishedDisks;
}
