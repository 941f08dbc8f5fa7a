//! Says which commands need an approval under the two-person rule. Pure.

use serde::Serialize;
use tresor_coordinator_site::SiteChange;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};

use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::Role;

use super::State;
use super::access::{AccessChange, Provider};
use super::approvals::{ApprovalChange, keeps_less};
use super::command::{Command, ItemSpec, MachineSpec, PolicySpec, StoreTask, SweepKind, Work};
use super::entry::{Actor, Entry, Time};
use super::key_slots::{CHECK, KeyChange};
use super::locks::LockTask;
use super::rows::VaultState;
use crate::audit::vault_name;
use crate::backup_copies::CopyRule;
use crate::command::JobSpec;
use crate::damage::DAMAGE_FORM;
use crate::extensions::{Extension, plain_entry};
use crate::protections::is_weaker;
use crate::work::{CopyPurpose, StoreJob};

/// The ids and values of a guarded command, and those that its audit text lacks. Both omit what differs in each repetition.
pub(super) type Guarded = (Vec<u8>, String);

fn guarded(values: &impl Serialize, detail: impl Into<String>) -> Guarded {
    (
        postcard::to_extend(values, Vec::new()).expect("commands are plain data"),
        detail.into(),
    )
}

/// ◆ A faster schedule fills `last` sooner. Windows and zones change the pace, too, so every change of them counts.
fn weakens(before: &PolicySpec, after: &PolicySpec) -> Option<String> {
    let is_rescheduled =
        (&before.schedule, &before.windows, &before.zone) != (&after.schedule, &after.windows, &after.zone);
    let words = |spec: &PolicySpec| {
        let kept = if spec.retention.is_empty() {
            "everything"
        } else {
            &spec.retention
        };
        format!(
            "[{} {}{}, keeps {kept}]",
            spec.schedule,
            spec.zone,
            String::from_iter(spec.windows.iter().flat_map(|window| [", ", window]))
        )
    };
    (keeps_less(&before.retention, &after.retention)
        || is_rescheduled && !after.retention.is_empty() && holds(Rule::Faster))
    .then(|| format!("from {} to {}", words(before), words(after)))
}

fn work(work: &Work) -> Option<Guarded> {
    match work {
        Work::Delete => Some(guarded(work, "")),
        Work::Keys(job) => (job.revision != CHECK).then(|| guarded(&job.what, "")),
        Work::Store(job) => (job.task == StoreTask::Empty).then(|| guarded(work, "")),
        // ◆ A move removes the points from their vault, and the other vault may have no locks.
        Work::BackupCopy(job) => (job.purpose == CopyPurpose::Move).then(|| guarded(&job.source, "")),
        Work::Locks(job) => matches!(job.task, LockTask::Lock(..)).then(|| guarded(work, "")),
        Work::Backup(_) | Work::Together(_) | Work::Offered(_) | Work::Verify(_) | Work::Claim | Work::Catalogue => {
            None
        }
        Work::Restore(_)
        | Work::RestoreMachine(_)
        | Work::Rollback(_)
        | Work::StartMachine(_)
        | Work::Serve(_)
        | Work::Files(_) => None,
        Work::Sweep(_) | Work::Batch(_) | Work::Drill(_) | Work::Site(_) => None,
    }
}

impl State {
    /// Describes a change that ends backup copies, sends them to another vault, or keeps fewer of them.
    fn changes_copies(
        &self,
        before: (&PolicySpec, Option<&CopyRule>),
        after: (&PolicySpec, Option<&CopyRule>),
    ) -> Option<String> {
        match (before.1, after.1) {
            (None, None) => None,
            (Some(old), Some(new)) if old.vault == new.vault => Some(format!(
                "{} for its backup copies",
                weakens(&old.as_policy(before.0), &new.as_policy(after.0))?
            )),
            (old, new) => Some(format!(
                "from backup copies [{}] to [{}]",
                self.describe_copy_rule(old),
                self.describe_copy_rule(new)
            )),
        }
    }

