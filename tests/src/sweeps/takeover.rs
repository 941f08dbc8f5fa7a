//! Another cluster takes the vault over.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use tresor_coordinator::state::command::{Adoption, ListName, Outcome, VaultOrigin};
use tresor_proto::damage::Damage;
use tresor_storage::ids::ClusterId;
use tresor_storage::index::rebuild;
use tresor_storage::vault::claim::{self, Claimant};
use tresor_worker::control::catalogue::read_newest;
use tresor_worker::sweep::{ManifestProbe, list_of_former, points_of_former};

use super::cluster::Cluster;

impl Cluster {
    /// Another cluster takes the vault over. Nobody tells this one.
    ///
    /// # Panics
    /// If the other one cannot.
    pub async fn loses_vault(&self) -> Arc<Self> {
        self.gives_up();
        let vault = &self.ground.stage.vault;
        let claimant = Claimant {
            vault: vault.id,
            holder: String::from("another cluster"),
            now: self.log.now().to_string(),
            program: String::from("tests"),
        };
        let taking = claim::take_over(vault.backend.as_ref(), &claimant, ClusterId::random(), Duration::ZERO);
        let (taker, job) = Self::with(Arc::clone(&self.ground), taking.await.unwrap(), VaultOrigin::TakeOver);
        let catalogue = read_newest(vault).await.unwrap().catalogue;
        let list = list_of_former(vault, &catalogue).await.unwrap();
        let mut points = Vec::new();
        let mut found = Box::pin(points_of_former(vault, &catalogue, list.as_ref()));
        while let Some(found) = found.try_next().await.unwrap() {
            if let ManifestProbe::Point(point, _) = found {
                points.push(*point);
            }
        }
        if !points.is_empty() {
            taker.adopts(&points).unwrap();
        }
        let claim = taker.logged_claim();
        let outcome = match &list {
            None => Outcome::Claimed(claim),
            Some(list) => Outcome::Adopted(Adoption {
                claim,
                damage: Damage::default(),
                list: ListName {
                    cluster: list.id.cluster.0,
                    begin: list.id.begin,
                    session: list.id.session,
                },
            }),
        };
        taker.ends(taker.leases(job).unwrap(), outcome).unwrap();
        taker.hears_of_list().await;
        for index in &taker.indexes {
            rebuild::rebuild(vault, index.as_ref(), &mut |_| {}).await.unwrap();
        }
        Arc::new(taker)
    }
}
