//! Turns an offer into a VM backup.
//!
//! ```text
//! marks ▸ forget leftovers ▸ begin ▸ ranges ▸ the disks are read ▸ end ▸ the point commits ▸ forget the parent's mark
//! ```
//! ◆ The parent's mark stays until the new point has committed. So however an attempt ends, the next one can be incremental.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{FlockOperation, flock};
use serde_json::{Value, json};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::disk_record::{DiskRecord, RecordedDisk};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, PointId, is_name};
use tresor_vocabulary::provider::{mark, split};
use tresor_vocabulary::{durable, trusted_program};
use tresor_worker_host::blocking::blocking;
use tresor_worker_hypervisor::live::attached::VmAttachments;
use tresor_worker_hypervisor::live::disk_identity;
use tresor_worker_hypervisor::live::excluded::{self, ExcludedDisk};
use tresor_worker_hypervisor::live::job::{LiveDisk, LiveJob};
use tresor_worker_hypervisor::live::plan::LeftOut;
use tresor_worker_hypervisor::live::snapshot::Snapshot;
use tresor_worker_hypervisor::live::{LiveConfig, LiveError};
use tresor_worker_lease::port::guest::{FullReadReason, QuiescePolicy};
use tresor_worker_lease::port::machine::{MachineWork, VmLookupKey};

use crate::disk::{Holder, OfferedDisk, Terms};
use crate::protocol::{Allocation, DiskOffer, Offer, Parent, ProviderError, Request, Result};
use crate::session::Session;
use crate::trust::{self, FILES, RECORD, Record};

const DISKS_MAX: usize = 256;
/// The most bytes in all files of an offer.
const FILES_MAX: usize = 128 << 20;

#[derive(Debug, Clone)]
pub struct BackupSpec {
    pub work: MachineWork,
    pub item: ItemId,
    pub point: PointId,
    pub parent: Option<(PointId, Record)>,
    pub allow_live: bool,
    /// The machine is off, and the new mark is removed after the backup, too.
    pub is_temporary: bool,
}

impl BackupSpec {
    /// A first backup of `PROVIDER:MACHINE`, with the default settings.
    pub(crate) fn new(machine: String, item: ItemId, point: PointId) -> Self {
        let work = MachineWork {
            at: VmLookupKey::Provider(machine),
            hold: QuiescePolicy::Freeze,
            mounts: Vec::new(),
            hook: None,
            read_all: None,
            moment: None,
            time_slice: None,
            is_slow: false,
            excluded_disks: Vec::new(),
        };
        Self {
            work,
            item,
            point,
            parent: None,
            allow_live: false,
            is_temporary: false,
        }
    }

    /// `PROVIDER:MACHINE`; empty for a platform's own offer.
    fn machine(&self) -> &str {
        match &self.work.at {
            VmLookupKey::Provider(text) => text,
            _ => "",
        }
    }
}

/// Opens the disks of a provider's machine, or of a platform's offer.
pub async fn begin(host: &LiveConfig, spec: BackupSpec) -> std::result::Result<LiveJob, LiveError> {
    begin_after(host, spec, &DiskRecord::default()).await
}

/// As [`begin`], for a machine whose last point had these disks.
#[doc(hidden)]
pub async fn begin_after(
    host: &LiveConfig,
    spec: BackupSpec,
    last: &DiskRecord,
) -> std::result::Result<LiveJob, LiveError> {
    let (offer, mut job) = Box::pin(OpenOffer::open(host, spec, last)).await?;
    let offer = Arc::new(offer);
    tokio::spawn(watch(Arc::downgrade(&offer)));
    job.snapshots.push(offer);
    Ok(job)
}