    /// `copies` is the policy's copy rule after the change.
    fn changes_policy(&self, policy: PolicyId, spec: &PolicySpec, copies: Option<&CopyRule>) -> Option<Guarded> {
        let before = &self.policies.get(&policy)?.spec;
        let of_copies = self.changes_copies((before, self.copy_rule(policy)), (spec, copies));
        let detail = weakens(before, spec)
            .into_iter()
            .chain(of_copies)
            .reduce(|a, b| format!("{a}, and {b}"))?;
        Some(guarded(&(policy, spec), format!("{} goes {detail}", before.name)))
    }

    /// ◆ Backups without the important disk would push the points that have it out.
    fn excludes_more(&self, command: &Command, patterns: &[DiskPattern]) -> Option<Guarded> {
        let (Command::ProtectMachine { spec, machine, .. } | Command::SetMachine { spec, machine, .. }) = command
        else {
            return None;
        };
        // A rule needs an approval itself, so a new item may take its patterns.
        let mut rules = self.rules.iter().filter(|(_, rule)| rule.spec.vault == spec.vault);
        let is_new = matches!(command, Command::ProtectMachine { .. })
            && self.former_item(&spec.name, spec.vault, Some(machine)).is_none();
        if is_new && rules.any(|(name, _)| self.rule_options(name).excluded_disks == patterns) {
            return None;
        }
        let kept = self.kept_exclusions(command);
        patterns
            .iter()
            .any(|pattern| !kept.contains(pattern))
            .then(|| guarded(&(spec, &machine.at), ""))
    }

    /// An approval covers the extension's values, too.
    fn guard_extended(&self, plain: &Entry, extension: &Extension) -> Option<Guarded> {
        let (values, detail) = match extension {
            Extension::Copies(rule) => {
                let (policy, spec) = plain.command.policy()?;
                self.changes_policy(policy, spec, rule.as_ref())?
            }
            Extension::ExcludedDisks(patterns) => self
                .guard(plain)
                .or_else(|| self.excludes_more(&plain.command, patterns))?,
            Extension::Rule(_)
            | Extension::ChannelOwner(_)
            | Extension::FoundBy(_)
            | Extension::Disks(_)
            | Extension::Trust(_)
            | Extension::Move(_) => self.guard(plain)?,
        };
        Some(guarded(&(values, extension), detail))
    }

    /// ◆ With another source, scheduled backups of junk would push the real points out.
    fn changes_item(&self, item: ItemId, new: &ItemSpec, machine: Option<&MachineSpec>) -> Option<Guarded> {
        let policy = |spec: &ItemSpec| Some(&self.policies.get(&spec.policy?)?.spec);
        let rule = |spec: &ItemSpec| self.copy_rule(spec.policy?);
        let old = &self
            .items
            .get(&item)
            .filter(|_| self.points_of(item).next().is_some())?
            .spec;
        let keeps_all = PolicySpec::default();
        let (before, after) = (policy(old).unwrap_or(&keeps_all), policy(new).unwrap_or(&keeps_all));
        let expires = !after.retention.is_empty() || rule(new).is_some();
        let at = machine.map(|machine| &machine.at);
        let has_other_source = self.machines.get(&item).map(|row| &row.spec.at) != at
            || at.is_none() && (&old.host, &old.disks) != (&new.host, &new.disks);
        let source = (has_other_source && expires).then(|| String::from("to other disks or another VM"));
        let detail = source
            .into_iter()
            .chain(weakens(before, after))
            .chain(self.changes_copies((before, rule(old)), (after, rule(new))))
            .reduce(|a, b| format!("{a}, and {b}"))?;
        Some(guarded(
            &(item, new, at, after),
            format!("{} ({item}) goes {detail}", old.name),
        ))
    }

