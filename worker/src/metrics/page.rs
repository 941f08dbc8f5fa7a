//! The page of one scrape, and the worker's units.

pub(super) use tresor_proto::metrics::{Page, float};

pub(super) fn seconds(micros: u64) -> f64 {
    float(micros) / 1e6
}
