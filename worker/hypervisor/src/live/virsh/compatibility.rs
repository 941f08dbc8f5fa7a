//! Asks libvirt whether this host can run a VM of another host.

use std::path::Path;

use super::{Element, Network, RequestFiles, Virsh};

pub(super) async fn check(virsh: &Virsh, domain: &Element) -> Vec<String> {
    let os = |name| domain.at("os/type").and_then(|os| os.attribute(name));
    let options = [
        ("--virttype", domain.attribute("type")),
        ("--arch", os("arch")),
        ("--machine", os("machine")),
    ];
    let options: Vec<&str> = options
        .into_iter()
        .filter_map(|(option, value)| Some([option, value?]))
        .flatten()
        .collect();
    let capabilities = match virsh
        .run(
            "find its machine type",
            &[&["domcapabilities"], &*options].concat(),
            virsh.limits.call,
        )
        .await
    {
        Ok(text) => Element::parse(&text).unwrap_or_else(|_| Element::new("none")),
        Err(error) => return vec![error.to_string()],
    };
    let mut problems = Vec::new();
    let offers = |path: &str, value: &str| {
        capabilities
            .at(path)
            .into_iter()
            .flat_map(|part| part.children("enum"))
            .flat_map(Element::elements)
            .any(|known| known.text() == value)
    };
    if domain.child("os").and_then(|os| os.attribute("firmware")) == Some("efi") && !offers("os", "efi") {
        problems.push(String::from("the host has no UEFI firmware"));
    }
    if domain
        .at("devices/tpm/backend")
        .and_then(|backend| backend.attribute("type"))
        .is_some_and(|kind| !offers("devices/tpm", kind))
    {
        problems.push(String::from("the host cannot give it a TPM"));
    }
    // TCG ignores the features that it lacks.
    if let Some(cpu) = domain.child("cpu").filter(|cpu| {
        cpu.child("model").is_some()
            && cpu.attribute("check") != Some("none")
            && domain.attribute("type") == Some("kvm")
    }) {
        let compare = async {
            let files = RequestFiles::new()?;
            let file = files.write("cpu.xml", cpu)?;
            virsh
                .run(
                    "match its processor",
                    &[&["hypervisor-cpu-compare", &file, "--error"], &*options].concat(),
                    virsh.limits.call,
                )
                .await
        };
        problems.extend(compare.await.err().map(|error| error.to_string()));
    }
    for device in domain.children("devices").flat_map(Element::elements) {
        let kind = match device.name.as_str() {
            "graphics" => device.attribute("type"),
            "video" => device.child("model").and_then(|model| model.attribute("type")),
            _ => None,
        };
        let path = format!("devices/{}", device.name);
        if let Some(kind) = kind.filter(|kind| capabilities.at(&path).is_some() && !offers(&path, kind)) {
            problems.push(format!("the host's QEMU has no {} of type {kind}", device.name));
        }
    }
    let networks = virsh.list_networks().await;
    for source in domain
        .children("devices")
        .flat_map(|devices| devices.children("interface"))
        .filter_map(|card| card.child("source"))
    {
        match (source.attribute("network"), source.attribute("bridge")) {
            (Some(name), _) if !Network::find(&networks, "network", name).is_some_and(|known| known.is_active) => {
                problems.push(format!("libvirt has no active network {name}"));
            }
            (None, Some(name))
                if !Path::new("/sys/class/net").join(name).exists()
                    && Network::find(&networks, "bridge", name).is_none() =>
            {
                problems.push(format!("the host has no bridge {name}"));
            }
            _ => {}
        }
    }
    problems
}
