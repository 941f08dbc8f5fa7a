//! `tresor login` and `tresor logout`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

/// Logs in to a cluster: saves its addresses, its CA certificate and your token
///
/// The command asks for the token, or reads it from a file. You cannot write it on the command line, where others could
/// see it. The command saves everything in HOME/clusters/NAME, which only you can read. Afterwards use --cluster NAME,
/// or any address of the cluster.
///
/// Root on a coordinator needs no token: --local gets an admin token for one day.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The addresses of coordinators, separated by commas: HOST:PORT,…
    #[arg(value_name = "HOST:PORT", required_unless_present = "local")]
    pub addresses: Option<String>,

    /// The fingerprint that `tresor cluster init` printed: the SHA-256 of the CA certificate, 64 hexadecimal digits
    #[arg(long, value_name = "SHA256", required_unless_present = "local")]
    pub ca_fingerprint: Option<String>,

    /// Get an admin token with the certificate of this host's coordinator. The audit trail records it, and it never
    /// counts as a second person. The login's default name is this-host
    #[arg(long, conflicts_with_all = ["ca_fingerprint", "token_file", "sso", "openstack"])]
    pub local: bool,

    /// With --local: the coordinator's directory [default: HOME/coordinator, else /var/lib/tresor/coordinator]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath, requires = "local")]
    pub data: Option<PathBuf>,

    /// Read the token from this file's first line [env: TRESOR_TOKEN_FILE] [default: ask]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub token_file: Option<PathBuf>,

    /// Sign in with a browser at the cluster's OpenID provider, for 8 hours
    #[arg(long, conflicts_with = "token_file")]
    pub sso: bool,

    /// The loopback port to which the provider redirects the browser; 0 means any
    #[arg(long, value_name = "PORT", default_value_t = 7425, requires = "sso")]
    pub sso_port: u16,

    /// Sign in as a user of an OpenStack project, with a token of Keystone: that of --token-file or OS_TOKEN, or else a
    /// new one from `openstack token issue`
    #[arg(long, conflicts_with = "sso")]
    pub openstack: bool,

    /// With --openstack: the cloud's provider, if the cluster has several
    #[arg(long, value_name = "NAME", requires = "openstack")]
    pub provider: Option<String>,

    /// Save the login under this name [default: the cluster's name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
}

/// Deletes the login to a cluster, with its token
///
/// The token itself stays valid until it expires or you revoke it with `tresor cluster api-token revoke`.
#[derive(Debug, Args)]
pub struct LogoutArgs {
    /// The name of the login [default: the one of --cluster, else the only one]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
}
