//! Turns the restore form into requests to the cluster. Pure.

use std::collections::BTreeMap;

use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::shell;
use tresor_vocabulary::targets::{IMAGES, folder_name};

use crate::ask::Fields;
use crate::reply::PageError;

/// The restore mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::pages) enum RestoreMode {
    /// To new disk files.
    Files,
    /// To a new VM.
    Machine,
    /// Overwrites the item's disks or VM.
    Over,
    /// To a new machine that the item's manager creates.
    Managed,
}

impl RestoreMode {
    pub(in crate::pages) fn word(self) -> &'static str {
        match self {
            Self::Files => "files",
            Self::Machine => "machine",
            Self::Over => "over",
            Self::Managed => "managed",
        }
    }
}

/// The restore form's options, independent of the item.
#[derive(Debug, Clone)]
pub(in crate::pages) struct RestoreForm {
    pub(in crate::pages) way: RestoreMode,
    /// One disk by its name; empty: all.
    disk: String,
    /// The target directory; empty: the item's default.
    folder: String,
    format: String,
    /// The new VM's name; empty: the item's name.
    name: String,
    same_identity: bool,
    decrypt: bool,
    /// "end" starts the VM after the restore, and "now" at once (instant recovery). Any other value leaves it off.
    start: String,
    networks: BTreeMap<String, String>,
}

pub(in crate::pages) fn is_machine(item: &v1::Item) -> bool {
    item.spec
        .as_ref()
        .and_then(|spec| spec.machine.as_ref())
        .is_some_and(|machine| machine.provider.is_empty() && !machine.offered)
}

pub(in crate::pages) fn usual_way(item: &v1::Item) -> RestoreMode {
    if !item.manager.is_empty() {
        RestoreMode::Managed
    } else if is_machine(item) {
        RestoreMode::Machine
    } else {
        RestoreMode::Files
    }
}

/// The default target directory: `name`, next to the item's disks. `name` is the item's name, or that of the new VM.
///
/// ◆ A restore over the original VM writes into the directory with the original name, so no other VM's disks may be there.
pub(in crate::pages) fn usual_folder(item: &v1::Item, name: &str) -> String {
    let spec = item.spec.clone().unwrap_or_default();
    let own = spec.disks.first().and_then(|disk| disk.path.rsplit_once('/'));
    let own = own.map(|(folder, _)| folder);
    let own = own.filter(|folder| !folder.is_empty() && !folder.starts_with("/dev") && !folder.contains("://"));
    format!("{}/{}/", own.unwrap_or(IMAGES), folder_name(name))
}

fn networks(text: &str) -> Result<BTreeMap<String, String>, PageError> {
    let pairs = text.split([',', '\n']).map(str::trim).filter(|pair| !pair.is_empty());
    let pair = |pair: &str| {
        let (old, new) = pair.split_once('=').ok_or_else(|| PageError::Refused {
            kind: Kind::Invalid,
            field: String::from("networks"),
            message: format!("{pair:?} has no ="),
            hint: String::from("write OLD=NEW: the original VM's network, and a network of the target host"),
        })?;
        Ok((old.trim().to_owned(), new.trim().to_owned()))
    };
    pairs.map(pair).collect()
}

impl RestoreForm {
    /// `usual` is the default mode.
    pub(in crate::pages) fn read(fields: &Fields, usual: RestoreMode) -> Result<Self, PageError> {
        let text = |name: &str| fields.get(name).trim().to_owned();
        let way = [
            RestoreMode::Files,
            RestoreMode::Machine,
            RestoreMode::Over,
            RestoreMode::Managed,
        ]
        .into_iter()
        .find(|way| way.word() == fields.get("where"));
        let disk = if fields.is("what", "disk") {
            text("disk")
        } else {
            String::new()
        };
        Ok(Self {
            way: match way.unwrap_or(usual) {
                // A single disk cannot become a VM.
                RestoreMode::Machine if !disk.is_empty() => RestoreMode::Files,
                way => way,
            },
            disk,
            folder: text("folder"),
            format: text("format"),
            name: text("name"),
            same_identity: fields.is("same", "1"),
            decrypt: fields.is("decrypt", "1"),
            start: text("start"),
            networks: networks(&fields.list("networks").join(","))?,
        })
    }

    /// Adapts the options to one item of a bulk restore. The item keeps its name, gets its own directory, and overwrites nothing.
    pub(in crate::pages) fn for_one_of_many(&self, item: &v1::Item) -> Self {
        let name = item.spec.as_ref().map_or("", |spec| spec.name.as_str());
        Self {
            way: match self.way {
                RestoreMode::Machine if !item.manager.is_empty() => RestoreMode::Managed,
                RestoreMode::Machine if is_machine(item) => RestoreMode::Machine,
                _ => RestoreMode::Files,
            },
            folder: match self.folder.trim_end_matches('/') {
                "" => String::new(),
                base => format!("{base}/{}", folder_name(name)),
            },
            name: String::new(),
            disk: String::new(),
            ..self.clone()
        }
    }

