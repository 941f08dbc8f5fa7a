//! Chooses the passphrases of restored disks, and gives libvirt the secrets of a restored VM.

use std::collections::BTreeMap;

use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::Secret;
use tresor_worker_disk::sink::is_device;
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_disk::{qemu, source};
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::restore::{Existing, PlacedDisk, Target};

use super::LiveError;
use super::attached::RUNNING;
use super::domain::Domain;
use super::hypervisor::{Hypervisor, HypervisorError};
use super::secrets::{self, SECRETS, SecretFolders, VmSecrets};
use super::xml::{Element, Node};

/// Whether a point has the plain text of an encrypted disk. Earlier versions stored the LUKS container of a stopped VM.
pub fn was_decrypted(point: &Manifest, domain: &Domain, disk: &str) -> bool {
    let is_live = point
        .disks
        .iter()
        .any(|stored| stored.name == disk && stored.source_kind == "nbd");
    domain.disk(disk).is_some_and(|disk| disk.is_encrypted)
        && (is_live || point.attachments.iter().any(|file| file.name == SECRETS))
}

/// Which passphrase the new images of encrypted disks get.
#[derive(Debug, Clone, Copy)]
pub enum Passphrase<'a> {
    /// `--decrypt`.
    Omitted,
    /// The disk's own, so that its VM can open it. A target that an earlier restore made keeps its passphrase.
    Original(Option<&'a SecretFolders>),
    /// A new one, which libvirt gets with the VM.
    New(&'a SecretFolders),
    /// As `New`, for a plan. Nothing is written.
    Planned(&'a SecretFolders),
    /// The operator starts QEMU, and could not get the passphrase.
    Unusable,
}

impl Passphrase<'_> {
    #[must_use]
    pub fn unless(self, decrypt: bool) -> Self {
        if decrypt { Self::Omitted } else { self }
    }

    /// The secret that opens an existing target: that of an earlier restore, or else `other`.
    async fn of_target(self, placed: &PlacedDisk<'_>, other: Option<Secret>) -> Result<Option<Secret>, LiveError> {
        let Target { path, format } = &placed.target;
        let file = match self {
            _ if !placed.exists => return Ok(None),
            Self::Original(Some(folders)) | Self::New(folders) | Self::Planned(folders) => {
                Some(folders.image_file(path))
            }
            _ => None,
        };
        for secret in secrets::load(file.filter(|file| file.exists()).as_deref())?
            .into_iter()
            .chain(other)
        {
            // QEMU cannot open a damaged target, but its VM still has this secret.
            if Box::pin(qemu::unlocks(path, *format, &secret)).await.unwrap_or(true) {
                return Ok(Some(secret));
            }
        }
        Ok(None)
    }

    /// Gives each encrypted disk its secret, or refuses. Points of earlier versions fall back to plain text, of which `losses` warns.
    pub async fn apply(
        self,
        reader: &VaultReader,
        point: &Manifest,
        disks: &mut [PlacedDisk<'_>],
        existing: Existing,
    ) -> Result<(), WorkerError> {
        if matches!(self, Self::Omitted) {
            return Ok(());
        }
        let stored = VmSecrets::of(reader, point).await?;
        let definition = match attachments::read(reader, point, RUNNING).await {
            Err(_) if stored.is_none() => None,
            definition => definition?,
        };
        let Some(domain) = definition.and_then(|file| Domain::parse(&String::from_utf8_lossy(&file)).ok()) else {
            return Ok(());
        };
        for placed in disks
            .iter_mut()
            .filter(|placed| was_decrypted(point, &domain, &placed.disk.name))
        {
            let (path, in_place) = (&placed.target.path, existing == Existing::InPlace);
            let name = domain
                .disk(&placed.disk.name)
                .and_then(|disk| disk.secrets.iter().flatten().next());
            let chosen = match self {
                _ if !matches!(placed.target.format, DiskFormat::Raw | DiskFormat::Qcow2) => {
                    Err("only raw and qcow2 images have LUKS")
                }
                _ if is_device(path) && !in_place => Err("a block device needs its LUKS header and --in-place"),
                Self::Unusable => Err("this host has no libvirt"),
                Self::New(folders) if !in_place => Ok(secrets::load(Some(&folders.create_image_file(path)?))?),
                Self::Planned(_) if !in_place => Ok(Some(Secret::random().map_err(LiveError::Secret)?)),
                _ => {
                    let original = stored.as_ref().map_or(Ok(None), |stored| stored.get(name))?;
                    match self.of_target(placed, original.clone().filter(|_| in_place)).await? {
                        None if in_place && placed.exists => {
                            Err("the target is not encrypted, or no known secret opens it")
                        }
                        found => Ok(found.or(original)),
                    }
                }
            };
            match chosen.and_then(|secret| secret.ok_or("the point does not have its secret")) {
                Err(why) if stored.is_some() => {
                    return Err(LiveError::Unencryptable {
                        disk: placed.disk.name.clone(),
                        why,
                    }
                    .into());
                }
                secret => placed.secret = secret.ok(),
            }
        }
        Ok(())
    }
}

/// An overlay of an earlier job has the guest's writes. So it keeps its encryption, whatever this job asks for.
pub fn keep_existing(folders: &SecretFolders, disks: &mut [PlacedDisk<'_>]) -> Result<(), LiveError> {
    for placed in disks {
        if let Ok(is_luks) = source::is_luks(&placed.target.path) {
            let file = Some(folders.image_file(&placed.target.path)).filter(|file| is_luks && file.exists());
            placed.secret = secrets::load(file.as_deref())?;
        }
    }
    Ok(())
}

/// A private libvirt secret. libvirt never writes an ephemeral one to disk.
pub(super) fn secret_definition(uuid: MachineId, is_tpm: bool, is_ephemeral: bool) -> Element {
    let (kind, key) = if is_tpm { ("vtpm", "name") } else { ("volume", "volume") };
    let usage = Element::new("usage")
        .with("type", kind)
        .holding(Element::new(key).saying(format!("tresor-{uuid}")));
    Element::new("secret")
        .with("private", "yes")
        .with("ephemeral", if is_ephemeral { "yes" } else { "no" })
        .holding(Element::new("uuid").saying(uuid.to_string()))
        .holding(usage)
}

pub(super) fn luks(uuid: MachineId) -> Node {
    let secret = Element::new("secret")
        .with("type", "passphrase")
        .with("uuid", uuid.to_string());
    Node::Element(Element::new("encryption").with("format", "luks").holding(secret))
}

/// The secrets that a new VM needs.
#[derive(Debug, Default)]
pub struct NewSecrets {
    /// By target.
    pub disks: BTreeMap<String, Secret>,
    pub tpm: Option<Secret>,
}

impl NewSecrets {
    /// Defines the secrets, and enters them in a restored definition. ◆ Each gets a new UUID, so no secret of another VM is replaced.
    pub async fn define(
        &self,
        hypervisor: &dyn Hypervisor,
        domain: &mut Element,
        is_ephemeral: bool,
    ) -> Result<Vec<(MachineId, &Secret)>, HypervisorError> {
        let mut defined = Vec::new();
        let Some(devices) = domain.child_mut("devices") else {
            return Ok(defined);
        };
        for device in &mut devices.nodes {
            let Node::Element(device) = device else { continue };
            let (uuid, is_tpm) = (MachineId::random(), device.name == "tpm");
            let target = device.child("target").and_then(|target| target.attribute("dev"));
            let found = match is_tpm {
                true => self.tpm.as_ref().zip(
                    device
                        .child_mut("backend")
                        .and_then(|backend| backend.child_mut("encryption")),
                ),
                false => target
                    .and_then(|target| self.disks.get(target))
                    .zip(device.child_mut("source")),
            };
            let Some((secret, element)) = found else { continue };
            match is_tpm {
                true => element.set("secret", uuid.to_string()),
                false => element.nodes.push(luks(uuid)),
            }
            hypervisor
                .define_secret(&secret_definition(uuid, is_tpm, is_ephemeral), secret)
                .await?;
            defined.push((uuid, secret));
        }
        Ok(defined)
    }
}

#[cfg(test)]
mod tests;
