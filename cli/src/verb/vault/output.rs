//! The text of `vault list` and `vault show` in both modes, and a cluster's JSON.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::Verdict;

use super::costs::CostsOutput;
use super::key_slots;
use super::locks::LocksOutput;
use super::space::SpaceOutput;
use super::store_shown::{self, StoreOutput};
use crate::verb::output::some;
use crate::verb::status::VerdictOutput;

#[derive(Debug, Serialize)]
pub(crate) struct VaultOutput {
    vault: String,
    id: String,
    pub(super) url: String,
    region: Option<String>,
    profile: String,
    /// `vault show` names each format that the cluster knows. Other commands name only format 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) format: Option<u32>,
    state: String,
    claim: u64,
    items: u64,
    points: u64,
    bytes_stored: u64,
    catalogue_at: Option<String>,
    /// None before the first garbage collection run.
    space: Option<SpaceOutput>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backlogs: Vec<v1::Backlog>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    scrubs: Vec<ScrubOutput>,
    /// All stores, if the vault has several.
    stores: Vec<StoreOutput>,
    /// The write quorum: how many stores must hold a complete backup.
    least: u32,
    /// None if the coordinators have an earlier version.
    verdict: Option<VerdictOutput>,
    /// When the whole vault was last verified, at any level.
    verified_at: Option<String>,
    /// URLs of the stores that have object versioning enabled.
    versioned: Vec<String>,
    /// Absent until a key manager or a key command is used. Empty: key access is OK.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_warnings: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) locks: Vec<LocksOutput>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<QuotaOutput>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    storage_classes: BTreeMap<String, String>,
    #[serde(flatten)]
    costs: CostsOutput,
}

#[derive(Debug, Serialize)]
struct QuotaOutput {
    bytes: u64,
    used: u64,
}

#[derive(Debug, Serialize)]
pub(super) struct ScrubOutput {
    url: String,
    since: Option<String>,
    percent: f64,
    bytes_read: u64,
    read_at: Option<String>,
    #[serde(skip)]
    summary: String,
}

impl From<v1::StoreScrub> for ScrubOutput {
    fn from(scrub: v1::StoreScrub) -> Self {
        Self {
            url: scrub.url,
            since: some(scrub.since),
            percent: f64::from(scrub.millionths) / 10_000.0,
            bytes_read: scrub.bytes_read,
            read_at: some(scrub.read_at),
            summary: scrub.summary,
        }
    }
}

impl From<v1::Vault> for VaultOutput {
    fn from(vault: v1::Vault) -> Self {
        Self {
            costs: CostsOutput::of(&vault),
            format: key_slots::listing(&vault).upgraded.then_some(2),
            vault: vault.name,
            id: vault.id,
            url: human::url(&vault.url),
            region: some(vault.region),
            profile: vault.profile,
            state: vault.state,
            claim: vault.claim,
            items: vault.items,
            points: vault.points,
            bytes_stored: vault.bytes_stored,
            catalogue_at: some(vault.catalogue_at),
            backlogs: vault.backlogs,
            scrubs: vault.scrubs.into_iter().map(ScrubOutput::from).collect(),
            space: vault
                .sweep
                .map(|sweep| SpaceOutput::from(sweep).in_stores(&vault.versioned)),
            verdict: vault.verdict.map(VerdictOutput::from),
            verified_at: some(vault.verified_at),
            versioned: vault.versioned,
            stores: StoreOutput::all(vault.stores),
            least: vault.least,
            storage_classes: vault.storage_classes,
            quota: (vault.quota > 0).then_some(QuotaOutput {
                bytes: vault.quota,
                used: vault.quota_used,
            }),
            locks: LocksOutput::all(vault.locks),
            key_warnings: vault.keys.map(|keys| keys.warnings),
        }
    }
}

impl VaultOutput {
    /// Describes the vault's next garbage collection step. None if there is none.
    pub(crate) fn space_next(&self, now: Timestamp) -> Option<String> {
        let next = self.space.as_ref()?.next_text(&self.vault, now);
        (!next.is_empty()).then_some(next)
    }

    /// As the console's badge: a bad verdict outranks the state.
    fn state_text(&self) -> String {
        match &self.verdict {
            Some(verdict) if verdict.state() != Some(Verdict::Safe) => verdict.state.clone(),
            _ if self.key_warnings.as_ref().is_some_and(|warnings| !warnings.is_empty()) => String::from("key access"),
            _ => self.state.clone(),
        }
    }

    pub(crate) fn row(&self) -> VaultRow {
        // A limited caller gets neither the store nor the figures of a shared vault.
        let known = |number: u64| (!self.url.is_empty()).then_some(number);
        VaultRow {
            name: self.vault.clone(),
            state: self.state_text(),
            url: self.url.clone(),
            items: Some(self.items),
            points: known(self.points),
            bytes_stored: known(self.bytes_stored),
            bytes_to_free: known(self.space.as_ref().map_or(0, SpaceOutput::bytes_to_free)),
        }
    }

    fn key_access(&self) -> Option<String> {
        self.key_warnings.as_deref().map(tresor_vocabulary::human::key_access)
    }

    pub(crate) fn name(&self) -> &str {
        &self.vault
    }

    pub(crate) fn has_id(&self, id: &str) -> bool {
        self.id == id
    }

    pub(super) fn text(&self, now: Timestamp) -> String {
        self.text_with(Vec::new(), now)
    }

