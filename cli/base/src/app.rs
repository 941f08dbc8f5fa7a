//! The context of every command: settings, output streams, and access to vaults and clusters.

use std::sync::{Arc, Mutex, PoisonError};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tokio_util::sync::CancellationToken;
use tresor_storage::throttle::Throttle;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::human;
use tresor_worker::home::{self, HeldVault, Home, KnownPoint, OpenVault, Points, VaultSelector};

use crate::args::GlobalArgs;
use crate::cluster::{Cluster, ClusterError, SavedLogin};
use crate::config::address::Target;
use crate::config::{Origin, Settings, StoreTables};
use crate::embedded::{Access, NodeHandle};
use crate::error::{CliError, ResultContext as _};
use crate::named_points;
use crate::point_reads::PointReads;
use crate::resolve::{is_tied, resolve_point};
use crate::screen::Screen;
use crate::signals::{self, Signals};
use crate::unlock::Secrets;

pub struct App {
    pub settings: Settings,
    pub screen: Screen,
    /// The start time of the command.
    pub now: Timestamp,
    pub stores: StoreTables,
    /// Limits what this process itself writes to disks.
    pub disks: Arc<Throttle>,
    pub secrets: Secrets,
    pub point_reads: PointReads,
    /// The values of `--store`.
    given: Vec<String>,
    node: Mutex<Option<Arc<NodeHandle>>>,
    /// The vault that takes the place of the chosen one: see [`Self::switch_vault`].
    switched_vault: Mutex<Option<String>>,
}

impl App {
    /// The settings for the VMs and providers of this host.
    pub fn host(&self) -> tresor_worker::live::LiveConfig {
        self.settings.machines.live(&self.settings.home.value)
    }

    pub fn new(args: &GlobalArgs, settings: Settings, screen: Screen) -> Self {
        let mut stores = StoreTables::new(settings.stores.clone(), &settings.home.value);
        stores.as_of = args.as_of;
        let secrets = Secrets::new(args, &settings, &screen);
        Self {
            settings,
            screen,
            now: Timestamp::now(),
            stores,
            disks: Arc::default(),
            secrets,
            point_reads: PointReads::default(),
            given: args.store.clone(),
            node: Mutex::default(),
            switched_vault: Mutex::default(),
        }
    }

    /// Opens the home, and creates its directory if needed. `verb` names this command to other processes.
    pub fn home(&self, verb: &str) -> Result<Home, CliError> {
        let path = &self.settings.home.value;
        Home::open(path, verb).doing(|| format!("could not open home {}", path.display()))
    }

    /// The configured cluster, or this home's node if the command is attached to it. `None` with `--store`; an error with both options.
    pub fn cluster(&self) -> Result<Option<Cluster>, CliError> {
        if self.given.is_empty() {
            return self.cluster_with_store();
        }
        match self.settings.cluster.origin {
            Origin::Option(_) if self.settings.cluster.value != Target::None => Err(CliError::usage(
                "--store reads a vault without a cluster, so you cannot use it together with --cluster here",
            )),
            _ => Ok(None),
        }
    }

    /// As [`Self::cluster`], for commands that tell the cluster which store to use.
    pub fn cluster_with_store(&self) -> Result<Option<Cluster>, CliError> {
        self.cluster_at(&self.settings.cluster.value)
    }

    /// Any cluster for which this home has a login.
    pub fn cluster_at(&self, target: &Target) -> Result<Option<Cluster>, CliError> {
        let home = &self.settings.home.value;
        let patience = self.settings.cluster_patience.value;
        let kept = match target {
            Target::None => return Ok(self.node_of_home()),
            Target::Socket(path) => return Ok(Some(Cluster::at_socket(path, patience, &self.screen))),
            Target::Named(name) => {
                SavedLogin::load(home, name)?.ok_or_else(|| ClusterError::NotKept { cluster: name.clone() })?
            }
            // The user named these addresses, so use them even if the login knows newer ones.
            Target::Members(addresses) => SavedLogin {
                addresses: addresses.clone(),
                given: addresses.clone(),
                ..SavedLogin::find(home, addresses)?
            },
        };
        let cluster = Cluster::kept(&kept, patience, &self.screen)?;
        Ok(Some(cluster.keeping(home, kept, self.now)))
    }

