//! `tresor login --local`: root on a coordinator gets an admin token with that coordinator's certificate.

use std::fs::File;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use tresor_cli_base::app::App;
use tresor_cli_base::args::{LoginArgs, PORT};
use tresor_cli_base::cluster::{Cluster, ClusterError, SavedLogin, parse_token};
use tresor_cli_base::config::address::{check_cluster_name, parse_addresses};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_cli_commands::login::verify_and_save;
use tresor_coordinator::process::Folder;
use tresor_proto::tls::{Identity, SharedIdentity};
use tresor_proto::v1::WhoAmIRequest;
use tresor_vocabulary::address::Address;
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::hex;

use super::HOME;
use super::choices::{self, Choices};
use super::plan::option_in;
use super::unit::Unit;

/// Not the cluster's name, because that login may have the only copy of a lasting token.
pub(super) const NAME: &str = "this-host";

/// A command may wait for hours, so it starts with a token that lasts at least this long.
const VALID_AT_LEAST: SignedDuration = SignedDuration::from_hours(12);

pub(crate) async fn run(app: &App, args: LoginArgs) -> Result<Answer, CliError> {
    let home = &app.settings.home.value;
    let name = args.name.unwrap_or_else(|| NAME.to_owned());
    check_cluster_name(&name).map_err(CliError::usage)?;
    if name != NAME && SavedLogin::names(home)?.contains(&name) {
        return Err(CliError::usage_hint(
            format!("the login {name} exists, and may have the only copy of its token"),
            format!("choose another name, or run `tresor logout {name}` first"),
        ));
    }
    let addresses = args.addresses.as_deref().map(parse_addresses).transpose();
    let directory = args.data.unwrap_or_else(|| default_directory(home));
    let _lock = lock(home)?;
    let addresses = addresses.map_err(CliError::usage)?;
    match Box::pin(saved(app, &directory, &name, addresses.as_deref())).await? {
        Saved::Good(login) => Box::pin(verify_and_save(app, *login, true)).await,
        Saved::Due(addresses) => Box::pin(log_in(app, &directory, name, addresses)).await,
    }
}

/// Renews the login that root's commands use on a coordinator, unless its token is still good.
pub(crate) async fn renew(app: &App) -> Result<(), CliError> {
    let directory = default_directory(&app.settings.home.value);
    let _lock = lock(&app.settings.home.value)?;
    if let Saved::Due(addresses) = Box::pin(saved(app, &directory, NAME, None)).await? {
        Box::pin(log_in(app, &directory, NAME.to_owned(), addresses)).await?;
    }
    Ok(())
}

/// Commands that start together must not replace the login under each other.
fn lock(home: &Path) -> Result<File, CliError> {
    let logins = home.join("clusters");
    let opened = durable::make_folder(&logins).and_then(|()| File::open(&logins));
    let locked = opened.and_then(|directory| directory.lock().map(|()| directory));
    locked.map_err(CliError::file("lock", &logins))
}

enum Saved {
    /// A good token is kept, because requests for approval belong to it.
    Good(Box<SavedLogin>),
    /// These coordinators may issue a new token.
    Due(Vec<Address>),
}

async fn saved(app: &App, directory: &Path, name: &str, given: Option<&[Address]>) -> Result<Saved, CliError> {
    let cluster = hex(&identity(directory)?.name().cluster);
    let login = SavedLogin::load(&app.settings.home.value, name)?;
    let Some(mut login) = login.filter(|login| login.cluster == cluster) else {
        let addresses = given.map_or_else(|| parse_addresses(&known_addresses()), |given| Ok(given.to_vec()));
        return Ok(Saved::Due(addresses.map_err(CliError::usage)?));
    };
    if let Some(given) = given {
        (login.addresses, login.given) = (given.to_vec(), given.to_vec());
    }
    let lasts = |expires: Timestamp| expires.duration_since(app.now) > VALID_AT_LEAST;
    let client = Cluster::kept(&login, app.settings.cluster_patience.value, &app.screen)?;
    match client.who_am_i(WhoAmIRequest {}).await {
        Ok(me) if me.expires.parse().is_ok_and(lasts) => Ok(Saved::Good(Box::new(login))),
        Ok(_) | Err(ClusterError::Refused(_)) => Ok(Saved::Due(login.tried())),
        Err(error) => Err(error.into()),
    }
}

async fn log_in(app: &App, directory: &Path, name: String, addresses: Vec<Address>) -> Result<Answer, CliError> {
    let identity = SharedIdentity::new(identity(directory)?);
    let own = identity.current();
    let patience = app.settings.cluster_patience.value;
    let cluster = Cluster::as_coordinator(&addresses, identity, patience, &app.screen)?;
    let token = Box::pin(cluster.root_token()).await;
    let token = token.doing(|| String::from("could not get a token for root"))?;
    let login = SavedLogin {
        name,
        cluster: hex(&own.name().cluster),
        given: addresses.clone(),
        addresses,
        ca: own.ca().to_pem(),
        token: parse_token(&token).map_err(|why| CliError::usage(why.to_string()))?,
    };
    Box::pin(verify_and_save(app, login, true)).await
}

fn default_directory(home: &Path) -> PathBuf {
    let own = home.join(Unit::Coordinator.word());
    match own.is_dir() {
        true => own,
        false => Path::new(HOME).join(Unit::Coordinator.word()),
    }
}

fn identity(directory: &Path) -> Result<Identity, CliError> {
    Folder::new(directory).identity().map_err(|error| {
        CliError::Process(
            String::from("could not read the certificate of a coordinator"),
            Some("run this as root on a coordinator; --data names another directory"),
            Box::new(error),
        )
    })
}

/// Where the packaged coordinator listens. It may be down, so the coordinators through which it has joined follow.
fn known_addresses() -> String {
    let choices = std::fs::read_to_string(choices::FILE)
        .ok()
        .and_then(|text| Choices::parse(&text).ok());
    let joined = choices.and_then(|choices| choices.coordinators);
    Vec::from_iter([own_address()].into_iter().chain(joined)).join(",")
}

fn own_address() -> String {
    let options = std::fs::read_to_string(Unit::Coordinator.environment_file()).unwrap_or_default();
    let listen = option_in(&options, "--listen").unwrap_or_else(|| format!("0.0.0.0:{PORT}"));
    listen.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:")
}
