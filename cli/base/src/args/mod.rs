//! The command line: verbs, options and help.
//!
//! This module decides nothing. `config` combines the options in [`GlobalArgs`] with the environment and the settings file.

mod approval;
mod audit;
mod backup;
mod cluster;
mod common;
mod connection;
mod console;
mod coordinator;
mod explain;
mod files;
mod formats;
pub mod help;
mod item;
mod job;
mod limit;
mod login;
mod machine;
mod mass_restore;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod mentions;
pub mod needs;
mod notify;
mod point;
mod policy;
mod process;
mod provider;
mod recovery;
mod report;
mod restore;
mod serve;
mod setup;
mod stores;
mod support;
mod teams;
mod vault;
mod worker;

use std::path::PathBuf;

use clap::builder::styling::{AnsiColor, Styles};
use clap::{Args, Parser, Subcommand, ValueEnum, ValueHint};
use tresor_vocabulary::lock::StoreTime;

pub use approval::*;
pub use audit::*;
pub use backup::*;
pub use cluster::*;
pub use connection::*;
pub use console::*;
pub use coordinator::*;
pub use explain::*;
pub use files::*;
pub use formats::*;
pub use item::*;
pub use job::*;
pub use limit::*;
pub use login::*;
pub use machine::*;
pub use mass_restore::{MassRestoreIdArgs, MassRestoreVerb};
use needs::{Needs, NodeCreation, VaultScope};
pub use notify::*;
pub use point::*;
pub use policy::*;
pub use process::*;
pub use provider::*;
pub use recovery::*;
pub use report::*;
pub use restore::*;
pub use serve::*;
pub use setup::*;
pub use stores::*;
pub use support::*;
pub use teams::*;
pub use vault::*;
pub use worker::*;

const STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

const GLOBAL: &str = "Options of every command";

const EXIT_CODES: &str = "\
Exit codes:
    0 done          1 failed            2 usage           3 damage found      4 not found
    5 denied or wrong key               6 held or changed by another          7 unreachable
    8 full          9 drift             130 interrupted";

