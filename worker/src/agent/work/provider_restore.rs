//! Restores a point through a provider, and optionally defines a libvirt VM on the new RBD images.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::provider::TARGET;
use tresor_vocabulary::targets::{IMAGES, folder_name};
use tresor_worker_disk::sink::{DiskSink, SinkError};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_host::extent::Extent;
use tresor_worker_hypervisor::live::attached::RUNNING;
use tresor_worker_hypervisor::live::define::{VmRestore, definition};
use tresor_worker_hypervisor::live::encryption::was_decrypted;
use tresor_worker_hypervisor::live::excluded::{self, ExcludedDisk};
use tresor_worker_hypervisor::live::{LiveConfig, LiveError};
use tresor_worker_pipeline::backup::attachments;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::limits::paced_sink;
use tresor_worker_pipeline::restore::{PlacedDisk, Target};
use tresor_worker_provider::config::Config;
use tresor_worker_provider::libvirt::CephAccess;
use tresor_worker_provider::protocol::{NewDisk, ProviderError, RestorePreview, RestoreTerms};
use tresor_worker_provider::restore::{MachineSpec, NewMachine};
use tresor_worker_provider::trust::FILES;

use super::AttemptSuccess;
use super::restore::write;
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::port::RestoreWork;
use crate::agent::port::machine::MachineTarget;
use crate::agent::vaults::JobVault;

/// A restore that has passed the checks which need no provider process.
pub(in crate::agent) struct ProviderRestore<'a> {
    host: &'a LiveConfig,
    work: &'a RestoreWork,
    /// `PROVIDER:NAME`.
    target: &'a str,
    libvirt: Option<(&'a MachineTarget, CephAccess)>,
    pub placed: Vec<PlacedDisk<'a>>,
}

impl<'a> ProviderRestore<'a> {
    /// `None` if the restore writes files.
    pub(in crate::agent) async fn of(
        host: Option<&'a LiveConfig>,
        work: &'a RestoreWork,
        (reader, point): (&VaultReader, &Manifest),
        disks: &[&'a ManifestDisk],
    ) -> Result<Option<Self>, JobError> {
        let Some(target) = work.path.strip_prefix(TARGET) else {
            return Ok(None);
        };
        let (host, name) = (
            host.ok_or(LiveError::Off)?,
            target.split(':').next().unwrap_or_default(),
        );
        let config = Config::load(&host.providers, name).map_err(LiveError::from)?;
        let machine = work.machine.as_ref().filter(|machine| !machine.name.is_empty());
        if machine.is_some() && config.libvirt.is_none() {
            return Err(LiveError::from(ProviderError::invalid(format!(
                "--machine needs the table [libvirt] in {name}.toml"
            )))
            .into());
        }
        if !work.decrypt && point.attachments.iter().any(|file| file.name == RUNNING) {
            let (_, domain, _) = definition(reader, point).await?;
            if let Some(disk) = disks.iter().find(|disk| was_decrypted(point, &domain, &disk.name)) {
                return Err(LiveError::Unencryptable {
                    disk: disk.name.clone(),
                    why: "a provider gets plain text",
                }
                .into());
            }
        }
        let place = |disk: &&'a ManifestDisk| PlacedDisk {
            disk,
            target: Target {
                path: target.into(),
                format: DiskFormat::Raw,
            },
            exists: false,
            promises: None,
            secret: None,
        };
        Ok(Some(Self {
            host,
            work,
            target,
            libvirt: machine.zip(config.libvirt),
            placed: disks.iter().map(place).collect(),
        }))
    }

    /// What the provider gets, and the excluded disks among that, which stay empty.
    async fn spec(&self, reader: &VaultReader, point: &Manifest) -> Result<(MachineSpec, Vec<ExcludedDisk>), JobError> {
        let names: BTreeSet<String> = point
            .attachments
            .iter()
            .map(|file| file.name.clone())
            .filter(|name| name.starts_with(FILES))
            .collect();
        let mut files = Vec::new();
        for name in names {
            let file = attachments::read(reader, point, &name).await?;
            files.push((name, file.unwrap_or_default().into()));
        }
        let mut disks: Vec<_> = self
            .placed
            .iter()
            .map(|PlacedDisk { disk, .. }| NewDisk {
                name: disk.name.clone(),
                size: disk.root.size,
                sector: disk.sector_size.unwrap_or(512),
            })
            .collect();
        let mut empty = excluded::read(reader, point).await?;
        empty.retain(|_| self.work.disk.is_empty());
        for disk in &empty {
            let new = NewDisk {
                name: disk.name.clone(),
                size: disk.size,
                sector: disk.sector_size.unwrap_or(512),
            };
            disks.insert(disk.position.min(disks.len()), new);
        }
        let origin = &self.work.origin;
        let own_machine = self.work.machine.as_ref().filter(|_| self.libvirt.is_none());
        let spec = MachineSpec {
            disks,
            files,
            definition: attachments::read(reader, point, RUNNING).await?.map(Into::into),
            terms: RestoreTerms {
                owner: origin.owner.clone(),
                maps: own_machine.map(|machine| machine.networks.clone()).unwrap_or_default(),
                keeps_name: self
                    .target
                    .split_once(':')
                    .is_some_and(|(_, name)| name == origin.item_name),
                is_partial: !self.work.disk.is_empty(),
                job: origin.hold.clone(),
            },
        };
        Ok((spec, empty))
    }

