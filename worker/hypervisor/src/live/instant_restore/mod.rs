//! Instant recovery. Each disk is an empty overlay backed by an NBD export of the recovery point. While the guest runs, QEMU streams the data
//! into the overlay, until it no longer depends on Tresor.
//!
//! `plan` chooses the next step from the current state, and [`InstantRestore`] executes it. `overlay` writes the images, and `definition` names their
//! backing stores for libvirt. `existing_images` determines who owns existing images.

pub mod definition;
mod existing_images;
pub mod overlay;
mod plan;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tresor_proto::v1::ServedDisk;
use tresor_storage::tasks::finished;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::{MachineId, PointId, hex};
use tresor_worker_disk::qemu;
use tresor_worker_disk::sink::make_file;
use tresor_worker_disk::source::{BackingState, DiskFormat, SourceError, is_filled};
use tresor_worker_host::blocking::blocking;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::path_guard::{self, Write};
use tresor_worker_pipeline::restore::PlacedDisk;

use super::LiveError;
use super::hypervisor::{Hypervisor, HypervisorError, StreamProgress, VmRunState};
use super::secrets::{self, SecretFolders};
use super::xml::Element;
use super::{name, streams};
use existing_images::{ExistingImage, ImageOwner};
pub use plan::Step;
use plan::{OverlayState, RestoreObservation};

/// Poll intervals for libvirt and for the image files.
const LOOK: Duration = Duration::from_secs(5);
const GLANCE: Duration = Duration::from_millis(300);
/// How long a resumed VM must run without another I/O error to count as recovered.
const RESUMED: Duration = Duration::from_secs(60);
/// How long a VM may be off before it counts as down. An operator or libvirt may be restarting it.
const RESTART: Duration = Duration::from_secs(20);
/// Delay before streaming is requested again.
const AGAIN: Duration = Duration::from_secs(10);
/// Flush attempts before unwritten data count as lost.
const FLUSHES: u32 = 4;
/// The state file that outlives the worker, in the directory of the process that serves the point.
pub const NOTES: &str = "machine";
const SOCKET_PREFIX: &str = ".tresor-";
/// Bytes of a point's id in the name of its socket.
const POINT_BYTES: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Overlay {
    /// The disk's name in the point, and its target in the machine.
    disk: String,
    path: PathBuf,
    size: u64,
    /// The backing file name in QEMU's syntax.
    below: String,
    /// The image no longer needs its backing file.
    is_whole: bool,
    /// The image existed before, so a guest may have written to it, whoever started that guest.
    #[serde(default)]
    was_there: bool,
    /// The file with its passphrase.
    secret: Option<PathBuf>,
}

/// The persistent state of an instant recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct InstantRestoreState {
    machine: MachineId,
    name: String,
    socket: PathBuf,
    images: Vec<Overlay>,
    /// The images and the VM were created, so a guest may have used them.
    is_prepared: bool,
    /// The device number of the file system that has the images.
    device: u64,
    has_started: bool,
    /// The operator runs QEMU without libvirt.
    is_by_hand: bool,
    /// Tresor has paused the VM briefly for a flush.
    is_flushing: bool,
    /// The point's NBD server was replaced since QEMU started.
    has_new_server: bool,
}

/// Drives a VM that runs on a recovery point until its disks are self-contained.
pub struct InstantRestore {
    hypervisor: Arc<dyn Hypervisor>,
    file: PathBuf,
    notes: InstantRestoreState,
    seen: Vec<OverlayState>,
    /// The highest streaming progress seen for each image, in bytes. A restarted job quickly skips the data that the image already has.
    moved: Vec<u64>,
    /// When the machine was resumed after I/O errors, first and last.
    resumed: Option<(Instant, Instant)>,
    asked: Option<Instant>,
    /// Consecutive flushes after which an image stayed unwritten.
    flushes: u32,
    down_since: Option<Instant>,
}

