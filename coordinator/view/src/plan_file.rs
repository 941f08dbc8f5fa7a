//! Parses and checks the TOML file of a recovery plan. Each error names its line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::ops::Range;

use serde::Deserialize;
use toml::Spanned;
use tresor_coordinator_leader::rules::fits;
use tresor_coordinator_leader::sites::{exclusions, members};
use tresor_coordinator_schedule::Schedule;
use tresor_coordinator_state::State;
use tresor_coordinator_state::drills::CHECKS_MAX;
use tresor_coordinator_state::site::{Group, Network, Plan, PlanStep, StepKind};
use tresor_proto::drill::Check;
use tresor_proto::stored_texts::{StoragePlace, with_portgroup};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{VaultId, is_name};

use super::error::{RequestError, shown};
use super::{fields, resolve};
use crate::toml_outline::outline;

const MINUTE: i64 = 60_000;
const BYTES_MAX: usize = 32 << 10;

/// Bounds the short points of one VM: a day at the highest frequency.
const POINTS_MAX: i64 = 2880;

type Text = Spanned<String>;
type BySite<T> = Spanned<BTreeMap<Text, Spanned<T>>>;
type Parsed<T> = Result<T, (Range<usize>, String)>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Text,
    vault: Text,
    sites: Spanned<Vec<String>>,
    every: Option<Text>,
    keep: Option<Text>,
    application_every: Option<Text>,
    rpo: Option<Text>,
    rto: Option<Text>,
    drill: Option<Text>,
    zone: Option<Text>,
    fence: Option<Text>,
    start_after: Option<Text>,
    on_remove: Option<OnRemove>,
    #[serde(default)]
    excluded_disks: BTreeMap<String, Vec<Text>>,
    #[serde(default)]
    network: Vec<BySite<toml::Value>>,
    #[serde(default)]
    storage: Vec<BySite<toml::Value>>,
    /// The leader reads this from the text.
    #[serde(default, rename = "disks_as_files")]
    _disks_as_files: Vec<String>,
    step: Vec<Spanned<FileStep>>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum OnRemove {
    Keep,
    Delete,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum OnFailure {
    Halt,
    Continue,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as { bridge = \"br0\" }")]
struct FileNetwork {
    bridge: Option<String>,
    network: Option<String>,
    vlan: Option<u16>,
    portgroup: Option<String>,
}

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a directory, or a table such as { pool = \"vg0\" }"
)]
struct FilePool {
    pool: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileStep {
    start: Option<Vec<Text>>,
    manual: Option<Text>,
    hook: Option<Text>,
    hosts: Option<BySite<String>>,
    replica: Option<Spanned<bool>>,
    together: Option<Spanned<bool>>,
    checks: Option<Spanned<Vec<Text>>>,
    repeatable: Option<Spanned<bool>>,
    timeout: Option<Text>,
    on_failure: Option<OnFailure>,
}

fn at<T, E: Display>(value: &Spanned<T>) -> impl FnOnce(E) -> (Range<usize>, String) + use<T, E> {
    let span = value.span();
    move |why| (span, why.to_string())
}

fn need<T>(is_right: bool, value: &Spanned<T>, why: impl Display) -> Parsed<()> {
    is_right.then_some(()).ok_or_else(|| at(value)(why))
}

fn span(field: &'static str, text: Option<&Text>, least: i64) -> Parsed<Option<i64>> {
    let Some(text) = text else { return Ok(None) };
    let span = fields::span(field, text.get_ref()).map_err(at(text))?;
    need(
        span >= Some(least),
        text,
        format!("{field} must be at least {}", super::sites::span(least)),
    )
    .map(|()| span)
}

fn hook(name: &Text) -> Parsed<String> {
    let is_name = format!("hook:{}", name.get_ref()).parse() == Ok(Check::Hook(name.get_ref().clone()));
    need(
        is_name,
        name,
        "a hook is the name of a program in the workers' hook directory, never a command",
    )
    .map(|()| name.get_ref().clone())
}

fn pair<'t, T>(table: &'t BySite<T>, sites: &[String; 2], more: &str) -> Parsed<[&'t Spanned<T>; 2]> {
    for key in table.get_ref().keys() {
        need(
            sites.contains(key.get_ref()) || key.get_ref() == more,
            key,
            format!("{} is not one of the sites", key.get_ref()),
        )?;
    }
    let side = |site: &String| {
        table
            .get_ref()
            .get(site.as_str())
            .ok_or_else(|| at(table)(format!("the mapping lacks site {site}")))
    };
    Ok([side(&sites[0])?, side(&sites[1])?])
}

