//! The picker that maps the networks of restored VMs to those of their new hosts.

use std::collections::BTreeSet;

use tresor_proto::v1;

use super::Select;
use crate::ask::Fields;

/// One select for each network in `used`. Its values are `OLD=NEW`, in the field `networks`.
pub(crate) fn network_selects(used: &[String], offered: &v1::HostResources, fields: &Fields) -> Vec<Select> {
    let targets = BTreeSet::from_iter(offered.networks.iter().map(|network| &network.name));
    let select = |old: &String| {
        let prefix = format!("{old}=");
        let chosen = fields
            .all("networks")
            .find(|pair| pair.starts_with(&prefix))
            .unwrap_or_default();
        let targets = targets.iter().map(|new| (format!("{prefix}{new}"), *new));
        Select::new(format!("Network {old}"), "networks", chosen)
            .option("", "Disconnected")
            .options(targets)
    };
    used.iter().map(select).collect()
}
