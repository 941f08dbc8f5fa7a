//! Lists the networks and storage pools of a host, and creates volumes.

use super::{Element, HypervisorError, Virsh};
use crate::live::domain::DomainError;
use crate::live::host_resources::{Network, Pool};
use crate::live::hypervisor::Hypervisor as _;

impl Virsh {
    /// The definition of each object of a kind, `net` or `pool`, and whether it is active.
    async fn objects(&self, doing: &'static str, kind: &str) -> Result<Vec<(Element, bool)>, HypervisorError> {
        let (list, dump, limit) = (format!("{kind}-list"), format!("{kind}-dumpxml"), self.limits.call);
        let all = self.run(doing, &[&list, "--all", "--uuid"], limit).await?;
        if all.trim().is_empty() {
            return Ok(Vec::new());
        }
        let active = self.run(doing, &[&list, "--uuid"], limit).await?;
        let mut found = Vec::new();
        for uuid in Vec::from_iter(all.split_whitespace()) {
            let definition = Element::parse(&self.run(doing, &[&dump, uuid], limit).await?);
            let definition = definition.map_err(|error| HypervisorError::Unreadable {
                doing,
                source: DomainError::from(error),
            })?;
            found.push((definition, active.contains(uuid)));
        }
        Ok(found)
    }

    pub(super) async fn list_networks(&self) -> Vec<Network> {
        let networks = self.objects("list the networks", "net").await.unwrap_or_default();
        let networks = networks
            .iter()
            .map(|(network, is_active)| Network::of(network, *is_active));
        // `/sys` may show another network namespace.
        let table = std::fs::read_to_string("/proc/self/net/dev").unwrap_or_default();
        let rows = table.lines().filter_map(|line| line.split_once(':'));
        networks
            .chain(rows.map(|(name, _)| Network::interface(name.trim())))
            .collect()
    }

    pub(super) async fn list_pools(&self) -> Result<Vec<Pool>, HypervisorError> {
        let pools = self.objects("list the storage pools", "pool").await?;
        Ok(Vec::from_iter(
            pools.iter().map(|(pool, is_active)| Pool::of(pool, *is_active)),
        ))
    }

    pub(super) async fn create_missing_volume(&self, pool: &str, name: &str, size: u64) -> Result<(), HypervisorError> {
        if self.volume(pool, name).await.is_ok() {
            return Ok(());
        }
        let words = [
            "vol-create-as",
            "--pool",
            pool,
            "--name",
            name,
            "--capacity",
            &format!("{size}B"),
        ];
        self.run("create a volume", &words, self.limits.call).await.map(drop)
    }
}
