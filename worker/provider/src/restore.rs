//! Creates a machine through a provider. ◆ Nothing is replaced, and the disks get their names only in `finish`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tresor_vocabulary::provider::split;
use tresor_vocabulary::targets::{NAME_MAX, plain_name};
use tresor_worker_disk::qemu::{PrivateFolder, QemuError};
use tresor_worker_disk::sink::{self, DiskSink, SinkError, SinkSpec};
use tresor_worker_host::extent::Extent;
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_hypervisor::live::attached::DEFINITION;
use tresor_worker_hypervisor::live::source::REQUEST_TIMEOUT;
use tresor_worker_nbd::{NbdClient, NbdError, NbdOptions};

use crate::protocol::{Access, NewDisk, ProviderError, Request, RestorePreview, RestoreTerms, Result, Target};
use crate::session::Session;
use crate::trust::FILES;

/// What a provider gets for a new machine.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct MachineSpec {
    pub disks: Vec<NewDisk>,
    /// The provider's own attachments of the point.
    pub files: Vec<(String, Bytes)>,
    /// libvirt's definition, if the point has one. Only the provider of a manager gets it.
    pub definition: Option<Bytes>,
    pub terms: RestoreTerms,
}

/// An unfinished machine. The provider removes it when its session ends.
pub struct NewMachine {
    pub session: Session,
    /// Each disk's name on the platform, and its open target.
    pub disks: Vec<(String, Arc<dyn DiskSink>)>,
    files: PrivateFolder,
}

impl NewMachine {
    /// `text` is `PROVIDER:NAME`, and `files` are the attachments of an offer.
    pub async fn create(host: &LiveConfig, text: &str, disks: &[NewDisk], files: &[(String, Bytes)]) -> Result<Self> {
        let spec = MachineSpec {
            disks: disks.to_vec(),
            files: files.to_vec(),
            ..MachineSpec::default()
        };
        Self::create_as(host, text, &spec).await
    }

    #[doc(hidden)]
    pub async fn create_as(host: &LiveConfig, text: &str, spec: &MachineSpec) -> Result<Self> {
        let (mut new, name) = Self::start(host, text).await?;
        if let Err(error) = Box::pin(new.open(name, spec)).await {
            new.abandon().await;
            return Err(error);
        }
        Ok(new)
    }

    /// `None` if the provider has no preview.
    #[doc(hidden)]
    pub async fn preview(host: &LiveConfig, text: &str, spec: &MachineSpec) -> Result<Option<RestorePreview>> {
        let (new, name) = Self::start(host, text).await?;
        if !new.session.has("plan") {
            return Ok(None);
        }
        let request = Request::Plan {
            name: name.to_owned(),
            disks: spec.disks.clone(),
            files: new.write_files(spec).await?,
            terms: spec.terms.clone(),
        };
        new.session.parse("plan", &new.session.call(request).await?)
    }

