//! Output format of a point, from either a coordinator's log or its manifest.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::stored_texts::Hold;
use tresor_proto::v1;
use tresor_storage::manifest::ManifestDisk;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::ids::hex;
use tresor_worker::home::KnownPoint;

use crate::catalogue_summary::CatalogueSummary;
use crate::output::some;

/// Digits of an id in a list: few enough to type, and enough for a million points.
const DIGITS: usize = 12;

#[derive(Debug, Serialize)]
pub(super) struct PointOutput {
    pub(super) point: String,
    item: String,
    item_id: String,
    vault: String,
    time: String,
    consistency: String,
    keep_until: Option<String>,
    /// The reason for the legal hold.
    held: Option<String>,
    removed_at: Option<String>,
    /// By store number.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    immutable_until: BTreeMap<u32, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    suspect: Option<String>,
    /// The site that made a branch point.
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    /// The point of which this is a backup copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
    /// The vaults that have a backup copy of this point.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    copied_to: Vec<String>,
    #[serde(flatten)]
    known: PointDetails,
    /// The time zone of the item's policy, for text output.
    #[serde(skip)]
    zone: String,
}

/// Facts that only the log or only the manifest has.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum PointDetails {
    Log {
        undo_until: Option<String>,
        harmed: bool,
        manifest: String,
        /// Why a VM's point has no stronger consistency. `moment` identifies its consistency group.
        consistency_reason: Option<String>,
        moment: Option<String>,
        notes: Vec<String>,
    },
    Manifest {
        parent: Option<String>,
        consistency_reason: String,
        live: bool,
        disks: Vec<DiskOutput>,
        bytes_read: u64,
        bytes_new: u64,
        bytes_stored: u64,
    },
}

#[derive(Debug, Serialize)]
struct DiskOutput {
    name: String,
    size: u64,
    root: String,
    source_kind: String,
    source_format: String,
}

impl From<v1::Point> for PointOutput {
    fn from(point: v1::Point) -> Self {
        Self {
            point: point.id,
            item: point.item_name,
            item_id: point.item,
            vault: point.vault,
            time: point.time,
            consistency: point.consistency,
            keep_until: some(point.keep_until),
            held: some(point.held),
            removed_at: some(point.hidden_at),
            immutable_until: point.immutable_until.into_iter().collect(),
            suspect: some(point.suspect),
            site: some(point.site),
            origin: some(point.origin),
            copied_to: point.copied_to,
            known: PointDetails::Log {
                undo_until: some(point.undo_until),
                harmed: point.harmed,
                manifest: hex(&point.manifest),
                consistency_reason: some(point.reason),
                moment: some(point.group),
                notes: point.notes,
            },
            zone: point.zone,
        }
    }
}

impl From<&ManifestDisk> for DiskOutput {
    fn from(disk: &ManifestDisk) -> Self {
        Self {
            name: disk.name.clone(),
            size: disk.root.size,
            root: disk.root.id.to_string(),
            source_kind: disk.source_kind.clone(),
            source_format: disk.source_format.clone(),
        }
    }
}

impl PointOutput {
    /// Builds the output from a manifest. `left` is the cluster state from the vault's catalogue.
    pub(super) fn read(vault: &str, point: &KnownPoint, left: Option<&CatalogueSummary>) -> Self {
        let manifest = &point.manifest;
        // A catalogue may lack the reasons of some holds.
        let written = left.and_then(|left| left.hold(manifest.point));
        Self {
            point: manifest.point.to_string(),
            item: manifest.item_name.clone(),
            item_id: manifest.item.to_string(),
            vault: vault.to_owned(),
            time: manifest.time.clone(),
            consistency: manifest.consistency.word().to_owned(),
            keep_until: manifest.keep_until.clone(),
            held: point.held.as_deref().or(written).map(str::to_owned),
            removed_at: point.removed_at.clone(),
            immutable_until: BTreeMap::new(),
            suspect: None,
            site: None,
            origin: None,
            copied_to: Vec::new(),
            known: PointDetails::Manifest {
                parent: manifest.parent.map(|parent| parent.to_string()),
                consistency_reason: manifest.consistency_reason.clone(),
                live: manifest.live,
                disks: manifest.disks.iter().map(DiskOutput::from).collect(),
                bytes_read: manifest.bytes_read,
                bytes_new: manifest.bytes_new,
                bytes_stored: manifest.bytes_stored,
            },
            zone: String::new(),
        }
    }