/// ◆ Closes the disks as soon as their holder is gone, also while the backup waits for its store. The platform then ends its snapshot.
async fn watch(offer: Weak<OpenOffer>) {
    while let Some(offer) = offer.upgrade() {
        if offer.holder.check_alive().is_err() {
            return offer.close_disks().await;
        }
        drop(offer);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// ◆ An offer names any file or socket of the host, so only root may be able to write one.
fn offer_file(host: &LiveConfig, name: &str) -> Result<PathBuf> {
    match name {
        "" => Err(
            ProviderError::invalid("only its platform can start a backup of this item")
                .with_hint("start it there, and give the item a policy without a schedule"),
        ),
        _ if !is_name(name) => Err(ProviderError::invalid(format!(
            "{name:?} is no offer's name: use 2 to 50 letters, digits and hyphens"
        ))),
        _ => trusted_program::find("offer", &host.offers.join(name), "offer.json").map_err(ProviderError::invalid),
    }
}

/// Keeps an offer valid while the file is open.
pub fn hold_offer(host: &LiveConfig, name: &str) -> Result<File> {
    let file = File::open(offer_file(host, name)?)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| ProviderError::invalid(format!("another backup uses offer {name}")))?;
    Ok(file)
}

async fn read_file(path: PathBuf, max: usize) -> Result<Bytes> {
    blocking(move || {
        let failed = |why: String| ProviderError::invalid(format!("could not read {}: {why}", path.display()));
        // Opening a pipe would block.
        if !path.is_file() {
            return Err(failed(String::from("it is no file")));
        }
        let file = File::open(&path)
            .and_then(|file| durable::read(&file, max))
            .map_err(|error| failed(error.to_string()))?;
        Ok(file
            .ok_or_else(|| failed(String::from("it is too large")))?
            .to_vec()
            .into())
    })
    .await
}

/// Removes the excluded disks from an offer, before any of them is opened. A path pattern matches a disk's identity.
fn take_excluded(
    disks: &mut Vec<DiskOffer>,
    patterns: &[DiskPattern],
    last: &DiskRecord,
) -> Result<(Vec<ExcludedDisk>, DiskRecord)> {
    let offered = disks.iter().map(|disk| RecordedDisk {
        target: disk.name.clone(),
        serial: disk.serial.clone(),
        image: disk.identity.clone(),
        size: disk.size,
        ..RecordedDisk::default()
    });
    let record = last.next(offered.collect(), patterns);
    let record = record.map_err(|error| ProviderError::invalid(error.to_string()))?;
    let targets = record.excluded();
    let matched = disks
        .iter()
        .enumerate()
        .filter(|(_, disk)| targets.contains(&disk.name));
    let excluded = matched
        .map(|(position, disk)| ExcludedDisk {
            name: disk.name.clone(),
            position,
            size: disk.size,
            sector_size: disk.sector,
        })
        .collect();
    disks.retain(|disk| !targets.contains(&disk.name));
    Ok((excluded, record))
}

pub(crate) struct OpenOffer {
    host: LiveConfig,
    spec: BackupSpec,
    pub holder: Arc<Holder>,
    pub disks: Vec<Arc<OfferedDisk>>,
    is_released: AtomicBool,
}

impl OpenOffer {
    pub(crate) async fn open(host: &LiveConfig, mut spec: BackupSpec, last: &DiskRecord) -> Result<(Self, LiveJob)> {
        let machine = spec.machine().to_owned();
        // A token means nothing to another provider.
        if let Some((_, record)) = spec.parent.as_mut().filter(|(_, record)| record.machine != machine) {
            *record = Record::default();
        }
        let (holder, folder) = match &spec.work.at {
            VmLookupKey::Offer(name) => (
                Holder::Command(File::open(offer_file(host, name)?)?),
                host.offers.join(name),
            ),
            _ => {
                let session = Session::start(host, split(&machine).map_err(ProviderError::invalid)?.0).await?;
                let folder = session.folder.clone();
                (Holder::Provider(session), folder)
            }
        };
        let mut open = Self {
            host: host.clone(),
            spec,
            holder: Arc::new(holder),
            is_released: AtomicBool::new(false),
            disks: Vec::new(),
        };
        match Box::pin(open.job(&folder, last)).await {
            Ok(job) => Ok((open, job)),
            Err(error) => {
                let error = open.holder.check_alive().err().unwrap_or(error);
                open.release(false).await;
                Err(error)
            }
        }
    }

    /// The provider's process, its name, and its id of the machine.
    fn provider(&self) -> Option<(&Session, (&str, &str))> {
        self.holder.session().ok().zip(self.spec.machine().split_once(':'))
    }

    /// Returns the offer, and warnings about leftovers.
    async fn offer(&self, folder: &Path) -> Result<(Offer, Vec<String>)> {
        let BackupSpec {
            work,
            item,
            point,
            parent,
            ..
        } = &self.spec;
        let Some((session, (_, machine))) = self.provider() else {
            let offer = serde_json::from_slice(&read_file(folder.join("offer.json"), FILES_MAX).await?);
            return Ok((
                offer.map_err(|error| ProviderError::invalid(format!("the offer is invalid: {error}")))?,
                Vec::new(),
            ));
        };
        let warnings = session
            .forget_item(machine, *item, parent.as_ref().map(|(point, _)| *point))
            .await?;
        let parent = parent.as_ref().filter(|(_, record)| !record.disks.is_empty());
        let request = Request::Begin {
            machine: machine.to_owned(),
            mark: mark(*item, *point),
            parent: parent.map(|(point, record)| Parent {
                point: point.to_string(),
                mark: mark(*item, *point),
                token: record.token.clone(),
            }),
            freeze: String::from(match work.hold {
                QuiescePolicy::Freeze => "agent",
                QuiescePolicy::Suspend => "suspend",
                QuiescePolicy::Nothing => "none",
            }),
            mounts: work.mounts.clone(),
            off: self.spec.is_temporary,
        };
        Ok((
            session.parse("offer", &session.call_with(request, work.hook.clone()).await?)?,
            warnings,
        ))
    }

    async fn job(&mut self, folder: &Path, last: &DiskRecord) -> Result<LiveJob> {
        let (mut offer, mut warnings) = self.offer(folder).await?;
        warnings.extend(offer.warning);
        if !(1..=DISKS_MAX).contains(&offer.disks.len()) {
            return Err(ProviderError::invalid(format!(
                "the offer must have 1 to {DISKS_MAX} disks"
            )));
        }
        if !offer.one_moment && !self.spec.allow_live {
            return Err(ProviderError::invalid("the disks are not from one instant")
                .with_hint("protect the item with a --hook that freezes the guest, or with --allow-live"));
        }
        let (excluded, identities) = take_excluded(&mut offer.disks, &self.spec.work.excluded_disks, last)?;
        warnings.extend(identities.unused_patterns());
        let mut job = LiveJob::without_job(Vec::new(), VmAttachments::default(), &offer.reason);
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        (job.is_live, job.warnings) = (!offer.one_moment, warnings);
        job.consistency = Consistency::of(&offer.consistency).unwrap_or(Consistency::Crash);
        job.attached.lacks = offer
            .left_out
            .iter()
            .map(|what| format!("the point does not have {what}"))
            .collect();
        job.left_out = excluded
            .iter()
            .map(|disk| (disk.name.clone(), LeftOut::Excluded))
            .collect();
        job.attached.files.extend(excluded::attachment(&excluded));
        job.attached.files.push(disk_identity::attachment(&identities));
        let mut room = FILES_MAX;
        for path in offer.files {
            let name = format!("{FILES}{}", path.file_name().unwrap_or_default().display());
            check_new(job.attached.files.iter().map(|(name, _)| name), &name)?;
            let file = read_file(folder.join(path), room).await?;
            room -= file.len();
            job.attached.files.push((name, file));
        }
        let terms = Terms {
            holder: Arc::clone(&self.holder),
            one_moment: offer.one_moment,
            deadline: Instant::now() + self.host.job_max,
        };
        for mut disk in offer.disks {
            check_new(job.disks.iter().map(|disk| &disk.name), &disk.name)?;
            // The periodic full read also checks the holes.
            if self.spec.work.read_all.is_some() && self.spec.parent.is_some() {
                disk.allocation = Allocation::None;
            }
            let disk = Arc::new(Box::pin(OfferedDisk::open(disk, folder, terms.clone())).await?);
            self.disks.push(Arc::clone(&disk));
            job.disks.push(self.plan(disk).await?);
        }
        self.holder.check_alive()?;
        Ok(job)
    }

    async fn plan(&self, disk: Arc<OfferedDisk>) -> Result<LiveDisk> {
        let (name, read_all) = (disk.offer.name.clone(), self.spec.work.read_all);
        if let Some(why) = disk.offer.changes.as_ref().and_then(|changes| changes.unknown.as_ref()) {
            tracing::info!(disk = name, why, "the platform does not know the changes");
        }
        let record = match trust::changes(&disk.offer, self.spec.parent.as_ref()) {
            Ok(_) if read_all == Some(FullReadReason::Distrusted) => Err(FullReadReason::Distrusted),
            Ok(changes) => disk.changes(changes).await.map_err(|error| {
                tracing::warn!(disk = name, why = error.message, "the platform's changes are invalid");
                FullReadReason::ChangesUnknown
            }),
            Err(why) => Err(why),
        };
        if let Some(why) = record
            .as_ref()
            .err()
            .copied()
            .or(read_all)
            .filter(|_| disk.offer.only_changes)
        {
            return Err(ProviderError::invalid(format!(
                "the offer has only the changes of disk {name}, but a full read is needed: {why}"
            )));
        }
        Ok(LiveDisk {
            image: name.clone(),
            name,
            record,
            sector_size: disk.offer.sector,
            source: disk,
        })
    }

    /// ◆ Hyper-V cannot merge a checkpoint while its files are open, so this comes before `end`.
    pub(crate) async fn close_disks(&self) {
        for disk in &self.disks {
            disk.close().await;
        }
    }

    /// ◆ No point is made unless the platform confirms, after the last read, that its snapshot is still the same.
    pub(crate) async fn end(&self) -> Result<Record> {
        self.close_disks().await;
        self.holder.check_alive()?;
        let mut token = Value::Null;
        if let Some((session, _)) = self.provider() {
            let mut answer = session.call(Request::End).await?;
            if answer["steady"] != true {
                return Err(session.named(ProviderError::retry(
                    "its snapshot did not stay the same during the backup",
                )));
            }
            token = answer["token"].take();
        }
        let disks = self
            .disks
            .iter()
            .map(|disk| (disk.offer.name.clone(), (disk.offer.identity.clone(), disk.offer.size)));
        Ok(Record {
            machine: self.spec.machine().to_owned(),
            token,
            disks: disks.collect(),
        })
    }
}

fn check_new<'a>(mut names: impl Iterator<Item = &'a String>, name: &str) -> Result<()> {
    match names.any(|known| known == name) {
        true => Err(ProviderError::invalid(format!("the offer has {name} twice"))),
        false => Ok(()),
    }
}

