//! `tresor console`. This module connects it with a cluster, or with the node of this home.

mod files;
mod members;
pub(crate) mod self_signed;

use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::tz::TimeZone;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ConsoleArgs;
use tresor_cli_base::cluster::{Cluster, HomeNode as _, meet};
use tresor_cli_base::config::address::{Target, list};
use tresor_cli_base::embedded::{Access, NodeHandle, failed};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_console::{Certificate, Console, Door, Home, Upstream};
use tresor_proto::v1::FilesAccess;
use tresor_worker::home::host_name;

use super::login::parse_fingerprint;
use super::{bootstrap, first_vault};
use files::HomeFiles;
use members::SavedMembers;

/// The default listen address.
const HERE: &str = "127.0.0.1:7424";
/// Poll interval for a `tresor node start` that waits to take over the in-process node.
const LOOK: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct ConsoleOutput {
    url: String,
}

/// The upstream connection that all console users share.
struct ConsoleUpstream {
    cluster: Cluster,
    /// In standalone mode: the handle to the node, and the reader for its points' files.
    home: Option<(Arc<NodeHandle>, HomeFiles)>,
    /// Notified when a request gets no response from that node.
    lost: Notify,
}

#[async_trait]
impl Upstream for ConsoleUpstream {
    fn channel(&self) -> Channel {
        self.cluster.line()
    }

    fn lost(&self, leader: &str) {
        match self.home {
            Some(_) => self.lost.notify_one(),
            None => self.cluster.turn(leader),
        }
    }

    async fn down(&self) -> String {
        self.cluster.down().await
    }

    fn home(&self) -> Option<Home> {
        let is_brief = match self.home.as_ref()?.0.access() {
            Access::Host { .. } => true,
            Access::Guest { is_brief, .. } => is_brief,
        };
        Some(Home { is_brief })
    }

    async fn files(&self, point: &str) -> Option<Result<(Channel, FilesAccess), Status>> {
        let (_, files) = self.home.as_ref()?;
        Some(files.open(point).await)
    }
}

impl ConsoleUpstream {
    /// Finds the process that runs the node now. Hands the node over to a waiting `tresor node start`.
    async fn settle(&self, is_lost: bool) {
        let Some((seat, files)) = &self.home else { return };
        files.tidy();
        let settling = async {
            if seat.hand_over().await? {
                // The new process takes the lock within this time.
                sleep(LOOK).await;
            } else if !is_lost {
                return Ok::<_, CliError>(());
            }
            seat.look_again().await?;
            self.cluster.turn("");
            Ok(())
        };
        if let Err(error) = Box::pin(settling).await {
            tracing::warn!(error = error.chain(), "the node of this home does not answer");
        }
    }
}

async fn listen(args: &ConsoleArgs) -> Result<TcpListener, CliError> {
    let address = args.listen.as_deref().unwrap_or(HERE);
    let listener = match TcpListener::bind(address).await {
        // Another console has the default port. The printed link shows the port chosen here.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && args.listen.is_none() && !args.is_for_team() => {
            TcpListener::bind("127.0.0.1:0").await
        }
        bound => bound,
    };
    let listener = listener.map_err(CliError::file("listen at", address))?;
    let at = listener.local_addr().map_err(CliError::file("listen at", address))?;
    if !args.is_for_team() && !at.ip().is_loopback() {
        return Err(CliError::usage_hint(
            format!("without a certificate the console cannot serve other hosts at {address}"),
            "use --self-signed, --certificate and --key, or --behind-proxy; or forward the port with `ssh -L 7424:127.0.0.1:7424`",
        ));
    }
    Ok(listener)
}

fn door(args: &ConsoleArgs, cluster: &Cluster) -> Result<Door, CliError> {
    match args.is_for_team() {
        false if args.ca_fingerprint.is_some() => Err(CliError::usage_hint(
            "with --ca-fingerprint the console has no token of its own, so it only serves a team",
            "use --self-signed, --certificate and --key, or --behind-proxy; or log in with `tresor login`",
        )),
        false => Ok(Door::local(cluster.token())),
        // Without tokens, every visitor would act as the same local user.
        true if !cluster.has_tokens() => Err(CliError::usage_hint(
            "a console for a team needs a cluster whose members sign in with tokens",
            "use --cluster HOST:PORT and --ca-fingerprint, or --cluster NAME after `tresor login`",
        )),
        true => Ok(Door::team(args.behind_proxy)),
    }
}