    /// What the provider has against this restore. `None` if it checks nothing in advance.
    pub(in crate::agent) async fn preview(
        &self,
        reader: &VaultReader,
        point: &Manifest,
    ) -> Result<Option<RestorePreview>, JobError> {
        let (spec, _) = self.spec(reader, point).await?;
        Ok(NewMachine::preview(self.host, self.target, &spec)
            .await
            .map_err(LiveError::from)?)
    }

    pub(super) async fn run(
        mut self,
        job: &Job,
        vault: &JobVault,
        reader: &Arc<VaultReader>,
        point: &Manifest,
    ) -> Result<AttemptSuccess, JobError> {
        let mut vm = None;
        if let Some((machine, access)) = &self.libvirt {
            let folder = Path::new(IMAGES).join(folder_name(&machine.name));
            let restore = VmRestore::new(
                self.host.clone().libvirt()?,
                reader,
                point,
                (machine, MachineId::random()),
                &folder,
                false,
            );
            vm = Some((job.unless_stopped(Box::pin(restore)).await?, access));
        }
        let (spec, empty) = job.unless_stopped(Box::pin(self.spec(reader, point))).await?;
        let disks = &spec.disks;
        let creating = async {
            NewMachine::create_as(self.host, self.target, &spec)
                .await
                .map_err(LiveError::from)
        };
        let new = job.unless_stopped(Box::pin(creating)).await?;
        let mut sinks = Vec::new();
        let (unwritten, restored): (Vec<_>, Vec<_>) = disks
            .iter()
            .zip(&new.disks)
            .partition(|(disk, _)| empty.iter().any(|empty| empty.name == disk.name));
        for (placed, (_, (address, sink))) in self.placed.iter_mut().zip(restored) {
            placed.target.path = address.into();
            sinks.push(paced_sink(Arc::clone(sink), job.vaults.limits.disks()));
        }
        let writing = async {
            for (disk, (_, sink)) in unwritten {
                job.unless_stopped(async {
                    clear(sink.as_ref(), disk.size)
                        .await
                        .map_err(|error| WorkerError::sink(&disk.name, error))
                })
                .await?;
            }
            write(
                job,
                (vault, reader, point),
                &self.placed,
                super::restore::Targets::Sinks(sinks),
                false,
            )
            .await
        };
        let mut written = match Box::pin(writing).await {
            Ok(written) => written,
            Err(error) => {
                let died = new.session.check_alive().err();
                new.abandon().await;
                return Err(died.map_or(error, |error| LiveError::from(error).into()));
            }
        };
        let (networks, start) = self
            .work
            .machine
            .as_ref()
            .filter(|_| vm.is_none())
            .map(|machine| (machine.networks.clone(), machine.start))
            .unwrap_or_default();
        let (machine, mut warnings) = new.finish(networks, start).await.map_err(LiveError::from)?;
        warnings.extend(empty.iter().map(ExcludedDisk::empty_warning));
        tracing::info!(machine, "the provider has created the machine");
        written.report.created_machine = machine;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        written.report.warnings.extend(warnings);
        if let Some((mut vm, access)) = vm {
            vm.network = disks
                .iter()
                .zip(&new.disks)
                .map(|(disk, (image, _))| (disk.name.clone(), access.source(image)))
                .collect();
            let images = disks
                .iter()
                .map(|disk| (disk.name.clone(), (PathBuf::new(), "raw")))
                .collect();
            written.report.warnings.extend(Box::pin(vm.define(images, None)).await?);
        }
        Ok(written.into())
    }
}

/// ◆ A platform's new disk may still have the data of somebody else.
async fn clear(sink: &dyn DiskSink, size: u64) -> Result<(), SinkError> {
    if !sink.is_zeroed() {
        sink.zero(Extent::between(0, size)).await?;
    }
    sink.finish().await
}
