//! Builds the metrics page anew for each scrape, so that series of removed things disappear.

use prometheus::{CounterVec, GaugeVec, Opts, Registry, TextEncoder};

/// A registry for one scrape.
#[derive(Debug, Default)]
pub(super) struct Page {
    registry: Registry,
}

#[expect(clippy::cast_precision_loss, reason = "numbers of Prometheus are floats")]
pub(super) fn float(number: u64) -> f64 {
    number as f64
}

pub(super) fn seconds(micros: u64) -> f64 {
    float(micros) / 1e6
}

impl Page {
    /// Adds a gauge family. A family without rows is omitted.
    pub(super) fn gauges<'r, const N: usize>(
        &self,
        name: &str,
        help: &str,
        labels: [&str; N],
        rows: impl IntoIterator<Item = ([&'r str; N], f64)>,
    ) {
        let family = GaugeVec::new(Opts::new(name, help), &labels).expect("names are constants");
        for (values, number) in rows {
            family.with_label_values(&values).set(number);
        }
        self.add(family);
    }

    /// Adds a counter family.
    pub(super) fn counts<'r, const N: usize>(
        &self,
        name: &str,
        help: &str,
        labels: [&str; N],
        rows: impl IntoIterator<Item = ([&'r str; N], f64)>,
    ) {
        let family = CounterVec::new(Opts::new(name, help), &labels).expect("names are constants");
        for (values, number) in rows {
            family.with_label_values(&values).inc_by(number);
        }
        self.add(family);
    }

    pub(super) fn gauge(&self, name: &str, help: &str, number: f64) {
        self.gauges(name, help, [], [([], number)]);
    }

    pub(super) fn count(&self, name: &str, help: &str, number: f64) {
        self.counts(name, help, [], [([], number)]);
    }

    /// Adds a family that outlives the scrape.
    pub(super) fn add(&self, family: impl prometheus::core::Collector + 'static) {
        self.registry
            .register(Box::new(family))
            .expect("every name is used once");
    }

    /// In Prometheus' text format (version 0.0.4).
    pub(super) fn text(&self) -> String {
        TextEncoder::new()
            .encode_to_string(&self.registry.gather())
            .expect("families without rows are left out, and all else can be written")
    }
}