/// Backs up disks of virtual machines into an encrypted, deduplicated vault on any object storage.
#[derive(Debug, Parser)]
#[command(name = "tresor", bin_name = "tresor", version, styles = STYLES, max_term_width = 120, propagate_version = false)]
#[command(disable_help_subcommand = true, after_help = EXIT_CODES)]
pub struct Cli {
    /// Settings for this call.
    #[command(flatten)]
    pub global: GlobalArgs,
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// Options of every command. They win over the environment, which wins over HOME/config.toml.
#[derive(Debug, Args, Default)]
pub struct GlobalArgs {
    /// The directory for vaults, keys and the chunk index [env: TRESOR_HOME] [default: the user's data directory/tresor]
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath, help_heading = GLOBAL)]
    pub home: Option<PathBuf>,

    /// The vault to work with [env: TRESOR_VAULT] [default: main]
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL)]
    pub vault: Option<String>,

    /// Work with this cluster instead of the home: NAME after `tresor login`, HOST:PORT,… or unix:PATH [env:
    /// TRESOR_CLUSTER] [default: none]
    #[arg(long, global = true, value_name = "CLUSTER", help_heading = GLOBAL)]
    pub cluster: Option<String>,

    /// Print exactly one JSON value on standard output
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,

    /// Show only errors, without progress and notes
    #[arg(long, short, global = true, conflicts_with = "verbose", help_heading = GLOBAL)]
    pub quiet: bool,

    /// Log more to standard error: -v shows changes, -vv reasons, -vvv everything [env: TRESOR_LOG, a level or a
    /// filter]
    #[arg(short, long, global = true, action = clap::ArgAction::Count, help_heading = GLOBAL)]
    pub verbose: u8,

    /// The format of log lines [env: TRESOR_LOG_FORMAT] [default: human]
    #[arg(long, global = true, value_enum, value_name = "FORMAT", help_heading = GLOBAL)]
    pub log_format: Option<LogFormat>,

    /// Send spans to this OpenTelemetry collector, as OTLP over HTTP [env: OTEL_EXPORTER_OTLP_ENDPOINT] [default: none]
    #[arg(long, global = true, value_name = "URL", value_hint = ValueHint::Url, help_heading = GLOBAL)]
    pub otlp: Option<String>,

    /// Write a backup's metrics into this file, for Prometheus' node exporter [env: TRESOR_METRICS_FILE]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = GLOBAL)]
    pub metrics_file: Option<PathBuf>,

    /// Use this store (file://, s3://, az://, gs://): to read a vault that the home does not know, or to make a vault
    /// there
    #[arg(long, global = true, value_name = "URL", help_heading = GLOBAL)]
    pub store: Vec<String>,

    /// Read the versioned bucket of --store or `vault seed` as it was at this time, whatever was deleted or overwritten
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_as_of, help_heading = GLOBAL)]
    pub as_of: Option<StoreTime>,

    /// Open the vault with this key file
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = GLOBAL)]
    #[arg(conflicts_with_all = ["recovery_kit", "passphrase_file"])]
    pub key_file: Option<PathBuf>,

    /// Open the vault with this recovery kit
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = GLOBAL)]
    #[arg(conflicts_with = "passphrase_file")]
    pub recovery_kit: Option<PathBuf>,

    /// Open the vault with the passphrase in this file's first line [env: TRESOR_PASSPHRASE_FILE] [default: ask]
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath, help_heading = GLOBAL)]
    pub passphrase_file: Option<PathBuf>,

    /// Open the vault with this key of a key manager; `vault create` and `vault key add` make a key slot for it
    #[arg(long, global = true, value_name = "NAME:KEY", help_heading = GLOBAL)]
    pub key_manager: Option<tresor_vocabulary::key_manager::ManagedKey>,
}

pub(crate) fn parse_as_of(text: &str) -> Result<StoreTime, &'static str> {
    tresor_vocabulary::human::start_time(text, &jiff::tz::TimeZone::system())
        .map(StoreTime)
        .ok_or("write a time such as 2026-12-24T22:00 or 2026-12-24T21:00Z")
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Human,
    /// One JSON object for each line
    Json,
}

impl LogFormat {
    pub fn name(self) -> &'static str {
        match self {
            Self::Human => "human",
            Self::Json => "json",
        }
    }
}

