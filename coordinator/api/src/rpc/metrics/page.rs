//! The metrics of one scrape, built on demand so that series of removed vaults and workers disappear.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use prometheus::core::Collector;
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TextEncoder};

/// A registry that lives for one scrape.
#[derive(Debug, Default)]
pub(super) struct Page {
    registry: Registry,
    left_out: [AtomicU64; LeftOut::ALL.len()],
}

/// Kinds of objects whose series are capped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeftOut {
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

#[expect(clippy::cast_precision_loss, reason = "numbers of Prometheus are floats")]
pub(super) fn float(number: impl TryInto<u64>) -> f64 {
    number.try_into().unwrap_or(u64::MAX) as f64
}

/// Converts signed milliseconds to seconds.
#[expect(clippy::cast_precision_loss, reason = "numbers of Prometheus are floats")]
pub(super) fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

pub(super) fn fact(is_so: bool) -> f64 {
    f64::from(u8::from(is_so))
}

impl Page {
    /// Adds a labelled gauge family. A family without rows is omitted.
    pub(super) fn gauges<'r, const N: usize>(
        &self,
        name: &str,
        help: &str,
        labels: [&str; N],
        rows: impl IntoIterator<Item = ([&'r str; N], f64)>,
    ) {
        let family = registered(&self.registry, GaugeVec::new(Opts::new(name, help), &labels));
        for (values, number) in rows {
            family.with_label_values(&values).set(number);
        }
    }

    /// Adds a labelled counter family.
    pub(super) fn counts<'r, const N: usize>(
        &self,
        name: &str,
        help: &str,
        labels: [&str; N],
        rows: impl IntoIterator<Item = ([&'r str; N], f64)>,
    ) {
        let family = registered(&self.registry, CounterVec::new(Opts::new(name, help), &labels));
        for (values, number) in rows {
            family.with_label_values(&values).inc_by(number);
        }
    }

    pub(super) fn gauge(&self, name: &str, help: &str, number: f64) {
        self.gauges(name, help, [], [([], number)]);
    }

    pub(super) fn leave_out(&self, what: LeftOut, count: usize) {
        self.left_out[what as usize].store(count as u64, Relaxed);
    }

    /// Renders Prometheus' text format (version 0.0.4), including the number of objects left without series.
    pub(super) fn text(self) -> String {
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

    pub(super) fn families_alone(self) -> String {
        encode(&self.registry)
    }
}

/// Registers a family and returns it.
pub(super) fn registered<C: Collector + Clone + 'static>(registry: &Registry, family: prometheus::Result<C>) -> C {
    let family = family.expect("names are constants");
    let added = registry.register(Box::new(family.clone()));
    added.expect("each name is used once");
    family
}

/// Renders a registry in Prometheus' text format (version 0.0.4).
pub(super) fn encode(registry: &Registry) -> String {
    TextEncoder::new()
        .encode_to_string(&registry.gather())
        .expect("families without rows are left out, and all else can be written")
}