    /// Describes how the backups of a VM or of disks go on as another item.
    fn changes_to_other_item(&self, former: ItemId, new: &ItemSpec) -> Option<Guarded> {
        let old = &self.items.get(&former).filter(|_| self.clock.form >= DAMAGE_FORM)?.spec;
        let keeps_all = PolicySpec::default();
        let policy = |spec: &ItemSpec| {
            spec.policy
                .and_then(|id| self.policies.get(&id))
                .map_or(&keeps_all, |row| &row.spec)
        };
        let rule = |spec: &ItemSpec| self.copy_rule(spec.policy?);
        let (from, to) = (vault_name(self, old.vault), vault_name(self, new.vault));
        let place = match old.vault == new.vault {
            true => format!("to the new item {}, without its history", new.name),
            false => format!("from {from} to {to}"),
        };
        let detail = std::iter::once(place)
            .chain(weakens(policy(old), policy(new)))
            .chain(self.changes_copies((policy(old), rule(old)), (policy(new), rule(new))));
        let detail = Vec::from_iter(detail).join(", and ");
        Some(guarded(
            &(former, new, policy(new)),
            format!("{} ({former}) goes {detail}", old.name),
        ))
    }

    /// Compares an item's new spec with its own past, and with the last protection of its VM or disks by another item.
    fn changes_protection(
        &self,
        item: Option<ItemId>,
        new: &ItemSpec,
        machine: Option<&MachineSpec>,
    ) -> Option<Guarded> {
        let own = item.and_then(|item| self.changes_item(item, new, machine));
        let elsewhere = self
            .taken_over(item, new, machine)
            .and_then(|former| self.changes_to_other_item(former, new));
        match (own, elsewhere) {
            (Some(own), Some(elsewhere)) => Some(guarded(&(own.0, elsewhere.0), format!("{}; {}", own.1, elsewhere.1))),
            (own, elsewhere) => own.or(elsewhere),
        }
    }

    /// The other item whose VM or disks an item begins to protect. An item that protects them already takes nothing over.
    fn taken_over(&self, item: Option<ItemId>, new: &ItemSpec, machine: Option<&MachineSpec>) -> Option<ItemId> {
        let has_them = item
            .and_then(|item| Some((item, self.items.get(&item)?)))
            .is_some_and(|(item, old)| {
                let at = self.machines.get(&item).map(|row| &row.spec.at);
                let has_disks = machine.is_some() || (&old.spec.host, &old.spec.disks) == (&new.host, &new.disks);
                old.protected && at == machine.map(|machine| &machine.at) && has_disks
            });
        (!has_them && self.clock.form >= DAMAGE_FORM).then(|| self.protection_elsewhere(item, new, machine))?
    }