    async fn start<'t>(host: &LiveConfig, text: &'t str) -> Result<(Self, &'t str)> {
        let (provider, name) = split(text).map_err(ProviderError::invalid)?;
        let new = Self {
            session: Session::start(host, provider).await?,
            disks: Vec::new(),
            files: PrivateFolder::new()?,
        };
        Ok((new, name))
    }

    async fn write_files(&self, spec: &MachineSpec) -> Result<BTreeMap<String, PathBuf>> {
        let mut files = BTreeMap::new();
        let definition = spec.definition.clone().filter(|_| self.session.is_of_manager());
        let definition = definition.map(|file| (DEFINITION.to_owned(), file));
        for (at, (name, file)) in spec.files.iter().chain(&definition).enumerate() {
            let name = plain_name(name.trim_start_matches(FILES), at, NAME_MAX);
            tokio::fs::write(files.entry(name.clone()).or_insert(self.files.0.join(name)), file).await?;
        }
        Ok(files)
    }

    async fn open(&mut self, name: &str, spec: &MachineSpec) -> Result<()> {
        let (session, disks) = (&self.session, &spec.disks);
        let invalid = |why: String| session.named(ProviderError::invalid(why));
        if !session.has("create") {
            return Err(invalid(String::from("it cannot restore")).with_hint("restore the disks to files with --to"));
        }
        let files = self.write_files(spec).await?;
        let request = Request::Create {
            name: name.to_owned(),
            disks: disks.clone(),
            files,
        };
        let targets: Vec<Target> = session.create(request, spec.terms.clone()).await?;
        for disk in disks {
            let target = targets
                .iter()
                .find(|target| target.name == disk.name)
                .ok_or_else(|| invalid(format!("it has no target for disk {}", disk.name)))?;
            let address = if target.address.is_empty() {
                &disk.name
            } else {
                &target.address
            };
            let sink: Arc<dyn DiskSink> = match &target.access {
                Access::Nbd { socket, export } => {
                    let options = NbdOptions {
                        export: export.clone(),
                        timeout: REQUEST_TIMEOUT,
                        block_sizes: false,
                        allocation: false,
                        ..NbdOptions::default()
                    };
                    let client = NbdClient::connect(&session.folder.join(socket), &options).await?;
                    if client.size() < disk.size {
                        return Err(invalid(format!("its target for disk {} is too small", disk.name)));
                    }
                    Arc::new(NbdSink {
                        client,
                        path: address.into(),
                        is_zeroed: target.zeroed,
                    })
                }
                Access::File { path, format, .. } => {
                    let spec = SinkSpec {
                        format: Some(format.parse()?),
                        sector_size: Some(disk.sector),
                        ..SinkSpec::new(session.folder.join(path), disk.size)
                    };
                    sink::create(&spec).await.map_err(|error| ProviderError {
                        kind: error.kind().word().to_owned(),
                        ..error.into()
                    })?
                }
            };
            self.disks.push((address.clone(), sink));
        }
        Ok(())
    }

    /// Returns the new machine's id, and the provider's warnings. All sinks must be finished, which closes their targets.
    pub async fn finish(&self, networks: BTreeMap<String, String>, start: bool) -> Result<(String, Vec<String>)> {
        let answer = self.session.call(Request::Finish { networks, start }).await;
        self.session.close().await;
        let answer = answer?;
        Ok((
            self.session.parse("machine", &answer["machine"])?,
            self.session.parse("warnings", &answer["warnings"]).unwrap_or_default(),
        ))
    }

    pub async fn abandon(&self) {
        for (_, sink) in &self.disks {
            sink.abandon().await;
        }
        self.session.close().await;
    }
}

struct NbdSink {
    client: NbdClient,
    path: PathBuf,
    is_zeroed: bool,
}

type Written<T> = std::result::Result<T, SinkError>;

impl NbdSink {
    fn named<T>(&self, result: std::result::Result<T, NbdError>) -> Written<T> {
        result.map_err(|source| SinkError::Qemu {
            path: self.path.clone(),
            source: QemuError::Nbd { source },
        })
    }
}

#[async_trait]
impl DiskSink for NbdSink {
    fn size(&self) -> u64 {
        self.client.size()
    }

    fn is_zeroed(&self) -> bool {
        self.is_zeroed
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Written<()> {
        self.named(self.client.write(offset, data).await)
    }

    async fn zero(&self, extent: Extent) -> Written<()> {
        self.named(self.client.zero(extent).await)
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Written<BytesMut> {
        self.named(self.client.read(offset, buffer).await)
    }

    async fn sync(&self) -> Written<()> {
        self.named(self.client.flush().await)
    }

    /// ◆ The flush comes before the provider's `finish`, so a disk with its final name is durable.
    async fn finish(&self) -> Written<()> {
        self.sync().await?;
        self.abandon().await;
        Ok(())
    }

    async fn abandon(&self) {
        self.client.disconnect_within(std::time::Duration::from_secs(3)).await;
    }
}
