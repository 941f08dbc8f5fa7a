//! Reports what a gateway has met in the stores while it served a source worker.
//!
//! ◆ A source worker chooses the locations that it asks for, so a failed read proves nothing. The gateway confirms damage with a read
//! of its own choice. Otherwise it only asks for a verify of the points that the lease reads.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tresor_proto::v1::report_store_request::Finding;
use tresor_storage::backend::PackDamage;
use tresor_storage::ids::PackId;
use tresor_vocabulary::failure::Kind;
use tresor_worker_host::blocking::lock;

use super::clients::{Client, OpenVault};
use super::grant::Grant;

/// The most packs that are read whole for one lease. One confirmed pack makes a verify read the store.
const CHECKED_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Findings {
    /// Packs that were read whole, with their stores.
    checked: Mutex<BTreeSet<(u16, PackId)>>,
    has_suspected: AtomicBool,
    has_met_archived: AtomicBool,
}

impl Client {
    /// Asks for a verify of the points that the lease reads, once.
    pub(super) async fn suspect_points(&self, grant: &Grant) {
        if self.findings.has_suspected.swap(true, Ordering::Relaxed) {
            return;
        }
        let reports = self.context.reports(&grant.vault);
        for (_, point) in grant.readable.keys() {
            let finding = Finding::SuspectPoint(point.0.to_vec().into());
            reports.offer(&grant.vault.url, finding).await;
        }
    }

    /// Reports the stores in which a pack is really damaged, whether or not a replica has hidden that.
    pub(super) async fn report_damage(&self, opened: &OpenVault) {
        let (told, vault) = (&opened.grant.vault, &opened.vault.vault);
        let reports = self.context.reports(told);
        let url_of = |number: u16| {
            let store = told.stores.iter().find(|store| store.number == number);
            store.map_or(&told.url, |store| &store.url)
        };
        for PackDamage { store, pack, .. } in vault.damage_met() {
            let is_new = {
                let mut checked = lock(&self.findings.checked);
                checked.len() < CHECKED_MAX && checked.insert((store, pack))
            };
            let member = vault.copies().and_then(|copies| copies.member(store));
            let there = vault.in_store(Arc::clone(member.map_or(&vault.backend, |member| &member.backend)));
            if is_new
                && there
                    .check_pack(pack)
                    .await
                    .is_err_and(|error| error.kind() == Kind::Corrupt)
            {
                let why = format!("a gateway found pack {pack} corrupt there");
                reports.offer(url_of(store), Finding::Suspicion(why)).await;
            }
        }
        if opened.vault.meter().has_met_archived() && !self.findings.has_met_archived.swap(true, Ordering::Relaxed) {
            let suspicion = Finding::Suspicion(String::from("a gateway met archived objects"));
            reports.offer(&told.url, suspicion).await;
        }
        reports.flush(Some(vault)).await;
    }
}
