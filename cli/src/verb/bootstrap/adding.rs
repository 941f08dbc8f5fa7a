//! Adds vaults to a home. The node creates or claims them, and the home keeps their keys and names.
//!
//! The write order is: the key file, the node's job, the home's copy of the claim, and last the vault's name. So an interruption never
//! leaves a named vault unfinished. The next command that adds a vault with that name or URL makes the node forget the unfinished one.
//! If the vault is in the store by then, that command takes it over. Otherwise it starts again.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::embedded::{KeyLoan, NodeHandle};
use tresor_cli_base::error::CliError;
use tresor_proto::v1::{self, CreateVaultRequest, ListJobsRequest};
use tresor_storage::chunk::Profile;
use tresor_storage::keys::{Key, KeyFile, Unlock};
use tresor_storage::vault::naming::check_vault_name;
use tresor_vocabulary::ids::VaultId;
use tresor_worker::home::lock::Lock;
use tresor_worker::home::{self, Home, OpenVault, VaultEntry};
use zeroize::Zeroizing;

use super::vaults::{JOBS_MAX, list, request, save_claim, when_free};
use crate::verb::vault::key_slots;
use crate::verb::{has_ended, wait, wait_done};

/// How long to wait for another command that adds a vault. Creating one takes two seconds longer on some stores.
const PATIENCE: Duration = Duration::from_secs(30);
/// Maximum attempts to make the node forget a vault.
const FORGETS_MAX: u32 = 3;

/// A vault that this command adds to the home. No other command adds one meanwhile.
pub(crate) struct VaultAddition<'a> {
    app: &'a App,
    home: &'a Home,
    name: &'a str,
    node: Cluster,
    seat: Arc<NodeHandle>,
    lock: Lock,
    /// The vaults that interrupted commands had begun to add.
    left: Vec<String>,
}

pub(crate) struct NewVault {
    pub(crate) profile: Profile,
    pub(crate) region: String,
    /// None creates a key file in the home instead.
    pub(crate) passphrase: Option<Zeroizing<String>>,
}

impl<'a> VaultAddition<'a> {
    /// Begins to add the vault `name`, whose store is at `url`.
    pub(crate) async fn begin(app: &'a App, home: &'a Home, name: &'a str, url: &str) -> Result<Self, CliError> {
        check_vault_name(name)?;
        let (Some(seat), Some(node)) = (app.seat(), app.node_of_home()) else {
            return Err(app.none_chosen("vault"));
        };
        let lock = when_free(PATIENCE, || home.lock_vaults(Duration::ZERO)).await?;
        seat.work().await?;
        let mut adding = Self {
            app,
            home,
            name,
            node,
            seat,
            lock,
            left: Vec::new(),
        };
        let named: Vec<String> = home.vaults()?.iter().map(|entry| entry.id.to_string()).collect();
        for left in list(&adding.node).await? {
            if !named.contains(&left.id) && (left.name == name || left.url == url) {
                adding.forget(&left.id).await?;
                adding.left.push(left.id);
            }
        }
        Ok(adding)
    }

    /// Whether an interrupted command had begun to add that vault.
    pub(crate) fn had_begun(&self, vault: VaultId) -> bool {
        self.left.contains(&vault.to_string())
    }

    /// Makes the node forget a vault that has no name in the home. Its objects stay in the store.
    async fn forget(&self, id: &str) -> Result<(), CliError> {
        let asked = ListJobsRequest {
            vault: id.to_owned(),
            ..Default::default()
        };
        let mut tries = 0;
        loop {
            for job in self.node.jobs(asked.clone(), Some(JOBS_MAX)).await?.rows {
                if !has_ended(&job) {
                    self.node.end_job(job.id).await?;
                    // If a killed process ran it, its lease ends within seconds.
                    Box::pin(wait(self.app, &self.node, job)).await?;
                }
            }
            tries += 1;
            match self.node.remove_vault(id).await {
                // The node may have started a catalogue job meanwhile.
                Err(ClusterError::Refused(_)) if tries < FORGETS_MAX => {}
                forgotten => return Ok(forgotten.map(drop)?),
            }
        }
    }