/// Checks that instant recovery is possible with this format and directory, also for a restore plan. Returns the socket that serves the point.
/// ◆ The socket is named after the point, so an overlay is never backed by a different point.
pub fn place(folder: &Path, format: Option<DiskFormat>, point: PointId) -> Result<PathBuf, LiveError> {
    if format != Some(DiskFormat::Qcow2) {
        return Err(LiveError::NotQcow2);
    }
    path_guard::check_target(folder, Write::Replace)?;
    let name = format!("{SOCKET_PREFIX}{}", hex(&point.0[..POINT_BYTES]));
    name::socket_in(folder, &name).ok_or_else(|| LiveError::LongPath(folder.to_owned()))
}

/// Runs a blocking inspection of a disk's image.
async fn look_at<T: Send + 'static>(
    (disk, path): (&str, &Path),
    look: impl FnOnce(&Path) -> Result<T, SourceError> + Send + 'static,
) -> Result<T, LiveError> {
    let path = path.to_owned();
    let found = blocking(move || look(&path)).await;
    found.map_err(|source| LiveError::Export {
        disk: disk.to_owned(),
        source,
    })
}

async fn stands_on(disk: &str, path: &Path) -> Result<Option<BackingState>, LiveError> {
    look_at((disk, path), overlay::stands_on).await
}

impl InstantRestore {
    /// Loads the state that an earlier attempt saved, if any.
    pub async fn load(file: &Path, hypervisor: Arc<dyn Hypervisor>) -> Result<Option<Self>, WorkerError> {
        let path = file.to_owned();
        let Some(text) = blocking(move || tresor_worker_pipeline::files::read(&path)).await? else {
            return Ok(None);
        };
        let notes = serde_json::from_str(&text)
            .map_err(|error| tresor_worker_pipeline::files::damaged(file, error.to_string()))?;
        Ok(Some(Self::new(file, hypervisor, notes)))
    }

    /// Takes over another job's state if it has the same VM name and socket. A manually started VM has no name, so only its socket is compared.
    pub fn inherit(mut self, file: &Path, (name, socket): (&str, &Path)) -> Option<Self> {
        let is_same = self.notes.socket == socket && (self.notes.is_by_hand || self.notes.name == name);
        file.clone_into(&mut self.file);
        is_same.then_some(self)
    }

    fn new(file: &Path, hypervisor: Arc<dyn Hypervisor>, notes: InstantRestoreState) -> Self {
        Self {
            hypervisor,
            file: file.to_owned(),
            moved: vec![0; notes.images.len()],
            notes,
            seen: Vec::new(),
            resumed: None,
            asked: None,
            flushes: 0,
            down_since: None,
        }
    }

