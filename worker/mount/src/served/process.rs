//! The export process. It serves a point for a worker's job, and outlives the worker, because a VM may run on the export.
//!
//! ◆ It ends when a worker or the system tells it to. Silence means nothing: the worker is being upgraded, or the whole cluster is offline.
//! While its directory has the note that something needs the point, it also refuses a worker's order to end.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::de::IgnoredAny;
use tokio::io::{AsyncBufRead, AsyncWrite, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tresor_proto::tls::{Identity, SharedIdentity, Upgrade};
use tresor_storage::chunk::Profile;
use tresor_storage::keys::{Key, Unlock};
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::Vault;
use tresor_storage::vault::revisions::open_keys_in;
use tresor_storage::vault::spares::read_header_and_keys;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::durable;
use tresor_vocabulary::pauses::{Backoff, BackoffBounds};
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::guard::lock::Lock;
use tresor_worker_hypervisor::processes::{ProcessCommand, need_in};
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::dial::TlsDial;
use tresor_worker_lease::gateway::Gateways;
use tresor_worker_lease::listener::bind as bind_port;
use tresor_worker_lease::revoked::Revoked;
use tresor_worker_nbd::server::{Listener, Server};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home::{Connections, Stores};
use tresor_worker_pipeline::objects::Objects;

use super::disk::ServedDisk;
use super::orders::{Access, Answer, Listen, Orders, Route};
use super::worker_requests::{WorkerReply, WorkerRequests};
use super::{ExportEndpoint, Served};
use tresor_worker_disk::nfs;
use tresor_worker_hypervisor::selinux;

/// Timeout for the worker's orders.
const ORDERS_MAX: Duration = Duration::from_secs(20);
/// NBD's standard port.
const PORT: u16 = 10809;
/// How often the process rereads its worker's files. They are small, and a removed worker is refused only after a reread.
const LOOK: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`.
const PAUSE: Duration = Duration::from_secs(1);
/// Retries, and the pause between them, to lock a directory that another process holds.
const LOCK_TRIES: u32 = 50;
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// Backoff for reopening the vault with its current keys and stores.
const PAUSES: BackoffBounds = BackoffBounds {
    first: Duration::from_secs(5),
    longest: Duration::from_secs(10 * 60),
};
/// The file in the process's directory that has the ids of removed workers.
pub const REMOVED: &str = "removed";
/// The file there with the time at which the loan of a key manager's key ends.
pub const LOAN_END: &str = "loan-end";

/// The running export.
struct RunningExport {
    disks: Vec<Served>,
    server: Server,
}

/// The result of carrying out a worker's orders.
struct StartedExport {
    open: RunningExport,
    disks: Vec<Arc<ServedDisk>>,
    listener: Listener,
    trusted: Option<TlsTrust>,
}

/// The identity and the revocations for TLS handshakes.
struct TlsTrust {
    identity: SharedIdentity,
    folder: PathBuf,
    revoked: Revoked,
    removed: PathBuf,
}

/// The process's state, shared with its connections to workers.
pub(super) struct Process {
    /// The process's directory, which says whether something needs the point.
    room: PathBuf,
    /// Cancelled to end the process.
    over: CancellationToken,
    open: watch::Sender<Option<RunningExport>>,
    asking: Arc<WorkerRequests>,
    /// Newer keys and stores, from a later worker.
    access: watch::Sender<Option<Access>>,
}

/// Reads orders from the worker behind `stream`, and serves. Returns when told to end, when it cannot start, or on `stop`. Fails if no orders arrive.
pub async fn run(stream: UnixStream, stores: Arc<dyn Stores>, stop: CancellationToken) -> io::Result<()> {
    // Boxed, so that this crate compiles it, and not each crate that awaits it.
    #[inline(never)]
    fn boxed(
        stream: UnixStream,
        stores: Arc<dyn Stores>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(serve_orders(stream, stores, stop))
    }
    boxed(stream, stores, stop).await
}

async fn serve_orders(stream: UnixStream, stores: Arc<dyn Stores>, stop: CancellationToken) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let read = tokio::time::timeout(ORDERS_MAX, lines::read::<Orders>(&mut reader)).await;
    let Some(orders) = read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))? else {
        return Ok(());
    };
    let room = durable::folder_of(&orders.words);
    // ◆ Bind the control socket first. Without it, a worker would consider the process dead, and remove its directory.
    let (_lock, words) = match take_soon(room, &orders.words).await {
        Ok(taken) => taken,
        Err(error) => {
            let why = format!("it could not listen at {}: {error}", orders.words.display());
            return lines::write(&mut writer, &Answer::Err(why)).await;
        }
    };
    let process = Arc::new(Process::new(room, stop));
    let serves = async {
        let begun = tokio::select! {
            begun = begin(&orders, stores.as_ref(), &process.asking) => begun,
            () = process.over.cancelled() => return,
        };
        let answer = match &begun {
            Ok(begun) => Answer::Ok(begun.open.disks.clone()),
            Err(error) => Answer::Err(chain(&**error)),
        };
        // The worker may be gone. The next worker asks again.
        let _ = lines::write(&mut writer, &answer).await;
        let Ok(StartedExport {
            open,
            disks,
            listener,
            trusted,
        }) = begun
        else {
            return;
        };
        let server = open.server.clone();
        let access = process.access.subscribe();
        process.serves(open.disks, open.server);
        tracing::info!(point = %orders.point, "serving a point");
        let talks = async {
            // The process continues after this worker disconnects.
            let _ = process.talk(&mut reader, &mut writer).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = talks => {}
            () = server.run(listener, process.over.clone()) => {}
            () = keep(trusted) => {}
            () = renew(&orders, stores.as_ref(), (access, &process.asking), &disks) => {}
            () = process.forgotten() => {}
        }
        super::close(&disks).await;
    };
    tokio::select! {
        () = Arc::clone(&process).listen(words) => {}
        () = serves => {}
    }
    Ok(())
}

/// Reopens the vault whenever a worker sends new access, and switches the disks to it.
async fn renew(
    orders: &Orders,
    stores: &dyn Stores,
    (mut access, asking): (watch::Receiver<Option<Access>>, &Arc<WorkerRequests>),
    disks: &[Arc<ServedDisk>],
) {
    while access.changed().await.is_ok() {
        let Some(now) = access.borrow_and_update().clone() else {
            continue;
        };
        let mut backoff = Backoff::new(PAUSES);
        // Stop retrying when another worker sends newer access.
        while !access.has_changed().unwrap_or(true) {
            match open_point(orders, &now, stores, asking).await {
                Ok((vault, _)) => {
                    let reader = super::reader(&vault, Some(asking));
                    disks.iter().for_each(|disk| disk.read_with(Arc::clone(&reader)));
                    break;
                }
                // The previous keys and stores may still work.
                Err(error) => tracing::warn!(
                    error = chain(&*error),
                    "could not open the vault with its present keys and stores; trying again later"
                ),
            }
            tokio::time::sleep(backoff.pause()).await;
        }
    }
}

/// Like [`take`], with retries: the directory's previous process may have been killed a moment ago.
async fn take_soon(room: &Path, words: &Path) -> io::Result<(Lock, UnixListener)> {
    for _ in 0..LOCK_TRIES {
        match take(room, words) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => tokio::time::sleep(LOCK_PAUSE).await,
            taken => return taken,
        }
    }
    take(room, words)
}

/// Locks a process's directory, and binds its control socket.
pub(super) fn take(room: &Path, words: &Path) -> io::Result<(Lock, UnixListener)> {
    let lock = Lock::take(room)?.ok_or(io::ErrorKind::AddrInUse)?;
    Ok((lock, bind(words, None)?))
}

/// Binds a socket, replacing a stale one. Members of `group` may connect, too. Anything else at `path` stays, and is an error.
pub(super) fn bind(path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
    let runtime = tokio::runtime::Handle::current();
    nfs::as_owner(path, || {
        let _entered = runtime.enter();
        bind_as_owner(path, group)
    })
}

fn bind_as_owner(path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
    // Only a socket without a listener refuses a connection in this way.
    let left = std::os::unix::net::UnixStream::connect(path);
    let is_socket = std::fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && left.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        std::fs::remove_file(path)?;
    }
    let listener = match group {
        Some(_) => selinux::bind_for_qemu(path)?,
        None => UnixListener::bind(path)?,
    };
    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    let shared = group.map(|_| std::os::unix::fs::chown(path, None, group));
    match shared {
        Some(Ok(())) => std::fs::set_permissions(path, Permissions::from_mode(0o660))?,
        // Only warn: libvirt may run VMs as this user.
        Some(Err(error)) => {
            tracing::warn!(socket = %path.display(), %error, "only this user can connect to the point, and not the group of QEMU");
        }
        None => {}
    }
    Ok(listener)
}

type Failed = Box<dyn std::error::Error + Send + Sync>;

async fn gateways_of(route: &Route, asking: &Arc<WorkerRequests>) -> Result<Arc<Gateways>, Failed> {
    let identity = of_folder(&route.identity).await?.ok_or("the worker has no identity")?;
    let dial = TlsDial {
        identity: SharedIdentity::new(identity),
        revoked: Revoked::default(),
    };
    Ok(Gateways::new(dial, &route.message(), Some(Arc::clone(asking) as _)))
}

async fn open_point(
    orders: &Orders,
    access: &Access,
    stores: &dyn Stores,
    asking: &Arc<WorkerRequests>,
) -> Result<(Arc<Vault>, Manifest), Failed> {
    let gateways = match &access.route {
        Some(route) => Some(gateways_of(route, asking).await?),
        None => None,
    };
    let objects = Objects::to_read(&access.stores, access.main, |url| match &gateways {
        Some(gateways) => Ok(gateways.store(url)),
        None => stores.open_connected(url, false, &Connections::new(access.connections.clone())),
    })?;
    let store = objects.backend.as_ref();
    let ((header, hash), revisions) = read_header_and_keys(store, access.url()).await?;
    let unlock = Unlock::Slot(Key::from_bytes(access.secret));
    let keys = open_keys_in(revisions, orders.vault, &hash, &unlock).await?;
    let profile: Profile = header.profile.parse()?;
    let vault = objects.vault(|backend| Vault::new(orders.vault, profile, backend, keys.keyring.clone()));
    let vault = Arc::new(match gateways {
        Some(gateways) => vault.with_piece_source(gateways.pieces(ThrottleChain::default())),
        None => vault,
    });
    let point = read_logged(&vault, orders.item, orders.point, &orders.manifest).await?;
    Ok((vault, point))
}

async fn begin(orders: &Orders, stores: &dyn Stores, asking: &Arc<WorkerRequests>) -> Result<StartedExport, Failed> {
    let (vault, point) = open_point(orders, &orders.access, stores, asking).await?;
    let (server, disks) = super::open(&vault, &point, &orders.disks, &orders.traces, Some(asking)).await?;
    let begun = |served, listener, trusted| StartedExport {
        open: RunningExport { disks: served, server },
        disks,
        listener,
        trusted,
    };
    match &orders.listen {
        Listen::Socket { path, group } => {
            let listener = bind(path, *group).map_err(|error| files::trouble("could not listen at", path, error))?;
            let served = super::served(&point, &orders.disks, ExportEndpoint::Socket(path))?;
            Ok(begun(served, Listener::Unix(listener), None))
        }
        Listen::Tls { host, identity } => {
            let trusted = TlsTrust::load(identity, &orders.words).await?;
            let upgrade = Upgrade::new(&trusted.identity, Arc::new(trusted.revoked.clone()))?;
            let listener = match bind_port(PORT).await {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => bind_port(0).await?,
                bound => bound?,
            };
            let port = listener.local_addr()?.port();
            let served = super::served(&point, &orders.disks, ExportEndpoint::Port(host, port))?;
            Ok(begun(served, Listener::Tls(listener, upgrade), Some(trusted)))
        }
    }
}

impl TlsTrust {
    async fn load(folder: &Path, words: &Path) -> Result<Self, Failed> {
        let identity = of_folder(folder).await?.ok_or("the worker has no identity")?;
        let trusted = Self {
            identity: SharedIdentity::new(identity),
            folder: folder.to_owned(),
            revoked: Revoked::default(),
            removed: words.with_file_name(REMOVED),
        };
        trusted.look().await?;
        Ok(trusted)
    }

    async fn look(&self) -> Result<(), Failed> {
        let path = self.removed.clone();
        if let Some(removed) = blocking(move || files::read(&path)).await? {
            self.revoked.add(serde_json::from_str::<Vec<u64>>(&removed)?);
        }
        if let Some(identity) = of_folder(&self.folder).await? {
            self.identity.replace(identity)?;
        }
        Ok(())
    }
}

async fn of_folder(folder: &Path) -> Result<Option<Identity>, Failed> {
    let folder = folder.to_owned();
    Ok(blocking(move || Identity::load(&folder)).await?)
}

/// Periodically reloads the worker's identity and revocations.
async fn keep(trusted: Option<TlsTrust>) {
    let Some(trusted) = trusted else {
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(LOOK).await;
        if let Err(error) = trusted.look().await {
            tracing::warn!(error = chain(&*error), "could not read the worker's identity again");
        }
    }
}

impl Process {
    pub(super) fn new(room: &Path, over: CancellationToken) -> Self {
        Self {
            room: room.to_owned(),
            over,
            open: watch::Sender::new(None),
            asking: Arc::new(WorkerRequests::new()),
            access: watch::Sender::new(None),
        }
    }

    /// Publishes the running export to workers.
    pub(super) fn serves(&self, disks: Vec<Served>, server: Server) {
        self.open.send_replace(Some(RunningExport { disks, server }));
    }

    /// Listens to workers, and never returns.
    pub(super) async fn listen(self: Arc<Self>, words: UnixListener) {
        let mut heard = JoinSet::new();
        loop {
            while heard.try_join_next().is_some() {}
            match words.accept().await {
                Ok((stream, _)) => {
                    let process = Arc::clone(&self);
                    heard.spawn(async move { process.hear(stream).await });
                }
                Err(error) => {
                    tracing::warn!(%error, "could not accept a worker");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn hear(&self, stream: UnixStream) -> io::Result<()> {
        let (reader, mut writer) = stream.into_split();
        let mut reader = BufReader::new(reader);
        let Some(word) = lines::read::<ProcessCommand>(&mut reader).await? else {
            return Ok(());
        };
        match word {
            ProcessCommand::Tell => {
                let mut open = self.open.subscribe();
                let disks = match open.wait_for(Option::is_some).await {
                    Ok(open) => open.iter().flat_map(|open| open.disks.clone()).collect(),
                    Err(_) => Vec::new(),
                };
                lines::write(&mut writer, &Answer::Ok(disks)).await?;
                // The system closes this connection when the process exits, so the worker always notices the exit.
                return self.talk(&mut reader, &mut writer).await;
            }
            ProcessCommand::End | ProcessCommand::EndIfUnused => {
                let room = self.room.clone();
                let need = blocking(move || need_in(&room)).await;
                let ends = need.is_none() && (word == ProcessCommand::End || !self.is_used());
                lines::write(&mut writer, &ends).await?;
                if !ends {
                    return Ok(());
                }
                self.over.cancel();
            }
        }
        while lines::read::<IgnoredAny>(&mut reader).await?.is_some() {}
        Ok(())
    }

    /// Exchanges requests and answers with a worker until it disconnects.
    async fn talk(
        &self,
        reader: &mut (impl AsyncBufRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let hears = async {
            while let Some(said) = lines::read::<WorkerReply>(reader).await? {
                match said {
                    WorkerReply::Places(places) => self.asking.answered(places),
                    WorkerReply::Gateways(gateways) => self.asking.found_gateways(gateways),
                    WorkerReply::Access(access) => drop(self.access.send_replace(Some(access))),
                }
            }
            Ok::<_, io::Error>(())
        };
        tokio::select! {
            heard = hears => heard,
            asked = self.asking.ask(writer) => asked,
        }
    }

    /// Waits until the process has neither clients nor a directory, or its key is revoked.
    /// A worker stopped during the process's start may have removed the directory.
    async fn forgotten(&self) {
        while (self.is_used() || self.room.exists()) && !self.is_locked() {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Whether the loan of the key has ended. ◆ A VM that runs on the point may still finish its copy.
    pub(super) fn is_locked(&self) -> bool {
        let end = std::fs::read_to_string(self.room.join(LOAN_END)).unwrap_or_default();
        end.parse()
            .is_ok_and(|end: jiff::Timestamp| end < jiff::Timestamp::now())
            && need_in(&self.room).is_none()
    }

    fn is_used(&self) -> bool {
        self.open
            .borrow()
            .as_ref()
            .is_some_and(|open| open.server.clients() > 0)
    }
}
