//! `tresor login` and `tresor logout`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

/// Logs in to a cluster: saves its addresses, its CA certificate and your token
///
/// The command asks for the token, or reads it from a file. You cannot write it on the command line, where others could
/// see it. The command saves everything in HOME/clusters/NAME, which only you can read. Afterwards use --cluster NAME,
/// or any address of the cluster.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The addresses of coordinators, separated by commas: HOST:PORT,…
    #[arg(value_name = "HOST:PORT")]
    pub addresses: String,

    /// The fingerprint that `tresor cluster init` printed: the SHA-256 of the CA certificate, 64 hexadecimal digits
    #[arg(long, value_name = "SHA256")]
    pub ca_fingerprint: String,

    /// Read the token from this file's first line [env: TRESOR_TOKEN_FILE] [default: ask]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub token_file: Option<PathBuf>,

    /// Sign in with a browser at the cluster's OpenID provider, for 8 hours
    #[arg(long, conflicts_with = "token_file")]
    pub sso: bool,

    /// The loopback port to which the provider redirects the browser; 0 means any
    #[arg(long, value_name = "PORT", default_value_t = 7425, requires = "sso")]
    pub sso_port: u16,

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
