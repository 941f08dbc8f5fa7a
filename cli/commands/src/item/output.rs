//! Output format of an item.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_console::report::recovery::DrillsRow;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};

use crate::conditions;
use crate::conditions::ConditionOutput;
use crate::output::{labels, some};

#[derive(Debug, Serialize)]
struct DiskOutput {
    name: String,
    path: String,
    format: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct ItemOutput {
    pub(super) item: String,
    item_id: String,
    pub(super) vault: String,
    protected: bool,
    pub(super) state: String,
    policy: Option<String>,
    host: Option<String>,
    worker_labels: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
    disks: Vec<DiskOutput>,
    /// The VM's UUID, its QMP socket path, `PROVIDER:MACHINE`, or `offered`. `machine_at` is the worker that sees the VM.
    machine: Option<String>,
    machine_at: Option<String>,
    /// The parent of the VM's next backup, unless that backup reads all disks in full.
    changes_since: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key_access: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    suspect: Option<String>,
    /// The provider of the platform that manages its machine, and why that platform has ended its protection.
    #[serde(skip_serializing_if = "Option::is_none")]
    manager: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retired: Option<String>,
    /// How the guest is quiesced at the start of a backup. `mounts` and `hook` belong to this setting.
    freeze: Option<String>,
    mounts: Vec<String>,
    hook: Option<String>,
    /// Every nth backup reads all disks in full.
    read_all_every: Option<u32>,
    /// Since when all disks are read in full, because changed block tracking proved wrong.
    distrusted_since: Option<String>,
    /// The patterns, and the disks that they match now.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    exclude_disks: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    excluded_disks: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    allow_live: bool,
    allow_backing: bool,
    points: u64,
    newest_point: Option<String>,
    newest_time: Option<String>,
    pub(super) next_due: Option<String>,
    failures: u32,
    last_failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drills: Option<DrillsRow>,
    /// The id of the item whose backup copies this item holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    copy_of: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    copies: Vec<v1::ItemCopies>,
    /// Lists leave out the conditions that are true.
    conditions: Vec<ConditionOutput>,
    /// The time zone of the item's policy, for text output.
    #[serde(skip)]
    zone: String,
}

impl From<v1::Item> for ItemOutput {
    fn from(item: v1::Item) -> Self {
        let spec = item.spec.unwrap_or_default();
        let is_machine = spec.machine.is_some();
        let machine = spec.machine.unwrap_or_default();
        let disk = |disk: v1::AdminDisk| DiskOutput {
            name: disk.name,
            path: disk.path,
            format: some(disk.format),
        };
        Self {
            item: spec.name,
            item_id: item.id,
            vault: spec.vault,
            protected: item.protected,
            state: item.state,
            policy: some(spec.policy),
            host: some(spec.host),
            worker_labels: spec.worker_labels,
            labels: spec.labels,
            disks: spec.disks.into_iter().map(disk).collect(),
            machine: some(machine.uuid)
                .or(some(machine.qmp))
                .or(some(machine.provider))
                .or(machine.offered.then(|| String::from("offered"))),
            machine_at: some(item.machine_at),
            changes_since: some(item.changes_since),
            key_access: some(item.key_access),
            suspect: some(item.suspect),
            manager: some(item.manager),
            retired: some(item.retired),
            freeze: some(machine.freeze),
            mounts: machine.mounts,
            hook: some(machine.hook),
            read_all_every: is_machine.then_some(machine.read_all_every),
            distrusted_since: some(item.distrusted_since),
            exclude_disks: machine.exclude_disks,
            excluded_disks: item.excluded_disks,
            warnings: item.warnings,
            allow_live: spec.allow_live,
            allow_backing: spec.allow_backing,
            points: item.points,
            newest_point: some(item.newest_point),
            newest_time: some(item.newest_time),
            next_due: some(item.next_due),
            failures: item.failures,
            last_failure: some(item.last_failure),
            drills: item.drills.map(DrillsRow::from),
            conditions: ConditionOutput::all(item.conditions),
            copy_of: some(item.copy_of),
            copies: item.copies,
            zone: item.zone,
        }
    }
}

impl ItemOutput {
    pub(super) fn due(&self) -> Option<String> {
        let due = self.next_due.as_deref()?;
        Some(human::in_zone(due, &self.zone))
    }

