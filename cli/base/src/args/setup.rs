//! `tresor setup`.

use std::path::PathBuf;

use clap::{Args, ValueEnum, ValueHint};
use serde::{Deserialize, Serialize};

const CLUSTER: &str = "The cluster";
const RIGHTS: &str = "Rights of the worker";
const CONSOLE: &str = "The console";

const EXAMPLES: &str = "\
Examples:
  tresor setup coordinator hypervisor console --init prod --store-dir /srv/backup
  tresor setup hypervisor --join c1.example:7420 --token-file token
  tresor setup standalone hypervisor";

/// What a host does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HostRole {
    /// Runs schedules and jobs without a cluster
    Standalone,
    /// Schedules the jobs of a cluster
    Coordinator,
    /// Runs the jobs of a cluster
    Worker,
    /// Backs up, restores and drills the VMs of libvirt. It is also a worker, unless it is standalone
    Hypervisor,
    /// Serves the web console of a cluster to a team
    Console,
}

/// Prepares this host for its roles, and starts their services
///
/// Run it as root, after you have installed the package. It shows its plan and the rights that it grants, asks, and ends
/// with `tresor doctor`. It records your choices in /etc/tresor/setup.toml. A later run adds to them, and repairs what is
/// missing.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct SetupArgs {
    /// The roles to add to this host
    #[arg(value_enum, value_name = "ROLE")]
    pub roles: Vec<HostRole>,

    /// Only show the plan
    #[arg(long)]
    pub dry_run: bool,

    /// Change and test only the services of the roles that you name now
    #[arg(long, requires = "roles")]
    pub only: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,

    /// Bootstrap a new cluster with this name, and log you in as its first administrator
    #[arg(long, value_name = "NAME", conflicts_with_all = ["join", "token_file"], help_heading = CLUSTER)]
    pub init: Option<String>,

    /// Join the cluster with coordinators at these addresses, separated by commas
    #[arg(long, value_name = "HOST:PORT", help_heading = CLUSTER)]
    pub join: Option<String>,

    /// Read the join token from this file; - is standard input [default: ask]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = CLUSTER)]
    pub token_file: Option<PathBuf>,

    /// The address at which other hosts reach this coordinator [default: this host's name and 7420]
    #[arg(long, value_name = "HOST:PORT", help_heading = CLUSTER)]
    pub address: Option<String>,

    /// The name under which this host joins [default: this host's]
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    pub name: Option<String>,

    /// Allow stores in this directory; may be repeated
    #[arg(long = "store-dir", value_name = "DIR", value_hint = ValueHint::DirPath, help_heading = RIGHTS)]
    pub store_dirs: Vec<PathBuf>,

    /// Allow restores into this directory; may be repeated. A hypervisor also gets /var/lib/libvirt/images
    #[arg(long = "restore-dir", value_name = "DIR", value_hint = ValueHint::DirPath, help_heading = RIGHTS)]
    pub restore_dirs: Vec<PathBuf>,

    /// Allow restores onto device-mapper devices, such as LVM volumes
    #[arg(long, help_heading = RIGHTS)]
    pub restore_devices: bool,

    /// Use images on NFS under the id of their owner. A restore directory on NFS implies this
    #[arg(long, help_heading = RIGHTS)]
    pub nfs: bool,

    /// Allow no restores on this host, and withdraw the rights for them
    #[arg(long, conflicts_with_all = ["restore_dirs", "restore_devices"], help_heading = RIGHTS)]
    pub no_restores: bool,

    /// Keep the scratch files of running VMs in this directory [default: libvirt's own]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, help_heading = RIGHTS)]
    pub scratch_dir: Option<PathBuf>,

    /// Install the libvirt hook, so that backups stay incremental after a power cycle. Every host that the VMs can reach
    /// then needs it
    #[arg(long, help_heading = RIGHTS)]
    pub libvirt_hook: bool,

    /// Listen at this address [default: 0.0.0.0:7424, or 127.0.0.1:7424 behind a proxy]
    #[arg(long, value_name = "ADDRESS:PORT", help_heading = CONSOLE)]
    pub listen: Option<std::net::SocketAddr>,

    /// Use a self-signed certificate, and print its fingerprint [default: unless you choose --certificate or
    /// --behind-proxy]
    #[arg(long, conflicts_with_all = ["certificate", "behind_proxy"], help_heading = CONSOLE)]
    pub self_signed: bool,

    /// The certificate that browsers see, PEM, with its chain
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "key", help_heading = CONSOLE)]
    pub certificate: Option<PathBuf>,

    /// The certificate's key, PEM. The user tresor must be able to read both files
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "certificate", help_heading = CONSOLE)]
    pub key: Option<PathBuf>,

    /// A reverse proxy in front of the console terminates TLS
    #[arg(long, conflicts_with = "certificate", help_heading = CONSOLE)]
    pub behind_proxy: bool,

    /// The fingerprint of the cluster's certificate authority (CA), if this host has no coordinator or worker
    #[arg(long, value_name = "SHA256", help_heading = CONSOLE)]
    pub ca_fingerprint: Option<String>,
}