    /// The target directory, with a trailing slash.
    fn folder(&self, item: &v1::Item) -> String {
        let old = item.spec.as_ref().map_or("", |spec| spec.name.as_str());
        match (self.folder.trim_end_matches('/'), self.name.as_str()) {
            ("", name) if self.way == RestoreMode::Machine && !name.is_empty() => usual_folder(item, name),
            ("", _) => usual_folder(item, old),
            (folder, _) => format!("{folder}/"),
        }
    }

    fn keeps_definition(&self) -> bool {
        self.networks.is_empty() && !self.decrypt && !matches!(self.start.as_str(), "end" | "now")
    }

    /// Builds one request, or one per disk for an in-place restore. `host` is the target, and must be the item's own host when overwriting.
    pub(in crate::pages) fn requests(
        &self,
        point: &str,
        item: &v1::Item,
        host: &str,
    ) -> Result<Vec<v1::StartRestoreRequest>, PageError> {
        let spec = item.spec.clone().unwrap_or_default();
        let common = v1::StartRestoreRequest {
            point: point.to_owned(),
            host: host.to_owned(),
            decrypt: self.decrypt,
            ..v1::StartRestoreRequest::default()
        };
        if common.host.is_empty() && self.way != RestoreMode::Managed {
            let hint = "`tresor worker list` shows the hosts";
            return Err(PageError::refused(Kind::Invalid, "no host is chosen", hint));
        }
        if self.way == RestoreMode::Over && is_machine(item) && !self.disk.is_empty() {
            let hint = "restore the disk to a new file, or restore the whole VM";
            return Err(PageError::refused(
                Kind::Invalid,
                "a VM can only be replaced as a whole",
                hint,
            ));
        }
        let into_folder = v1::StartRestoreRequest {
            path: self.folder(item),
            ..common.clone()
        };
        let machine = |same_identity| v1::MachineTarget {
            name: if self.name.is_empty() {
                spec.name.clone()
            } else {
                self.name.clone()
            },
            same_identity,
            networks: self.networks.clone(),
            start: matches!(self.start.as_str(), "end" | "now"),
        };
        let requests: Vec<v1::StartRestoreRequest> = match self.way {
            RestoreMode::Files => vec![v1::StartRestoreRequest {
                disk: self.disk.clone(),
                format: self.format.clone(),
                ..into_folder
            }],
            RestoreMode::Machine => vec![v1::StartRestoreRequest {
                machine: Some(machine(self.same_identity)),
                start_now: self.start == "now",
                ..into_folder
            }],
            // The cluster chooses a worker that has the provider.
            RestoreMode::Managed => vec![v1::StartRestoreRequest {
                provider: format!("{}:{}", item.manager, machine(false).name),
                host: String::new(),
                disk: self.disk.clone(),
                machine: (!self.networks.is_empty()).then(|| v1::MachineTarget {
                    networks: self.networks.clone(),
                    ..Default::default()
                }),
                ..common.clone()
            }],
            // A rollback keeps the VM's definition, and leaves its start to a person.
            RestoreMode::Over if is_machine(item) && self.keeps_definition() => vec![v1::StartRestoreRequest {
                in_place: true,
                ..common.clone()
            }],
            RestoreMode::Over if is_machine(item) => vec![v1::StartRestoreRequest {
                machine: Some(v1::MachineTarget {
                    name: spec.name.clone(),
                    ..machine(true)
                }),
                overwrite: true,
                ..into_folder
            }],
            RestoreMode::Over => spec
                .disks
                .iter()
                .filter(|disk| self.disk.is_empty() || self.disk == disk.name)
                .map(|disk| v1::StartRestoreRequest {
                    disk: disk.name.clone(),
                    path: disk.path.clone(),
                    format: disk.format.clone(),
                    in_place: true,
                    ..common.clone()
                })
                .collect(),
        };
        match requests.is_empty() {
            true => {
                let hint = "restore it to new files";
                Err(PageError::refused(
                    Kind::Invalid,
                    "the location of the item's disks is unknown",
                    hint,
                ))
            }
            false => Ok(requests),
        }
    }
}