    /// Whether an inherited rule covers a guarded command: it could cost a vault that has brought the rule its points or protections.
    ///
    /// Only a delay approves under that rule. So it leaves the rest free, which a site needs after a disaster: hosts, tokens, keys and new stores.
    pub(super) fn is_under_inherited_rule(&self, command: &Command) -> bool {
        use Command as C;
        let inherits = |vault: &VaultId| {
            self.protections(*vault)
                .is_some_and(|row| row.inherited_delay.is_some())
        };
        let has_item = |item: &ItemId| self.items.get(item).is_some_and(|row| inherits(&row.spec.vault));
        let has_item_or_copies =
            |item: &ItemId| has_item(item) || self.copy_items_of(*item).any(|copy| has_item(&copy));
        let has_point = |point: &PointId| self.points.get(point).is_some_and(|row| has_item(&row.item));
        let takes_over = |item, spec: &ItemSpec, machine: Option<&MachineSpec>| {
            self.taken_over(item, spec, machine)
                .is_some_and(|former| has_item_or_copies(&former))
        };
        let protects = |spec: &ItemSpec, machine: Option<&MachineSpec>| {
            let rule = spec.policy.and_then(|policy| self.copy_rule(policy));
            inherits(&spec.vault) || rule.is_some_and(|rule| inherits(&rule.vault)) || takes_over(None, spec, machine)
        };
        let lock_of = |vault, store| {
            let pending = self.pending_lock(vault, self.store_url(vault, store).ok()?);
            pending.or_else(|| self.store_locks(vault, store)?.policy)
        };
        let deletes = |spec: &JobSpec| {
            let is_deletion = matches!(
                spec.work,
                Work::Delete
                    | Work::Store(StoreJob {
                        task: StoreTask::Empty,
                        ..
                    })
            );
            is_deletion && inherits(&spec.vault)
                || spec.work.backup_copy().is_some_and(|copy| inherits(&copy.source_vault))
        };
        match command {
            C::HidePoints { points, .. }
            | C::ForgetPoints { points, .. }
            | C::GiveUpPoints { points }
            | C::LosePoints { points, .. } => points.iter().any(has_point),
            C::Hold { point, .. } | C::Release { point } => has_point(point),
            C::AcceptItem { item, .. } | C::Unprotect { item } | C::DeclineMachine { item, .. } => {
                has_item_or_copies(item)
            }
            C::UpdateItem { item, spec, .. } => has_item_or_copies(item) || takes_over(Some(*item), spec, None),
            C::SetMachine {
                item, spec, machine, ..
            } => has_item_or_copies(item) || takes_over(Some(*item), spec, Some(machine)),
            C::Protect { spec, .. } => protects(spec, None),
            C::ProtectMachine { spec, machine, .. } => protects(spec, Some(machine)),
            C::AddRule { spec, .. } => inherits(&spec.vault),
            C::UpdatePolicy { policy, .. } | C::SetTogether { policy, .. } | C::SetPolicy { policy, .. } => self
                .items
                .iter()
                .any(|(id, item)| item.spec.policy == Some(*policy) && has_item_or_copies(id)),
            C::RemoveVault { vault }
            | C::Site { vault, .. }
            | C::RemoveStore {
                vault, is_lost: true, ..
            }
            | C::RemoveStore {
                vault, deletes: true, ..
            } => inherits(vault),
            C::RemoveStore { vault, store, .. } => inherits(vault) && lock_of(*vault, *store).is_some(),
            C::SetLock { vault, store, policy } => {
                let weakens = |new| lock_of(*vault, *store).is_some_and(|old| is_weaker(new, old));
                inherits(vault) && policy.is_none_or(weakens)
            }
            C::Enqueue(spec) => deletes(spec),
            C::Retry { job } => self.jobs.get(job).is_some_and(|job| deletes(&job.spec)),
            C::Approval(_) => true,
            C::Extended(_, Extension::Copies(Some(rule))) if inherits(&rule.vault) => true,
            C::Extended(command, _) => self.is_under_inherited_rule(command),
            _ => false,
        }
    }

