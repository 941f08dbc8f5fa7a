//! Builds a Prometheus page for one scrape. So things that no longer exist disappear from the page.

use prometheus::core::Collector;
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TextEncoder};

/// A registry that lives as long as one scrape.
#[derive(Debug, Default)]
pub struct Page {
    registry: Registry,
}

/// Converts a count for Prometheus.
#[expect(clippy::cast_precision_loss, reason = "numbers of Prometheus are floats")]
pub fn float(number: impl TryInto<u64>) -> f64 {
    number.try_into().unwrap_or(u64::MAX) as f64
}

impl Page {
    /// Adds a family of gauges. A family without rows is left out.
    pub fn gauges<'r, const N: usize>(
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

    /// Adds a family of counters.
    pub fn counts<'r, const N: usize>(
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

    /// Adds a gauge without labels.
    pub fn gauge(&self, name: &str, help: &str, number: f64) {
        self.gauges(name, help, [], [([], number)]);
    }

    /// Adds a counter without labels.
    pub fn count(&self, name: &str, help: &str, number: f64) {
        self.counts(name, help, [], [([], number)]);
    }

    /// Adds a family that outlives the scrape.
    pub fn add(&self, family: impl Collector + Clone + 'static) {
        registered(&self.registry, Ok(family));
    }

    /// The page in Prometheus' text format.
    pub fn text(&self) -> String {
        encode(&self.registry)
    }
}

/// Registers a family, and returns it.
pub fn registered<C: Collector + Clone + 'static>(registry: &Registry, family: prometheus::Result<C>) -> C {
    let family = family.expect("names are constants");
    let added = registry.register(Box::new(family.clone()));
    added.expect("each name is used once");
    family
}

/// All families of a registry, in Prometheus' text format (version 0.0.4).
pub fn encode(registry: &Registry) -> String {
    let encoded = TextEncoder::new().encode_to_string(&registry.gather());
    encoded.expect("families without rows are left out, and all else can be written")
}