    /// Has the node create the vault at `url`.
    ///
    /// The key is durable before the node learns of the vault, and the node gets the key as read back from disk. So the home's key file
    /// opens the vault even if this command crashes. For a passphrase, the node gets only the derived key, in memory.
    pub(crate) async fn make(&self, url: String, new: NewVault) -> Result<VaultEntry, CliError> {
        let mut id = VaultId::random();
        let mut request = CreateVaultRequest {
            name: self.name.to_owned(),
            url: url.clone(),
            region: new.region,
            profile: new.profile.name().to_owned(),
            managed: key_slots::for_new_vault(self.app),
            ..Default::default()
        };
        if let Some(passphrase) = new.passphrase {
            let (key, slot) = spawn_blocking(move || key_slots::stretch(&passphrase))
                .await
                .map_err(|_| CliError::Interrupted)??;
            let key = KeyLoan {
                passphrase: Some(slot),
                ..KeyLoan::new(id, key)
            };
            self.seat.lend(&self.node, key).await?;
            request.lent = id.0.to_vec().into();
        } else if request.managed.is_none() {
            let path = self.home.key_path(id);
            KeyFile::create(&path, id, &Key::random())?;
            let file = KeyFile::load_durable(&path, Some(id))?;
            request.key_file = file.to_text().as_bytes().to_vec().into();
        }
        let job = self.node.create_vault(request).await?;
        if let Some(manager) = self.app.secrets.key_manager() {
            id = key_slots::id_of(&self.node.get_vault(self.name).await?)?;
            self.home.set_key_managers(id, std::slice::from_ref(manager))?;
        }
        let entry = self.entry(id, url);
        self.finish(&entry, job).await?;
        Ok(entry)
    }

    fn entry(&self, id: VaultId, url: String) -> VaultEntry {
        VaultEntry {
            others: Vec::new(),
            name: self.name.to_owned(),
            id,
            url,
            added_at: home::now(),
        }
    }

    /// Has the node claim the vault with all its points. This fences the previous owner, which can no longer write.
    ///
    /// If a key file opens the vault, the home keeps that file. Otherwise the node gets the key only in memory.
    pub(crate) async fn take_over(&self, open: &OpenVault) -> Result<VaultEntry, CliError> {
        let (home, id) = (self.home, open.vault.id);
        // Fail early on a read-only key.
        open.vault.cutter()?;
        let entry = self.entry(id, open.url.clone());
        Box::pin(home::settle_key(home, &entry, &self.app.stores)).await?;
        home.check_idle(id)?;
        Box::pin(home::set_aside_key(home, open)).await?;
        match &open.unlock {
            _ if home.has_key(id) => {}
            Unlock::File(key) => KeyFile::create(&home.key_path(id), id, key)?,
            Unlock::Managed(..) => self.app.secrets.key_manager().map_or(Ok(()), |manager| {
                home.set_key_managers(id, std::slice::from_ref(manager))
            })?,
            _ => {
                let key = KeyLoan::new(id, open.keys.secret().clone());
                self.seat.lend(&self.node, key).await?;
            }
        }
        let job = self.node.create_vault(request(self.app, home, &entry).await?).await?;
        self.finish(&entry, job).await?;
        Ok(entry)
    }

    /// Waits for the job, and saves its claim as the home's own. If the job fails, the node forgets the vault.
    async fn finish(&self, entry: &VaultEntry, job: v1::Job) -> Result<(), CliError> {
        let id = entry.id.to_string();
        match Box::pin(wait_done(self.app, &self.node, job)).await {
            Ok(_) => {
                let claim = self.node.get_vault(&id).await?.claim;
                save_claim(self.app, self.home, entry, claim).await
            }
            // Keep the vault: the node ends with this command, or the user left the job running.
            Err(CliError::Interrupted) => Err(CliError::Interrupted),
            Err(error) => {
                if let Err(forgetting) = Box::pin(self.forget(&id)).await {
                    tracing::warn!(vault = id, error = forgetting.chain(), "the node still has the vault");
                }
                Err(error)
            }
        }
    }

    /// Gives the vault its name in the home, unless it has one.
    pub(crate) fn enter(&self, entry: &VaultEntry) -> Result<(), CliError> {
        let is_known = self.home.vaults()?.iter().any(|known| known.name == entry.name);
        match is_known {
            true => Ok(()),
            false => Ok(self.home.add_vault(&self.lock, entry)?),
        }
    }
}
