//! Turns rows into the entries of a configuration file.

use tresor_coordinator_state::State;
use tresor_coordinator_state::limits::{LimitRule, LimitSubject};
use tresor_coordinator_state::rows::VaultState;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};
use tresor_vocabulary::targets::folder_name;
use tresor_vocabulary::values::ChannelKind;

use super::file::{self, Settings, is_set, settings, write};
use crate::{convert, fields, limits, machine, stores};

/// Whether this cluster configures the vault. A standby belongs to the other site.
pub(super) fn is_ours(state: &State, vault: VaultId) -> bool {
    state
        .vaults()
        .get(&vault)
        .is_some_and(|row| matches!(row.state, VaultState::Claiming | VaultState::Ready(_)))
}

/// The protected items of our vaults, by name and vault. Their ids differ from cluster to cluster.
pub(super) fn items(state: &State) -> Vec<ItemId> {
    let rows = state
        .items()
        .iter()
        .filter(|(_, item)| item.protected && is_ours(state, item.spec.vault));
    let mut rows =
        Vec::from_iter(rows.map(|(id, item)| (&item.spec.name, convert::vault_name(state, item.spec.vault), *id)));
    rows.sort_unstable();
    rows.into_iter().map(|(.., id)| id).collect()
}

pub(super) fn key_manager(state: &State, id: VaultId) -> String {
    let first = state.managed_keys(id).and_then(|keys| keys.managed().next());
    first.map(|secret| secret.manager.clone()).unwrap_or_default()
}

pub(super) fn vault(state: &State, id: VaultId) -> Option<Settings> {
    let spec = &state.vaults().get(&id)?.spec;
    let others = stores::messages(state, id)
        .into_iter()
        .filter(|store| store.url != spec.url && store.stays());
    let class_of = |url: &str| state.storage_class(id, url).map_or("", |class| class.name()).to_owned();
    let pricing = |url: &str| crate::costs::pricing_texts(state, id, url);
    Some(settings(&file::Vault {
        name: spec.name.clone(),
        store: spec.url.clone(),
        region: spec.region.clone(),
        profile: spec.profile.clone(),
        key_manager: key_manager(state, id),
        storage_class: class_of(&spec.url),
        prices: pricing(&spec.url).0,
        maintenance_budget: pricing(&spec.url).1,
        quota: state.quota(id).map_or(0, |(quota, _)| quota),
        replicas: others
            .map(|store| file::Replica {
                storage_class: class_of(&store.url),
                prices: pricing(&store.url).0,
                maintenance_budget: pricing(&store.url).1,
                store: store.url,
                region: store.region,
                role: store.role,
            })
            .collect(),
        write_quorum: state
            .stores()
            .get(&id)
            .map(|row| row.least.into())
            .filter(|least| *least > 1)
            .unwrap_or(0),
    }))
}

pub(super) fn policy(state: &State, id: PolicyId) -> Option<Settings> {
    Some(settings(&convert::policy(state, id, state.policies().get(&id)?).spec?))
}

pub(super) fn item(state: &State, id: ItemId) -> Option<Settings> {
    let mut all = settings(&convert::item_spec_message(state, id, &state.items().get(&id)?.spec));
    if let Some(row) = state.item_drills(id) {
        let timeout = fields::span_text(row.checks.timeout.unwrap_or(0));
        let mut value = toml::Value::try_from(file::ItemDrills {
            checks: row.checks.checks.clone(),
            timeout,
            exempt: row.is_exempt,
        })
        .ok()?;
        all.extend(is_set("drills", &mut value).then(|| (String::from("drills"), value.to_string())));
    }
    Some(all)
}

pub(super) fn rule(state: &State, name: &str) -> Option<Settings> {
    let (name, rule) = state.rules_in_order().into_iter().find(|(known, _)| *known == name)?;
    Some(settings(&machine::rule_message(state, name, rule)))
}

/// The rules of all limits but those of single jobs.
pub(super) fn limit_rules(state: &State) -> impl Iterator<Item = (&LimitSubject, &LimitRule)> {
    let lasting = state
        .limits()
        .iter()
        .filter(|(subject, _)| !matches!(subject, LimitSubject::Job(_)));
    lasting.flat_map(|(subject, limit)| limit.rules.iter().map(move |rule| (subject, rule)))
}

pub(super) fn limit(state: &State, subject: &LimitSubject, rule: &LimitRule) -> Settings {
    let v1::LimitSubject {
        store, worker, host, ..
    } = limits::subject_message(state, subject);
    let mut all = settings(&limits::rule_message(rule));
    all.extend(settings(&std::collections::BTreeMap::from([
        ("store", store),
        ("worker", worker),
        ("host", host),
    ])));
    all
}

pub(super) fn channel(row: &v1::ChannelRow) -> Settings {
    let (is_mail, row) = (row.kind() == Some(ChannelKind::Email), row.clone());
    let file = |has: bool, ending| {
        if has {
            format!("secrets/{}.{ending}", folder_name(&row.name))
        } else {
            String::new()
        }
    };
    settings(&file::Channel {
        url_file: file(!is_mail, "url"),
        secret_file: file(row.has_secret, "secret"),
        smtp: if is_mail { row.target } else { String::new() },
        name: row.name,
        kind: row.kind,
        to: row.to,
        from: row.from,
        on: row.on,
        vaults: std::collections::BTreeSet::from_iter(row.vaults).into_iter().collect(),
        digest: row.digest,
        zone: row.zone,
        console: row.console,
    })
}

/// The whole configuration. The same settings always give the same text.
pub fn export(state: &State, channels: &[v1::ChannelRow]) -> String {
    let mut text = String::new();
    let vaults = || {
        state
            .vaults_by_name()
            .map(|(_, id)| id)
            .filter(|id| is_ours(state, *id))
    };
    let mut add =
        |kind, entries: &mut dyn Iterator<Item = Settings>| entries.for_each(|entry| write(&mut text, kind, entry));
    add("vault", &mut vaults().filter_map(|id| vault(state, id)));
    add(
        "policy",
        &mut state.policies_by_name().filter_map(|(_, id)| policy(state, id)),
    );
    add("item", &mut items(state).into_iter().filter_map(|id| item(state, id)));
    let rules = state
        .rules_in_order()
        .into_iter()
        .filter(|(_, row)| is_ours(state, row.spec.vault));
    add(
        "rule",
        &mut rules.map(|(name, row)| settings(&machine::rule_message(state, name, row))),
    );
    let mut limits = Vec::from_iter(limit_rules(state).map(|(subject, rule)| (subject, limit(state, subject, rule))));
    // The rules of one limit keep their order. Workers have other numbers in another cluster.
    limits.sort_by_cached_key(|(_, entry)| ["store", "worker", "host"].map(|key| entry.get(key).cloned()));
    add("limit", &mut limits.into_iter().map(|(_, entry)| entry));
    add(
        "channel",
        &mut channels.iter().filter(|row| row.owner.is_empty()).map(channel),
    );
    let plans = vaults().filter_map(|id| state.recovery_plan(id));
    add(
        "plan",
        &mut plans.map(|plan| {
            settings(&file::Plan {
                text: plan.text.clone(),
            })
        }),
    );
    text
}