fn network(value: &Spanned<toml::Value>) -> Parsed<Network> {
    let FileNetwork {
        bridge,
        network,
        vlan,
        portgroup,
    } = value
        .get_ref()
        .clone()
        .try_into()
        .map_err(|error: toml::de::Error| at(value)(error.message()))?;
    need(
        vlan.is_none_or(|vlan| (1..4095).contains(&vlan)),
        value,
        "vlan must be between 1 and 4094",
    )?;
    let is_bridge = bridge.is_some();
    let name = bridge
        .xor(network)
        .filter(|name| !name.is_empty())
        .ok_or_else(|| at(value)("name either a bridge or a network"))?;
    need(
        !name.contains('/'),
        value,
        "the name of a bridge or a network has no slash",
    )?;
    need(
        portgroup.as_ref().is_none_or(|group| !is_bridge && !group.is_empty()),
        value,
        "portgroup names a port group of a network",
    )?;
    Ok(Network {
        is_bridge,
        name: portgroup.map_or_else(|| name.clone(), |group| with_portgroup(&name, &group)),
        vlan: vlan.unwrap_or(0),
    })
}

fn storage(value: &Spanned<toml::Value>) -> Parsed<String> {
    if let Some(path) = value.get_ref().as_str() {
        return fields::path("storage", path).map_err(at(value));
    }
    let parsed = value.get_ref().clone().try_into();
    let FilePool { pool } = parsed.map_err(|error: toml::de::Error| at(value)(error.message()))?;
    let is_name = !pool.is_empty() && !pool.contains(|c: char| c == '/' || c.is_control());
    need(is_name, value, "pool names a storage pool of libvirt").map(|()| StoragePlace::Pool(&pool).text())
}

fn step(spanned: &Spanned<FileStep>, sites: &[String; 2]) -> Parsed<PlanStep> {
    let step = spanned.get_ref();
    let is_on = |flag: &Option<Spanned<bool>>| flag.as_ref().is_some_and(|flag| *flag.get_ref());
    let kind = match (&step.start, &step.manual, &step.hook) {
        (Some(patterns), None, None) if !patterns.is_empty() => {
            let checks = step.checks.iter().flat_map(Spanned::get_ref).map(|text| {
                text.get_ref()
                    .parse::<Check>()
                    .map(|check| check.to_string())
                    .map_err(at(text))
            });
            let checks: Vec<String> = checks.collect::<Parsed<_>>()?;
            need(
                checks.len() <= CHECKS_MAX,
                spanned,
                format!("a step has at most {CHECKS_MAX} checks"),
            )?;
            StepKind::Start(Group {
                patterns: patterns.iter().map(|text| text.get_ref().clone()).collect(),
                has_replicas: is_on(&step.replica),
                is_together: is_on(&step.together),
                checks,
            })
        }
        (None, Some(text), None) if !text.get_ref().trim().is_empty() => {
            StepKind::Manual(text.get_ref().split_whitespace().collect::<Vec<_>>().join(" "))
        }
        (None, None, Some(name)) => StepKind::Hook {
            name: hook(name)?,
            is_repeatable: is_on(&step.repeatable),
        },
        _ => {
            return Err(at(spanned)(
                "a step needs exactly one of start, manual and hook, and it must not be empty",
            ));
        }
    };
    step.replica
        .iter()
        .chain(&step.together)
        .try_for_each(|flag| need(step.start.is_some(), flag, "only a step with start has this setting"))?;
    step.checks
        .iter()
        .try_for_each(|checks| need(step.start.is_some(), checks, "only a step with start has checks"))?;
    step.repeatable
        .iter()
        .try_for_each(|flag| need(step.hook.is_some(), flag, "only a hook is repeatable"))?;
    need(
        step.manual.is_none() || step.timeout.is_none() && step.hosts.is_none() && step.on_failure.is_none(),
        spanned,
        "a manual step has no other setting",
    )?;
    let mut hosts = BTreeMap::new();
    for (site, label) in step.hosts.iter().flat_map(Spanned::get_ref) {
        need(
            sites.contains(site.get_ref()),
            site,
            format!("{} is not one of the sites", site.get_ref()),
        )?;
        let (key, value) = label
            .get_ref()
            .split_once('=')
            .ok_or_else(|| at(label)("hosts names a label of workers, such as tier=db"))?;
        hosts.insert(site.get_ref().clone(), (key.to_owned(), value.to_owned()));
    }
    Ok(PlanStep {
        kind,
        hosts,
        timeout: span("timeout", step.timeout.as_ref(), 1000)?.unwrap_or(10 * MINUTE),
        may_fail: step.on_failure == Some(OnFailure::Continue),
    })
}

