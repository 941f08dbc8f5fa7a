//! Options that name libvirt VMs, and that configure their live backup.

use clap::{Args, Subcommand};
use tresor_vocabulary::values::MachineStanding;

use super::common::parse_label;
use super::provider::{parse_map, parse_provided, parse_provider_target};

/// Options that apply only to disks given as files. The worker finds a VM's disks by itself.
const OF_FILES: [&str; 6] = [
    "disks",
    "worker",
    "worker_labels",
    "formats",
    "allow_live",
    "allow_backing",
];

/// What is said of an item that is a machine.
#[derive(Debug, Args)]
pub struct MachineArgs {
    /// Back up this libvirt VM, even while it runs: its name, its UUID, or HOST:NAME
    #[arg(long, value_name = "MACHINE", conflicts_with_all = OF_FILES)]
    pub machine: Option<String>,

    /// Back up a QEMU that runs without libvirt, by its QMP socket: HOST:PATH, or PATH on this host. No other program may
    /// be connected to the socket
    #[arg(long, value_name = "SOCKET", conflicts_with = "machine", conflicts_with_all = OF_FILES)]
    pub qmp: Option<String>,
    /// Back up this machine of a provider, on any worker that has the provider
    #[arg(long, value_name = "PROVIDER:MACHINE", value_parser = parse_provided)]
    #[arg(conflicts_with_all = ["machine", "qmp", "disks", "worker", "formats", "allow_backing"])]
    pub provider: Option<String>,
    /// The VM's platform starts each backup, with `tresor backup --offer`
    #[arg(long, conflicts_with_all = ["machine", "qmp", "provider"], conflicts_with_all = OF_FILES)]
    pub offered: bool,

    /// How to quiesce the VM while its backup begins. agent: the guest agent freezes the file systems; suspend: the VM
    /// is paused; none: the VM keeps running [default: agent]
    #[arg(long, value_name = "HOW", value_parser = ["agent", "suspend", "none"])]
    pub freeze: Option<String>,

    /// Freeze only the file system at this mount point of the guest; may be repeated; '' for all [default: all]
    #[arg(long = "mount", value_name = "PATH")]
    pub mounts: Vec<String>,

    /// Run this program from the host's hook directory before and after the freeze; '' for none
    #[arg(long, value_name = "NAME")]
    pub hook: Option<String>,

    /// The timeout for each run of the hook [default: 30s]
    #[arg(long, value_name = "TIME")]
    pub hook_limit: Option<String>,

    /// Back up the VM even if the hook fails
    #[arg(long)]
    pub hook_may_fail: bool,

    /// Every Nth backup reads all disks in full, to check the VM's changed block tracking (CBT) [default: 30]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub read_all_every: Option<u32>,
    /// Do not back up this disk: a target such as vdb, serial:TEXT or path:TEXT, where * stands for any characters;
    /// may be repeated. It replaces the earlier patterns, and "" removes them
    #[arg(long = "exclude-disk", value_name = "PATTERN")]
    pub exclude_disks: Vec<String>,
}

impl MachineArgs {
    pub fn names_one(&self) -> bool {
        self.machine.is_some() || self.qmp.is_some() || self.provider.is_some() || self.offered
    }
}

/// The machine that a restore makes of a point.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("vm").args(["machine", "provider"]).multiple(true))]
pub struct NewMachineArgs {
    /// Let a provider create this machine, such as new RBD images or a server of OpenStack. Without NAME, it is named
    /// after its item. With --machine, the libvirt VM uses these images
    #[arg(long, value_name = "PROVIDER[:NAME]", value_parser = parse_provider_target)]
    #[arg(conflicts_with_all = ["to", "format", "overwrite", "in_place", "allow_damage", "start_now", "all_of"])]
    pub provider: Option<String>,

    /// With --provider: use NEW in place of the point's OLD, such as flavor:small=m1.small; may be repeated
    #[arg(long = "map", value_name = "KIND:OLD=NEW", value_parser = parse_map, requires = "provider")]
    #[arg(conflicts_with = "machine")]
    pub maps: Vec<(String, String)>,

    /// Also define this VM in libvirt, with the restored disks in the directory PATH: NAME or HOST:NAME. It gets a new
    /// UUID and new MAC addresses, and is not started. Without --to, the disks go into /var/lib/libvirt/images/NAME.
    /// For several points: HOST, and each VM gets the name of its item
    #[arg(long, value_name = "MACHINE", conflicts_with_all = ["disks", "allow_damage"])]
    pub machine: Option<String>,

    /// Connect a network interface that was in network OLD to the host's network NEW; may be repeated. All other
    /// interfaces come up disconnected
    #[arg(long = "network", value_name = "OLD=NEW", value_parser = parse_label, requires = "vm")]
    pub networks: Vec<(String, String)>,

    /// Keep the UUID and the MAC addresses, because the old VM is gone. With --overwrite this replaces a VM that is
    /// shut off
    #[arg(long, requires = "machine")]
    pub same_identity: bool,

    /// Start the VM
    #[arg(long, requires = "vm")]
    pub start: bool,

    /// Instant recovery: start the VM immediately. It reads blocks that are not restored yet from the recovery point.
    /// On a host without libvirt the command prints the options for QEMU
    #[arg(long, requires = "machine", conflicts_with_all = ["overwrite", "in_place"])]
    pub start_now: bool,
}

/// What can be done with rules.
#[derive(Debug, Subcommand)]
pub enum RuleVerb {
    Add(Box<RuleAddArgs>),
    /// Lists the rules in their order
    List,
    /// Removes a rule, and keeps the items that it made
    Remove {
        /// The rule
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// Adds a rule that protects new VMs
///
/// The first rule that matches a VM applies. VMs that you unprotect stay unprotected.
#[derive(Debug, Args)]
pub struct RuleAddArgs {
    /// Its name
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The policy of the new items. Without it, a VM stays unprotected until its tenant chooses an offered policy
    #[arg(long, value_name = "NAME", required_unless_present = "offered_policies")]
    pub policy: Option<String>,
    /// Give the new items this label, and so to the tenant that has it; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
    /// Let the tenant of these VMs choose this policy; may be repeated
    #[arg(long = "offer-policy", value_name = "NAME")]
    pub offered_policies: Vec<String>,
    /// Let that tenant add notification channels that send to this host, or below this URL; may be repeated. Needs an admin
    #[arg(long = "offer-receiver", value_name = "HOST")]
    pub offered_receivers: Vec<String>,

    /// Only VMs whose name matches: * stands for any characters, ? for one
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pub pattern: String,

    /// Only VMs on this host
    #[arg(long, value_name = "HOST", default_value = "")]
    pub host: String,
    /// Only the machines of this provider [default: the VMs of libvirt]
    #[arg(long, value_name = "NAME", conflicts_with = "host")]
    pub provider: Option<String>,

    /// Only VMs whose definition has this in its metadata; may be repeated
    #[arg(long = "metadata", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub metadata: Vec<(String, String)>,
    /// Do not back up this disk: a target such as vdb, serial:TEXT or path:TEXT, where * stands for any characters;
    /// may be repeated
    #[arg(long = "exclude-disk", value_name = "PATTERN")]
    pub exclude_disks: Vec<String>,
}

/// Lists the VMs on the workers' hosts, and which of them are protected
#[derive(Debug, Args)]
pub struct ItemDiscoverArgs {
    /// Show only these: new (no rule protects them), protected, unprotected, or gone (no worker sees them)
    #[arg(long, value_name = "STANDING", value_parser = MachineStanding::WORDS)]
    pub standing: Option<String>,
}
