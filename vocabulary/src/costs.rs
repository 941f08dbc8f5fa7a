//! The traffic of a store, its prices, and what both cost. Amounts have no currency, and a GB has 10⁹ bytes.

use std::fmt;
use std::ops::AddAssign;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const MILLION: u64 = 1_000_000;
const GB: f64 = 1e9;

/// The requests and bytes that providers bill.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BilledTraffic {
    /// Bytes read from the store.
    pub downloaded: u64,
    /// Bytes written to it.
    pub uploaded: u64,
    /// GET and HEAD requests.
    pub reads: u64,
    /// PUT and LIST requests.
    pub writes: u64,
}

impl AddAssign for BilledTraffic {
    /// Saturates, because the log adds the numbers of workers.
    fn add_assign(&mut self, other: Self) {
        self.downloaded = self.downloaded.saturating_add(other.downloaded);
        self.uploaded = self.uploaded.saturating_add(other.uploaded);
        self.reads = self.reads.saturating_add(other.reads);
        self.writes = self.writes.saturating_add(other.writes);
    }
}

/// An amount of money, in millionths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Money(pub u64);

impl Money {
    /// In whole units of the currency.
    pub fn units(self) -> f64 {
        self.0 as f64 / MILLION as f64
    }
}

impl FromStr for Money {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (whole, fraction) = text.trim().split_once('.').unwrap_or((text.trim(), ""));
        let are_digits = whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit());
        let is_amount = are_digits && (1..=9).contains(&whole.len()) && fraction.len() <= 6;
        let millionths = format!("{whole}{fraction:0<6}").parse().ok().filter(|_| is_amount);
        millionths
            .map(Self)
            .ok_or_else(|| format!("{text:?} is not an amount; write for instance 0.023, without a currency"))
    }
}

impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:06}", self.0 / MILLION, self.0 % MILLION);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// The prices of a store, written as `storage=0.023,download=0.09,reads=0.0004,writes=0.005`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Prices {
    /// For a GB and a month.
    pub storage: Money,
    /// For a GB.
    pub download: Money,
    /// For 1,000 GET or HEAD requests.
    pub reads: Money,
    /// For 1,000 PUT or LIST requests.
    pub writes: Money,
}

impl Prices {
    /// The cost of some traffic.
    pub fn of_traffic(&self, traffic: BilledTraffic) -> f64 {
        let requests = traffic.reads as f64 * self.reads.units() + traffic.writes as f64 * self.writes.units();
        self.of_download(traffic.downloaded) + requests / 1000.0
    }

    /// The cost of downloading bytes, without their requests.
    pub fn of_download(&self, bytes: u64) -> f64 {
        bytes as f64 / GB * self.download.units()
    }

    /// The cost of keeping bytes for a month.
    pub fn of_storage(&self, bytes: u64) -> f64 {
        bytes as f64 / GB * self.storage.units()
    }
}

impl FromStr for Prices {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut prices, mut named) = (Self::default(), Vec::new());
        for part in text.split(',') {
            let (name, amount) = part.split_once('=').unwrap_or((part, ""));
            let price = match name.trim() {
                name if named.contains(&name) => return Err(format!("{name} has two prices")),
                "storage" => &mut prices.storage,
                "download" => &mut prices.download,
                "reads" => &mut prices.reads,
                "writes" => &mut prices.writes,
                name => {
                    return Err(format!(
                        "{name:?} is no price; write for instance storage=0.023,download=0.09,reads=0.0004,writes=0.005"
                    ));
                }
            };
            *price = amount.parse()?;
            named.push(name.trim());
        }
        // Free storage would end all repacking, so that must be said.
        match named.contains(&"storage") {
            true => Ok(prices),
            false => Err(String::from(
                "the price of storage is missing; write storage=0 if it is free",
            )),
        }
    }
}

impl fmt::Display for Prices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "storage={}", self.storage)?;
        let others = [
            ("download", self.download),
            ("reads", self.reads),
            ("writes", self.writes),
        ];
        let mut billed = others.into_iter().filter(|(_, price)| price.0 > 0);
        billed.try_for_each(|(name, price)| write!(f, ",{name}={price}"))
    }
}

/// A cost for people. A small one is not rounded to nothing.
pub fn cost_text(cost: f64) -> String {
    match cost {
        _ if cost > 0.0 && cost < 0.005 => String::from("< 0.01"),
        _ => format!("{cost:.2}"),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn prices_are_written_as_they_are_read() {
        for text in [
            "storage=0.023,download=0.09,reads=0.0004,writes=0.005",
            "storage=0",
            "storage=10,writes=100",
        ] {
            assert_eq!(text.parse::<Prices>().unwrap().to_string(), text);
        }
        for wrong in [
            "",
            "download=1",
            "storage",
            "storage=$1",
            "storage=-1",
            "storage=1,storage=2",
            "storage=0,023",
        ] {
            assert!(wrong.parse::<Prices>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_terabyte_and_a_million_reads_cost_their_list_prices() {
        let prices: Prices = "storage=0.023,download=0.09,reads=0.0004".parse().unwrap();
        let traffic = BilledTraffic {
            downloaded: 1_000_000_000_000,
            reads: 1_000_000,
            ..BilledTraffic::default()
        };
        assert_eq!(cost_text(prices.of_traffic(traffic)), "90.40");
        assert_eq!(cost_text(prices.of_storage(traffic.downloaded)), "23.00");
    }
}
