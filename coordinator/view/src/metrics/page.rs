//! The metrics of one scrape, built on demand so that series of removed vaults and workers disappear.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

pub use tresor_proto::metrics::{encode, float, registered};

/// A registry that lives for one scrape.
#[derive(Debug, Default)]
pub struct Page {
    families: tresor_proto::metrics::Page,
    left_out: [AtomicU64; LeftOut::ALL.len()],
}

/// Kinds of objects whose series are capped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeftOut {
    Vaults,
    Policies,
    Workers,
    Items,
}

impl LeftOut {
    const ALL: [Self; 4] = [Self::Vaults, Self::Policies, Self::Workers, Self::Items];

    fn word(self) -> &'static str {
        match self {
            Self::Vaults => "vaults",
            Self::Policies => "policies",
            Self::Workers => "workers",
            Self::Items => "items",
        }
    }
}

/// Converts signed milliseconds to seconds.
#[expect(clippy::cast_precision_loss, reason = "numbers of Prometheus are floats")]
pub fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

pub fn fact(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

impl std::ops::Deref for Page {
    type Target = tresor_proto::metrics::Page;

    fn deref(&self) -> &Self::Target {
        &self.families
    }
}

impl Page {
    pub fn leave_out(&self, what: LeftOut, count: usize) {
        self.left_out[what as usize].store(count as u64, Relaxed);
    }

    /// Renders Prometheus' text format (version 0.0.4), including the number of objects left without series.
    pub fn text(self) -> String {
        let left_out = self.left_out.each_ref().map(|count| count.load(Relaxed));
        self.gauges(
            "tresor_coordinator_series_left_out",
            "Vaults, policies, workers and items without their own series, because there are too many.",
            ["what"],
            LeftOut::ALL
                .into_iter()
                .zip(left_out)
                .map(|(what, count)| ([what.word()], float(count))),
        );
        self.families_alone()
    }

    pub fn families_alone(self) -> String {
        self.families.text()
    }
}
