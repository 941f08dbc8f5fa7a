//! Commands that run the processes of a cluster: `tresor cluster init`, `tresor coordinator start`, `tresor worker start`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

/// The default port of a coordinator.
pub const PORT: u16 = 7420;
/// The default port of a worker's metrics. The coordinator's metrics use 7421, and workers reach each other on 7422.
pub const METRICS_PORT: u16 = 7423;

/// Bootstraps a new cluster, with this host as its first coordinator
///
/// The command creates the cluster's certificate authority (CA) and the first administrator's token. It prints the
/// token only once. Then start the coordinator with `tresor coordinator start`, and log in with `tresor login`.
#[derive(Debug, Args)]
pub struct ClusterInitArgs {
    /// The cluster's name, for people
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The address at which other coordinators and workers reach this one: HOST:PORT
    #[arg(long, value_name = "HOST:PORT")]
    pub address: String,

    /// The coordinator's name [default: this host's]
    #[arg(long, value_name = "NAME")]
    pub coordinator: Option<String>,

    /// The coordinator's directory [default: HOME/coordinator]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
}

/// Runs a coordinator until you stop it
///
/// To join a cluster, the first start on a host needs --join, --token-file and --address. Later starts need none of
/// them.
#[derive(Debug, Args)]
pub struct CoordinatorStartArgs {
    /// Listen at this address for coordinators, workers and people
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = format!("0.0.0.0:{PORT}"))]
    pub listen: String,

    /// Serve /metrics, /healthz and /readyz at this address. There is no authentication, so use loopback or a firewall
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7421")]
    pub http: String,

    /// Join the cluster with coordinators at these addresses, separated by commas
    #[arg(long, value_name = "HOST:PORT", requires_all = ["token_file", "address"], value_delimiter = ',')]
    pub join: Vec<String>,

    /// Read the join token for a coordinator from this file's first line
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub token_file: Option<PathBuf>,

    /// The address at which other coordinators and workers reach this one: HOST:PORT
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,

    /// The coordinator's name [default: this host's]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// Add eight metrics for each item, for up to 10,000 items
    #[arg(long)]
    pub item_metrics: bool,

    /// The time zone for policies that name none, until `tresor cluster zone` sets one
    #[arg(long, value_name = "ZONE", default_value = "UTC")]
    pub zone: String,

    /// The coordinator's directory [default: HOME/coordinator]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
}

/// Runs a worker until you stop it
///
/// To join a cluster, the first start on a host needs --join and --token-file. Later starts need neither. With a token
/// of another cluster, the worker leaves its old cluster. That is how it joins a recovered cluster
/// (`tresor cluster restore`).
#[derive(Debug, Args)]
pub struct WorkerStartArgs {
    /// Join the cluster with coordinators at these addresses, separated by commas
    #[arg(long, value_name = "HOST:PORT", requires = "token_file", value_delimiter = ',')]
    pub join: Vec<String>,

    /// Read the join token for a worker from this file's first line
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub token_file: Option<PathBuf>,

    /// The worker's name [default: this host's]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// Join anew at each start, and let the cluster forget this worker after it stops. It hosts no VM. Its default name
    /// gets a random suffix
    #[arg(long, requires = "join")]
    pub ephemeral: bool,

    /// The address at which other workers reach this one; it listens on that port: HOST:PORT [default: this host's
    /// address and 7422, or a free port]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "no_slots")]
    pub serve_address: Option<String>,

    /// Serve /metrics, /healthz and /readyz at this address. There is no authentication, so use loopback or a firewall
    /// [default: 127.0.0.1:7423, or a free port]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub metrics_address: Option<String>,

    /// Serve no metrics
    #[arg(long, conflicts_with = "metrics_address")]
    pub no_metrics: bool,

    /// Run only jobs: other workers serve the chunk index
    #[arg(long)]
    pub no_slots: bool,

    /// Run no jobs: only serve a share of the chunk index
    #[arg(long, conflicts_with = "no_slots")]
    pub no_jobs: bool,

    /// The region of this worker
    #[arg(long, value_name = "NAME", default_value = "")]
    pub region: String,

    /// A label; may be repeated. `tresor.maintenance=off` keeps verify, replication and garbage collection away
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,

    /// The maximum number of concurrent jobs on this worker. Backups and restores do not wait for a permit that
    /// maintenance holds
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub permits: u32,

    /// Memory for jobs: the worker runs only as many as fit, with about 680 MB for each. Allow one more than --permits, or
    /// restores wait for maintenance
    #[arg(long, value_name = "SIZE", value_parser = tresor_vocabulary::quantity::parse_size)]
    pub memory: Option<u64>,

    /// The worker reaches only stores whose URL begins like this; may be repeated [default: all]
    #[arg(long = "reaches", value_name = "URL")]
    pub reaches: Vec<String>,

    /// The addresses of the coordinators, if all of them have changed since the worker last ran
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "join")]
    pub coordinators: Vec<String>,

    /// The worker's directory [default: HOME/worker]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
}

impl CoordinatorStartArgs {
    /// The options that apply only when a coordinator joins, and whether each is given.
    pub fn for_joining(&self) -> [(&'static str, bool); 3] {
        [
            ("--name", self.name.is_some()),
            ("--token-file", self.token_file.is_some()),
            ("--address", self.address.is_some()),
        ]
    }
}

impl WorkerStartArgs {
    /// The options that apply only when a worker joins, and whether each is given.
    pub fn for_joining(&self) -> [(&'static str, bool); 2] {
        [
            ("--name", self.name.is_some()),
            ("--token-file", self.token_file.is_some()),
        ]
    }
}

/// What can be done with the node of a home.
#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    Start(NodeStartArgs),
    /// Lets you use a home again after you moved it
    ///
    /// Policies, items, jobs and points stay. The node claims every vault again, so a copy of the home in another place
    /// can no longer write. For that it needs the passphrases of vaults without a key file.
    TakeOver,
}

/// Runs this home's node, a coordinator and a worker in one process, until you stop it
///
/// The node runs schedules and tries failed jobs again. It listens on no network. Other commands on this home use it
/// while it runs. Without it they still work, and keep the same state. In vaults without a key file the schedules need
/// --passphrase-file.
#[derive(Debug, Args)]
pub struct NodeStartArgs {
    /// Serve /metrics, /healthz and /readyz at this address. There is no authentication, so use loopback or a firewall
    #[arg(long, value_name = "ADDRESS:PORT", alias = "metrics-address")]
    pub http: Option<String>,

    /// Add eight metrics for each item, for up to 10,000 items
    #[arg(long)]
    pub item_metrics: bool,
}