    /// Plans a VM's images. Existing files are an error, except images of an earlier start from the same point, which may hold guest writes and stay.
    /// `by_hand` is set if the operator starts the VM without libvirt.
    pub async fn plan(
        file: &Path,
        hypervisor: Arc<dyn Hypervisor>,
        (name, by_hand): (&str, Option<MachineId>),
        disks: &[PlacedDisk<'_>],
        socket: &Path,
    ) -> Result<Self, WorkerError> {
        let served = socket.to_str().ok_or_else(|| LiveError::LongPath(socket.to_owned()))?;
        let (mut images, mut found) = (Vec::with_capacity(disks.len()), Vec::with_capacity(disks.len()));
        for placed in disks {
            let (disk, path) = (&placed.disk.name, &placed.target.path);
            let below = overlay::below(served, disk);
            let there = match stands_on(disk, path).await {
                Ok(None) => ExistingImage::Nothing,
                Ok(Some(BackingState::Named(there))) if there == below => ExistingImage::Standing,
                Ok(Some(BackingState::Nothing | BackingState::Torn)) => ExistingImage::Alone,
                Ok(Some(BackingState::Named(_))) | Err(_) => ExistingImage::Other,
            };
            images.push(Overlay {
                disk: disk.clone(),
                path: path.clone(),
                size: placed.disk.root.size,
                below,
                is_whole: false,
                was_there: there != ExistingImage::Nothing,
                secret: None,
            });
            found.push(there);
        }
        let user = match by_hand {
            None => existing_images::user(hypervisor.as_ref(), name, &images, &found).await?,
            Some(machine) => existing_images::user_by_hand(machine, &found),
        };
        if let Some(at) = existing_images::taken(user, &found) {
            return Err(LiveError::HasDisks(images[at].path.clone()).into());
        }
        let started = match user {
            ImageOwner::Same(machine) => Some(machine),
            ImageOwner::Nobody | ImageOwner::Other => None,
        };
        let notes = InstantRestoreState {
            machine: started.or(by_hand).unwrap_or_else(MachineId::random),
            name: name.to_owned(),
            socket: socket.to_owned(),
            images,
            is_prepared: started.is_some(),
            device: 0,
            has_started: started.or(by_hand).is_some(),
            is_by_hand: by_hand.is_some(),
            is_flushing: false,
            has_new_server: false,
        };
        let mut planned = Self::new(file, hypervisor, notes);
        planned.note_device()?;
        Ok(planned)
    }

    fn note_device(&mut self) -> Result<(), WorkerError> {
        if let (Some(image), true) = (self.notes.images.first(), self.notes.is_prepared) {
            let folder = durable::folder_of(&image.path);
            let found = std::fs::metadata(folder);
            self.notes.device = found
                .map_err(|error| tresor_worker_pipeline::files::trouble("could not look at", folder, error))?
                .dev();
        }
        Ok(())
    }

    /// Saves the state for later attempts.
    pub fn save(&self) -> Result<(), WorkerError> {
        let notes = serde_json::to_vec(&self.notes)
            .map_err(|error| tresor_worker_pipeline::files::damaged(&self.file, error.to_string()))?;
        Ok(tresor_worker_pipeline::files::replace(&self.file, &notes)?)
    }

    pub fn machine(&self) -> MachineId {
        self.notes.machine
    }

    /// Whether a guest may have used the images.
    pub fn is_prepared(&self) -> bool {
        self.notes.is_prepared
    }

    /// Records that the images and the VM with this UUID were created.
    pub fn prepared(&mut self, machine: MachineId) -> Result<(), WorkerError> {
        self.notes.machine = machine;
        self.notes.is_prepared = true;
        self.note_device()?;
        self.save()
    }

    /// Whether all disks are known to be complete. In loaded state, this means that an earlier attempt was interrupted just before its end.
    pub fn is_complete(&self) -> bool {
        self.notes.is_prepared && self.notes.images.iter().all(|image| image.is_whole)
    }

    /// Removes images that no guest has used. Returns whether it did.
    ///
    /// ◆ An attempt may have been killed after defining the VM but before recording that, and an operator may have started the VM since.
    /// So the hypervisor is asked first. If a VM uses any image, all images stay, and the state records that.
    pub async fn abandon(&mut self) -> Result<bool, WorkerError> {
        if self.notes.is_prepared {
            return Ok(false);
        }
        if let Some(machine) =
            existing_images::machine_with(self.hypervisor.as_ref(), self.notes.machine, &self.notes.images).await?
        {
            self.prepared(machine)?;
            return Ok(false);
        }
        for image in &self.notes.images {
            let below = stands_on(&image.disk, &image.path).await?;
            if !image.was_there && below == Some(BackingState::Named(image.below.clone())) {
                tresor_worker_pipeline::files::remove(&image.path)?;
            }
        }
        Ok(true)
    }

    /// Images by disk, as a definition names them.
    pub fn images(&self) -> BTreeMap<String, (PathBuf, &'static str)> {
        let images = self.notes.images.iter();
        images
            .map(|image| (image.disk.clone(), (image.path.clone(), "qcow2")))
            .collect()
    }

    /// Records where the passphrases of encrypted images are.
    pub fn note_secrets(&mut self, folders: &SecretFolders, disks: &[PlacedDisk<'_>]) {
        for (image, placed) in self.notes.images.iter_mut().zip(disks) {
            image.secret = placed.secret.as_ref().map(|_| folders.image_file(&image.path));
        }
    }

    /// Creates the missing overlays.
    pub async fn make_images(&self, reader: &Arc<VaultReader>, disks: &[PlacedDisk<'_>]) -> Result<(), WorkerError> {
        for (image, placed) in self.notes.images.iter().zip(disks) {
            if stands_on(&image.disk, &image.path).await?.is_some() {
                continue;
            }
            let holes = overlay::holes(reader, placed.disk.root).await?;
            let luks = match placed.secret.clone() {
                Some(secret) => Some(overlay::Luks::new(secret).await?),
                None => None,
            };
            let asked = image.clone();
            let made = blocking(move || {
                make_file(&asked.path, |file| {
                    overlay::write(file, asked.size, &asked.below, &holes, luks.as_ref())
                })
            });
            made.await.map_err(|source| WorkerError::sink(&image.disk, source))?;
        }
        Ok(())
    }

    /// Adds the disks' backing stores to a definition.
    pub(crate) fn stand(&self, definition: &mut Element) {
        let targets: Vec<&str> = self.notes.images.iter().map(|image| image.disk.as_str()).collect();
        definition::stand(definition, &self.notes.socket.to_string_lossy(), &targets);
    }

    /// Records that the point has a new server. A starting VM may have connected to the old one. The next poll clears this if the VM is off.
    pub fn serves_anew(&mut self) -> Result<(), WorkerError> {
        self.notes.has_new_server = true;
        self.save()
    }

    /// The images, for an operator who starts QEMU manually.
    pub fn served(&self) -> Vec<ServedDisk> {
        let image = |image: &Overlay| ServedDisk {
            name: image.disk.clone(),
            size: image.size,
            address: image.path.display().to_string(),
        };
        self.notes.images.iter().map(image).collect()
    }

    /// Bytes streamed for all disks at the last poll. Never decreases.
    pub fn done(&self) -> u64 {
        self.moved.iter().sum()
    }

    pub fn total(&self) -> u64 {
        self.notes.images.iter().map(|image| image.size).sum()
    }

    /// Polls the VM and its images, and chooses the next step.
    pub async fn next(&mut self) -> Result<Step, WorkerError> {
        let machine = self.notes.machine;
        let is_defined = self
            .hypervisor
            .machines()
            .await
            .map_err(LiveError::from)?
            .contains(&machine);
        let state = self.hypervisor.state(machine).await.map_err(LiveError::from)?;
        if self.notes.is_flushing {
            // An earlier attempt may have ended between the flush's pause and resume.
            if matches!(state, VmRunState::Paused(_)) {
                self.hypervisor.resume(machine).await.map_err(LiveError::from)?;
            }
            self.notes.is_flushing = false;
            self.save()?;
        }
        if state == VmRunState::Off {
            if self.notes.has_new_server {
                // The VM's next QEMU connects to the current server.
                self.notes.has_new_server = false;
                self.save()?;
            }
        } else if !self.notes.has_started {
            self.notes.has_started = !plan::is_starting(&state);
            // An operator may have started the VM first.
            let machine = self.notes.machine;
            self.prepared(machine)?;
        }
        let mut images = Vec::with_capacity(self.notes.images.len());
        for (at, image) in self.notes.images.iter().enumerate() {
            let (seen, moved) = self.look(image, state != VmRunState::Off).await?;
            images.push(seen);
            self.moved[at] = moved.max(self.moved[at]);
        }
        self.note_whole(&images, state != VmRunState::Off).await?;
        if !plan::stays_unwritten(&self.seen, &images) {
            self.flushes = 0;
        }
        self.seen = images.clone();
        self.resumed = self.resumed.filter(|(_, last)| last.elapsed() < RESUMED);
        let seen = RestoreObservation {
            images,
            is_prepared: self.notes.is_prepared,
            is_defined,
            has_started: self.notes.has_started,
            state,
            failing: self.resumed.map(|(first, _)| first.elapsed()),
            has_new_server: self.notes.has_new_server,
        };
        self.down_since = plan::is_vm_down(&seen).then(|| self.down_since.unwrap_or_else(Instant::now));
        Ok(plan::next(&seen))
    }

    /// Whether the VM has crashed or was stopped, and nobody has restarted it. Its disks make no progress until somebody starts it.
    #[doc(hidden)]
    pub fn is_vm_down(&self) -> bool {
        self.down_since.is_some_and(|since| since.elapsed() >= RESTART)
    }

    /// Waits for one poll interval, or until an image drops its backing file. A QEMU crash would then lose the tables that it has not flushed.
    pub async fn rest(&self) {
        let until = Instant::now() + LOOK;
        while Instant::now() < until {
            tokio::time::sleep(GLANCE).await;
            for (image, seen) in self.notes.images.iter().zip(&self.seen) {
                let below = match seen {
                    OverlayState::Standing { .. } | OverlayState::Moved => stands_on(&image.disk, &image.path).await,
                    _ => Ok(None),
                };
                if matches!(below, Ok(Some(BackingState::Nothing | BackingState::Torn))) {
                    return;
                }
            }
        }
    }

    /// The state of an image, and its streamed bytes as far as they are known.
    async fn look(&self, image: &Overlay, is_on: bool) -> Result<(OverlayState, u64), LiveError> {
        if image.is_whole {
            return Ok((OverlayState::Whole, image.size));
        }
        Ok(match stands_on(&image.disk, &image.path).await? {
            None if is_removed(&image.path, self.notes.device) => (OverlayState::Gone, 0),
            Some(BackingState::Nothing) => (OverlayState::Whole, image.size),
            Some(BackingState::Torn) => (OverlayState::Loose, 0),
            Some(BackingState::Named(below)) if below == image.below => {
                let path = image.path.to_string_lossy();
                let pulled = match is_on {
                    true => self.hypervisor.pulled(self.notes.machine, &path).await,
                    false => Ok(None),
                };
                match pulled {
                    Ok(Some(StreamProgress::All)) => (OverlayState::Moved, image.size),
                    Ok(Some(StreamProgress::Bytes(moved))) => {
                        (OverlayState::Standing { is_moving: true }, moved.min(image.size))
                    }
                    // The next streaming request reports the reason for a refusal.
                    Ok(None) | Err(HypervisorError::Refused { .. }) => (OverlayState::Standing { is_moving: false }, 0),
                    // The hypervisor did not answer. The next poll asks again.
                    Err(_) => (OverlayState::Standing { is_moving: true }, 0),
                }
            }
            // The file system is not mounted, or an operator has rebased the image on purpose.
            None | Some(BackingState::Named(_)) => (OverlayState::Standing { is_moving: true }, 0),
        })
    }

    /// Records which images no longer need the point.
    async fn note_whole(&mut self, seen: &[OverlayState], is_on: bool) -> Result<(), WorkerError> {
        let is_new = |image: &Overlay, seen: &OverlayState| *seen == OverlayState::Whole && !image.is_whole;
        if !self
            .notes
            .images
            .iter()
            .zip(seen)
            .any(|(image, seen)| is_new(image, seen))
        {
            return Ok(());
        }
        if seen
            .iter()
            .all(|seen| matches!(seen, OverlayState::Whole | OverlayState::Gone))
        {
            // Do this before saving the state, so that the next poll retries after an error.
            self.let_go().await?;
            if is_on {
                // A poll may read an image's header just before its job ends, and so start another job. That one would block all backups.
                let cancelled = streams::cancel(self.hypervisor.as_ref(), self.notes.machine).await;
                cancelled.map_err(LiveError::from)?;
            }
        }
        for (image, seen) in self.notes.images.iter_mut().zip(seen) {
            if is_new(image, seen) {
                tracing::info!(disk = image.disk, "all data of the disk are in its image");
                image.is_whole = true;
            }
        }
        self.save()
    }

    /// Executes the step that [`Self::next`] chose last. The caller creates the VM.
    pub async fn act(&mut self, step: Step) -> Result<(), WorkerError> {
        let machine = self.notes.machine;
        match step {
            Step::Prepare | Step::Wait | Step::Done => {}
            Step::Start => self.start().await?,
            Step::Pull => self.pull().await?,
            Step::Flush => self.flush(LiveError::Torn).await?,
            Step::LetGo => self.let_images_go().await?,
            Step::Stand => self.put_back().await?,
            Step::Resume => {
                tracing::warn!(%machine, "the VM is paused because of an I/O error; resuming it");
                let now = Instant::now();
                self.resumed = Some((self.resumed.map_or(now, |(first, _)| first), now));
                self.hypervisor.resume(machine).await.map_err(LiveError::from)?;
            }
            Step::Restart => {
                // Without libvirt only the operator can start the VM again, so only the operator may stop it.
                if self.notes.is_by_hand || self.hypervisor.lacks_room(machine).await.map_err(LiveError::from)? {
                    return Err(LiveError::Halted(self.notes.name.clone()).into());
                }
                tracing::warn!(%machine, "QEMU does not connect to the new server of the point, so the VM is restarted; all that it has written stays");
                // Save first, so that any attempt that finds the VM off starts it.
                self.notes.has_started = false;
                self.notes.has_new_server = false;
                self.save()?;
                self.hypervisor.destroy(machine).await.map_err(LiveError::from)?;
                self.start().await?;
            }
            Step::Halted => return Err(LiveError::Halted(self.notes.name.clone()).into()),
            Step::Removed => return Err(LiveError::Removed(self.notes.name.clone()).into()),
        }
        Ok(())
    }

    async fn start(&self) -> Result<(), LiveError> {
        let started = self.hypervisor.start(self.notes.machine).await;
        started.map_err(|error| LiveError::Unstarted {
            name: self.notes.name.clone(),
            why: chain(&error),
        })
    }

    /// Starts streaming for each image that has no job yet. The next poll detects a failure.
    async fn pull(&mut self) -> Result<(), WorkerError> {
        if self.asked.is_some_and(|asked| asked.elapsed() < AGAIN) {
            return Ok(());
        }
        if self.asked.replace(Instant::now()).is_some() && self.notes.has_new_server {
            tracing::warn!(
                name = self.notes.name,
                "QEMU has not connected to the new server of the point; if that lasts, shut the VM down and start it again"
            );
        }
        for (image, seen) in self.notes.images.iter().zip(&self.seen) {
            if *seen != (OverlayState::Standing { is_moving: false }) {
                continue;
            }
            let path = image.path.to_string_lossy();
            if let Err(error) = self.hypervisor.pull(self.notes.machine, &path).await {
                tracing::warn!(
                    disk = image.disk,
                    error = chain(&error),
                    "could not begin to move the data of a disk"
                );
            }
        }
        Ok(())
    }

    /// Makes QEMU write its tables; the next poll checks the result. A just-paused VM or a full file system prevents the write.
    /// Fails with `never` after `FLUSHES` attempts.
    async fn flush(&mut self, never: fn(String) -> LiveError) -> Result<(), WorkerError> {
        let machine = self.notes.machine;
        match self.flushes {
            0 => {}
            FLUSHES.. => return Err(never(self.notes.name.clone()).into()),
            _ => tokio::time::sleep(LOOK).await,
        }
        self.notes.is_flushing = true;
        self.save()?;
        let hypervisor = Arc::clone(&self.hypervisor);
        // ◆ A separate task finishes the flush even if this attempt is cancelled. Otherwise the VM would stay paused.
        let flushing = tokio::spawn(async move { hypervisor.flush(machine).await });
        let flushed = finished(flushing.await).ok_or(WorkerError::Interrupted)?;
        flushed.map_err(LiveError::from)?;
        // Count only now, because a refused flush says nothing about the images.
        self.flushes += 1;
        self.notes.is_flushing = false;
        self.save()
    }

    /// Detaches fully streamed images from the point.
    async fn let_images_go(&mut self) -> Result<(), WorkerError> {
        self.flush(LiveError::Unwritten).await?;
        for (image, seen) in self.notes.images.iter().zip(&self.seen) {
            // If QEMU has not flushed everything, the next poll finds the image unchanged.
            if *seen == OverlayState::Moved && look_at((&image.disk, &image.path), is_filled).await? {
                let path = image.path.to_string_lossy();
                let let_go = self.hypervisor.let_go(self.notes.machine, &path).await;
                let_go.map_err(LiveError::from)?;
            }
        }
        Ok(())
    }

    /// Removes backing stores that libvirt has left in the persistent definition. With them, the VM would not start without its server.
    async fn let_go(&self) -> Result<(), LiveError> {
        if self.notes.is_by_hand {
            return Ok(());
        }
        let mut definition = match self.hypervisor.definition(self.notes.machine).await {
            Err(HypervisorError::Gone { .. }) => return Ok(()),
            found => found?,
        };
        if definition::let_go(&mut definition, &self.notes.socket.to_string_lossy()) {
            self.hypervisor.define(&definition).await?;
        }
        Ok(())
    }

    /// Reattaches the point to images that QEMU detached too early.
    ///
    /// ◆ Update libvirt first: its definition names no backing store and overrides the headers. Once the headers are fixed, this step never repeats.
    async fn put_back(&self) -> Result<(), WorkerError> {
        let images = self.notes.images.iter().zip(&self.seen);
        let loose: Vec<&Overlay> = images
            .filter(|(_, seen)| **seen == OverlayState::Loose)
            .map(|(image, _)| image)
            .collect();
        if !self.notes.is_by_hand {
            self.put_definition_back(&loose).await?;
        }
        for image in loose {
            tracing::warn!(
                disk = image.disk,
                "the VM ended before QEMU had written all of the disk; it needs its recovery point again"
            );
            let secret = secrets::load(image.secret.as_deref())?;
            let stood = qemu::stand_on(&image.path, &image.below, secret.as_ref()).await;
            stood.map_err(|source| WorkerError::Source {
                disk: image.disk.clone(),
                source: SourceError::Qemu {
                    path: image.path.clone(),
                    source,
                },
            })?;
        }
        Ok(())
    }

    async fn put_definition_back(&self, loose: &[&Overlay]) -> Result<(), LiveError> {
        let mut definition = match self.hypervisor.definition(self.notes.machine).await {
            Ok(definition) => definition,
            // A VM that is defined again will use the images' headers.
            Err(HypervisorError::Gone { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let targets: Vec<&str> = loose.iter().map(|image| image.disk.as_str()).collect();
        definition::stand(&mut definition, &self.notes.socket.to_string_lossy(), &targets);
        Ok(self.hypervisor.define(&definition).await?)
    }
}

/// Whether a VM was created for the job with this process directory. Retries need the state file until the log records the job's end.
/// Without it, they would mistake complete disks for foreign ones.
pub(crate) fn has_machine(room: &Path) -> bool {
    let notes = std::fs::read(room.join(NOTES)).ok();
    let notes = notes.and_then(|notes| serde_json::from_slice::<InstantRestoreState>(&notes).ok());
    notes.is_some_and(|notes| notes.is_prepared)
}

/// Whether the point that this directory's process serves still backs any image. An unreadable state file counts as yes.
pub fn is_needed(room: &Path) -> bool {
    let Ok(notes) = std::fs::read(room.join(NOTES)) else {
        return true;
    };
    let Ok(notes) = serde_json::from_slice::<InstantRestoreState>(&notes) else {
        return true;
    };
    let is_gone =
        |image: &Overlay| matches!(overlay::stands_on(&image.path), Ok(None)) && is_removed(&image.path, notes.device);
    notes.is_prepared && !notes.images.iter().all(|image| image.is_whole || is_gone(image))
}

/// Whether a missing file was really deleted. ◆ If its file system is only unmounted, the file will return and need its point.
fn is_removed(path: &Path, device: u64) -> bool {
    let above = path
        .ancestors()
        .skip(1)
        .find_map(|folder| std::fs::metadata(folder).ok());
    above.is_some_and(|found| found.dev() == device)
}

#[cfg(test)]
mod tests;
