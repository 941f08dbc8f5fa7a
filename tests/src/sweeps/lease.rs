//! Leases as workers get them: the coordinator's code builds each message, and the worker's code reads it.

use tresor_coordinator::rpc::agent::lease::{message, vault_message};
use tresor_proto::v1;
use tresor_worker::agent::port::{self, LeaseVault, Offer};
use tresor_worker::agent::{lease_vault, offer};

use super::cluster::{Cluster, Lease};

/// The simulation has the vault open already, so any key will do.
const KEY: &[u8] = &[0; 32];
/// Leases of the simulation end only when a story says so.
const LEASE_MS: u64 = 30_000;

impl Cluster {
    /// What the worker receives with a lease that was just granted.
    pub(super) fn received(&self, lease: Lease) -> port::Lease {
        let built = self.log.read(|state| message(state, lease.job, lease.epoch, LEASE_MS));
        let mut built = built.unwrap();
        for vault in built.vault.iter_mut().chain(&mut built.source) {
            vault.key = KEY.into();
        }
        let answer = v1::NextLeaseResponse {
            lease: Some(built),
            ..Default::default()
        };
        match offer(answer).unwrap() {
            Some(Offer::Lease(lease)) => *lease,
            other => panic!("the worker cannot read its lease: {other:?}"),
        }
    }

    /// What a worker without a lease learns of the vault now.
    pub(super) fn vault_now(&self) -> LeaseVault {
        lease_vault(self.vault_message()).unwrap()
    }

    /// The same with another list of packs.
    pub(super) fn vault_with(&self, list: Option<v1::ListName>) -> LeaseVault {
        lease_vault(v1::LeaseVault {
            list,
            ..self.vault_message()
        })
        .unwrap()
    }

    fn vault_message(&self) -> v1::LeaseVault {
        let id = self.ground.stage.id();
        let built = self
            .log
            .read(|state| vault_message(state, id, state.vaults().get(&id).unwrap()));
        v1::LeaseVault {
            key: KEY.into(),
            ..built
        }
    }
}
