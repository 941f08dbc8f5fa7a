//! A real libvirt with machines that have no system, and a Tresor that backs them up. QEMU's monitor writes as a guest would, and a model keeps what each disk has.

use std::collections::BTreeMap;
use std::path::Path;

use tresor_worker::live::domain::Domain;

use crate::processes::cluster::Cluster;
use crate::processes::host::{Host, IMAGES, RESTORING, until_the_host};
use crate::processes::program::{Process, Ran};

pub(super) const MIB: usize = 1 << 20;
/// Four segments. Every backup reads the last one, so guests write to the others.
const SIZE: usize = 16 * MIB;
pub(super) const SECRET: &str = "0a81f5b2-8403-4b23-8d6d-21ccc2f80d6f";

/// A kind of disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Qcow2,
    /// Version 2 holds no bitmaps.
    OldQcow2,
    Overlay,
    Raw,
    /// A qcow2 image with an I/O thread and sectors of 4 KiB.
    Tuned,
    /// Only the definition names its base.
    HiddenBase,
    LuksRaw,
    LuksQcow2,
    DataFile,
    Slice,
    /// An NBD export.
    Network,
}

pub(super) struct Site {
    // In this order: the worker ends before its cluster, and the host last.
    cluster: Option<(Process, Cluster)>,
    pub(super) host: Host,
}

/// A machine, with what its guest has on each disk.
pub(super) struct Machine<'a> {
    pub(super) site: &'a Site,
    pub(super) name: String,
    pub(super) disks: BTreeMap<String, (Kind, Vec<u8>)>,
    writes: usize,
}

impl Site {
    /// Root runs Tresor in a home that has no settings.
    pub(super) fn new() -> Option<Self> {
        let host = Host::or_skipped()?;
        let site = Self { cluster: None, host };
        let secret = format!("<secret ephemeral='no' private='yes'><uuid>{SECRET}</uuid></secret>");
        std::fs::write(site.host.path("/run/secret.xml"), secret).unwrap();
        site.sh(&format!(
            "printf secret >/run/secret; virsh secret-define /run/secret.xml; virsh secret-set-value {SECRET} --file /run/secret --plain"
        ));
        Some(site)
    }

    /// From now on a worker of a cluster does the work, with the user and the rights of the shipped units.
    pub(super) fn join_a_cluster(&mut self) {
        let cluster = Cluster::start(1);
        let (join, token) = (cluster.addresses(), cluster.join_token("worker", "w1"));
        let metrics = cluster.metrics_address("w1");
        let start = [
            "worker",
            "start",
            "--name",
            "w1",
            "--no-slots",
            "--metrics-address",
            &metrics,
        ];
        let start = [&start[..], &["--join", &join, "--token-file", &token]].concat();
        let worker = Process::start(self.host.tresor(RESTORING, &start), &cluster.path("w1.log"));
        until_the_host("the worker tells of its machines", || {
            let seen = cluster.verb(&["item", "discover"]);
            (!seen["machines"].as_array().unwrap().is_empty()).then_some(())
        });
        cluster.verb(&["vault", "create", "main", "--store", "file:///var/lib/tresor/store"]);
        cluster.vault_is_ready("main");
        self.cluster = Some((worker, cluster));
    }

    /// Installs the shipped hook, and waits until libvirt runs it for a machine.
    pub(super) fn install_hook(&self, machine: &str) {
        let hook = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/libvirt/tresor");
        self.sh(&format!(
            "install -D {} /etc/libvirt/hooks/qemu.d/tresor; kill -HUP $(cat /run/libvirtd.pid)",
            hook.display()
        ));
        until_the_host("libvirt runs the hook", || {
            self.sh(&format!("virsh start {machine}; virsh destroy {machine}"));
            self.host.path("/run/tresor-libvirt-hook").is_symlink().then_some(())
        });
    }

    /// Runs a script as root, in the folder of the images.
    pub(super) fn sh(&self, script: &str) -> String {
        self.host.sh(script)
    }

    pub(super) fn run(&self, words: &[&str]) -> Ran {
        match &self.cluster {
            Some((_, cluster)) => cluster.run(words, &[]),
            None => self.run_at_home(Path::new("/run/tresor"), &[&["--json"], words].concat(), &[]),
        }
    }

    pub(super) fn run_at_home(&self, program: &Path, words: &[&str], settings: &[(&str, &str)]) -> Ran {
        let mut command = self.host.inside(program.to_str().unwrap(), words);
        command
            .env_remove("LIBVIRT_DEFAULT_URI")
            .env("TRESOR_HOME", "/var/lib/home");
        Ran::new(words, command.envs(settings.iter().copied()).output().unwrap())
    }