async fn cluster_of(app: &App, args: &ConsoleArgs) -> Result<(Cluster, Option<SavedMembers>), CliError> {
    let Some(fingerprint) = &args.ca_fingerprint else {
        return Ok((app.need_cluster("console")?, None));
    };
    let Target::Members(addresses) = &app.settings.cluster.value else {
        return Err(CliError::usage_hint(
            "--ca-fingerprint needs the addresses of the cluster",
            "use --cluster HOST:PORT,…",
        ));
    };
    let patience = app.settings.cluster_patience.value;
    let pinned = parse_fingerprint(fingerprint)?;
    let saved = SavedMembers::of(app, pinned);
    let known = saved.after(addresses);
    let met = meet(&known, pinned, patience, &app.screen).await?;
    let cluster = Cluster::members(&list(addresses), &met, &known, None, patience, &app.screen)?;
    Ok((cluster, Some(saved)))
}

pub(crate) async fn run(app: &App, args: ConsoleArgs) -> Result<Answer, CliError> {
    let (cluster, saved_members) = Box::pin(cluster_of(app, &args)).await?;
    let door = door(&args, &cluster)?;
    let certificate = match (args.certificate.clone(), args.key.clone()) {
        (Some(chain), Some(key)) => {
            Some(Certificate::open(chain, key).map_err(CliError::file("use", "the certificate"))?)
        }
        _ if args.self_signed => Some(self_signed::open(app, args.listen.as_deref())?),
        _ => None,
    };
    let listener = listen(&args).await?;
    let at = listener.local_addr().map_err(CliError::file("listen at", HERE))?;
    let url = match at.ip().is_unspecified() {
        true => door.link(&format!("{}:{}", host_name(), at.port())),
        false => door.link(&at.to_string()),
    };

    let seat = app.seat().filter(|_| cluster.is_of_home());
    let line = Arc::new(ConsoleUpstream {
        cluster,
        home: seat.map(|seat| {
            let files = HomeFiles::new(&seat);
            (seat, files)
        }),
        lost: Notify::new(),
    });
    if line.home.is_some() {
        // A user opens the console to protect something, which needs a vault.
        let home = app.home("console")?;
        if home.vaults()?.is_empty() {
            Box::pin(first_vault(app, &home)).await?;
        }
    }
    let reading = async {
        match &line.home {
            Some((_, files)) => files.serve(app, &line.cluster).await,
            None => pending().await,
        }
    };
    let adopting = async {
        let Some(node) = app.node_of_home().filter(|_| line.home.is_some()) else {
            return pending().await;
        };
        let home = app.home("console")?;
        let left = Box::pin(bootstrap::adopt_all(app, &home, &node)).await?;
        Box::pin(bootstrap::keep_adopting(app, &home, &node, left)).await;
        Ok::<(), CliError>(())
    };
    let mut adopting = pin!(adopting);
    let mut reading = pin!(reading);
    let mut following = Box::pin(members::follow(&line.cluster, saved_members));
    let console = Console {
        upstream: Arc::clone(&line) as Arc<dyn Upstream>,
        door,
        zone: TimeZone::system().iana_name().unwrap_or("UTC").to_owned(),
    };
    let (_signals, stop) = app.signals()?;
    let answer = app.screen.answer(&ConsoleOutput { url: url.clone() }, || url.clone());
    let printed = app.screen.print(&answer);
    printed.map_err(CliError::file("write", "standard output"))?;
    app.screen
        .note("open this link in a browser; the console runs until you press Ctrl-C");

    let mut serving = tokio::spawn(tresor_console::serve(listener, certificate, console, stop));
    let mut is_adopting = true;
    let served = loop {
        let is_lost = tokio::select! {
            served = &mut serving => break served,
            adopted = &mut adopting, if is_adopting => {
                is_adopting = false;
                if let Err(error) = adopted {
                    app.screen.say(&format!("warning: {}", error.chain()));
                }
                false
            }
            () = &mut reading => false,
            () = &mut following => false,
            () = line.lost.notified() => true,
            () = sleep(LOOK) => false,
        };
        // Keep this outside the `select!`, which could cancel it and drop a node that is shutting down.
        line.settle(is_lost).await;
    };
    match served {
        Ok(served) => served.map_err(|error| failed("the console has failed", error))?,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
    Ok(Answer::text(String::new()))
}
