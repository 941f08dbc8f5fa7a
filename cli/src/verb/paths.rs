//! Tells the path guard which files this process uses, and checks a verb's output paths before anything changes.
//!
//! Restores and new stores are checked by the host that writes them.

use std::path::{Path, PathBuf};

use tresor_cli_base::app::App;
use tresor_cli_base::args::{AuditVerb, ClusterVerb, CoordinatorVerb, FilesVerb, KeyVerb, VaultVerb, Verb, WorkerVerb};
use tresor_cli_base::error::CliError;
use tresor_worker::path_guard::{self, Write};

/// The settings of the packaged services.
const SERVICE_FILES: [&str; 6] = [
    "/etc/tresor/config.toml",
    "/etc/tresor/console.env",
    "/etc/tresor/coordinator.env",
    "/etc/tresor/node.env",
    "/etc/tresor/setup.toml",
    "/etc/tresor/worker.env",
];

/// Variables that name credentials or certificates.
const CREDENTIAL_VARIABLES: [&str; 6] = [
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_FEDERATED_TOKEN_FILE",
    "CREDENTIALS_DIRECTORY",
    "SSL_CERT_FILE",
    "TRESOR_TOKEN_FILE",
];

pub(super) fn guard(app: &App, verb: &Verb) -> Result<(), CliError> {
    protect_inputs(app, verb);
    if matches!(verb, Verb::SupportBundle(args) if args.output.is_none()) {
        let here = Path::new(".");
        path_guard::check_mounted(here).map_err(|refusal| CliError::file("write", here)(refusal.into()))?;
    }
    let home = (app.settings.home.value.as_path(), Write::Home);
    for (path, write) in [home].into_iter().chain(output(verb)) {
        let checked = path_guard::check(path, write);
        checked.map_err(|refusal| CliError::file("write", path)(refusal.into()))?;
    }
    Ok(())
}

fn protect_inputs(app: &App, verb: &Verb) {
    let (settings, host) = (&app.settings, app.host());
    path_guard::protect_home(&settings.home.value);
    path_guard::protect(app.secrets.files());
    path_guard::protect(app.stores.files());
    path_guard::protect(SERVICE_FILES.map(PathBuf::from));
    path_guard::protect(
        CREDENTIAL_VARIABLES
            .iter()
            .filter_map(std::env::var_os)
            .map(PathBuf::from),
    );
    path_guard::protect(std::env::current_exe());
    path_guard::protect([
        settings.key_managers.value.directory.clone(),
        settings.machines.hooks().to_owned(),
        host.providers,
        host.secrets.given,
    ]);
    match verb {
        Verb::Worker(WorkerVerb::Start(args)) => {
            path_guard::protect(args.token_file.clone());
            path_guard::protect_node(args.data.as_ref().unwrap_or(&settings.home.value.join("worker")));
        }
        Verb::Console(args) => path_guard::protect(args.certificate.iter().chain(&args.key).cloned()),
        _ => {}
    }
}

/// The local path that a verb writes to. Reports and metrics are checked in [`tresor_cli_base::metrics::replace`].
fn output(verb: &Verb) -> Option<(&Path, Write)> {
    let (path, write) = match verb {
        Verb::Serve(args) => return Some((Path::new(args.listen.as_ref()?), Write::Replace)),
        Verb::Audit(AuditVerb::Follow { cursor }) => (cursor.as_ref()?, Write::Replace),
        Verb::Files(FilesVerb::Get(args)) if !args.dry_run => (&args.to, Write::Replace),
        Verb::Man { folder } => (folder, Write::Replace),
        Verb::SupportBundle(args) => (args.output.as_ref()?, Write::InPlace),
        Verb::Vault(VaultVerb::ExportKey { file, .. }) => (file, Write::NewSecret),
        Verb::Vault(VaultVerb::RecoveryKit(args)) => (args.out.as_ref()?, Write::NewSecret),
        Verb::Vault(VaultVerb::Key(KeyVerb::Add(args))) => (args.new_key_file.as_ref()?, Write::NewSecret),
        Verb::Cluster(ClusterVerb::Backup(args)) => (&args.file, Write::NewSecret),
        Verb::Cluster(ClusterVerb::VaultKey(args)) => (&args.file, Write::NewSecret),
        Verb::Cluster(ClusterVerb::Init(args)) => (args.data.as_ref()?, Write::Node),
        Verb::Cluster(ClusterVerb::Restore(args)) => (args.refound.data.as_ref()?, Write::Node),
        Verb::Cluster(ClusterVerb::Recover(args)) => (args.refound.data.as_ref()?, Write::Node),
        Verb::Coordinator(CoordinatorVerb::Start(args)) => (args.data.as_ref()?, Write::Node),
        Verb::Worker(WorkerVerb::Start(args)) => (args.data.as_ref()?, Write::Node),
        _ => return None,
    };
    Some((path, write))
}