    pub(super) fn done(&self, words: &[&str]) -> Ran {
        let ran = self.run(words);
        assert_eq!(ran.code, 0, "{ran}");
        ran
    }

    /// What names a new machine on this host.
    pub(super) fn here(&self, machine: &str) -> String {
        format!("{}{machine}", if self.cluster.is_some() { "w1:" } else { "" })
    }

    /// Defines a machine. `more` goes into its definition, after its devices.
    pub(super) fn define(&self, name: &str, kinds: &[Kind], (devices, more): (&str, &str)) -> Defined {
        let mut disks = BTreeMap::new();
        let mut elements = String::new();
        for (letter, kind) in ('a'..).zip(kinds) {
            let target = format!("vd{letter}");
            elements.push_str(&self.make_disk(name, &target, *kind));
            disks.insert(target, (*kind, vec![1; SIZE]));
        }
        let definition = format!(
            "<domain type='qemu' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'><name>{name}</name><memory unit='MiB'>32</memory><iothreads>1</iothreads>
<os><type arch='x86_64' machine='pc'>hvm</type></os><features><acpi/></features>
<devices>{elements}{devices}<controller type='usb' model='none'/><memballoon model='none'/></devices>{more}</domain>"
        );
        std::fs::write(self.host.path("/run/machine.xml"), definition).unwrap();
        self.sh("virsh define /run/machine.xml");
        Defined(name.to_owned(), disks)
    }

    /// Makes an image that is full of ones. Answers its element of a definition.
    fn make_disk(&self, machine: &str, target: &str, kind: Kind) -> String {
        let image = format!("{IMAGES}/{machine}-{target}");
        let file = |inside: &str| format!("type='file'><source file='{image}'>{inside}</source>");
        let luks = format!("<encryption format='luks'><secret type='passphrase' uuid='{SECRET}'/></encryption>");
        let convert = |options: &str| {
            format!("qemu-img convert --object secret,id=s,file=/run/secret -f raw {options} ones {image}")
        };
        let overlay = |base: &str| format!("cp ones {image}.base; qemu-img create -q -f qcow2 {base} {image} {SIZE}");
        let (make, format, source) = match kind {
            Kind::Qcow2 | Kind::Tuned => (convert("-O qcow2"), "qcow2", file("")),
            Kind::OldQcow2 => (convert("-O qcow2 -o compat=0.10"), "qcow2", file("")),
            Kind::Raw => (convert("-O raw"), "raw", file("")),
            Kind::Overlay => (overlay(&format!("-F raw -b {image}.base")), "qcow2", file("")),
            Kind::HiddenBase => {
                let base = format!(
                    "<backingStore type='file'><format type='raw'/><source file='{image}.base'/><backingStore/></backingStore>"
                );
                (overlay(""), "qcow2", file("") + &base)
            }
            Kind::LuksRaw => (convert("-O luks -o key-secret=s,iter-time=10"), "raw", file(&luks)),
            Kind::LuksQcow2 => {
                let options = "-O qcow2 -o encrypt.format=luks,encrypt.key-secret=s,encrypt.iter-time=10";
                (convert(options), "qcow2", file(&luks))
            }
            Kind::DataFile => {
                let make = convert(&format!("-O qcow2 -o data_file={image}.data"));
                (format!("{make}; chmod 666 {image}.data"), "qcow2", file(""))
            }
            Kind::Slice => {
                let slice = format!("<slices><slice type='storage' offset='{MIB}' size='{SIZE}'/></slices>");
                (
                    format!("truncate -s {MIB} {image}; cat ones >>{image}"),
                    "raw",
                    file(&slice),
                )
            }
            Kind::Network => {
                let socket = format!("/run/{machine}.nbd");
                let make = format!(
                    "cp ones {image}; qemu-nbd --fork -t -f raw -k {socket} {image} >/dev/null 2>&1; chmod 666 {socket}"
                );
                let source = format!(
                    "type='network'><source protocol='nbd'><host transport='unix' socket='{socket}'/></source>"
                );
                (make, "raw", source)
            }
        };
        // QEMU's measurement of the key derivation fails now and then on a busy host.
        self.sh(&format!(
            "[ -e ones ] || head -c {SIZE} /dev/zero | tr '\\0' '\\1' >ones; ({make}) || ({make}) || ({make})"
        ));
        let (thread, sectors) = match kind {
            Kind::Tuned => (
                "iothread='1'",
                "<blockio logical_block_size='4096' physical_block_size='4096'/>",
            ),
            _ => ("", ""),
        };
        format!(
            "<disk device='disk' {source}<driver name='qemu' type='{format}' {thread}/>{sectors}<target dev='{target}' bus='virtio'/><alias name='ua-{target}'/></disk>"
        )
    }

