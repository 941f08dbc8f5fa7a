//! `tresor connection …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};

/// What can be done with the connections of stores.
#[derive(Debug, Subcommand)]
pub enum ConnectionVerb {
    Set(Box<ConnectionSetArgs>),
    Rotate(ConnectionRotateArgs),
    /// Lists the connections, without their secrets
    List,
    Remove(ConnectionRemoveArgs),
}

/// Tests a connection to a bucket, and saves it in the cluster
///
/// The connection applies to all stores at and below the URL, and replaces the workers' own settings for them. The
/// command replaces all settings of an existing connection. That keeps its secret, unless the endpoint, its
/// certificates or the key's id change. Without a secret, workers use their instance role.
#[derive(Debug, Args)]
pub struct ConnectionSetArgs {
    /// s3://BUCKET, az://CONTAINER or gs://BUCKET, perhaps with a prefix
    #[arg(value_name = "URL")]
    pub url: String,

    /// The address of the service [default: the provider's own]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,

    /// The S3 region
    #[arg(long, value_name = "NAME")]
    pub region: Option<String>,

    #[command(flatten)]
    pub credentials: CredentialArgs,

    /// A file with certificates to trust besides the system's, as PEM
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub ca_certificates_file: Option<PathBuf>,

    /// Allow an http:// endpoint
    #[arg(long)]
    pub allow_http: bool,

    /// Send requests without a signature
    #[arg(long)]
    pub skip_signature: bool,

    /// Put the bucket into the host name
    #[arg(long)]
    pub virtual_hosted: bool,

    /// Use no conditional writes. Only for a store that rejects them
    #[arg(long)]
    pub no_create_only: bool,

    /// How many seconds the store may take to answer [default: 30]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub request_timeout: Option<u32>,

    /// The server-side encryption that the S3 bucket demands
    #[arg(long, value_name = "KIND", value_parser = ["AES256", "aws:kms", "aws:kms:dsse"])]
    pub server_side_encryption: Option<String>,

    /// The KMS key of that encryption
    #[arg(long, value_name = "ID", requires = "server_side_encryption")]
    pub kms_key_id: Option<String>,
}

/// The credentials of a store.
#[derive(Debug, Args)]
pub struct CredentialArgs {
    /// S3: the id of the access key. Azure: the account
    #[arg(long, value_name = "ID")]
    pub access_key_id: Option<String>,

    /// A file with the secret access key, Azure's account key or Google's JSON key; - reads standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secret_file: Option<PathBuf>,

    /// A file with the token of temporary credentials
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "secret_file")]
    pub session_token_file: Option<PathBuf>,
}

/// Tests new credentials of a connection, and gives them to all trusted workers
///
/// Running jobs go on. The command waits until all online workers use the new credentials. Revoke the old ones only then.
#[derive(Debug, Args)]
#[command(mut_arg("secret_file", |arg| arg.required(true)))]
pub struct ConnectionRotateArgs {
    /// The connection's URL
    #[arg(value_name = "URL")]
    pub url: String,

    #[command(flatten)]
    pub credentials: CredentialArgs,
}

/// Removes a connection. Workers then reach its stores only with their own settings
#[derive(Debug, Args)]
pub struct ConnectionRemoveArgs {
    /// The connection's URL
    #[arg(value_name = "URL")]
    pub url: String,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}