    /// Attaches the command to the node of its home.
    pub fn enter(&self, seat: NodeHandle) {
        *self.node.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(seat));
    }

    /// Detaches the command from the node, and returns its handle.
    pub fn leave_node(&self) -> Option<Arc<NodeHandle>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The handle of this home's node, if the command is attached to it.
    pub fn seat(&self) -> Option<Arc<NodeHandle>> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn access(&self) -> Option<Access> {
        Some(self.seat()?.access())
    }

    pub fn node_of_home(&self) -> Option<Cluster> {
        let patience = self.settings.cluster_patience.value;
        Some(Cluster::of_home(self.seat()?, patience, &self.screen))
    }

    /// Whether this process runs the home's node for this command only. Jobs that the command does not wait for stop when it exits.
    pub fn is_node(&self) -> bool {
        matches!(self.access(), Some(Access::Host { .. }))
    }

    /// Whether the home's node runs for one command only, this one or another. Such a node does not retry failed jobs.
    pub fn is_node_brief(&self) -> bool {
        matches!(
            self.access(),
            Some(Access::Host { .. } | Access::Guest { is_brief: true, .. })
        )
    }

    /// Whether this command lends the node a vault key. The node can use that vault only while the command runs.
    pub fn lends_keys(&self) -> bool {
        self.seat().is_some_and(|seat| !seat.lent().is_empty())
    }

    /// Records that the command waits for this job of the home's node.
    pub fn awaits(&self, job: u64) {
        if let Some(seat) = self.seat() {
            seat.awaits(job);
        }
    }

    /// Whether an earlier process started this job, and this process now runs the node.
    pub fn is_left_over(&self, job: u64) -> bool {
        matches!(self.access(), Some(Access::Host { began, .. }) if job <= began)
    }

    pub fn need_cluster(&self, verb: &'static str) -> Result<Cluster, CliError> {
        match self.cluster()? {
            Some(cluster) => Ok(cluster),
            None if !self.given.is_empty() => Err(CliError::usage(format!(
                "--store reads a vault without a cluster, so you cannot use it with {verb}"
            ))),
            None => Err(self.none_chosen(verb)),
        }
    }

    /// As [`Self::need_cluster`], for list commands. Returns `None` for a new home, whose lists are empty until it has a node.
    /// Fails if the user may mean something other than this home: there is a login, or a vault that no node manages.
    pub fn cluster_to_list(&self, verb: &'static str) -> Result<Option<Cluster>, CliError> {
        let home = &self.settings.home.value;
        let is_new = || -> Result<bool, CliError> {
            let is_alone = self.given.is_empty() && SavedLogin::names(home)?.is_empty();
            Ok(is_alone && (!home.exists() || self.home(verb)?.vaults()?.is_empty()))
        };
        match self.cluster()? {
            None if is_new()? => Ok(None),
            Some(cluster) => Ok(Some(cluster)),
            None => self.need_cluster(verb).map(Some),
        }
    }

    /// The error for a verb that needs a cluster or a node when there is neither.
    pub fn none_chosen(&self, verb: &'static str) -> CliError {
        // The logins only improve the hint.
        let logins = SavedLogin::names(&self.settings.home.value).unwrap_or_default();
        ClusterError::NoneChosen { verb, logins }.into()
    }

    /// Rejects an option that needs a cluster. Without a cluster, no job can run detached, and there are no workers to choose from.
    pub fn refuse(&self, is_given: bool, option: &'static str) -> Result<(), CliError> {
        match is_given {
            true => Err(self.none_chosen(option)),
            false => Ok(()),
        }
    }

    /// The error for a command that works only on this home, if the settings name a cluster.
    pub fn not_in_cluster(&self, what: &str) -> CliError {
        CliError::usage_hint(
            format!(
                "{what} works on this home, not on cluster {}",
                self.settings.cluster.value
            ),
            "use --cluster '' to work on this home",
        )
    }

    /// The name of the vault that a cluster should use: the verb's argument, or the setting. Empty lets the cluster choose `main` or its only vault.
    pub fn cluster_vault(&self, given: Option<&str>) -> String {
        let setting = &self.settings.vault;
        match given {
            Some(name) => name.to_owned(),
            None if setting.origin != Origin::Default => setting.value.clone(),
            None => String::new(),
        }
    }

    /// The vault in which to look up an item by name. Several vaults of a home may have the same item, so a home always names one.
    pub fn meant_vault(&self, cluster: &Cluster) -> Result<String, CliError> {
        if !cluster.is_of_home() {
            return Ok(self.cluster_vault(None));
        }
        Ok(self.chosen_vault(&self.home("node")?, None)?.unwrap_or_default())
    }

    /// The first `--store`.
    pub fn store(&self) -> Option<&str> {
        self.given.first().map(String::as_str)
    }

    /// The other values of `--store`, for a new vault.
    pub fn more_stores(&self) -> &[String] {
        self.given.get(1..).unwrap_or_default()
    }

    /// The vault to use: the verb's argument, or the setting, or `main`, or the only vault. None if the home has no vault.
    pub fn chosen_vault(&self, home: &Home, given: Option<&str>) -> Result<Option<String>, CliError> {
        let setting = &self.settings.vault;
        let switched = self
            .switched_vault
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        match given.or(switched.as_deref()) {
            Some(name) => Ok(Some(name.to_owned())),
            None if setting.origin != Origin::Default => Ok(Some(setting.value.clone())),
            None => Ok(home.default_vault()?.map(|entry| entry.name)),
        }
    }

    /// Makes the command work on another vault of its home, which has a moved item or backup copies. Returns the earlier switch.
    pub fn switch_vault(&self, name: Option<String>) -> Option<String> {
        std::mem::replace(
            &mut self.switched_vault.lock().unwrap_or_else(PoisonError::into_inner),
            name,
        )
    }

    /// As [`Self::chosen_vault`]. In a home without a vault, the name that its first vault would get.
    pub fn vault_name(&self, home: &Home, given: Option<&str>) -> Result<String, CliError> {
        Ok(self
            .chosen_vault(home, given)?
            .unwrap_or_else(|| self.settings.vault.value.clone()))
    }

    /// Whether the command line names a key or a passphrase.
    pub fn has_explicit_key(&self) -> bool {
        self.secrets.is_explicit()
    }

    /// Opens a vault to read it: the one at `--store`, without using the home, or the one with this name.
    pub async fn open_for_reading(&self, verb: &str, given: Option<&str>) -> Result<OpenVault, CliError> {
        self.open(verb, given, false).await
    }

    /// As [`Self::open_for_reading`], but from a single store: damaged objects are not read from a replica.
    pub async fn open_alone(&self, verb: &str, given: Option<&str>) -> Result<OpenVault, CliError> {
        self.open(verb, given, true).await
    }

    async fn open(&self, verb: &str, given: Option<&str>, is_alone: bool) -> Result<OpenVault, CliError> {
        if let Some(url) = self.store() {
            let opening = home::open_for_reading(None, VaultSelector::Url(url), &self.secrets, &self.stores);
            return Box::pin(opening)
                .await
                .doing(|| format!("could not open the vault at {}", human::url(url)));
        }
        let home = self.home(verb)?;
        let name = self.vault_name(&home, given)?;
        let place = match is_alone {
            true => VaultSelector::Alone(&name),
            false => VaultSelector::Named(&name),
        };
        let opening = home::open_for_reading(Some(&home), place, &self.secrets, &self.stores);
        Box::pin(opening).await.doing(|| format!("could not open vault {name}"))
    }

    /// Refuses `--store` for a verb that writes to a vault.
    pub fn refuse_store(&self, name: &str) -> Result<(), CliError> {
        if self.given.is_empty() {
            return Ok(());
        }
        Err(CliError::usage_hint(
            "--store only reads a vault; only the home that holds the vault can write to it",
            format!(
                "make a new vault with `tresor vault create {name} --store URL`, or take an existing one away from its home with `tresor vault take-over {name} --store URL` and its key or recovery kit; then run this command again without --store"
            ),
        ))
    }

    /// Opens a vault to change its keys or to delete it. Neither needs the index.
    pub async fn open_for_change(&self, home: &Home, name: &str) -> Result<HeldVault, CliError> {
        self.refuse_store(name)?;
        let opening = async {
            let entry = home.vault(name)?;
            home::open_for_change(home, &entry, &self.secrets, &self.stores).await
        };
        let vault = Box::pin(opening)
            .await
            .doing(|| format!("could not open vault {name}"))?;
        self.tell_damaged(&vault.points);
        Ok(vault)
    }

    fn tell_damaged(&self, points: &Points) {
        for damaged in &points.damaged {
            let chain = chain(&damaged.error);
            // The warning names the object already.
            let why = chain
                .strip_prefix(&format!("read {}: ", damaged.name))
                .unwrap_or(&chain);
            let (name, why) = (human::plain(&damaged.name), human::plain(why));
            self.screen.say(&format!("warning: {name} cannot be read: {why}"));
        }
    }

    /// All points of a vault. Warns of each manifest that it cannot read, and of named points that two listings have omitted.
    pub async fn points(&self, vault: &OpenVault) -> Result<Points, CliError> {
        let load = async || {
            let loaded = Box::pin(home::load_points(&vault.vault)).await;
            loaded.doing(|| String::from("could not read the recovery points"))
        };
        let mut points = load().await?;
        let suspected = named_points::missing(&points);
        if !suspected.is_empty() {
            // A backup may also have ended between the listing and the read of the catalogue.
            points = load().await?;
            let missing = &named_points::missing(&points) & &suspected;
            if let Some(first) = missing.first() {
                self.screen.say(&format!(
                    "warning: the store does not list {} of the vault's catalogue, such as {first}",
                    human::many(missing.len(), "point")
                ));
            }
        }
        self.tell_damaged(&points);
        Ok(points)
    }

    /// The points that decide what `text` names. It reads only their manifests, unless that leaves a doubt.
    pub async fn points_for(&self, vault: &OpenVault, text: &str) -> Result<Points, CliError> {
        let zone = TimeZone::system();
        let is_partial = std::sync::atomic::AtomicBool::new(false);
        let choose = |state: &[u8], listed: &std::collections::BTreeSet<_>| {
            let needed = crate::needed_points::needed(state, listed, text, &zone);
            is_partial.store(needed.is_some(), std::sync::atomic::Ordering::Relaxed);
            needed.unwrap_or_default()
        };
        let loaded = Box::pin(home::load_chosen_points(&vault.vault, &choose)).await;
        let points = loaded.doing(|| String::from("could not read the recovery points"))?;
        let is_clear = points.damaged_total == 0 && resolve_point(&points.points, text, &zone).is_ok();
        match is_partial.into_inner() && is_clear {
            true => Ok(points),
            false => self.points(vault).await,
        }
    }

    /// Finds the point that `text` names. Times without a zone are in this host's zone.
    pub fn resolve<'a>(&self, points: &'a Points, text: &str) -> Result<&'a KnownPoint, CliError> {
        let point = resolve_point(&points.points, text, &TimeZone::system())?;
        if is_tied(&points.points, text, point) {
            self.screen.say(
                "warning: the item has several points in that second, and this is the newest; name another by its id",
            );
        }
        Ok(point)
    }

    /// Starts to listen for signals. The first one cancels the token.
    pub fn signals(&self) -> Result<(Signals, CancellationToken), CliError> {
        let cancel = CancellationToken::new();
        Ok((signals::listen(&self.screen, cancel.clone())?, cancel))
    }
}