    fn copies_text(&self) -> String {
        let in_vault = |copies: &v1::ItemCopies| {
            let due = match copies.due.len() {
                0 => String::new(),
                due => format!(" ({due} more due)"),
            };
            format!("{} in vault {}{due}", human::count(copies.points), copies.vault)
        };
        Vec::from_iter(self.copies.iter().map(in_vault)).join(", ")
    }

    pub(super) fn text(&self, now: Timestamp) -> String {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let newest = match (&self.newest_time, &self.newest_point) {
            (Some(time), Some(point)) => {
                let there = human::in_zone(time, &self.zone);
                format!("{there} ({}), point {point}", human::ago(time, now))
            }
            _ => String::from("none"),
        };
        let allowed: Vec<&str> = [
            (self.allow_live, "live disks"),
            (self.allow_backing, "backing files elsewhere"),
        ]
        .into_iter()
        .filter_map(|(is, what)| is.then_some(what))
        .collect();
        let failures = match self.failures {
            0 => String::new(),
            1 => format!("the last job: {}", text(&self.last_failure)),
            count => format!("{count} in a row: {}", text(&self.last_failure)),
        };
        let machine = match (&self.machine, &self.machine_at) {
            (None, _) => String::new(),
            (Some(other), _) if other.contains(['/', ':']) || other == "offered" => other.clone(),
            (Some(uuid), Some(worker)) => format!("{uuid} on {worker}"),

            (Some(uuid), None) => format!("{uuid}; no worker sees it"),
        };
        let mut held = text(&self.freeze);
        if !self.mounts.is_empty() {
            held.push_str(&format!(", only {}", self.mounts.join(", ")));
        }
        if let Some(hook) = &self.hook {
            held.push_str(&format!(", with hook {hook}"));
        }
        let read_in_full = match (&self.distrusted_since, self.read_all_every) {
            (Some(since), _) => format!(
                "always since {}, because the dirty bitmap was wrong; protect the VM again to trust it",
                human::in_zone(since, &self.zone)
            ),
            (None, Some(1)) => String::from("always"),
            (None, Some(every)) => format!("in one of {} backups", human::count(every.into())),
            (None, None) => String::new(),
        };
        let mut shown = human::pairs(&[
            ("item", format!("{} ({})", self.item, self.item_id)),
            ("state", self.state.clone()),
            ("vault", self.vault.clone()),
            ("policy", self.policy.clone().unwrap_or_else(|| String::from("none"))),
            ("next due", self.due().unwrap_or_default()),
            ("points", human::count(self.points)),
            ("newest", newest),
            ("copies", self.copies_text()),
            ("copy of", text(&self.copy_of)),
            ("failures", failures),
            ("machine", machine),
            ("excludes", self.exclude_disks.join(", ")),
            ("excluded now", self.excluded_disks.join(", ")),
            ("warning", self.warnings.join("; ")),
            ("freeze", held),
            ("key access", text(&self.key_access)),
            ("suspect", text(&self.suspect)),
            ("manager", text(&self.manager)),
            ("retired", text(&self.retired)),
            ("read in full", read_in_full),
            ("host", text(&self.host)),
            ("workers", labels(&self.worker_labels)),
            ("labels", labels(&self.labels)),
            ("allowed", allowed.join(", ")),
        ]);
        shown.push_str(&conditions::paragraph(&self.conditions, &self.zone));
        if let Some(drills) = &self.drills {
            shown.push_str("\n\n");
            shown.push_str(&human::pairs(&drills.details(&self.zone)));
        }
        if !self.disks.is_empty() {
            let mut table = Table::new(&["disk", "path", "format"]);
            for disk in &self.disks {
                let format = disk.format.clone().unwrap_or_else(|| String::from("by extension"));
                table.row([disk.name.clone(), disk.path.clone(), format]);
            }
            shown.push_str("\n\n");
            shown.push_str(&table.render());
        }
        shown
    }
}

pub(super) fn table(items: &[ItemOutput], now: Timestamp) -> String {
    let mut table = Table::new(&[
        "item", "vault", "policy", "state", ">points", ">newest", "next due", "host",
    ]);
    for item in items {
        let newest = item.newest_time.as_deref().map(|time| human::ago(time, now));
        table.row([
            item.item.clone(),
            item.vault.clone(),
            item.policy.clone().unwrap_or_default(),
            item.copy_of
                .as_ref()
                .map_or_else(|| item.state.clone(), |_| String::from("copies")),
            human::count(item.points),
            newest.unwrap_or_else(|| String::from("none")),
            item.due().unwrap_or_default(),
            item.host.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(name: &str) -> v1::Item {
        v1::Item {
            version: 7,
            late_since: String::new(),
            last_success: String::new(),
            id: "ab".repeat(16),
            spec: Some(v1::ItemSpec {
                name: name.to_owned(),
                vault: String::from("main"),
                policy: String::from("daily"),
                host: String::from("kvm-7"),
                labels: BTreeMap::from([(String::from("tier"), String::from("gold"))]),
                disks: vec![v1::AdminDisk {
                    name: String::from("vda"),
                    path: String::from("/vm/web-03.qcow2"),
                    ..Default::default()
                }],
                allow_live: true,
                ..Default::default()
            }),
            protected: true,
            state: String::from("failing"),
            newest_point: "cd".repeat(16),
            newest_time: String::from("2026-03-10T02:30:00Z"),
            next_due: String::from("2026-03-11T02:30:00Z"),
            points: 1234,
            failures: 2,
            last_failure: String::from("no worker on kvm-7"),
            zone: String::from("Europe/Berlin"),
            ..Default::default()
        }
    }

    fn now() -> Timestamp {
        "2026-03-10T12:00:00Z".parse().expect("a time")
    }

    #[test]
    fn the_text_of_an_item() {
        insta::assert_snapshot!(ItemOutput::from(item("web-03")).text(now()), @"
        item      web-03 (abababababababababababababababab)
        state     failing
        vault     main
        policy    daily
        next due  2026-03-11T03:30:00+01:00
        points    1 234
        newest    2026-03-10T03:30:00+01:00 (9 h), point cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd
        failures  2 in a row: no worker on kvm-7
        host      kvm-7
        labels    tier=gold
        allowed   live disks

        DISK  PATH              FORMAT
        vda   /vm/web-03.qcow2  by extension
        ");
    }

    #[test]
    fn an_item_says_which_machine_it_is() {
        let shown = |machine: v1::MachineSpec, machine_at: &str| {
            let mut item = item("web-03");
            item.spec.as_mut().expect("it has one").machine = Some(machine);
            item.machine_at = machine_at.to_owned();
            ItemOutput::from(item).text(now())
        };
        let libvirts = v1::MachineSpec {
            uuid: String::from("4dea22b3-1d52-d8f3-2516-782e98ab3fa0"),
            freeze: String::from("agent"),
            mounts: ["/", "/srv"].map(String::from).into(),
            hook: String::from("db"),
            read_all_every: 30,
            ..Default::default()
        };
        let seen = shown(libvirts.clone(), "kvm-7");
        assert!(seen.contains("4dea22b3-1d52-d8f3-2516-782e98ab3fa0 on kvm-7"), "{seen}");
        assert!(seen.contains("agent, only /, /srv, with hook db"), "{seen}");
        assert!(seen.contains("in one of 30 backups"), "{seen}");
        assert!(shown(libvirts.clone(), "").contains("no worker sees it"));
        let mut distrusted = item("web-03");
        distrusted.spec.as_mut().expect("it has one").machine = Some(libvirts);
        distrusted.distrusted_since = String::from("2026-03-10T02:30:00Z");
        let distrusted = ItemOutput::from(distrusted).text(now());
        assert!(
            distrusted.contains("always since 2026-03-10T03:30:00+01:00, because"),
            "{distrusted}"
        );
        let bare = v1::MachineSpec {
            qmp: String::from("/run/web.qmp"),
            ..Default::default()
        };
        let seen = shown(bare, "");
        assert!(
            seen.contains("/run/web.qmp") && !seen.contains("no worker sees it"),
            "{seen}"
        );
    }

    #[test]
    fn the_table_of_items() {
        let fresh = v1::Item {
            state: String::from("never"),
            newest_time: String::new(),
            points: 0,
            ..item("new-\u{1b}[31m")
        };
        let items = [item("web-03"), fresh].map(ItemOutput::from);
        insta::assert_snapshot!(table(&items, now()), @"
        ITEM       VAULT  POLICY  STATE    POINTS  NEWEST  NEXT DUE                   HOST
        web-03     main   daily   failing   1 234     9 h  2026-03-11T03:30:00+01:00  kvm-7
        new-\u{fffd}[31m  main   daily   never         0    none  2026-03-11T03:30:00+01:00  kvm-7
        ");
    }
}