#[async_trait]
impl Snapshot for OpenOffer {
    async fn confirm(&self) -> std::result::Result<Vec<(String, Bytes)>, LiveError> {
        let record = json!(self.end().await?).to_string();
        if self.spec.is_temporary {
            self.release(true).await;
            return Ok(Vec::new());
        }
        Ok(vec![(RECORD.to_owned(), record.into())])
    }

    async fn release(&self, is_committed: bool) {
        if self.is_released.swap(true, Ordering::Relaxed) {
            return;
        }
        self.close_disks().await;
        let Some((session, (provider, machine))) = self.provider() else {
            return;
        };
        let obsolete = match is_committed && !self.spec.is_temporary {
            true => self.spec.parent.as_ref().map(|(point, _)| *point),
            false => Some(self.spec.point),
        };
        let Some(mark) = obsolete.map(|point| mark(self.spec.item, point)) else {
            return session.close().await;
        };
        let is_done = is_committed && session.forget(machine, &mark).await.is_ok();
        session.close().await;
        // The provider may have died before its cleanup, so a new process removes the mark.
        let again = async {
            let session = Session::start(&self.host, provider).await?;
            let forgotten = session.forget(machine, &mark).await;
            session.close().await;
            forgotten
        };
        if !is_done && let Err(error) = again.await {
            tracing::warn!(
                mark,
                why = error.message,
                "could not remove a mark; the next backup or listing tries again"
            );
        }
    }
}