impl File {
    fn plan(&self, text: &str, zone: &str) -> Parsed<Plan> {
        need(
            is_name(self.name.get_ref()),
            &self.name,
            "a name has 2 to 50 letters, digits and hyphens",
        )?;
        let sites = <[String; 2]>::try_from(self.sites.get_ref().clone())
            .ok()
            .filter(|[one, other]| one != other && !one.is_empty() && !other.is_empty());
        let sites = sites.ok_or_else(|| at(&self.sites)("sites names two different regions"))?;
        let every = span("every", self.every.as_ref(), MINUTE / 2)?.unwrap_or(5 * MINUTE);
        let keep = span("keep", self.keep.as_ref(), every)?.unwrap_or(every.max(240 * MINUTE));
        self.keep.iter().try_for_each(|text| {
            need(
                keep / every <= POINTS_MAX,
                text,
                format!("keep allows at most {POINTS_MAX} points of a VM; its policy keeps older ones"),
            )
        })?;
        self.drill
            .iter()
            .try_for_each(|text| text.get_ref().parse::<Schedule>().map(drop).map_err(at(text)))?;
        let mut plan = Plan {
            name: self.name.get_ref().clone(),
            text: text.to_owned(),
            every,
            keep,
            application_every: span("application_every", self.application_every.as_ref(), every)?,
            rpo: span("rpo", self.rpo.as_ref(), every + MINUTE / 4)?.unwrap_or(2 * every),
            rto: span("rto", self.rto.as_ref(), 1000)?.unwrap_or(15 * MINUTE),
            drill: self.drill.clone().map(Spanned::into_inner).unwrap_or_default(),
            zone: self.zone.as_ref().map_or(Ok(zone.to_owned()), |text| {
                fields::zone("zone", text.get_ref(), zone).map_err(at(text))
            })?,
            fence: self.fence.as_ref().map(hook).transpose()?,
            start_after: span("start_after", self.start_after.as_ref(), 0)?,
            deletes_replicas: self.on_remove == Some(OnRemove::Delete),
            steps: self.step.iter().map(|one| step(one, &sites)).collect::<Parsed<_>>()?,
            sites,
            ..Plan::default()
        };
        need(
            plan.groups().next().is_some(),
            &self.name,
            "the plan needs a step with start",
        )?;
        let twice = "a mapping holds in both directions, so each side may appear only once";
        for table in &self.network {
            let [one, other] = pair(table, &plan.sites, "gateway")?.map(network);
            let pair = [one?, other?];
            need(
                plan.networks
                    .iter()
                    .all(|known| known[0] != pair[0] && known[1] != pair[1]),
                table,
                twice,
            )?;
            plan.networks.push(pair);
            if let Some(value) = table.get_ref().get("gateway") {
                let text = value.get_ref().as_str().unwrap_or_default();
                need(
                    text.split_once('/').is_some_and(|(ip, prefix)| {
                        ip.parse::<Ipv4Addr>().is_ok() && matches!(prefix.parse(), Ok(1_u8..=30))
                    }),
                    value,
                    "a gateway looks like 10.1.0.1/24",
                )?;
                plan.gateways.push(text.to_owned());
            }
        }
        for table in &self.storage {
            let [one, other] = pair(table, &plan.sites, "")?.map(storage);
            let pair = [one?, other?];
            need(
                plan.storage
                    .iter()
                    .all(|known| known[0] != pair[0] && known[1] != pair[1]),
                table,
                twice,
            )?;
            plan.storage.push(pair);
        }
        Ok(plan)
    }

