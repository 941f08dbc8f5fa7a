//! Sets up vaults, a policy and items, at the beginning and after the loss of all hosts.

use tresor_proto::v1;
use tresor_storage::keys::Key;
use tresor_vocabulary::values::{JobKind, SlotKind};

use super::{HOUR_MS, Operator, accepted, ask};
use crate::cluster::{Cluster, SOURCE, idempotency_key};
use crate::guests::ITEMS;
use crate::oracle::{MAIN, Vault};
use crate::story::Disaster;
use crate::trace;
use crate::verdict::Failure;
use crate::world::system::now_ms;

const ARCHIVE: &str = "archive";
/// Items move to this vault and back. It has no faults.
pub(super) const SECOND: &str = "second";
const POLICY: &str = "nightly";
const SCHEDULE: &str = "daily 02:00";
const COPY_RETENTION: &str = "last 2";
/// A catalogue follows a change within this time.
const CATALOGUE_MS: u64 = 11 * 60_000;
/// A take-over ends within this time, also in a slow store.
const TAKE_OVER_MS: u64 = 60_000;

impl Operator<'_> {
    pub(super) fn set_up(&mut self) {
        self.create_vault(MAIN);
        for number in 1..self.story.stores {
            self.add_store(number == 1);
        }
        if self.story.has_backup_copies {
            self.create_vault(ARCHIVE);
        }
        if self.story.has_second_vault {
            self.create_vault(SECOND);
        }
        self.protect_items();
    }

    pub(super) fn new_store_url(&mut self) -> String {
        self.made += 1;
        format!("s3://store-{}/vault", self.made)
    }

    fn create_vault(&mut self, name: &'static str) {
        let url = self.new_store_url();
        trace::command(&format!("vault create {name} --store {url}"));
        let job = ask!(
            self,
            create_vault,
            CreateVaultRequest {
                idempotency_key: idempotency_key(),
                name: name.into(),
                url: url.clone()
            }
        );
        assert!(self.succeeds(job), "a healthy cluster creates a vault");

        trace::command(&format!("vault recovery-kit {name}"));
        let kit = Key::random();
        let change = Some(v1::SlotChange {
            action: String::from("add"),
            slot: String::from("kit"),
            grant: String::from("full"),
            kind: SlotKind::Kit.word().into(),
            secret: kit.expose().to_vec().into(),
            ..Default::default()
        });
        let job = ask!(
            self,
            change_key_slot,
            ChangeKeySlotRequest {
                idempotency_key: idempotency_key(),
                vault: name.into(),
                change
            }
        );
        assert!(self.succeeds(job), "a healthy cluster adds a key slot");
        self.oracle.vaults.insert(name, Vault { urls: vec![url], kit });
    }

    fn protect_items(&mut self) {
        let retention = format!("last {}", self.story.kept);
        let copies = self.story.has_backup_copies.then(|| v1::BackupCopies {
            vault: ARCHIVE.into(),
            retention: COPY_RETENTION.into(),
        });
        let copy_options = copies
            .as_ref()
            .map(|_| format!(" --copy-to {ARCHIVE} --copy-retention '{COPY_RETENTION}'"));
        trace::command(&format!(
            "policy create {POLICY} --schedule '{SCHEDULE}' --jitter 0s --retention '{retention}'{}",
            copy_options.unwrap_or_default()
        ));
        let spec = Some(v1::PolicySpec {
            name: POLICY.into(),
            schedule: SCHEDULE.into(),
            jitter: String::from("0s"),
            retention,
            copies,
            ..Default::default()
        });
        accepted(ask!(
            self,
            create_policy,
            CreatePolicyRequest {
                idempotency_key: idempotency_key(),
                spec
            }
        ));
        for name in ITEMS {
            let vault = self.oracle.homes[name];
            let host = if self.story.has_source {
                format!(" --worker {SOURCE}")
            } else {
                String::new()
            };
            trace::command(&format!(
                "item protect {name} {name}.raw --vault {vault} --policy {POLICY}{host}"
            ));
            let spec = Some(v1::ItemSpec {
                name: name.into(),
                vault: vault.into(),
                policy: POLICY.into(),
                host: String::from(if self.story.has_source { SOURCE } else { "" }),
                disks: vec![v1::AdminDisk {
                    name: String::from("vda"),
                    path: self.oracle.guests.disk(name).display().to_string(),
                    format: String::from("raw"),
                }],
                ..Default::default()
            });
            accepted(ask!(
                self,
                protect_item,
                ProtectItemRequest {
                    idempotency_key: idempotency_key(),
                    spec
                }
            ));
        }
    }

    /// Loses all hosts, and goes on with a new cluster. The catalogue is current then, because a stale one may rightly lose holds.
    pub(super) fn survive(&mut self, disaster: Disaster) -> Result<(), Failure> {
        if self.has_host_faults || disaster == Disaster::Recover && self.cluster_backup.is_none() {
            return Ok(());
        }
        self.settle()?;
        self.jump(CATALOGUE_MS);
        self.settle()?;
        let Some(vault) = self.vault().filter(|vault| self.can_be_taken_over(vault)) else {
            return Ok(());
        };
        let mut key_files = Vec::new();
        for name in Vec::from_iter(self.oracle.vaults.keys().copied()) {
            let Some(key_file) = self.export_key(name) else {
                return Ok(());
            };
            key_files.push((name, key_file));
        }
        let is_catalogue = |job: &v1::Job| job.kind == JobKind::Catalogue.word();
        let is_catalogue_late = self.open_jobs().iter().any(is_catalogue);
        trace::remark("all hosts are lost, and new ones replace them");
        for host in self.cluster.hosts() {
            self.world.crash(host);
        }
        if self.has_store_troubles || is_catalogue_late {
            self.oracle.excuse_uncatalogued(&vault.url);
        }
        self.awaits_resync = vault.stores.len() > 1 && self.has_lost_manifests(&vault.url);
        let catalogued_ms = if is_catalogue_late { 0 } else { self.calm_since_ms };
        self.oracle.forget_damage_known_since(catalogued_ms);
        self.calm_since_ms = now_ms();
        self.made += 1;
        let folder = self.folder.join(format!("cluster-{}", self.made));
        match self.cluster_backup.take().filter(|_| disaster == Disaster::Recover) {
            Some(backup) => {
                trace::command("cluster restore cluster.backup --cluster-key cluster.key --address c1:7420 --yes");
                self.cluster = self.cluster.recover(&mut self.world, folder, &backup);
                self.has_just_recovered = true;
                self.world.run_for(30_000);
                self.confirm_clock();
            }
            None => {
                self.cluster = Cluster::found(&mut self.world, folder, self.story);
                self.oracle.taken_over = Some(vault.url.clone());
                for (name, key_file) in key_files {
                    let url = if name == MAIN {
                        &vault.url
                    } else {
                        &self.oracle.vaults[name].urls[0]
                    };
                    self.take_over(name, url.clone(), key_file);
                }
                self.protect_items();
            }
        }
        self.note_returned_stores();
        Ok(())
    }

    /// A catalogue that a fault has delayed still names a removed store. The new cluster then shows and fills that store again.
    fn note_returned_stores(&mut self) {
        for store in self.vault().unwrap_or_default().stores {
            let urls = &mut self.oracle.vaults.get_mut(MAIN).unwrap().urls;
            if !urls.contains(&store.url) {
                urls.push(store.url);
            }
        }
    }

    fn has_lost_manifests(&self, url: &str) -> bool {
        let mut buckets = self.world.stores.lock();
        let damaged = &buckets.bucket(url).contents.damage;
        damaged
            .keys()
            .any(|name| name.starts_with(tresor_storage::vault::names::POINTS))
    }

    fn can_be_taken_over(&self, vault: &v1::Vault) -> bool {
        self.is_idle && !vault.has_unwritten_protection
    }

    /// The cure for a claim that is lost in an only store, or outranked by a dead cluster's.
    pub(super) fn claim_again(&mut self, url: String) {
        let Some(key_file) = self.export_key(MAIN) else { return };
        for name in ITEMS
            .into_iter()
            .filter(|name| self.oracle.homes[name] == MAIN)
            .collect::<Vec<_>>()
        {
            trace::command(&format!("item unprotect {name} --vault {MAIN} --yes"));
            accepted(ask!(
                self,
                unprotect_item,
                UnprotectItemRequest {
                    idempotency_key: idempotency_key(),
                    name: name.into(),
                    vault: MAIN.into()
                }
            ));
        }
        trace::command(&format!("vault remove {MAIN} --yes {MAIN}"));
        let removed = ask!(
            self,
            remove_vault,
            RemoveVaultRequest {
                idempotency_key: idempotency_key(),
                name: MAIN.into()
            }
        );
        if accepted(removed).is_some() {
            self.oracle.forget_damage_known_since(0);
            self.calm_since_ms = now_ms();
            self.take_over(MAIN, url, key_file);
        }
        self.protect_items();
    }

    fn export_key(&mut self, name: &str) -> Option<String> {
        trace::command(&format!("vault export-key {name} {name}.key"));
        let key = ask!(self, export_vault_key, ExportVaultKeyRequest { vault: name.into() });
        accepted(key).map(|key| key.text)
    }

    fn take_over(&mut self, name: &str, url: String, key_file: String) {
        trace::command(&format!("vault take-over {name} --store {url} --key-file {name}.key"));
        let job = ask!(
            self,
            create_vault,
            CreateVaultRequest {
                idempotency_key: idempotency_key(),
                name: name.into(),
                url,
                take_over: true,
                key_file: key_file.into(),
            }
        );
        if let (Ok(v1::Job { id, .. }), true) = (&job, self.has_faults()) {
            // The job has to write a claim. If a store's fault prevents that, the operator repairs the store.
            self.world.run_for(TAKE_OVER_MS);
            if ask!(self, get_job, GetJobRequest { id: *id }).is_ok_and(|job| job.ended.is_empty()) {
                self.heal();
                self.jump(HOUR_MS);
            }
        }
        self.wait_for(job);
    }

    pub(super) fn confirm_clock(&mut self) {
        trace::command("cluster confirm-clock");
        accepted(ask!(
            self,
            confirm_clock,
            ConfirmClockRequest {
                idempotency_key: idempotency_key()
            }
        ));
    }
}