    /// `None` for a harmless command. The match has no wildcard, so somebody must decide about each new command.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn guard(&self, entry: &Entry) -> Option<Guarded> {
        use Command as C;
        let whole = |is_guarded: bool| is_guarded.then(|| guarded(&entry.command, ""));
        let minutes = |expires: Time| expires.since(entry.now).saturating_add(30_000) / 60_000;
        match &entry.command {
            C::HidePoints { points, .. }
            | C::ForgetPoints { points, .. }
            | C::GiveUpPoints { points }
            | C::LosePoints { points, .. } => {
                let first = points.first().and_then(|point| self.points.get(point));
                Some(guarded(
                    &entry.command,
                    first
                        .map(|row| format!("made at {:.0}", row.time.timestamp()))
                        .unwrap_or_default(),
                ))
            }
            C::Release { .. } | C::AcceptItem { .. } | C::RemoveChannel { .. } | C::RemoveMember { .. } => whole(true),
            C::SetStore { .. } | C::RemoveStore { .. } | C::TurnStores { .. } | C::SetLock { .. } => whole(true),
            // A class may keep the packs in one zone only, and it changes what garbage collection spares.
            C::SetStorageClass { .. } => whole(true),
            // Prices only delay the freeing of space.
            C::SetPrices { .. } => whole(false),
            // ◆ A trusted worker can delete a vault's data. Less trust must not wait, because a host may be compromised.
            C::SetTrust { worker, trust } => whole(trust.exceeds(self.trust(*worker))),
            // ◆ Another endpoint could receive all later backups. That holds for a first one, too: a new store is approved only by its URL.
            C::SetConnection { url, connection } => {
                let values = connection.as_ref().map(|row| (&row.settings, row.fingerprint));
                // The approver has seen the differences from this version.
                let replaced = self.connection(url).map(|row| row.version);
                Some(guarded(&(url, replaced, values), ""))
            }
            // Existing schedules keep their zone.
            C::SetZone(_) => whole(false),
            // A single restore needs no approval either.
            C::MassRestore(_) => whole(false),
            // A waiver has an effect only with a removal or a move, which need their own approval.
            C::AcceptRisk { risk, .. } => whole(*risk == crate::integrity::Risk::Loss),
            // After the removal of a store, the quorum follows the stores that are left.
            C::SetLeast { vault, least } => {
                whole(usize::from(*least) < self.stores.get(vault)?.written(|_, store| !store.follows))
            }
            C::AddStore { vault, spec } | C::AddStoreAt { vault, spec, .. } => {
                let replaced = spec
                    .replaces
                    .map(|store| format!("it replaces {}", super::audit::store_name(self, *vault, store)));
                Some(guarded(&entry.command, replaced.unwrap_or_default()))
            }
            // A home confirms its clock by itself.
            C::ConfirmClock => whole(!matches!(entry.actor, Actor::Local { .. })),
            C::Approval(change) => whole(matches!(change, ApprovalChange::Require(_))),
            // The commit of a failover releases holds by their reason.
            C::Hold { point, reason } => whole(self.points.get(point)?.held.as_deref()? != reason),
            C::RemoveVault { vault } => whole(!matches!(
                self.vaults.get(vault)?.state,
                VaultState::Removing | VaultState::Deleting { .. }
            )),
            C::SetSweeping { paused, min_age, .. } => whole(*paused != Some(true) || min_age.is_some()),
            C::BeginSweep { vault, spec } => (spec.kind != SweepKind::Dry)
                .then(|| guarded(vault, "it deletes unneeded data without the grace period")),
            C::UpdatePolicy { policy, spec, .. }
            | C::SetTogether { policy, spec, .. }
            | C::SetPolicy { policy, spec, .. } => self.changes_policy(*policy, spec, self.copy_rule(*policy)),
            C::Extended(command, extension) => self.guard_extended(&plain_entry(entry, command), extension),
            C::UpdateItem { item, spec, .. } => {
                self.changes_protection(Some(*item), spec, self.machines.get(item).map(|row| &row.spec))
            }
            C::SetMachine {
                item, spec, machine, ..
            } => self.changes_protection(Some(*item), spec, Some(machine)),
            C::Protect { spec, .. } => {
                self.changes_protection(self.former_item(&spec.name, spec.vault, None), spec, None)
            }
            C::ProtectMachine { spec, machine, .. } => self.changes_protection(
                self.former_item(&spec.name, spec.vault, Some(machine)),
                spec,
                Some(machine),
            ),
            // ◆ With a second item, the VM would still count as safe.
            C::Unprotect { item } | C::DeclineMachine { item, .. } => {
                self.changes_to_other_item(*item, self.successor_of(*item)?)
            }
            // Backups of an old copy would push the real points out.
            C::LocateItem { .. } => whole(true),
            // A rule may protect a former item under another policy.
            C::AddRule { .. } => whole(true),
            C::Site {
                vault,
                change: SiteChange::Apply(plan, steps),
            } => {
                let (before, detail) = (
                    self.recovery_plan(*vault)?,
                    format!("it keeps short points for {} minutes", plan.keep / 60_000),
                );
                let members = self.sites.get(vault)?.record.members.iter();
                // The leader drops the VMs that a user has unprotected.
                let dropped = members.filter(|(item, _)| {
                    !steps.contains_key(item) && self.items.get(item).is_some_and(|row| row.protected)
                });
                let dropped = if self.tracks_protections() { dropped.count() } else { 0 };
                let detail = if dropped > 0 {
                    format!("{detail}, and drops {dropped} of its VMs")
                } else {
                    detail
                };
                (plan.keep < before.keep || plan.deletes_replicas && !before.deletes_replicas || dropped > 0)
                    .then(|| guarded(&entry.command, detail))
            }
            C::Site { change, .. } => whole(matches!(change, SiteChange::Remove | SiteChange::Expire(_))),
            C::Enqueue(spec) | C::QueueForSite { spec, .. } => Some(guarded(&(spec.vault, work(&spec.work)?), "")),
            C::Retry { job } => whole(work(&self.jobs.get(job)?.spec.work).is_some()),
            C::Keys {
                vault,
                change: KeyChange::Job(job, secrets),
            } => {
                let managers = Vec::from_iter(secrets.iter().map(|secret| secret.manager.as_str())).join(" ");
                (job.revision != CHECK).then(|| guarded(&(vault, &job.what, managers.trim()), managers.trim()))
            }
            C::Keys {
                vault,
                change: KeyChange::Import(secrets),
            } => Some(guarded(
                &(vault, Vec::from_iter(secrets.iter().map(|secret| secret.id))),
                "",
            )),
            C::Keys { change, .. } => whole(matches!(change, KeyChange::AllowSingle)),
            C::CreateApiToken(spec) => (Role::of(&spec.role) == Some(Role::Admin))
                .then(|| guarded(&(&spec.name, spec.expires.map(minutes)), "")),
            // The wrapped secret differs in each repetition.
            C::Access(AccessChange::Provider(provider)) => Some(guarded(
                &provider.clone().map(|of| Provider {
                    secret: Vec::new(),
                    ..of
                }),
                "",
            )),
            C::Access(change) => whole(matches!(change, AccessChange::Group(_, Some(_)))),
            // ◆ A new coordinator gets the cluster key, and can pass as anybody.
            C::CreateJoinToken(spec) => holds(Rule::JoinTokens).then(|| {
                guarded(
                    &(&spec.role, spec.uses, minutes(spec.expires)),
                    format!("for {} hosts", spec.uses),
                )
            }),

            // These destroy nothing. A stolen token or worker must be revoked without waiting.
            C::RevokeToken { .. }
            | C::RemoveWorker { .. }
            | C::Drain { .. }
            | C::Cancel { .. }
            | C::ShowPoint { .. } => None,
            C::AddVault(_)
            | C::AddStandby(_)
            | C::MoveVault { .. }
            | C::CreatePolicy { .. }
            | C::RemovePolicy { .. } => None,
            C::RemoveRule { .. } | C::SetItemDrills { .. } => None,
            C::SetLimit { .. } | C::RemoveLimit { .. } | C::AddChannel(_) | C::NoteTested { .. } | C::Note { .. } => {
                None
            }
            C::StartVisit(_) | C::EndVisit { .. } | C::ConfirmKeyCopy | C::DoubtStore { .. } => None,
            // Only the cluster and its nodes issue these.
            C::Found(_) | C::RaiseVersion { .. } | C::StopExpiry { .. } | C::TurnClockBack { .. } | C::BelieveClock => {
                None
            }
            C::AddMember(_)
            | C::AddWorker(_)
            | C::AddEphemeralWorker(_)
            | C::Register { .. }
            | C::GrantSlots { .. }
            | C::NoteCertificates { .. } => None,
            C::Lease { .. } | C::ExpireLease { .. } | C::Complete(_) | C::Fail { .. } | C::KeepLog { .. } => None,
            C::AdoptPoints { .. } | C::AdoptTagged { .. } | C::DatePoints { .. } | C::ReportFindings { .. } => None,
            C::EndSweep { .. } | C::CountList { .. } | C::DropGivenUp { .. } | C::Tell(_) | C::NoteSent { .. } => None,
            C::NoteCopied { .. } | C::NoteDeleted { .. } | C::LeaveOut { .. } | C::NoteStore { .. } => None,
            C::NoteHosts { .. } | C::RecordDrill { .. } | C::Divide { .. } | C::Observe(_) => None,
        }
    }
}