    /// Checks the plan against the cluster.
    fn vault(&self, state: &State, plan: &Plan) -> Parsed<VaultId> {
        let vault = resolve::vault(state, self.vault.get_ref()).map_err(at(&self.vault))?;
        need(
            !state.is_standby(vault),
            &self.vault,
            "this cluster is the vault's standby; apply the plan at the primary site",
        )?;
        for (id, known) in state
            .sites()
            .iter()
            .filter_map(|(id, site)| Some((*id, site.record.plan.as_ref()?)))
        {
            need(
                id == vault || known.name != plan.name,
                &self.name,
                "another vault has a plan of this name",
            )?;
            need(
                id != vault || known.name == plan.name,
                &self.vault,
                format!(
                    "the vault has plan {}; a failover moves a whole vault, so each plan needs its own",
                    known.name
                ),
            )?;
            need(
                id != vault || known.sites == plan.sites,
                &self.sites,
                "the sites and their order cannot change; remove the plan first",
            )?;
        }
        if state.recovery_plan(vault).is_none() {
            let regions: BTreeSet<String> = state.regions(vault).into_values().collect();
            let own = state.vaults().get(&vault).map_or("", |row| &row.spec.region);
            need(
                own.is_empty() || plan.sites.iter().any(|site| site == own),
                &self.sites,
                format!("sites must include {own}, the region of the vault's main store"),
            )?;
            // A main store without a region belongs to the site that has no other store.
            let mut lacking = plan.sites.iter().filter(|site| !regions.contains(*site));
            need(
                !own.is_empty() || lacking.next().is_some(),
                &self.sites,
                "the vault's main store belongs to neither site",
            )?;
            if let Some(site) = lacking.next() {
                return Err(at(&self.sites)(format!(
                    "the vault has no store in region {site}; run `tresor vault store add {} URL --region {site}`",
                    self.vault.get_ref()
                )));
            }
        }
        let members = members(state, vault, plan);
        for (number, step) in self.step.iter().enumerate() {
            for pattern in step.get_ref().start.iter().flatten() {
                let matches = members.iter().any(|(item, step)| {
                    *step == number
                        && state
                            .items()
                            .get(item)
                            .is_some_and(|item| fits(pattern.get_ref(), &item.spec.name))
                });
                need(
                    matches,
                    pattern,
                    format!(
                        "{:?} matches no protected libvirt VM of the vault, or only those of earlier steps",
                        pattern.get_ref()
                    ),
                )?;
            }
        }
        Ok(vault)
    }
}

/// `zone` applies to the drill schedule, unless the file or the cluster has one.
pub fn parse(state: &State, text: &str, zone: &str) -> Result<(VaultId, Plan), RequestError> {
    if text.len() > BYTES_MAX {
        return Err(RequestError::invalid(
            "toml",
            format!("must have at most {BYTES_MAX} bytes"),
        ));
    }
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let parse = || {
        outline(&text).map_err(|(offset, error)| (offset..offset, error.to_string()))?;
        let file: File =
            toml::from_str(&text).map_err(|error| (error.span().unwrap_or_default(), shown(error.message())))?;
        let mut plan = file.plan(&text, state.default_zone(None, zone))?;
        let vault = file.vault(state, &plan)?;
        if file.zone.is_none() {
            let present = state.recovery_plan(vault).map(|present| &*present.zone);
            plan.zone = state.default_zone(present, zone).to_owned();
        }
        for pattern in file.excluded_disks.values().flatten() {
            pattern
                .get_ref()
                .parse::<DiskPattern>()
                .map_err(|rule| (pattern.span(), rule.to_owned()))?;
        }
        match exclusions::unaccepted(state, &plan, members(state, vault, &plan).into_keys())
            .into_iter()
            .next()
        {
            Some((_, problem)) => Err((file.name.span(), problem)),
            None => Ok((vault, plan)),
        }
    };
    parse().map_err(|(span, why): (Range<usize>, String)| {
        let line = 1 + text.bytes().take(span.start).filter(|byte| *byte == b'\n').count();
        RequestError::invalid(format!("line {line}"), why)
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
