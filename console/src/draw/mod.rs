//! The pages' SVG charts. Pure. Each has a text label for screen readers, and takes its colours from CSS classes.

mod days;
mod growth;
mod kept;
mod nights;
mod share;
mod timeline;

pub(crate) use days::days;
pub(crate) use growth::{growth, quota};
pub(crate) use kept::kept;
pub(crate) use nights::nights;
pub(crate) use share::share;
pub(crate) use timeline::{Dot, timeline};
