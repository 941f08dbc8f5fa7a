//! `tresor console`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

/// Opens the web console: protection status, problems and restores
///
/// The command prints a link for your browser, and serves it until you interrupt it. Nobody else can use the link's key.
/// The console works with this home, or with a cluster after `tresor login`.
///
/// With a certificate the console serves a team: everybody signs in with an API token of the cluster.
#[derive(Debug, Args)]
pub struct ConsoleArgs {
    /// Listen at this address. Without a certificate only this host's own addresses are allowed [default:
    /// 127.0.0.1:7424]
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub listen: Option<String>,

    /// For a team: the certificate that browsers see, PEM, with its chain. The console notices a renewed one
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "key")]
    pub certificate: Option<PathBuf>,

    /// The certificate's key, PEM
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "certificate")]
    pub key: Option<PathBuf>,

    /// For a team: use a self-signed certificate, which the console creates in its home. Browsers warn of it, so compare
    /// its fingerprint
    #[arg(long, conflicts_with_all = ["certificate", "behind_proxy"])]
    pub self_signed: bool,

    /// For a team: trust the cluster at --cluster HOST:PORT,… by this fingerprint of its certificate authority (CA).
    /// Then the console needs no login
    #[arg(long, value_name = "SHA256")]
    pub ca_fingerprint: Option<String>,

    /// For a team: a reverse proxy in front of the console terminates TLS
    #[arg(long, conflicts_with = "certificate")]
    pub behind_proxy: bool,
}

impl ConsoleArgs {
    /// Whether several users sign in, and not only the local user.
    pub fn is_for_team(&self) -> bool {
        self.behind_proxy || self.self_signed || self.certificate.is_some()
    }
}
