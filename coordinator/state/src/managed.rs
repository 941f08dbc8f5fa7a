//! Items whose machines belong to a manager, such as OpenStack. The leader turns its provider's listing into these changes.
//!
//! ◆ No change removes a point, or gives an item a policy that keeps fewer of them.
//! A retired item is unprotected, but nobody has declined its machine. So it resumes when the reason has ended.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_batch, check_labels};
use tresor_vocabulary::disk_record::ManagerCheck;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, PolicyId, VaultId, hex};
use tresor_vocabulary::manager::{ExpectedDisk, OWNER_KEY};
use tresor_vocabulary::values::Retirement;

use crate::State;
use crate::command::ItemSpec;
use crate::entry::Time;
use crate::rows::JobState;
use crate::tagged::Tagged;

/// The longest name of an item, less the room for an id that makes it unique.
const RENAMED_CHARS_MAX: usize = 50;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManagedItem {
    pub provider: String,
    /// The provider's id of the machine.
    pub machine: String,
    /// The machine's present name at its manager.
    pub name: String,
    /// The id of its tenant there.
    pub owner: String,
    /// A tag has chosen the item's policy.
    pub is_tagged: bool,
    /// The word of a [`Retirement`]; empty if the item is not retired.
    retired: String,
    pub retired_at: Time,
}

