//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod calendar {
    #[deprecated(note = "use `CompiledCalendar`")]
    pub type Compiled = crate::CompiledCalendar;
    #[deprecated(note = "use `CalendarInstant`")]
    pub use crate::CalendarInstant as Standing;
}

pub(crate) mod root {
    #[deprecated(note = "use `CompiledCalendar`")]
    pub type Compiled = crate::CompiledCalendar;
    #[deprecated(note = "use `tresor_coordinator::schedule::calendar::Due`")]
    pub type Due = crate::calendar::Due;
    #[deprecated(note = "use `tresor_coordinator::schedule::backoff::Retry`")]
    pub type Retry = crate::backoff::Retry;
    #[deprecated(note = "use `CalendarInstant`")]
    pub use crate::CalendarInstant as Standing;
    #[deprecated(note = "use `tresor_coordinator::schedule::window::Window`")]
    pub type Window = crate::window::Window;
    #[deprecated(note = "use `tresor_vocabulary::zone`")]
    pub use tresor_vocabulary::zone;
}

pub(crate) mod preview {
    #[deprecated(note = "use `PointCountEstimate`")]
    pub type Holds = crate::preview::PointCountEstimate;
}
