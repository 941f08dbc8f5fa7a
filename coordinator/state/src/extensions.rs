//! Settings for which the released commands have no field.
//!
//! [`Command::Extended`] carries them in the same entry. So no backup and no expiry sees an object without them.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::check_count;
use tresor_vocabulary::exclusion::{DiskPattern, PATTERNS_MAX};
use tresor_vocabulary::ids::{ItemId, PolicyId, SessionId};

use crate::State;
use crate::access::Scope;
use crate::audit::vault_name;
use crate::backup_copies::CopyRule;
use crate::command::{Command, PolicySpec};
use crate::differences::{differences, pairs};
use crate::disk_records::DiskRecords;
use crate::entry::Entry;
use crate::owners::MoveSettings;
use crate::rules::RuleOptions;
use crate::tagged::Tagged;
use crate::trust::Trust;
use crate::work::CopyPurpose;

/// Each variant replaces one setting of the command's object, or adds a condition to the command. New variants come last.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Extension {
    /// A policy's backup copies.
    Copies(Option<CopyRule>),
    /// The disks that a VM's backups leave out.
    ExcludedDisks(Vec<DiskPattern>),
    Rule(RuleOptions),
    /// The tenant that adds a channel.
    ChannelOwner(Scope),
    /// The session whose job has found the points to adopt. They are in the store that was main when it began.
    FoundBy(SessionId),
    /// What the backups of a completed attempt have found out about the disks of their VMs.
    Disks(DiskRecords),
    /// The trust of the workers that join with a token.
    Trust(Tagged<Trust>),
    /// The labels and the policy that an item gets when its move ends.
    Move(Tagged<MoveSettings>),
}

impl Command {
    /// Without an extension the command stays as it is, and so does its log version.
    #[doc(hidden)]
    #[must_use]
    pub fn extended(self, extension: Option<Extension>) -> Self {
        match extension {
            Some(extension) => Self::Extended(Box::new(self), extension),
            None => self,
        }
    }

    /// The item whose move this command queues.
    pub(crate) fn moved_item(&self) -> Option<ItemId> {
        let Self::Enqueue(spec) = self else { return None };
        let job = spec.work.backup_copy()?;
        (job.purpose == CopyPurpose::Move).then_some(job.source)
    }

    /// The policy that this command creates or replaces.
    pub(crate) fn policy(&self) -> Option<(PolicyId, &PolicySpec)> {
        match self {
            Self::CreatePolicy { policy, spec }
            | Self::UpdatePolicy { policy, spec, .. }
            | Self::SetTogether { policy, spec, .. }
            | Self::SetPolicy { policy, spec, .. } => Some((*policy, spec)),
            _ => None,
        }
    }
}

/// The entry as it would be without its extension.
pub(crate) fn plain_entry(entry: &Entry, command: &Command) -> Entry {
    Entry {
        now: entry.now,
        actor: entry.actor.clone(),
        key: entry.key,
        command: command.clone(),
    }
}

