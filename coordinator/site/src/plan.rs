//! A validated recovery plan. Spans are milliseconds, and pairs follow the order of `sites`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_proto::{stored_texts, v1};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub name: String,
    /// The file as its author wrote it.
    pub text: String,
    pub sites: [String; 2],
    pub every: i64,
    pub keep: i64,
    pub application_every: Option<i64>,
    pub rpo: i64,
    pub rto: i64,
    /// A schedule, or empty.
    pub drill: String,
    pub zone: String,
    pub fence: Option<String>,
    /// How long VMs wait after their host's boot while the other site's store is silent. `None`: until a person decides.
    pub start_after: Option<i64>,
    pub deletes_replicas: bool,
    pub networks: Vec<[Network; 2]>,
    pub gateways: Vec<String>,
    pub storage: Vec<[String; 2]>,
    pub steps: Vec<PlanStep>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub is_bridge: bool,
    pub name: String,
    pub vlan: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStep {
    pub kind: StepKind,
    /// The worker label that a host needs, by site.
    pub hosts: BTreeMap<String, (String, String)>,
    pub timeout: i64,
    /// A failure does not halt the run.
    pub may_fail: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepKind {
    Start(Group),
    Manual(String),
    Hook { name: String, is_repeatable: bool },
}

/// VMs that start side by side.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub patterns: Vec<String>,
    pub has_replicas: bool,
    pub is_together: bool,
    pub checks: Vec<String>,
}

impl Plan {
    pub fn group(&self, step: usize) -> Option<&Group> {
        match &self.steps.get(step)?.kind {
            StepKind::Start(group) => Some(group),
            _ => None,
        }
    }

    pub fn groups(&self) -> impl DoubleEndedIterator<Item = (usize, &Group)> {
        (0..self.steps.len()).filter_map(|step| Some((step, self.group(step)?)))
    }

    /// The position of a site in all pairs.
    pub fn side(&self, site: &str) -> usize {
        usize::from(self.sites[1] == site)
    }

    /// The mappings as a worker of `site` needs them. A point may come from either site.
    pub fn mappings(&self, site: &str) -> v1::SiteWork {
        let here = self.side(site);
        let network = |network: &Network| {
            let (name, portgroup) = stored_texts::network_and_portgroup(&network.name);
            Some(v1::HostNetwork {
                kind: String::from(if network.is_bridge { "bridge" } else { "network" }),
                name: name.to_owned(),
                portgroup: portgroup.to_owned(),
                vlan: network.vlan.into(),
            })
        };
        let paths = |from: usize| {
            self.storage
                .iter()
                .map(move |pair| (pair[from].clone(), pair[here].clone()))
        };
        v1::SiteWork {
            plan: self.name.clone(),
            networks: self
                .networks
                .iter()
                .map(|pair| v1::NetworkMapping {
                    there: network(&pair[1 - here]),
                    here: network(&pair[here]),
                })
                .collect(),
            storage: paths(here).chain(paths(1 - here)).collect(),
            ..Default::default()
        }
    }
}

impl std::fmt::Display for StepKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Start(group) => write!(f, "start {}", group.patterns.join(", ")),
            Self::Manual(text) => write!(f, "manual: {text}"),
            Self::Hook { name, .. } => write!(f, "run hook {name}"),
        }
    }
}
