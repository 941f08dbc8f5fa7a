//! Single rows in their stored form, for a catalogue.

use tresor_coordinator_base::table::RowChange;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};

use super::State;
use super::limits::LimitSubject;

/// Selects one row of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowSelector {
    /// The marks: clock, versions, the head of the audit trail.
    Marks,
    Vault(VaultId),
    /// A vault's verify results.
    Examined(VaultId),
    Policy(PolicyId),
    Item(ItemId),
    Point(PointId),
    GivenUp(PointId),
    /// An item's VM settings.
    Machine(ItemId),
    Note(PointId),
    /// A policy's consistency group mode.
    Together(PolicyId),
    /// A vault's garbage collection state.
    Sweep(VaultId),
    /// A vault's replicas.
    Stores(VaultId),
    PolicyDrills(PolicyId),
    /// An item's own drill settings, if it has any. Its records would crowd out points.
    ItemDrills(ItemId),
    Site(VaultId),
    Keys(VaultId),
    Tag(PointId),
    Locks(VaultId),
    Quota(VaultId),
    PointLocks(PointId),
    /// The ransomware signal of a suspect item.
    Signal(ItemId),
    /// Where an item's VM last ran.
    Location(ItemId),
    SourceChange(ItemId),
    Protections(VaultId),
    SiteEvidence(VaultId),
    PolicyCopies(PolicyId),
    CopyLink(ItemId),
    Origin(PointId),
    ExcludedDisks(ItemId),
    Damage(VaultId),
    Unaccounted(VaultId),
    DiskRecord(ItemId),
    Prices(VaultId),
    VmMoves(ItemId),
    UnconfirmedPoint(PointId),
    Managed(ItemId),
}

impl State {
    /// Rows of the limits of a vault's stores, as they are stored.
    pub fn stored_limits(&self, vault: VaultId) -> Vec<RowChange> {
        let is_of_vault = |subject: &LimitSubject| self.urls_of(vault).any(|url| subject.has_store(url));
        let limits = self.limits.iter().filter(|(subject, _)| is_of_vault(subject));
        limits
            .filter_map(|(subject, _)| self.limits.stored(15, subject))
            .collect()
    }

    /// The stored rows of a vault's auto-protection rules, each with the policy that it assigns.
    pub fn stored_rules(&self, vault: VaultId) -> Vec<(PolicyId, RowChange)> {
        let rules = self.rules.iter().filter(|(_, rule)| rule.spec.vault == vault);
        let mut stored = Vec::new();
        for (name, rule) in rules {
            let rows = self
                .rule_options
                .stored(70, name)
                .into_iter()
                .chain(self.rules.stored(24, name));
            stored.extend(rows.map(|row| (rule.spec.policy, row)));
        }
        stored
    }

    /// The stored rows of VMs that a user has unprotected in a vault.
    pub fn stored_declined(&self, vault: VaultId) -> Vec<RowChange> {
        let declined = self.declined.iter().filter(|(_, row)| row.vault == vault);
        declined
            .filter_map(|(machine, _)| self.declined.stored(23, machine))
            .collect()
    }

    /// The stored rows of the machines that providers have restored from a vault's items.
    pub fn stored_restored(&self, vault: VaultId) -> Vec<RowChange> {
        let vault_of = |machine| Some(self.items.get(&self.restored_from(machine)?)?.spec.vault);
        let machines = self
            .restored
            .iter()
            .filter(|(machine, _)| vault_of(**machine) == Some(vault));
        machines
            .filter_map(|(machine, _)| self.restored.stored(55, machine))
            .collect()
    }

    /// A row in its stored form, if it exists. The literals are table numbers.
    pub fn stored(&self, row: RowSelector) -> Option<RowChange> {
        match row {
            RowSelector::Marks => self.marks.stored(1, &()),
            RowSelector::Vault(id) => self.vaults.stored(3, &id),
            RowSelector::Examined(id) => self.examined.stored(20, &id),
            RowSelector::Damage(id) => self.damage.stored(72, &id),
            RowSelector::Unaccounted(id) => self.unaccounted.stored(74, &id),
            RowSelector::Policy(id) => self.policies.stored(4, &id),
            RowSelector::Item(id) => self.items.stored(5, &id),
            RowSelector::Point(id) => self.points.stored(6, &id),
            RowSelector::GivenUp(id) => self.given_up.stored(7, &id),
            RowSelector::Machine(id) => self.machines.stored(22, &id),
            RowSelector::Site(id) => self.sites.stored(39, &id),
            RowSelector::SiteEvidence(id) => self.site_evidence.stored(61, &id),
            RowSelector::Keys(id) => self.vault_keys.stored(42, &id),
            RowSelector::Tag(id) => self.tags.stored(40, &id),
            RowSelector::Locks(id) => self.locks.stored(43, &id),
            RowSelector::Quota(id) => self.quota(id).and_then(|_| self.quotas.stored(51, &id)),
            RowSelector::PointLocks(id) => self.point_locks.stored(44, &id),
            RowSelector::Signal(id) => self.suspect(id).and_then(|_| self.signals.stored(47, &id)),
            RowSelector::Location(id) => self.locations.stored(52, &id),
            RowSelector::Protections(id) => self.protections.stored(58, &id),
            RowSelector::SourceChange(id) => self.source_changes.stored(59, &id),
            RowSelector::PolicyCopies(id) => self.policy_copies.stored(64, &id),
            RowSelector::CopyLink(id) => self.copy_links.stored(65, &id),
            RowSelector::Origin(id) => self.origins.stored(66, &id),
            RowSelector::ExcludedDisks(id) => self.exclusions.stored(69, &id),
            RowSelector::DiskRecord(id) => self.disk_records.stored(78, &id),
            RowSelector::Prices(id) => self.prices.stored(80, &id),
            RowSelector::VmMoves(id) => self.vm_moves.stored(87, &id),
            RowSelector::UnconfirmedPoint(id) => self.unconfirmed_points.stored(88, &id),
            RowSelector::Managed(id) => self.managed.stored(92, &id),
            RowSelector::Note(id) => self.notes.stored(25, &id),
            RowSelector::Together(id) => self.together.stored(26, &id),
            RowSelector::Sweep(id) => self.sweeps.stored(27, &id),
            RowSelector::Stores(id) => self.stores.stored(29, &id),
            RowSelector::PolicyDrills(id) => self.policy_drills.stored(37, &id),
            RowSelector::ItemDrills(id) => Some(RowChange {
                value: Some(super::table::encode_row(&self.item_drills(id)?.settings()?)),
                ..self.item_drills.stored(38, &id)?
            }),
        }
    }
}