impl State {
    /// Checks the extension first, because nothing may be refused after the command has changed a row.
    pub(crate) fn decide_extended(
        &mut self,
        index: u64,
        plain: &Entry,
        extension: &Extension,
    ) -> Result<Reply, Refusal> {
        let misplaced = || Refusal::invalid("extension", "does not belong to this command");
        match extension {
            Extension::Copies(rule) => {
                let (policy, _) = plain.command.policy().ok_or_else(misplaced)?;
                rule.iter().try_for_each(|rule| self.check_copy_rule(rule))?;
                let reply = self.decide(index, plain)?;
                self.set_copy_rule(policy, rule.as_ref());
                Ok(reply)
            }
            Extension::ExcludedDisks(patterns) => {
                let (Command::ProtectMachine { item, .. } | Command::SetMachine { item, .. }) = plain.command else {
                    return Err(misplaced());
                };
                check_count("exclude_disks", patterns.len(), PATTERNS_MAX)?;
                let reply = self.decide(index, plain)?;
                self.set_excluded_disks(if let Reply::Item(former) = reply { former } else { item }, patterns);
                Ok(reply)
            }
            Extension::Rule(options) => {
                let Command::AddRule { name, .. } = &plain.command else {
                    return Err(misplaced());
                };
                self.check_rule_options(options)?;
                let reply = self.decide(index, plain)?;
                self.rule_options.insert(name.clone(), options.clone());
                Ok(reply)
            }
            Extension::ChannelOwner(tenant) => {
                let Command::AddChannel(spec) = &plain.command else {
                    return Err(misplaced());
                };
                self.check_room_for_channel_of(tenant)?;
                let reply = self.decide(index, plain)?;
                self.channel_owners.insert(spec.name.clone(), tenant.clone());
                Ok(reply)
            }
            Extension::FoundBy(session) => {
                let (Command::AdoptPoints { vault, .. } | Command::AdoptTagged { vault, .. }) = plain.command else {
                    return Err(misplaced());
                };
                // ◆ The log would assume that the current main store has these points.
                if self.is_of_former_main(vault, *session) {
                    return Err(Refusal::fenced("the vault has another main store since the job began"));
                }
                self.decide(index, plain)
            }
            Extension::Disks(records) => {
                let Command::Complete(completion) = &plain.command else {
                    return Err(misplaced());
                };
                // The repeated report of an ended job must not replace the record of a later backup.
                let running = self.jobs.get(&completion.job).filter(|job| job.running().is_some());
                let items = running.map(|job| job.spec.work.items().to_vec()).unwrap_or_default();
                let reply = self.decide(index, plain)?;
                self.note_disk_records(records, &items);
                Ok(reply)
            }
            Extension::Trust(trust) => {
                let Command::CreateJoinToken(spec) = &plain.command else {
                    return Err(misplaced());
                };
                self.check_trust(trust)?;
                let reply = self.decide(index, plain)?;
                self.set_token_trust(index, spec.token, trust);
                Ok(reply)
            }
            Extension::Move(settings) => {
                let item = plain.command.moved_item().ok_or_else(misplaced)?;
                self.check_move_settings(settings)?;
                let reply = self.decide(index, plain)?;
                self.set_move_settings(item, settings);
                Ok(reply)
            }
        }
    }

    /// The old and new values, for the audit trail.
    pub(crate) fn describe_extension(&self, command: &Command, extension: &Extension) -> String {
        let change = |name, old, new| differences(vec![(name, old)], vec![(name, new)]);
        let listed = |patterns: &[DiskPattern]| DiskPattern::texts(patterns).join(", ");
        match extension {
            Extension::Copies(rule) => {
                let old = command.policy().and_then(|(policy, _)| self.copy_rule(policy));
                change(
                    "copies",
                    self.describe_copy_rule(old),
                    self.describe_copy_rule(rule.as_ref()),
                )
            }
            Extension::ExcludedDisks(patterns) => {
                change("exclude_disks", listed(self.kept_exclusions(command)), listed(patterns))
            }
            Extension::Rule(options) => {
                let policies = options
                    .offered_policies
                    .iter()
                    .filter_map(|id| Some(&*self.policies.get(id)?.spec.name));
                let settings = [
                    ("exclude_disks", listed(&options.excluded_disks)),
                    ("labels", pairs(&options.labels)),
                    ("offered_policies", Vec::from_iter(policies).join(", ")),
                    ("offered_receivers", options.offered_receivers.join(", ")),
                ];
                settings
                    .map(|(name, value)| change(name, String::new(), value))
                    .concat()
            }
            Extension::ChannelOwner(_) => String::from("; for a tenant"),
            Extension::Trust(trust) => format!("; trust: {}", self.describe_trust(trust)),
            Extension::Move(settings) => self.describe_move_settings(command.moved_item(), settings),
            Extension::FoundBy(_) | Extension::Disks(_) => String::new(),
        }
    }

    /// The patterns that an item keeps if this command has no extension.
    #[doc(hidden)]
    pub fn kept_exclusions(&self, command: &Command) -> &[DiskPattern] {
        match command {
            Command::SetMachine { item, machine, .. }
                if self.machines.get(item).is_some_and(|row| row.spec.at == machine.at) =>
            {
                self.excluded_disks(*item)
            }
            _ => &[],
        }
    }

    pub(crate) fn describe_copy_rule(&self, rule: Option<&CopyRule>) -> String {
        rule.map(|rule| format!("{} in {}", rule.retention, vault_name(self, rule.vault)))
            .unwrap_or_default()
    }
}