    fn state(&self) -> String {
        let branch = self
            .site
            .as_ref()
            .map_or(String::from("branch"), |site| format!("branch of site {site}"));
        let words = [
            (matches!(self.known, PointDetails::Log { harmed: true, .. }), "DAMAGED"),
            (self.removed_at.is_some(), "removed"),
            (
                self.site.is_some() || self.held.as_deref().map(Hold::of) == Some(Hold::Branch),
                &branch,
            ),
            (self.origin.is_some(), "copy"),
            (self.held.is_some(), "held"),
            (self.suspect.is_some(), "suspect"),
            (matches!(self.known, PointDetails::Manifest { live: true, .. }), "live"),
        ];
        let words: Vec<&str> = words
            .iter()
            .filter(|(is_so, _)| *is_so)
            .map(|(_, word)| *word)
            .collect();
        words.join(", ")
    }

    /// Converts the times in `text` to the zone of the item's policy.
    fn there(&self, text: &str) -> String {
        human::in_zone(text, &self.zone)
    }

    /// The hint on how to undelete a removed point, while that is possible.
    fn undo(&self) -> String {
        let until = match &self.known {
            _ if self.removed_at.is_none() => return String::new(),
            PointDetails::Log {
                undo_until: Some(until),
                ..
            } => format!("until {until} "),
            PointDetails::Log { .. } => return String::new(),
            PointDetails::Manifest { .. } => String::new(),
        };
        format!("; {until}`tresor point undelete` brings it back")
    }

    /// One line that says what happened to the point.
    pub(super) fn line(&self, end: &str) -> String {
        let (time, undo) = (self.there(&self.time), self.there(&self.undo()));
        human::plain(&format!("{} of {time}, point {}, {end}{undo}", self.item, self.point))
    }

    pub(super) fn text(&self) -> String {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let removed = text(&self.removed_at) + &self.undo();
        let mut pairs = vec![
            ("point", self.point.clone()),
            ("item", format!("{} ({})", self.item, self.item_id)),
            ("vault", self.vault.clone()),
            ("time", self.there(&self.time)),
            ("consistency", self.consistency.clone()),
            ("keep until", self.there(&text(&self.keep_until))),
            ("copy of", text(&self.origin)),
            ("copied to", self.copied_to.join(", ")),
            ("held", text(&self.held)),
            ("removed", self.there(&removed)),
        ];
        pairs.extend(
            self.immutable_until
                .iter()
                .map(|(store, until)| ("immutable", format!("until {} in store {store}", self.there(until)))),
        );
        pairs.extend(self.suspect.iter().map(|why| ("suspect", self.there(why))));
        match &self.known {
            PointDetails::Log {
                harmed,
                manifest,
                consistency_reason,
                moment,
                notes,
                ..
            } => {
                let why = match harmed {
                    true => "a part of it is missing or damaged; `tresor vault verify` says more",
                    false => "",
                };
                pairs.extend([("reason", text(consistency_reason)), ("moment", text(moment))]);
                pairs.extend(notes.iter().map(|note| ("note", note.clone())));
                pairs.extend([("harmed", why.to_owned()), ("manifest", manifest.clone())]);
                human::pairs(&pairs)
            }
            PointDetails::Manifest {
                parent,
                consistency_reason,
                live,
                disks,
                bytes_read,
                bytes_new,
                bytes_stored,
            } => {
                let why = match live {
                    true => "disks were in use or changed during the backup",
                    false => "",
                };
                pairs.extend([
                    ("reason", consistency_reason.clone()),
                    ("live", why.to_owned()),
                    ("parent", text(parent)),
                    ("read", human::size(*bytes_read)),
                    ("new", human::size(*bytes_new)),
                    ("stored", human::size(*bytes_stored)),
                ]);
                let mut table = Table::new(&["disk", ">size", "from", "format", "root"]);
                for disk in disks {
                    table.row([
                        disk.name.clone(),
                        human::size(disk.size),
                        disk.source_kind.clone(),
                        disk.source_format.clone(),
                        disk.root.chars().take(16).collect(),
                    ]);
                }
                format!("{}\n\n{}", human::pairs(&pairs), table.render())
            }
        }
    }
}