/// The equivalent command line. `point` is the argument that names the point.
pub(in crate::pages) fn command(request: &v1::StartRestoreRequest, point: &str) -> String {
    let place = format!("{}:{}", request.host, request.path);
    let mut command = format!("tresor restore {}", shell::word(point));
    let mut add = |option: &str, value: &str| {
        command.push_str(" --");
        command.push_str(option);
        if !value.is_empty() {
            command.push(' ');
            command.push_str(&shell::word(value));
        }
    };
    if !request.path.is_empty() {
        add("to", &place);
    }
    if !request.disk.is_empty() {
        add("disk", &request.disk);
    }
    if !request.format.is_empty() {
        add("format", &request.format);
    }
    if !request.provider.is_empty() {
        add("provider", &request.provider);
        for (old, new) in request.machine.iter().flat_map(|machine| &machine.networks) {
            add(
                if old.contains(':') { "map" } else { "network" },
                &format!("{old}={new}"),
            );
        }
    } else if let Some(machine) = &request.machine {
        add("machine", &format!("{}:{}", request.host, machine.name));
        for (old, new) in &machine.networks {
            add("network", &format!("{old}={new}"));
        }
        let flags = [
            ("same-identity", machine.same_identity),
            ("start", machine.start && !request.start_now),
            ("start-now", request.start_now),
        ];
        flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .for_each(|(flag, _)| add(flag, ""));
    }
    if request.overwrite {
        add("overwrite", "");
    }
    if request.decrypt {
        add("decrypt", "");
    }
    if request.in_place {
        add("in-place", "");
    }
    command
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn item(name: &str, machine: bool) -> v1::Item {
        let disk = |name: &str, path: &str| v1::AdminDisk {
            name: name.to_owned(),
            path: path.to_owned(),
            format: String::from("qcow2"),
        };
        v1::Item {
            spec: Some(v1::ItemSpec {
                name: name.to_owned(),
                host: String::from("kvm-14"),
                disks: match machine {
                    true => Vec::new(),
                    false => vec![disk("root", "/vm/web.qcow2"), disk("data", "/dev/vg0/data")],
                },
                machine: machine.then(v1::MachineSpec::default),
                ..v1::ItemSpec::default()
            }),
            ..v1::Item::default()
        }
    }

    fn told(item: &v1::Item, fields: &str) -> Vec<String> {
        let wish = RestoreForm::read(&Fields::parse(fields.as_bytes()), usual_way(item)).unwrap();
        let host = if wish.way == RestoreMode::Over {
            "kvm-14"
        } else {
            "kvm-7"
        };
        let requests = wish.requests("b1", item, host).unwrap();
        requests.iter().map(|request| command(request, "web")).collect()
    }

    #[test]
    fn a_form_is_what_the_command_line_would_ask() {
        let (disks, machine) = (item("web", false), item("web 1", true));
        for (item, fields, commands) in [
            (&disks, "", vec!["tresor restore web --to kvm-7:/vm/web/"]),
            (
                &disks,
                "what=disk&disk=data&folder=/tmp/x&format=raw",
                vec!["tresor restore web --to kvm-7:/tmp/x/ --disk data --format raw"],
            ),
            (
                &disks,
                "where=over&disk=ignored&folder=/tmp",
                vec![
                    "tresor restore web --to kvm-14:/vm/web.qcow2 --disk root --format qcow2 --in-place",
                    "tresor restore web --to kvm-14:/dev/vg0/data --disk data --format qcow2 --in-place",
                ],
            ),
            (
                &machine,
                "start=end&networks=lan=test,+dmz=dmz&name=web-2",
                vec![
                    "tresor restore web --to kvm-7:/var/lib/libvirt/images/web-2/ --machine kvm-7:web-2 --network dmz=dmz --network lan=test --start",
                ],
            ),
            (
                &machine,
                "what=disk&disk=vda&name=ignored",
                vec!["tresor restore web --to 'kvm-7:/var/lib/libvirt/images/web 1/' --disk vda"],
            ),
            (
                &machine,
                "where=over&name=ignored",
                vec!["tresor restore web --in-place"],
            ),
            (
                &machine,
                "where=over&name=ignored&start=now",
                vec![
                    "tresor restore web --to 'kvm-14:/var/lib/libvirt/images/web 1/' --machine 'kvm-14:web 1' --same-identity --start --overwrite",
                ],
            ),
        ] {
            assert_eq!(told(item, fields), commands, "{fields}");
        }
    }

    #[test]
    fn nobody_names_a_folder_outside_with_an_item() {
        let folder = |name: &str, machine| usual_folder(&item(name, machine), name);
        assert_eq!(folder("../../etc", false), "/vm/%2E.%2F..%2Fetc/");
        assert_eq!(folder("..", true), "/var/lib/libvirt/images/%2E./");
    }

    #[test]
    fn what_is_missing_is_said() {
        let disks = item("web", false);
        let wish = RestoreForm::read(&Fields::parse(b""), RestoreMode::Files).unwrap();
        assert!(wish.requests("b1", &disks, "").is_err());
        assert!(RestoreForm::read(&Fields::parse(b"networks=lan"), RestoreMode::Machine).is_err());
        let part = RestoreForm::read(&Fields::parse(b"where=over&what=disk&disk=vda"), RestoreMode::Machine).unwrap();
        assert!(part.requests("b1", &item("web", true), "kvm-7").is_err());
        let other = RestoreForm::read(&Fields::parse(b"where=over&what=disk&disk=gone"), RestoreMode::Files).unwrap();
        assert!(other.requests("b1", &disks, "kvm-7").is_err());
    }
}