    /// Starts a machine.
    pub(super) fn start(&self, Defined(name, disks): Defined) -> Machine<'_> {
        let machine = Machine {
            site: self,
            name,
            disks,
            writes: 0,
        };
        machine.sh("virsh start $M");
        machine
    }
}

/// A machine that was never started.
pub(super) struct Defined(String, BTreeMap<String, (Kind, Vec<u8>)>);

impl Machine<'_> {
    /// Runs a script in which `$M` is the machine's name.
    pub(super) fn sh(&self, script: &str) -> String {
        self.site.sh(&format!("M={}; {script}", self.name))
    }

    /// The guest writes to a new place of each disk.
    pub(super) fn write(&mut self) {
        self.writes += 1;
        let (offset, byte) = (self.writes * 5 % 12 * MIB, u8::try_from(self.writes + 1).unwrap());
        let mut script = Vec::new();
        for (target, (_, bytes)) in &mut self.disks {
            bytes[offset..offset + 8192].fill(byte);
            for order in [format!("write -P {byte} {offset} 8192"), String::from("flush")] {
                let device = format!("/machine/peripheral/ua-{target}/virtio-backend");
                script.push(format!(
                    "qemu-monitor-command $M --hmp 'qemu-io -d {device} \\\"{order}\\\"'"
                ));
            }
        }
        self.sh(&format!("virsh \"{}\"", script.join("; ")));
    }

    /// Attaches a disk to the running machine, and not to its stored definition.
    pub(super) fn plug(&mut self) {
        let target = format!("vd{}", ('k'..).nth(self.writes).unwrap());
        let disk = self.site.make_disk(&self.name, &target, Kind::Raw);
        std::fs::write(self.site.host.path("/run/disk.xml"), disk).unwrap();
        self.sh("virsh attach-device $M /run/disk.xml");
        self.disks.insert(target, (Kind::Raw, vec![1; SIZE]));
    }

    /// Backs the machine up, which must leave no checkpoint. Answers the point, and whether each disk was read by its changes.
    pub(super) fn back_up(&self) -> (String, Vec<bool>) {
        let made = self.site.done(&["backup", "--machine", &self.name]).value();
        assert_eq!(self.sh("virsh checkpoint-list $M --name").trim(), "");
        let disks = made["disks"].as_array().unwrap().iter();
        let mut read: Vec<_> = disks
            .map(|disk| (disk["name"].as_str(), disk["read"] == "changes"))
            .collect();
        read.sort_unstable();
        (
            made["point"].as_str().unwrap().to_owned(),
            read.into_iter().map(|(_, read)| read).collect(),
        )
    }

    /// Restores a point as a new machine, compares its disks and its definition, starts it, and removes it. Answers the warnings and the definition.
    pub(super) fn assert_restores(&self, point: &str, case: &str) -> (String, String) {
        let folder = format!("{IMAGES}/back");
        let machine = self.site.here("back");
        let ran = self.site.done(&[
            "restore",
            point,
            "--machine",
            &machine,
            "--to",
            &folder,
            "--format",
            "raw",
            "--start",
            "--decrypt",
        ]);
        let definition = self.sh("virsh dumpxml back --inactive");
        let mut restored = Domain::parse(&definition).unwrap().disks;
        restored.retain(|disk| disk.image.is_some());
        assert!(
            restored.iter().map(|disk| &disk.target).eq(self.disks.keys()),
            "{case}: {definition}"
        );
        for (disk, (kind, bytes)) in restored.iter().zip(self.disks.values()) {
            let image = disk.image.as_deref().unwrap();
            assert!(image.starts_with(&folder) && disk.below.is_empty(), "{case}: {disk:?}");
            assert!(!disk.is_encrypted && !disk.is_sliced, "{case}: {disk:?}");
            assert_eq!(disk.sector_size, (*kind == Kind::Tuned).then_some(4096), "{case}");
            assert!(
                std::fs::read(self.site.host.path(image)).unwrap() == *bytes,
                "{case}: {kind:?} has other bytes"
            );
        }
        self.sh("virsh destroy back; virsh undefine back; rm -r back");
        (ran.stderr, definition)
    }

    /// What is left of Tresor in the machine's QEMU, if it runs, and in all its images.
    pub(super) fn traces(&self) -> usize {
        let nodes = r#"virsh qemu-monitor-command $M '{"execute":"query-named-block-nodes","arguments":{"flat":true}}' || true"#;
        let said = self.sh(&format!("{nodes}; for image in $M-*; do qemu-img info -U $image; done"));
        said.matches("tresor-").count()
    }
}