pub(super) fn table(points: &[PointOutput]) -> String {
    if points.is_empty() {
        return String::from("no recovery points");
    }
    let mut table = Table::new(&["time", "item", "point", "vault", "consistency", "keep until", ""]);
    for point in points {
        let whole = point.time.parse::<Timestamp>().map(human::time);
        table.row([
            point.there(&whole.unwrap_or_else(|_| point.time.clone())),
            point.item.clone(),
            point.point.chars().take(DIGITS).collect(),
            point.vault.clone(),
            point.consistency.clone(),
            point.there(point.keep_until.as_deref().unwrap_or_default()),
            point.state(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point() -> PointOutput {
        PointOutput::from(v1::Point {
            id: "ab".repeat(16),
            item: "cd".repeat(16),
            item_name: String::from("web-03"),
            vault: String::from("main"),
            time: String::from("2026-03-10T12:00:00.25Z"),
            consistency: String::from("crash"),
            keep_until: String::from("2027-01-01T00:00:00Z"),
            held: String::from("audit of 2026"),
            hidden_at: String::from("2026-03-11T08:00:00Z"),
            undo_until: String::from("2026-03-18T08:00:00Z"),
            harmed: true,
            manifest: vec![0xef; 32].into(),
            ..Default::default()
        })
    }

    #[test]
    fn the_text_of_a_point_about_which_there_is_much_to_say() {
        insta::assert_snapshot!(point().text(), @"
        point        abababababababababababababababab
        item         web-03 (cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd)
        vault        main
        time         2026-03-10T12:00:00Z
        consistency  crash
        keep until   2027-01-01T00:00:00Z
        held         audit of 2026
        removed      2026-03-11T08:00:00Z; until 2026-03-18T08:00:00Z `tresor point undelete` brings it back
        harmed       a part of it is missing or damaged; `tresor vault verify` says more
        manifest     efefefefefefefefefefefefefefefefefefefefefefefefefefefefefefefef
        ");
        insta::assert_snapshot!(point().line("is removed"), @"web-03 of 2026-03-10T12:00:00.25Z, point abababababababababababababababab, is removed; until 2026-03-18T08:00:00Z `tresor point undelete` brings it back");
    }

    #[test]
    fn the_point_of_a_machine_says_what_is_special_about_it() {
        let point = PointOutput::from(v1::Point {
            reason: String::from("the guest agent does not answer"),
            group: String::from("00000000000000ab"),
            notes: ["vdb was read in full: it is a new disk", "vdc is missing"]
                .map(String::from)
                .into(),
            ..Default::default()
        });
        let text = point.text();
        let said = |name: &str| {
            let lines = text.lines().filter_map(|line| line.strip_prefix(name));
            lines.map(str::trim).collect::<Vec<_>>()
        };
        assert_eq!(said("reason"), ["the guest agent does not answer"]);
        assert_eq!(said("moment"), ["00000000000000ab"]);
        assert_eq!(
            said("note"),
            ["vdb was read in full: it is a new disk", "vdc is missing"]
        );
    }

    #[test]
    fn the_text_of_a_point_that_was_read_without_a_coordinator() {
        let point = PointOutput {
            known: PointDetails::Manifest {
                parent: None,
                consistency_reason: String::new(),
                live: true,
                disks: vec![DiskOutput {
                    name: String::from("vda"),
                    size: 20 << 30,
                    root: "ef".repeat(32),
                    source_kind: String::from("file"),
                    source_format: String::from("qcow2"),
                }],
                bytes_read: 3 << 30,
                bytes_new: 210 << 20,
                bytes_stored: 88 << 20,
            },
            ..point()
        };
        insta::assert_snapshot!(point.text(), @"
        point        abababababababababababababababab
        item         web-03 (cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd)
        vault        main
        time         2026-03-10T12:00:00Z
        consistency  crash
        keep until   2027-01-01T00:00:00Z
        held         audit of 2026
        removed      2026-03-11T08:00:00Z; `tresor point undelete` brings it back
        live         disks were in use or changed during the backup
        read         3.0 GiB
        new          210.0 MiB
        stored       88.0 MiB

        DISK      SIZE  FROM  FORMAT  ROOT
        vda   20.0 GiB  file  qcow2   efefefefefefefef
        ");
        assert_eq!(point.state(), "removed, held, live");
    }

    #[test]
    fn a_point_of_an_item_with_a_policy_has_the_times_of_its_clocks() {
        let point = PointOutput {
            zone: String::from("Europe/Berlin"),
            ..point()
        };
        let table = table(std::slice::from_ref(&point));
        assert!(table.contains("\n2026-03-10T13:00:00+01:00  web-03"), "{table}");
        assert!(
            point
                .text()
                .contains("removed      2026-03-11T09:00:00+01:00; until 2026-03-18T09:00:00+01:00 ")
        );
        let shown = serde_json::to_value(&point).expect("it has string keys");
        assert_eq!(shown["time"], "2026-03-10T12:00:00.25Z", "programs get UTC");
    }

    #[test]
    fn the_table_of_points() {
        insta::assert_snapshot!(table(&[point()]), @"
        TIME                  ITEM    POINT         VAULT  CONSISTENCY  KEEP UNTIL
        2026-03-10T12:00:00Z  web-03  abababababab  main   crash        2027-01-01T00:00:00Z  DAMAGED, removed, held
        ");
    }
}
