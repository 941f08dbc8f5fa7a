//! Reads one disk of an offer.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use async_trait::async_trait;
use bytes::BytesMut;
use rustix::fs::{FlockOperation, flock};
use tokio::sync::OnceCell;
use tresor_storage::vault::naming::check_disk_name;
use tresor_vocabulary::ids::random_bytes;
use tresor_worker_disk::source::{
    self, DiskAttributes, DiskSource, NbdSource, ReadStability, SourceDescription, SourceError, SourceSpec,
};
use tresor_worker_host::blocking::lock;
use tresor_worker_host::extent::{self, Extent};
use tresor_worker_hypervisor::live::job::TrackedChanges;
use tresor_worker_hypervisor::live::name::context;
use tresor_worker_hypervisor::live::source::{REQUEST_TIMEOUT, hang_up};
use tresor_worker_nbd::NbdOptions;

use crate::protocol::{Access, Allocation, Changes, DiskOffer, ProviderError, RangeKind, Result};
use crate::session::Session;

/// How many samples of a disk's holes a full read takes, and their bytes.
const HOLE_SAMPLES: u64 = 64;
const HOLE_SAMPLE: u64 = 4096;

/// Who keeps an offer's snapshot.
pub(crate) enum Holder {
    Provider(Session),
    /// `tresor backup --offer` locks this file while it runs.
    Command(File),
}

impl Holder {
    pub(crate) fn check_alive(&self) -> Result<()> {
        match self {
            Self::Provider(session) => session.check_alive(),
            Self::Command(file) => match flock(file, FlockOperation::NonBlockingLockShared) {
                Err(rustix::io::Errno::WOULDBLOCK) => Ok(()),
                _ => Err(ProviderError::invalid("the command that made the offer has ended")),
            },
        }
    }

    pub(crate) fn session(&self) -> Result<&Session> {
        match self {
            Self::Provider(session) => Ok(session),
            Self::Command(_) => Err(ProviderError::invalid("only a provider can answer `ranges`")),
        }
    }
}

/// What all disks of an offer share.
#[derive(Clone)]
pub(crate) struct Terms {
    pub holder: Arc<Holder>,
    pub one_moment: bool,
    /// ◆ A snapshot grows while it exists, so its backup has a time limit.
    pub deadline: Instant,
}

pub(crate) struct OfferedDisk {
    pub offer: DiskOffer,
    terms: Terms,
    source: Mutex<Option<Arc<dyn DiskSource>>>,
    nbd: Option<Arc<NbdSource>>,
    description: SourceDescription,
    attributes: DiskAttributes,
    /// Loaded only for a full read, because the exact diff of RBD asks for every object.
    allocated: OnceCell<Vec<Extent>>,
}

impl OfferedDisk {
    pub(crate) async fn open(mut offer: DiskOffer, folder: &Path, terms: Terms) -> Result<Self> {
        check_disk_name(&offer.name)?;
        source::check_size(Path::new(&offer.name), offer.size)?;
        let mut nbd = None;
        let source: Arc<dyn DiskSource> = match &offer.access {
            Access::Nbd { socket, export } => {
                let options = NbdOptions {
                    export: export.clone(),
                    timeout: REQUEST_TIMEOUT,
                    // ◆ With `only_changes`, even the query for the bitmap fails if the connection has `base:allocation`.
                    allocation: offer.allocation == Allocation::Nbd && !offer.only_changes,
                    contexts: offer
                        .changes
                        .iter()
                        .filter_map(|changes| changes.bitmap.as_deref())
                        .map(context)
                        .collect(),
                    ..NbdOptions::default()
                };
                nbd.insert(Arc::new(
                    NbdSource::snapshot(&folder.join(socket), &options, Path::new(&offer.name)).await?,
                ))
                .clone()
            }
            Access::File { path, format, parents } => {
                let spec = SourceSpec {
                    format: Some(format.parse()?),
                    allow_backing: true,
                    ..SourceSpec::new(folder.join(path))
                };
                let parents = parents.iter().map(|parent| folder.join(parent)).collect();
                source::open_with_parents(&spec, parents).await?
            }
        };
        if source.size() != offer.size {
            return Err(ProviderError::invalid(format!(
                "disk {} has {} bytes, but the offer says {}",
                offer.name,
                source.size(),
                offer.size
            )));
        }
        offer.sector = offer.sector.or(source.sector_size());
        if offer
            .sector
            .is_some_and(|sector| !sector.is_power_of_two() || !(512..=4096).contains(&sector))
        {
            return Err(ProviderError::invalid(format!(
                "disk {} has an invalid sector size",
                offer.name
            )));
        }
        Ok(Self {
            offer,
            terms,
            description: source.description().clone(),
            attributes: source.attributes(),
            source: Mutex::new(Some(source)),
            nbd,
            allocated: OnceCell::new(),
        })
    }

