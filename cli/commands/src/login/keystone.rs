//! Signs in with a token of OpenStack's Keystone. The user's password goes only to Keystone.

use std::process::Stdio;

use tresor_cli_base::args::LoginArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::config::read_text;
use tresor_cli_base::error::CliError;
use tresor_proto::v1;

/// OpenStack's own client knows every way to sign in, and may ask for a password.
async fn issue_token() -> Result<String, CliError> {
    let mut command = tokio::process::Command::new("openstack");
    command.args(["token", "issue", "--format", "value", "--column", "id"]);
    let ran = async { command.stdout(Stdio::piped()).spawn()?.wait_with_output().await };
    let hint = "choose your project with OS_CLOUD, or put a token of Keystone into OS_TOKEN";
    match ran.await {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(_) => Err(CliError::usage_hint("`openstack token issue` has failed", hint)),
        Err(error) => Err(CliError::usage_hint(
            format!("could not run `openstack`: {error}"),
            hint,
        )),
    }
}

/// Returns the new token's text.
pub(super) async fn sign_in(cluster: &Cluster, args: &LoginArgs) -> Result<String, CliError> {
    let variable = std::env::var("OS_TOKEN").ok().filter(|token| !token.is_empty());
    let token = match (&args.token_file, variable) {
        (Some(path), _) => read_text(path)?.to_string(),
        (None, Some(token)) => token,
        (None, None) => issue_token().await?,
    };
    if token.trim().is_empty() {
        return Err(CliError::usage("the token of Keystone is empty"));
    }
    let request = v1::FinishSignInRequest {
        manager_token: token.trim().to_owned(),
        provider: args.provider.clone().unwrap_or_default(),
        ..Default::default()
    };
    Ok(cluster.finish_sign_in(request).await?.token)
}
