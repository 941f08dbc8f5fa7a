//! Keeps a console's list of coordinators current, so that it outlives the one that its settings name.

use std::path::PathBuf;
use std::time::Duration;

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::config::address::{list, parse_addresses};
use tresor_proto::tls::Fingerprint;
use tresor_vocabulary::address::{ADDRESSES_MAX, Address};
use tresor_vocabulary::durable;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The addresses that a console without a login keeps across restarts. TLS checks every server, so the file needs no trust.
pub(super) struct SavedMembers(PathBuf);

impl SavedMembers {
    pub(super) fn of(app: &App, ca: Fingerprint) -> Self {
        Self(app.settings.home.value.join("clusters").join(format!("{ca}.members")))
    }

    fn read(&self) -> Vec<Address> {
        let text = std::fs::read_to_string(&self.0).unwrap_or_default();
        parse_addresses(text.trim()).unwrap_or_default()
    }

    /// The given addresses, and then the saved ones.
    pub(super) fn after(&self, given: &[Address]) -> Vec<Address> {
        let further = self.read().into_iter().filter(|address| !given.contains(address));
        given.iter().cloned().chain(further).take(ADDRESSES_MAX).collect()
    }

    /// A console also works on a read-only file system, so an error is only logged.
    fn write(&self, addresses: &[Address]) {
        let made = std::fs::create_dir_all(durable::folder_of(&self.0));
        if let Err(error) = made.and_then(|()| durable::replace(&self.0, list(addresses).as_bytes())) {
            tracing::info!(%error, file = %self.0.display(), "could not save the addresses of the coordinators");
        }
    }
}

/// Never returns.
pub(super) async fn follow(cluster: &Cluster, saved: Option<SavedMembers>) {
    let mut known = Vec::new();
    loop {
        if cluster.has_tokens()
            && let Some(addresses) = cluster.refresh_members().await
            && let Some(saved) = saved.as_ref().filter(|_| addresses != known)
        {
            saved.write(&addresses);
            known = addresses;
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}