/// The verbs.
#[derive(Debug, Subcommand)]
pub enum Verb {
    Backup(BackupArgs),
    Restore(RestoreArgs),
    /// Shows, retries and cancels the restores of many items
    #[command(subcommand, arg_required_else_help = true)]
    MassRestore(MassRestoreVerb),
    Serve(ServeArgs),
    /// Drills, recovery plans, and failover to another site
    #[command(subcommand)]
    Recovery(RecoveryVerb),
    /// Shows whether everything is protected, and which problems need attention
    ///
    /// The first line is the verdict. Without --check, the exit code is 0 even if there are problems. The text lists them,
    /// and `warnings` with --json.
    Status {
        /// Give the verdict as the exit code: 0 if everything is safe, 3 if data are damaged, 1 if something else is not safe
        #[arg(long)]
        check: bool,
    },
    /// Items: protected VMs, their disks, and where to read them
    #[command(subcommand, arg_required_else_help = true)]
    Item(ItemVerb),
    /// Policies: when to back up, and which points to keep
    #[command(subcommand, arg_required_else_help = true)]
    Policy(PolicyVerb),
    /// Vaults: named sets of backups with their keys
    #[command(subcommand, arg_required_else_help = true)]
    Vault(VaultVerb),
    /// Connections: the endpoints and credentials with which trusted workers reach buckets
    #[command(subcommand, arg_required_else_help = true)]
    Connection(ConnectionVerb),
    /// Recovery points: one item at one moment
    #[command(subcommand, arg_required_else_help = true)]
    Point(PointVerb),
    /// File-level restore: lists and restores single files of recovery points
    #[command(subcommand, arg_required_else_help = true)]
    Files(FilesVerb),
    /// Jobs: backups, restores, verifies and other work
    #[command(subcommand, arg_required_else_help = true)]
    Job(JobVerb),
    /// Prints the configuration as TOML, without secrets
    ///
    /// The text has vaults, policies, items, rules, limits, channels and recovery plans. `tresor apply` reads it.
    Export,
    Apply(ApplyArgs),
    Explain(ExplainArgs),
    Console(ConsoleArgs),
    Setup(Box<SetupArgs>),
    /// Tests this host from inside its services, and names the cure for each failure
    ///
    /// Run it as root. It checks the setup, coordinators, other workers, stores, libvirt, scratch space, restore targets,
    /// drills and file-level restore. It changes nothing. The exit code is 1 if a check has failed.
    Doctor,
    Login(LoginArgs),
    Logout(LogoutArgs),
    /// The whole cluster: its hosts, tokens and state
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(ClusterVerb),
    /// Coordinators: the processes that schedule jobs
    #[command(subcommand, arg_required_else_help = true)]
    Coordinator(CoordinatorVerb),
    /// Workers: the processes that read, store and restore disks
    #[command(subcommand, arg_required_else_help = true)]
    Worker(WorkerVerb),
    /// Providers: programs that add platforms such as Ceph and Hyper-V
    #[command(subcommand, arg_required_else_help = true)]
    Provider(ProviderVerb),
    /// Limits: bandwidth, request rate and concurrent jobs
    #[command(subcommand, arg_required_else_help = true)]
    Limit(LimitVerb),
    /// Notifications: messages about failures, late items and damage
    #[command(subcommand, arg_required_else_help = true)]
    Notify(NotifyVerb),
    /// This home's node: runs schedules in standalone mode
    #[command(subcommand, arg_required_else_help = true)]
    Node(NodeVerb),
    /// The two-person rule: approvals for destructive commands
    #[command(subcommand, arg_required_else_help = true)]
    Approval(ApprovalVerb),

    /// The audit trail: who did what
    #[command(subcommand, arg_required_else_help = true)]
    Audit(AuditVerb),
    /// Reports: protection, capacity and audit
    #[command(subcommand, arg_required_else_help = true)]
    Report(ReportVerb),
    SupportBundle(SupportBundleArgs),
    /// Settings
    #[command(subcommand, arg_required_else_help = true)]
    Config(ConfigVerb),
    /// Prints the completion script of a shell
    ///
    /// For bash: tresor completion bash > ~/.local/share/bash-completion/completions/tresor
    Completion {
        /// The shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Writes the manual pages into a directory
    #[command(hide = true)]
    Man {
        /// The directory, which is made if it does not exist
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        folder: PathBuf,
    },
    /// Prints the reference of the command line as Markdown
    #[command(hide = true)]
    Reference,
}

impl Verb {
    /// The service name of a command that runs until it is stopped.
    pub fn service(&self) -> Option<&'static str> {
        match self {
            Self::Coordinator(CoordinatorVerb::Start(_)) => Some("tresor-coordinator"),
            Self::Worker(WorkerVerb::Start(_)) => Some("tresor-worker"),
            Self::Node(NodeVerb::Start(_)) => Some("tresor-node"),
            Self::Worker(WorkerVerb::Guard) => Some("tresor-guard"),
            Self::Worker(WorkerVerb::Serve) => Some("tresor-serve"),
            Self::Worker(WorkerVerb::Lab) => Some("tresor-lab"),
            Self::Console(args) if args.is_for_team() => Some("tresor-console"),
            _ => None,
        }
    }
}

