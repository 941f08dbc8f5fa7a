//! What each site tells the other about its own preflight. Both reports travel only through the standby's store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::Time;
use tresor_coordinator_base::texts::{cleaned, shortened};
use tresor_vocabulary::ids::ItemId;

use crate::{MEMBERS_MAX, Record, Stamp};

/// The most problems in a report, and the most bytes of each.
const PROBLEMS_MAX: usize = 16;
const PROBLEM_BYTES_MAX: usize = 500;

/// The result of one site's preflight.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preflight {
    /// The oldest check of a host, by that site's clock. `None`: no host has checked.
    pub checked: Option<Time>,
    pub problems: Vec<String>,
}

impl Preflight {
    /// Keeps the first problems, so that a report fits into a log entry.
    pub fn new(checked: Option<Time>, problems: &[String]) -> Self {
        let problems = problems.iter().take(PROBLEMS_MAX);
        let problems = problems.map(|text| shortened(&cleaned(text), PROBLEM_BYTES_MAX));
        Self {
            checked,
            problems: problems.collect(),
        }
    }
}

/// Follows the [`Record`] in the catalogue. Released versions ignore the bytes after a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryReport {
    pub preflight: Preflight,
    /// The VMs that are off or deleted.
    pub off_since: BTreeMap<ItemId, Time>,
}

impl PrimaryReport {
    pub fn encode_after(&self, record: &Record) -> Vec<u8> {
        postcard::to_extend(self, record.encode()).expect("a report is plain data")
    }

    /// Reads the report behind `record`, which was decoded from `bytes`. A released primary writes none.
    pub fn decode_after(record: &Record, bytes: &[u8]) -> Option<Self> {
        let Self { preflight, off_since } = postcard::from_bytes(bytes.get(record.encode().len()..)?).ok()?;
        Some(Self {
            preflight: Preflight::new(preflight.checked, &preflight.problems),
            off_since: off_since.into_iter().take(MEMBERS_MAX).collect(),
        })
    }
}

/// The content of an object in `reports/`. It is JSON, so that a later version can add fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyReport {
    /// The standby began its checks after it had read this record. So the primary tells a fresh answer without a clock.
    pub stamp: Stamp,
    pub version: u64,
    pub written: Time,
    /// The standby has no point of some VM, and so could not check it.
    pub is_seeding: bool,
    pub preflight: Preflight,
}

impl StandbyReport {
    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("a report is plain data")
    }

    pub fn decode(text: &str) -> Option<Self> {
        let report: Self = serde_json::from_str(text).ok()?;
        Some(Self {
            preflight: Preflight::new(report.preflight.checked, &report.preflight.problems),
            ..report
        })
    }

    /// Whether the standby had read this record, or a later one of its term.
    pub fn answers(&self, stamp: Stamp) -> bool {
        self.stamp.term == stamp.term && self.stamp.claim == stamp.claim && self.stamp.serial >= stamp.serial
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_behind_a_record_disturbs_no_released_reader() {
        let record = Record {
            primary: String::from("a"),
            ..Record::default()
        };
        let report = PrimaryReport {
            preflight: Preflight::new(Some(Time(7)), &[String::from("db: its secret is missing")]),
            off_since: BTreeMap::from([(ItemId([1; 16]), Time(5))]),
        };
        let bytes = report.encode_after(&record);
        assert_eq!(Record::decode(&bytes).as_ref(), Some(&record));
        assert_eq!(PrimaryReport::decode_after(&record, &bytes), Some(report));
        assert_eq!(PrimaryReport::decode_after(&record, &record.encode()), None);
    }

    #[test]
    fn a_standby_report_may_have_later_fields_but_only_a_few_problems() {
        let mut report = StandbyReport::default();
        report.preflight.problems = vec!["x".repeat(9000); 100];
        let text = report.encode().replacen('{', r#"{"later":1,"#, 1);
        let problems = StandbyReport::decode(&text).expect("JSON").preflight.problems;
        assert!(problems.len() == PROBLEMS_MAX && problems[0].len() <= PROBLEM_BYTES_MAX);
    }
}
