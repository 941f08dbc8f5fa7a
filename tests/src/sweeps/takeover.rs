//! Another cluster takes the vault over.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use tresor_coordinator::state::command::{
    Adoption, Command, FIRST_STORE, ListName, Outcome, StoreFinding, VaultOrigin,
};
use tresor_coordinator::state::observations::Observation;
use tresor_coordinator::view::catalogue::protections;
use tresor_proto::damage::Damage;
use tresor_storage::catalogue::Catalogue;
use tresor_storage::ids::ClusterId;
use tresor_storage::index::rebuild;
use tresor_storage::sweep::List;
use tresor_storage::vault::claim::{self, Claimant};
use tresor_worker::control::catalogue::read_newest;
use tresor_worker::sweep::{ManifestProbe, doubt_of_former, list_of_former, points_of_former};

use super::cluster::Cluster;

impl Cluster {
    /// Another cluster takes the vault over. Nobody tells this one.
    ///
    /// # Panics
    /// If the other one cannot.
    pub async fn loses_vault(&self) -> Arc<Self> {
        Box::pin(self.loses_vault_to(false)).await
    }

    /// As [`Self::loses_vault`]. A taker that `is_current` has our clock and the newest log version, and inherits all that the catalogue has.
    pub(super) async fn loses_vault_to(&self, is_current: bool) -> Arc<Self> {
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
        if is_current {
            taker.log.passes(self.log.now().since(taker.log.now()));
            taker.log.raises_version();
        }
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
        if is_current {
            taker.inherits(&catalogue, list.as_ref());
        }
        let damage = if is_current {
            Damage::from_bytes(&catalogue.damage).unwrap()
        } else {
            Damage::default()
        };
        let claim = taker.logged_claim();
        let outcome = match &list {
            None if is_current => Outcome::TakenOver { claim, damage },
            None => Outcome::Claimed(claim),
            Some(list) => Outcome::Adopted(Adoption {
                claim,
                damage,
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

    fn inherits(&self, catalogue: &Catalogue, list: Option<&List>) {
        let (vault, points) = (self.ground.stage.id(), self.points());
        for (point, reason) in catalogue
            .held
            .clone()
            .into_iter()
            .filter(|(point, _)| points.contains(point))
        {
            self.log.does(Command::Hold { point, reason });
        }
        let records = protections(vault, &catalogue.protections, &[]);
        self.log.does(Command::Observe(Observation::Inherited(vault, records)));
        if let Some(why) = doubt_of_former(catalogue, list) {
            self.log.does(Command::NoteStore {
                vault,
                store: FIRST_STORE,
                finding: StoreFinding::Suspicion(why.into(), None),
            });
        }
    }
}
