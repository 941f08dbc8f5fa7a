//! Finds what a configuration file lacks.

use std::collections::BTreeSet;

use tresor_coordinator_leader::rules::fits;
use tresor_coordinator_state::command::Command;
use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::values::ConfigAction;

use super::{Planned, Planner};
use crate::config::export::{self, is_ours};
use crate::config::file::{Entry, Item};
use crate::error::found;
use crate::{convert, limits, resolve};

impl Planner<'_> {
    /// ◆ A VM that one of the file's rules would protect stays. Else each run would end the backups of all new VMs.
    pub(super) fn prune_items(&mut self, items: &[Entry<Item>], rules: &[Entry<v1::Rule>]) -> Planned {
        let placed = |text: &str, vault: &str| Some((text.to_owned(), resolve::usual_vault(self.state(), vault).ok()?));
        let specs = items.iter().map(|entry| &entry.value.spec);
        let listed = BTreeSet::from_iter(specs.filter_map(|spec| placed(&spec.name, &spec.vault)));
        let patterns = Vec::from_iter(
            rules
                .iter()
                .filter_map(|rule| placed(&rule.value.pattern, &rule.value.vault)),
        );
        let mut kept = 0;
        for item in export::items(self.state()) {
            let spec = &found(self.state().items().get(&item), "item", item)?.spec;
            if listed.contains(&(spec.name.clone(), spec.vault)) {
                continue;
            }
            // Rules match the VM's name, which may differ from the item's. If no worker reports it, any rule may match.
            let machine = self.state().machines().get(&item);
            let seen = machine.and_then(|row| self.presence.machines().place(row.spec.at.id()?));
            let managed = machine.and_then(|row| self.presence.machines().managed(row.spec.at.id()?));
            let has_rule = patterns.iter().any(|(pattern, vault)| {
                *vault == spec.vault
                    && (pattern.is_empty()
                        || seen.is_none_or(|(_, vm)| fits(pattern, &vm.name))
                        || managed.is_some_and(|vm| fits(pattern, &vm.seen.name)))
            });
            if has_rule && machine.is_some() {
                kept += 1;
                continue;
            }
            let title = format!(
                "{} in vault {}",
                spec.name,
                convert::vault_name(self.state(), spec.vault)
            );
            self.apply(Command::Unprotect { item })?;
            let request = Request::UnprotectItem(v1::UnprotectItemRequest {
                name: item.to_string(),
                ..Default::default()
            });
            self.push(
                ConfigAction::Remove,
                "item",
                &title,
                vec!["its backups end, and its points stay".into()],
                vec![request],
            );
        }
        let note = format!(
            "rules of the file may match {} that it does not list, and those stay",
            tresor_vocabulary::human::many(kept, "VM")
        );
        self.result.notes.extend((kept > 0).then_some(note));
        Ok(())
    }

    pub(super) fn prune_others(&mut self) -> Planned {
        let state = self.trial.state();
        let lacks = |kind, name: &str| !self.seen.contains(&(kind, name.to_owned()));
        let (mut gone, mut notes) = (Vec::new(), Vec::new());
        for (name, id) in state.vaults_by_name().filter(|(_, id)| is_ours(state, *id)) {
            notes.extend(
                lacks("vault", name)
                    .then(|| format!("vault {name} is not in the file; only `tresor vault remove` removes a vault")),
            );
            if let Some(plan) = state.recovery_plan(id).filter(|_| lacks("the plan of vault", name)) {
                self.short_keep_ms.insert(id, None);
                gone.push((
                    "plan",
                    plan.name.clone(),
                    None,
                    Request::RemoveRecoveryPlan(v1::RecoveryPlanRequest {
                        name: plan.name.clone(),
                        ..Default::default()
                    }),
                ));
            }
        }
        for (name, _) in state
            .channels()
            .iter()
            .filter(|(name, _)| lacks("channel", name) && state.channel_owner(name).is_none())
        {
            gone.push((
                "channel",
                name.clone(),
                None,
                Request::RemoveChannel(v1::RemoveChannelRequest {
                    name: name.clone(),
                    ..Default::default()
                }),
            ));
        }
        for (subject, rule) in export::limit_rules(state) {
            let (name, subject) = (
                self.limit_name(subject, &rule.windows),
                Some(limits::subject_message(state, subject)),
            );
            let request = v1::RemoveLimitRequest {
                subject,
                windows: rule.windows.clone(),
                only_always: rule.windows.is_empty(),
                ..Default::default()
            };
            gone.extend(lacks("limit", &name).then(|| ("limit", name, None, Request::RemoveLimit(request))));
        }
        for (name, _) in state
            .rules_in_order()
            .into_iter()
            .filter(|(name, row)| lacks("rule", name) && is_ours(state, row.spec.vault))
        {
            let request = Request::RemoveRule(v1::RemoveRuleRequest {
                name: name.into(),
                ..Default::default()
            });
            gone.push((
                "rule",
                name.into(),
                Some(Command::RemoveRule { name: name.into() }),
                request,
            ));
        }
        // The trial has dropped the items that it unprotected, but their points still expire by their policies.
        let dropped = self
            .with_points
            .iter()
            .filter(|(item, _)| !state.items().contains(item));
        let needed = BTreeSet::from_iter(dropped.filter_map(|(_, item)| item.policy));
        for (name, policy) in state.policies_by_name().filter(|(name, _)| lacks("policy", name)) {
            let request = Request::RemovePolicy(v1::RemovePolicyRequest {
                name: name.into(),
                ..Default::default()
            });
            match needed.contains(&policy) {
                true => notes.push(format!("policy {name} stays, because points still expire by it")),
                false => gone.push(("policy", name.into(), Some(Command::RemovePolicy { policy }), request)),
            }
        }
        for (kind, name, command, request) in gone {
            match command.map(|command| self.trial.apply(command)) {
                Some(Err(refusal)) => notes.push(format!("{kind} {name} stays: {refusal}")),
                _ => self.push(ConfigAction::Remove, kind, &name, Vec::new(), vec![request]),
            }
        }
        self.result.notes.extend(notes);
        Ok(())
    }
}
