//! The text of the drop-ins. Pure. The examples in `deploy/systemd/examples` give the reason for each line.

use std::path::PathBuf;

use tresor_cli_base::args::HostRole;

use super::choices::{Choices, ConsoleTls};
use super::unit::Unit;

const HEADER: &str =
    "# `tresor setup` writes this file from /etc/tresor/setup.toml. Put your own settings into another file beside it.";

/// The drop-in of a worker, a node, or one of their sockets' services. `None` if the unit needs none.
pub(super) fn for_jobs(choices: &Choices, unit: Unit, qemu_group: Option<&str>) -> Option<String> {
    if !choices.needs(unit) || unit == Unit::Lab {
        return None;
    }
    let (mut unit_lines, mut service) = (Vec::new(), Vec::new());
    // With the minus, a service also starts without the directory, and can report that.
    let writable = |path: &PathBuf| format!("ReadWritePaths=-{}", path.display());
    if let Some(group) = qemu_group.filter(|_| choices.has(HostRole::Hypervisor)) {
        service.push(format!("SupplementaryGroups=libvirt {group}"));
        service.push(String::from("Environment=TRESOR_MACHINES_URI=qemu:///system"));
        if let Some(scratch) = &choices.scratch_dir {
            service.push(format!("Environment=TRESOR_MACHINES_SCRATCH={}", scratch.display()));
            service.push(writable(scratch));
        }
        if !unit.is_socket() {
            unit_lines.extend(["Wants", "After"].map(|key| format!("{key}={}", Unit::Guard)));
        }
    }
    if choices.restores() && unit != Unit::Guard {
        service.extend(capabilities(
            "CAP_DAC_READ_SEARCH CAP_DAC_OVERRIDE CAP_CHOWN CAP_FOWNER",
        ));
        service.push(String::from("SystemCallFilter=@chown"));
        service.extend(choices.restore_targets().iter().map(writable));
    }
    if choices.nfs && unit != Unit::Guard {
        service.extend(capabilities(
            "CAP_SETUID CAP_SETGID CAP_KILL CAP_SYS_PTRACE CAP_DAC_READ_SEARCH",
        ));
        service.push(String::from("SystemCallFilter=@setuid"));
    }
    if !unit.is_socket() {
        if choices.restore_devices {
            service.extend(capabilities("CAP_SYS_PTRACE"));
            service.push(String::from("DeviceAllow=block-device-mapper rw"));
        }
        // The unit does not require their mounts, because systemd never retries a failed dependency.
        service.extend(choices.store_dirs.iter().map(writable));
    }
    (!service.is_empty()).then(|| render(&unit_lines, &service))
}

pub(super) fn for_console(choices: &Choices, fingerprint: &str) -> String {
    let tls = match &choices.console_tls {
        Some(ConsoleTls::Files { certificate, key }) => {
            format!("--certificate {} --key {}", certificate.display(), key.display())
        }
        Some(ConsoleTls::BehindProxy) => String::from("--behind-proxy"),
        Some(ConsoleTls::SelfSigned) | None => String::from("--self-signed"),
    };
    let (coordinators, address) = (
        choices.coordinators.as_deref().unwrap_or_default(),
        choices.console_address(),
    );
    let service = [
        format!("Environment=TRESOR_CLUSTER={coordinators}"),
        format!("Environment=\"TRESOR_CONSOLE_OPTIONS=--ca-fingerprint {fingerprint} --listen {address} {tls}\""),
    ];
    render(&[], &service)
}

fn capabilities(names: &str) -> [String; 2] {
    ["CapabilityBoundingSet", "AmbientCapabilities"].map(|key| format!("{key}={names}"))
}

fn render(unit: &[String], service: &[String]) -> String {
    let mut text = String::from(HEADER);
    for (section, lines) in [("Unit", unit), ("Service", service)] {
        if !lines.is_empty() {
            text += &format!("\n[{section}]\n{}\n", lines.join("\n"));
        }
    }
    text
}