/// What can be done with settings.
#[derive(Debug, Subcommand)]
pub enum ConfigVerb {
    /// Shows every setting, and whether it comes from an option, the environment, the file or the default
    ///
    /// Also shows what `tresor login` has saved. It never shows secrets, because the settings only name the files that
    /// contain them.
    Show,
}

#[cfg(test)]
#[doc(hidden)]
mod released;

impl Verb {
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Backup(_) => Needs::WORKER
                .named("backup")
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::Meant),
            Self::Restore(_) => Needs::WORKER
                .named("restore")
                .vaults(VaultScope::There(None))
                .or_reads(),
            // The command runs for long, and other commands need a worker meanwhile.
            Self::Serve(_) => Needs::WORKER.named("serve").vaults(VaultScope::There(None)).or_reads(),
            // The console serves all vaults of the home, and creates the first one itself.
            Self::Console(_) => Needs::WORKER.named("console").founds(NodeCreation::ByTheWay),
            Self::Status { .. } => Needs::STATE.vaults(VaultScope::All).or_reads(),
            Self::Recovery(verb) => verb.needs(),
            Self::Item(verb) => verb.needs(),
            Self::Policy(verb) => verb.needs(),
            Self::Vault(verb) => verb.needs(),
            Self::Point(verb) => verb.needs(),
            // These commands read many points or much data. Without a worker, backups would fail meanwhile.
            Self::Files(_) => Needs::WORKER.named("files").vaults(VaultScope::There(None)).or_reads(),
            Self::Job(verb) => verb.needs(),
            Self::MassRestore(verb) => verb.needs(),
            Self::Explain(_) | Self::Export => Needs::STATE,
            Self::Apply(_) => Needs::WORKER.named("apply").founds(NodeCreation::ByTheWay),
            Self::Cluster(verb) => verb.needs(),
            Self::Coordinator(verb) => verb.needs(),
            Self::Worker(verb) => verb.needs(),
            Self::Limit(verb) => verb.needs(),
            Self::Notify(verb) => verb.needs(),
            Self::Connection(_) => Needs::STATE,
            Self::Report(verb) => verb.needs(),
            Self::SupportBundle(_) => Needs::STATE.vaults(VaultScope::All).or_reads(),
            Self::Approval(ApprovalVerb::Require { .. }) => Needs::STATE.founds(NodeCreation::ByTheWay),
            Self::Audit(_) | Self::Approval(_) => Needs::STATE,
            Self::Provider(_) | Self::Node(_) | Self::Login(_) | Self::Logout(_) | Self::Config(_) => Needs::NOTHING,
            Self::Setup(_) | Self::Doctor => Needs::NOTHING,
            Self::Completion { .. } | Self::Man { .. } | Self::Reference => Needs::NOTHING,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory as _};

    use super::*;

    #[test]
    fn the_definition_contradicts_itself_nowhere() {
        Cli::command().debug_assert();
    }

    /// Otherwise clap gives the value of one to the other.
    #[test]
    fn no_argument_of_a_command_has_the_name_of_an_option_of_every_command() {
        fn check(command: &Command, global: &BTreeSet<&str>) {
            for below in command.get_subcommands() {
                let names = below.get_arguments().map(|argument| argument.get_id().as_str());
                let shared: Vec<&str> = names.filter(|name| global.contains(name)).collect();
                assert!(shared.is_empty(), "{}: {shared:?}", below.get_name());
                check(below, global);
            }
        }
        let all = Cli::command();
        let global = all.get_arguments().filter(|argument| argument.is_global_set());
        let global = global.map(|argument| argument.get_id().as_str()).collect();
        check(&all, &global);
    }

    #[test]
    fn options_of_every_command_go_before_and_behind_the_verb() {
        for line in [["tresor", "--json", "status"], ["tresor", "status", "--json"]] {
            assert!(Cli::parse_from(line).global.json, "{line:?}");
        }
    }
}