    fn whole(&self) -> Extent {
        Extent::new(0, self.offer.size)
    }

    async fn ranges(&self, kind: RangeKind) -> Result<Vec<Extent>> {
        self.terms
            .holder
            .session()?
            .ranges(&self.offer.name, kind, self.offer.size)
            .await
    }

    pub(crate) async fn changes(&self, changes: &Changes) -> Result<TrackedChanges> {
        let extents = match (&changes.bitmap, &self.nbd) {
            (Some(bitmap), Some(nbd)) => nbd.client.marked(&context(bitmap), self.whole()).await?,
            (None, _) if changes.ranges => self.ranges(RangeKind::Changed).await?,
            _ => {
                return Err(ProviderError::invalid(
                    "`changes` needs `ranges`, or a `bitmap` with `nbd`",
                ));
            }
        };
        Ok(match () {
            () if self.offer.only_changes => TrackedChanges::OnlyReadable(extents),
            () if changes.bitmap.is_some() => TrackedChanges::Bitmap(extents),
            () => TrackedChanges::Diff(extents),
        })
    }

    /// Where the platform says that the disk has data.
    pub(crate) async fn claimed_allocation(&self) -> Result<Vec<Extent>> {
        match self.offer.allocation {
            Allocation::Ranges => self.ranges(RangeKind::Allocated).await,
            _ => Ok(self.source()?.allocated(self.whole()).await?),
        }
    }

    /// The claimed allocation, if evenly spread samples of its holes are zeros.
    async fn sampled_allocation(&self) -> Result<Vec<Extent>> {
        let claimed = self.claimed_allocation().await?;
        let holes = extent::complement(&claimed, self.whole());
        let step = (extent::length(&holes) / HOLE_SAMPLES).max(HOLE_SAMPLE);
        let mut skip = u64::from_le_bytes(random_bytes()) % step;
        for hole in holes {
            while skip < hole.length {
                let sample = Extent::new(hole.offset + skip, HOLE_SAMPLE).clip(hole);
                if self
                    .read(sample.offset, source::buffer(sample.length as usize))
                    .await?
                    .iter()
                    .any(|byte| *byte != 0)
                {
                    return Err(ProviderError::invalid("a hole has data"));
                }
                skip += step;
            }
            skip -= hole.length;
        }
        Ok(claimed)
    }

    fn failed(&self, why: impl Into<String>) -> SourceError {
        SourceError::from_io("read", &self.description.path, std::io::Error::other(why.into()))
    }

    fn source(&self) -> std::result::Result<Arc<dyn DiskSource>, SourceError> {
        self.terms
            .holder
            .check_alive()
            .map_err(|error| self.failed(error.message))?;
        if Instant::now() > self.terms.deadline {
            return Err(self.failed("the backup took longer than machines.job_max"));
        }
        lock(&self.source)
            .clone()
            .ok_or_else(|| self.failed("the disk is closed"))
    }

    pub(crate) async fn close(&self) {
        let was_open = lock(&self.source).take().is_some();
        if let Some(nbd) = self.nbd.as_ref().filter(|_| was_open) {
            hang_up(nbd).await;
        }
    }
}

#[async_trait]
impl DiskSource for OfferedDisk {
    fn size(&self) -> u64 {
        self.offer.size
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    fn attributes(&self) -> DiskAttributes {
        self.attributes
    }

    async fn allocated(&self, within: Extent) -> std::result::Result<Vec<Extent>, SourceError> {
        if self.offer.allocation != Allocation::Ranges {
            return self.source()?.allocated(within).await;
        }
        let load = || async {
            self.sampled_allocation().await.unwrap_or_else(|error| {
                tracing::warn!(
                    disk = self.offer.name,
                    why = error.message,
                    "the provider's allocation is invalid; reading the holes, too"
                );
                vec![self.whole()]
            })
        };
        let all = self.allocated.get_or_init(load).await;
        Ok(extent::intersect(
            &all[all.partition_point(|extent| extent.end() <= within.offset)..],
            &[within],
        ))
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> std::result::Result<BytesMut, SourceError> {
        // A provider's last words explain more than a closed connection.
        self.source()?
            .read(offset, buffer)
            .await
            .map_err(|error| self.source().err().unwrap_or(error))
    }

    async fn finish(&self) -> std::result::Result<ReadStability, SourceError> {
        match self.source()?.finish().await? {
            // ◆ `--allow-live` does not excuse this, because the next backup applies its changes to this point.
            ReadStability::Changed { why } => Err(self.failed(format!("the snapshot has changed: {why}"))),
            ReadStability::Steady if self.terms.one_moment => Ok(ReadStability::Steady),
            ReadStability::Steady => Ok(ReadStability::Changed {
                why: String::from("the disks are not from one instant"),
            }),
        }
    }
}