impl ManagedItem {
    pub fn retired(&self) -> Option<Retirement> {
        Retirement::of(&self.retired)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ManagedChange {
    /// The item's machine is in a provider's listing.
    Join {
        provider: String,
        machine: String,
        name: String,
        owner: String,
    },
    /// Its tag has come, gone or changed. The leader has compared the two policies at these versions.
    Tag {
        is_tagged: bool,
        policy: Option<PolicyChoice>,
    },
    Retire {
        /// The word of a [`Retirement`].
        why: String,
    },
    Resume,
    /// The manager answers again, and lists these disks for the VM of an unchecked point.
    Check {
        point: PointId,
        expected: Vec<ExpectedDisk>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyChoice {
    pub policy: PolicyId,
    /// The versions of the item, of its present policy, and of the new one.
    pub versions: [u64; 3],
}

impl State {
    pub fn managed(&self, item: ItemId) -> Option<&ManagedItem> {
        Some(&self.managed.get(&item)?.0)
    }

    pub fn managed_items(&self) -> impl Iterator<Item = (ItemId, &ManagedItem)> {
        self.managed.iter().map(|(item, row)| (*item, &row.0))
    }

    pub fn retired(&self, item: ItemId) -> Option<Retirement> {
        self.managed(item)?.retired()
    }

    /// The tenant that an item's machine has at its manager. The label answers for the items of another cluster.
    pub fn owner_at_manager(&self, item: ItemId) -> Option<&str> {
        let item = self.source_of(item).unwrap_or(item);
        let labelled = || self.items.get(&item)?.spec.labels.get(OWNER_KEY);
        let owner = self.managed(item).map(|row| &row.owner).or_else(labelled);
        owner.map(String::as_str)
    }

    /// Whether an item's newest point lacks its manager's word that it has all disks.
    pub fn is_unchecked(&self, item: ItemId) -> bool {
        match self.disk_record(item).and_then(|record| record.manager) {
            Some(check) => check == ManagerCheck::Pending,
            None => !self.managed.is_empty() && self.managed.contains(&item) && self.is_libvirt_vm(item),
        }
    }

    /// The spec with which a retired item would resume. `None` if it cannot, such as while its vault is being deleted.
    pub fn resumed_spec(&self, id: ItemId) -> Option<ItemSpec> {
        self.retired(id)?;
        let mut spec = self.items.get(&id)?.spec.clone();
        self.check_machine(id, spec.vault, &self.machines.get(&id)?.spec, true)
            .ok()?;
        if self.check_item(id, &spec, true, true).is_err() {
            // Another machine may have taken the name meanwhile.
            spec.name = format!("{}-{id}", String::from_iter(spec.name.chars().take(RENAMED_CHARS_MAX)));
            self.check_item(id, &spec, true, true).ok()?;
        }
        Some(spec)
    }

    /// What a change of an item to this policy must still find in the log.
    pub fn policy_choice(&self, item: ItemId, policy: PolicyId) -> Option<PolicyChoice> {
        let row = self.items.get(&item)?;
        let version = |id: PolicyId| Some(self.policies.get(&id)?.version);
        let versions = [
            row.version,
            row.spec.policy.and_then(version).unwrap_or(0),
            version(policy)?,
        ];
        Some(PolicyChoice { policy, versions })
    }

    /// Whether ending an item's backups in this vault needs a second person.
    pub fn guards_backups(&self, vault: VaultId) -> bool {
        let is_inherited = self.protections(vault).is_some_and(|row| row.inherited_delay.is_some());
        is_inherited || self.approvals().is_some()
    }

    /// The name with which a job marks locks and new resources at a manager. Several clusters may share one manager.
    pub fn hold_name(&self, job: JobId) -> String {
        format!("{}{job}", self.hold_prefix())
    }

    fn hold_prefix(&self) -> String {
        let cluster = self.cluster().map(|cluster| hex(&cluster.id[..6]));
        format!("{}-", cluster.unwrap_or_default())
    }

    /// ◆ A restore keeps its hold between its attempts, because the disks are unfinished then. The holds of other clusters stay.
    pub fn is_hold_over(&self, name: &str) -> bool {
        let Some(Ok(job)) = name.strip_prefix(&self.hold_prefix()).map(str::parse) else {
            return false;
        };
        self.jobs.get(&JobId(job)).is_none_or(|job| match job.state {
            JobState::Leased => false,
            JobState::Queued { .. } => job.spec.work.restore().is_none(),
            _ => true,
        })
    }

    /// Applies the changes that still fit. The leader proposes the others again if they are still due.
    pub(crate) fn change_managed(
        &mut self,
        index: u64,
        changes: &[(ItemId, Tagged<ManagedChange>)],
    ) -> Result<Reply, Refusal> {
        check_batch("changes", changes)?;
        for (item, change) in changes {
            self.change_managed_item(index, *item, &change.0);
        }
        Ok(Reply::Done)
    }

    fn change_managed_item(&mut self, index: u64, id: ItemId, change: &ManagedChange) -> Option<()> {
        let mut item = self.items.get(&id).filter(|_| self.machines.contains(&id))?.clone();
        let known = self.managed(id).cloned();
        let is_new = known.is_none();
        let mut row = known.unwrap_or_default();
        let is_active = item.protected || row.retired().is_some();
        match change {
            ManagedChange::Join {
                provider,
                machine,
                name,
                owner,
            } if is_active => {
                (row.provider, row.machine, row.name) = (provider.clone(), machine.clone(), name.clone());
                // ◆ The points stay with their first owner. An admin may remove the label afterwards.
                if is_new && !owner.is_empty() {
                    row.owner.clone_from(owner);
                    let mut labels = item.spec.labels.clone();
                    labels.entry(OWNER_KEY.to_owned()).or_insert_with(|| owner.clone());
                    if check_labels("labels", &labels).is_ok() {
                        item.spec.labels = labels;
                    }
                }
            }
            _ if is_new => return None,
            ManagedChange::Tag { is_tagged, policy } if item.protected => {
                if let Some(choice) = policy {
                    self.policy_choice(id, choice.policy).filter(|now| now == choice)?;
                    (item.spec.policy, item.since) = (Some(choice.policy), self.clock.now);
                }
                row.is_tagged = *is_tagged;
            }
            ManagedChange::Retire { why } if is_active => {
                self.leave_job(id).ok()?;
                item = self.items.get(&id)?.clone();
                item.protected = false;
                row.is_tagged &= Retirement::of(why) != Some(Retirement::Untagged);
                (row.retired, row.retired_at) = (why.clone(), self.clock.now);
            }
            ManagedChange::Resume => {
                item.spec = self.resumed_spec(id)?;
                (item.protected, item.since) = (true, self.clock.now);
                row.retired.clear();
            }
            ManagedChange::Check { point, expected } if self.newest_point(id) == Some(*point) => {
                let mut record = self.disk_record(id).filter(|_| self.is_unchecked(id))?.clone();
                record.check(&row.provider, expected);
                self.disk_records.insert(id, Tagged(record));
            }
            _ => return None,
        }
        self.managed.insert(id, Tagged(row));
        let vault = item.spec.vault;
        if self.items.get(&id) != Some(&item) {
            item.version = index;
            self.set_item(id, item);
        }
        self.catalogue_falls_behind(vault);
        self.drop_item_if_empty(id);
        Some(())
    }
}