    /// `from_store` has the lines that need the vault's key in this process.
    pub(super) fn text_with(&self, from_store: Vec<(&'static str, String)>, now: Timestamp) -> String {
        // Without a node, only the store's facts are known.
        let logged = |text: String| if self.state.is_empty() { String::new() } else { text };
        let format = self.format.map(|format| format!(", format {format}"));
        let mut pairs = vec![
            ("vault", format!("{} ({})", self.vault, self.id)),
            ("state", self.state_text()),
            ("store", self.url.clone()),
            ("region", self.region.clone().unwrap_or_default()),
            ("profile", format!("{}{}", self.profile, format.unwrap_or_default())),
            ("claim", self.claim.to_string()),
            (
                "holds",
                format!(
                    "{} of {}{}",
                    human::many(self.points as usize, "point"),
                    human::many(self.items as usize, "item"),
                    logged(format!(", {} written", human::size(self.bytes_stored)))
                ),
            ),
            (
                "catalogue",
                logged(self.catalogue_at.clone().unwrap_or_else(|| String::from("none yet"))),
            ),
        ];
        // A limited role sees only the name and state of a vault that it shares.
        if self.url.is_empty() {
            pairs.truncate(2);
        }
        pairs.extend(
            self.verdict
                .as_ref()
                .map(|verdict| ("data", human::plain(&verdict.summary))),
        );
        pairs.extend(self.key_access().map(|access| ("key access", access)));
        pairs.push(("storage class", super::storage_class::text(&self.storage_classes)));
        pairs.extend(self.quota.iter().map(|quota| {
            (
                "quota",
                format!("{} of {} used", human::size(quota.used), human::size(quota.bytes)),
            )
        }));
        pairs.extend(self.locks.iter().map(|store| ("locks", store.summary.clone())));
        pairs.extend(self.verified_at.clone().map(|at| ("verified", at)));
        pairs.extend(self.scrubs.iter().map(|scrub| ("scrub", scrub.summary.clone())));
        pairs.extend(super::lifecycle::versions_stay(&self.versioned).map(|stay| ("deletions", stay)));
        pairs.extend(self.space.iter().flat_map(|space| space.pairs(&self.vault, now)));
        pairs.extend(
            self.backlogs
                .iter()
                .map(|left| ("backlog", human::backlog(&left.task, left.bytes, left.seconds_left))),
        );
        pairs.extend(self.costs.pairs());
        pairs.extend(from_store);
        let (text, traffic) = (human::pairs(&pairs), self.costs.tables());
        match self.stores.as_slice() {
            [] => text + &traffic,
            stores => format!("{text}\n\n{}{traffic}", store_shown::table(stores, now)),
        }
    }
}

/// A vault in `vault list` and `status`. A figure is `None` if it is unknown.
#[derive(Default)]
pub(crate) struct VaultRow {
    pub(crate) name: String,
    pub(crate) state: String,
    pub(crate) url: String,
    pub(crate) items: Option<u64>,
    pub(crate) points: Option<u64>,
    pub(crate) bytes_stored: Option<u64>,
    pub(crate) bytes_to_free: Option<u64>,
}

pub(super) fn list(vaults: &[VaultOutput]) -> String {
    table(&Vec::from_iter(vaults.iter().map(VaultOutput::row)))
}

pub(crate) fn table(vaults: &[VaultRow]) -> String {
    if vaults.is_empty() {
        return String::from("no vaults; `tresor vault create NAME --store URL` makes one");
    }
    let mut table = Table::new(&["vault", "state", "store", ">items", ">points", ">written", ">to free"]);
    for vault in vaults {
        table.row([
            vault.name.clone(),
            vault.state.clone(),
            vault.url.clone(),
            vault.items.map(human::count).unwrap_or_default(),
            vault.points.map(human::count).unwrap_or_default(),
            vault.bytes_stored.map(human::size).unwrap_or_default(),
            vault.bytes_to_free.map(human::size).unwrap_or_default(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_vault_of_a_cluster() {
        let shown = VaultOutput::from(v1::Vault {
            id: "ab".repeat(16),
            name: String::from("main"),
            url: String::from("s3://user:hunter2@backups/main"),
            region: String::from("eu"),
            profile: String::from("grain-32k"),
            state: String::from("ready"),
            claim: 3,
            items: 812,
            points: 40_213,
            catalogue_at: String::new(),
            bytes_stored: 7 << 40,
            sweep: Some(v1::Sweep {
                listed_at: String::from("2026-03-10T02:00:00Z"),
                stored: 6 << 40,
                needed: 5 << 40,
                freed: 1 << 40,
                waits: vec![v1::SweepWait {
                    bytes: 12 << 30,
                    goes_at: String::from("2026-03-11T02:00:00Z"),
                    ..Default::default()
                }],
                ..Default::default()
            }),
            ..Default::default()
        });
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        insta::assert_snapshot!(shown.text(now), @"
        vault      main (abababababababababababababababab)
        state      ready
        store      s3://backups/main
        region     eu
        profile    grain-32k
        claim      3
        holds      40 213 points of 812 items, 7.0 TiB written
        catalogue  none yet
        space      recovery points need 5.0 TiB of 6.0 TiB; 1.0 TiB freed so far
        next       12.0 GiB will be freed in 14 h
        ");
        insta::assert_snapshot!(list(&[shown]), @"
        VAULT  STATE  STORE              ITEMS  POINTS  WRITTEN   TO FREE
        main   ready  s3://backups/main    812  40 213  7.0 TiB  12.0 GiB
        ");
    }
}
