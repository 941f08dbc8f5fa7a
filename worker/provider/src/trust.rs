//! Decides which changes of an offer a backup may use. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tresor_vocabulary::ids::PointId;
use tresor_worker_host::extent::Extent;
use tresor_worker_lease::port::guest::FullReadReason;

use crate::protocol::{Changes, DiskOffer, RANGES_MAX, Ranges};

/// The attachment with a point's [`Record`].
pub const RECORD: &str = "provider.json";
/// The prefix of the attachments with an offer's files.
pub const FILES: &str = "provider/";
/// The attachment with what a manager knew of a VM that libvirt has backed up.
pub const MANAGER_RECORD: &str = "provider/record.json";

/// What the next backup must know of a point.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Record {
    /// `PROVIDER:MACHINE`; empty for a platform's own offer.
    pub(crate) machine: String,
    pub(crate) token: Value,
    /// The identity and size of each disk.
    pub(crate) disks: BTreeMap<String, (String, u64)>,
}

impl Record {
    /// A missing or damaged record has no disks, so it causes a full read.
    pub fn parse(file: &[u8]) -> Self {
        serde_json::from_slice(file).unwrap_or_default()
    }
}

/// ◆ Changes count only since the lease's parent, and for the same disk of the same size. If point 2 is removed, backup 3 would otherwise
/// lay the changes since point 2 over point 1.
pub(crate) fn changes<'a>(
    disk: &'a DiskOffer,
    parent: Option<&(PointId, Record)>,
) -> Result<&'a Changes, FullReadReason> {
    let (point, record) = parent.ok_or(FullReadReason::First)?;
    let changes = disk.changes.as_ref().ok_or(FullReadReason::Untracked)?;
    match record.disks.get(&disk.name) {
        None if record.disks.is_empty() => Err(FullReadReason::ImageUnknown),
        None => Err(FullReadReason::NewDisk),
        Some((identity, _)) if *identity != disk.identity || identity.is_empty() => Err(FullReadReason::OtherImage),
        Some((_, size)) if *size != disk.size => Err(FullReadReason::Resized),
        Some(_) if changes.unknown.is_some() || changes.since != point.to_string() => {
            Err(FullReadReason::ChangesUnknown)
        }
        Some(_) => Ok(changes),
    }
}

/// The extents of one answer to `ranges`. ◆ Silence never means unchanged, so the answers must cover the disk without a gap.
pub(crate) fn page(page: &Ranges, offset: u64, size: u64) -> Result<Vec<Extent>, &'static str> {
    let extents: Vec<_> = page
        .ranges
        .iter()
        .map(|(at, length)| Extent::new(*at, *length))
        .collect();
    match () {
        () if page.until <= offset || page.until > size => Err("`until` does not advance within the disk"),
        () if extents.len() > RANGES_MAX => Err("an answer has too many ranges"),
        () if extents
            .iter()
            .any(|extent| extent.offset < offset || extent.end() > page.until) =>
        {
            Err("a range lies outside `offset` and `until`")
        }
        () => Ok(extents),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_count_only_since_the_parent_and_for_the_same_disk() {
        let (point, other) = (PointId([1; 16]), PointId([2; 16]).to_string());
        let parent = (
            point,
            Record::parse(br#"{"machine": "", "token": 1, "disks": {"a": ["7", 512]}}"#),
        );
        for (field, value, why) in [
            ("later", json!(1), None),
            ("name", json!("b"), Some(FullReadReason::NewDisk)),
            ("identity", json!("8"), Some(FullReadReason::OtherImage)),
            ("size", json!(1024), Some(FullReadReason::Resized)),
            (
                "changes",
                json!({"since": other, "ranges": true}),
                Some(FullReadReason::ChangesUnknown),
            ),
            ("changes", json!({"ranges": true}), Some(FullReadReason::ChangesUnknown)),
            ("changes", json!(null), Some(FullReadReason::Untracked)),
        ] {
            let mut disk = json!({"name": "a", "identity": "7", "size": 512, "nbd": {"socket": "s"}, "changes": {"since": point.to_string()}});
            disk[field] = value;
            assert_eq!(
                changes(&serde_json::from_value(disk).unwrap(), Some(&parent)).err(),
                why,
                "{field}"
            );
        }
    }

    #[test]
    fn an_answer_must_advance_and_keep_its_ranges_inside() {
        for (range, until, is_valid) in [
            ((10, 10), 20, true),
            ((10, 0), 10, false),
            ((10, 1), 31, false),
            ((9, 2), 20, false),
            ((15, u64::MAX), 30, false),
        ] {
            assert_eq!(
                page(
                    &Ranges {
                        ranges: vec![range],
                        until
                    },
                    10,
                    30
                )
                .is_ok(),
                is_valid,
                "{range:?} {until}"
            );
        }
    }
}
