//! Machines that start at once. Each disk is an empty image above the disk of a recovery point, which a process of ours serves. While the guest works, QEMU moves the data
//! into the image, until it needs nothing of ours any more.
//!
//! `plan` decides what is done next, by what is there. `overlay` writes the images, and `definition` tells libvirt what they stand on. `before` finds out whose images are there
//! already. [`Moving`] does it.

mod before;
mod definition;
mod overlay;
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

use super::LiveError;
use super::hypervisor::{Hypervisor, HypervisorError, Pulled, State};
use super::name;
use super::xml::Element;
use crate::blocking::blocking;
use crate::error::WorkerError;
use crate::qemu;
use crate::restore::Placed;
use crate::sink::make_file;
use crate::source::{Below, DiskFormat, SourceError, is_filled};
use before::{Found, User};
pub use plan::Step;
use plan::{Image, Seen};

/// How often to ask libvirt about the machine, and how often to look at its images.
const LOOK: Duration = Duration::from_secs(5);
const GLANCE: Duration = Duration::from_millis(300);
/// How long after an I/O error a machine that was resumed may go on until it counts as one that runs.
const RESUMED: Duration = Duration::from_secs(60);
/// How long to wait before QEMU is asked again to move data that it did not move.
const AGAIN: Duration = Duration::from_secs(10);
/// How often QEMU is asked to write all that it has in memory, until the rest counts as lost.
const FLUSHES: u32 = 4;
/// The file with what outlives the worker, in the folder of the process that serves the point.
pub const NOTES: &str = "machine";
/// Bytes of a point's id in the name of its socket.
const POINT_BYTES: usize = 8;

/// An image of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Overlay {
    /// The disk's name in the point, and its target in the machine.
    disk: String,
    path: PathBuf,
    size: u64,
    /// What it stands on, as QEMU calls that.
    below: String,
    /// It needs that no more.
    is_whole: bool,
    /// It was there before. So a guest may have written to it, whoever started that.
    #[serde(default)]
    was_there: bool,
}

/// What outlives the worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Notes {
    machine: MachineId,
    name: String,
    socket: PathBuf,
    images: Vec<Overlay>,
    /// Everything was made, and a guest may have seen it.
    is_prepared: bool,
    /// The number of the file system that has the images.
    device: u64,
    has_started: bool,
    /// A person runs QEMU, and no libvirt.
    is_by_hand: bool,
    /// The machine stands still for a moment, because we want that.
    is_flushing: bool,
    /// Another process serves the point than when QEMU began.
    has_new_server: bool,
}

/// A machine that runs on a recovery point, until it needs that no more.
pub struct Moving {
    hypervisor: Arc<dyn Hypervisor>,
    file: PathBuf,
    notes: Notes,
    seen: Vec<Image>,
    /// The most bytes of each image that QEMU was seen to have moved. If it begins again, it soon passes what is in the image already.
    moved: Vec<u64>,
    /// When the machine was resumed after I/O errors, first and last.
    resumed: Option<(Instant, Instant)>,
    asked: Option<Instant>,
    /// How often QEMU was made to write its images while one of them stayed unwritten.
    flushes: u32,
}

/// Looks whether a machine can start at once with disks of this format in a folder. A plan of the restore asks so, too. Answers the socket there at which the point is
/// served to the machine. ◆ It has the point's name, so an image never stands on another point than before.
pub fn place(folder: &Path, format: Option<DiskFormat>, point: PointId) -> Result<PathBuf, LiveError> {
    if format != Some(DiskFormat::Qcow2) {
        return Err(LiveError::NotQcow2);
    }
    let name = format!(".tresor-{}", hex(&point.0[..POINT_BYTES]));
    name::socket_in(folder, &name).ok_or_else(|| LiveError::LongPath(folder.to_owned()))
}

/// Looks at the image of a disk.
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

async fn stands_on(disk: &str, path: &Path) -> Result<Option<Below>, LiveError> {
    look_at((disk, path), overlay::stands_on).await
}

impl Moving {
    /// Goes on with what an earlier attempt has noted; none: there was none.
    pub async fn load(file: &Path, hypervisor: Arc<dyn Hypervisor>) -> Result<Option<Self>, WorkerError> {
        let path = file.to_owned();
        let Some(text) = blocking(move || crate::files::read(&path)).await? else {
            return Ok(None);
        };
        let notes = serde_json::from_str(&text).map_err(|error| crate::files::damaged(file, error.to_string()))?;
        Ok(Some(Self::new(file, hypervisor, notes)))
    }

    /// Goes on with what another job has noted of the machine with this name, whose disks stand on what is served at a socket. None: the notes are of another machine. By
    /// hand a machine has no name.
    pub fn inherit(mut self, file: &Path, (name, socket): (&str, &Path)) -> Option<Self> {
        let is_same = self.notes.socket == socket && (self.notes.is_by_hand || self.notes.name == name);
        file.clone_into(&mut self.file);
        is_same.then_some(self)
    }

    fn new(file: &Path, hypervisor: Arc<dyn Hypervisor>, notes: Notes) -> Self {
        Self {
            hypervisor,
            file: file.to_owned(),
            moved: vec![0; notes.images.len()],
            notes,
            seen: Vec::new(),
            resumed: None,
            asked: None,
            flushes: 0,
        }
    }

    /// Plans the images of a machine. What is in their way is an error, except images of an earlier start from the same point: a guest may have written to them, and
    /// they stay. `by_hand`: a person starts this machine, and libvirt has nothing to do with it.
    pub async fn plan(
        file: &Path,
        hypervisor: Arc<dyn Hypervisor>,
        (name, by_hand): (&str, Option<MachineId>),
        disks: &[Placed<'_>],
        socket: &Path,
    ) -> Result<Self, WorkerError> {
        let served = socket.to_str().ok_or_else(|| LiveError::LongPath(socket.to_owned()))?;
        let (mut images, mut found) = (Vec::with_capacity(disks.len()), Vec::with_capacity(disks.len()));
        for placed in disks {
            let (disk, path) = (&placed.disk.name, &placed.target.path);
            let below = overlay::below(served, disk);
            let there = match stands_on(disk, path).await {
                Ok(None) => Found::Nothing,
                Ok(Some(Below::Named(there))) if there == below => Found::Standing,
                Ok(Some(Below::Nothing | Below::Torn)) => Found::Alone,
                Ok(Some(Below::Named(_))) | Err(_) => Found::Other,
            };
            images.push(Overlay {
                disk: disk.clone(),
                path: path.clone(),
                size: placed.disk.root.size,
                below,
                is_whole: false,
                was_there: there != Found::Nothing,
            });
            found.push(there);
        }
        let user = match by_hand {
            None => before::user(hypervisor.as_ref(), name, &images, &found).await?,
            Some(machine) => before::user_by_hand(machine, &found),
        };
        if let Some(at) = before::taken(user, &found) {
            return Err(LiveError::HasDisks(images[at].path.clone()).into());
        }
        let started = match user {
            User::Same(machine) => Some(machine),
            User::Nobody | User::Other => None,
        };
        let notes = Notes {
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
                .map_err(|error| crate::files::trouble("could not look at", folder, error))?
                .dev();
        }
        Ok(())
    }

    /// Makes what was planned known to later attempts.
    pub fn save(&self) -> Result<(), WorkerError> {
        let notes =
            serde_json::to_vec(&self.notes).map_err(|error| crate::files::damaged(&self.file, error.to_string()))?;
        Ok(crate::files::replace(&self.file, &notes)?)
    }

    /// Its UUID.
    pub fn machine(&self) -> MachineId {
        self.notes.machine
    }

    /// Whether a guest may have seen the images.
    pub fn is_prepared(&self) -> bool {
        self.notes.is_prepared
    }

    /// Notes that everything was made, for a machine with this UUID.
    pub fn prepared(&mut self, machine: MachineId) -> Result<(), WorkerError> {
        self.notes.machine = machine;
        self.notes.is_prepared = true;
        self.note_device()?;
        self.save()
    }

    /// Whether all of its disks are known to be complete. Then the attempt that found this did not come to its end.
    pub fn is_complete(&self) -> bool {
        self.notes.is_prepared && self.notes.images.iter().all(|image| image.is_whole)
    }

    /// Removes images that no guest has seen. Answers whether it did.
    ///
    /// ◆ Whoever made the machine may have been killed before that was noted, and a person may have started it since. So the hypervisor is asked first. If a machine has
    /// an image, all of them stay, and the notes say so from now on.
    pub async fn abandon(&mut self) -> Result<bool, WorkerError> {
        if self.notes.is_prepared {
            return Ok(false);
        }
        if let Some(machine) =
            before::machine_with(self.hypervisor.as_ref(), self.notes.machine, &self.notes.images).await?
        {
            self.prepared(machine)?;
            return Ok(false);
        }
        for image in &self.notes.images {
            let below = stands_on(&image.disk, &image.path).await?;
            if !image.was_there && below == Some(Below::Named(image.below.clone())) {
                crate::files::remove(&image.path)?;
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

    /// Makes the images that are not there.
    pub async fn make_images(&self, reader: &Arc<VaultReader>, disks: &[Placed<'_>]) -> Result<(), WorkerError> {
        for (image, placed) in self.notes.images.iter().zip(disks) {
            if stands_on(&image.disk, &image.path).await?.is_some() {
                continue;
            }
            let holes = overlay::holes(reader, placed.disk.root).await?;
            let asked = image.clone();
            let made = blocking(move || {
                make_file(&asked.path, |file| {
                    overlay::write(file, asked.size, &asked.below, &holes)
                })
            });
            made.await.map_err(|source| WorkerError::sink(&image.disk, source))?;
        }
        Ok(())
    }

    /// Has a definition say what the disks stand on.
    pub(crate) fn stand(&self, definition: &mut Element) {
        let targets: Vec<&str> = self.notes.images.iter().map(|image| image.disk.as_str()).collect();
        definition::stand(definition, &self.notes.socket.to_string_lossy(), &targets);
    }

    /// Another process serves the point than before. A machine that is being started may have connected to the old one. If the machine is off, the next look takes this back.
    pub fn serves_anew(&mut self) -> Result<(), WorkerError> {
        self.notes.has_new_server = true;
        self.save()
    }

    /// The images, for whoever starts QEMU with them.
    pub fn served(&self) -> Vec<ServedDisk> {
        let image = |image: &Overlay| ServedDisk {
            name: image.disk.clone(),
            size: image.size,
            address: image.path.display().to_string(),
        };
        self.notes.images.iter().map(image).collect()
    }

    /// Bytes of all disks that were moved at the last look. This number never falls.
    pub fn done(&self) -> u64 {
        self.moved.iter().sum()
    }

    /// Bytes of all disks.
    pub fn total(&self) -> u64 {
        self.notes.images.iter().map(|image| image.size).sum()
    }

    /// Looks what is there, and decides what is to be done.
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
            // An earlier attempt may have ended between the two halves.
            if matches!(state, State::Paused(_)) {
                self.hypervisor.resume(machine).await.map_err(LiveError::from)?;
            }
            self.notes.is_flushing = false;
            self.save()?;
        }
        if state == State::Off {
            if self.notes.has_new_server {
                // Its next QEMU connects to the present one.
                self.notes.has_new_server = false;
                self.save()?;
            }
        } else if !self.notes.has_started {
            self.notes.has_started = !plan::is_starting(&state);
            // A person may have been faster than us.
            let machine = self.notes.machine;
            self.prepared(machine)?;
        }
        let mut images = Vec::with_capacity(self.notes.images.len());
        for (at, image) in self.notes.images.iter().enumerate() {
            let (seen, moved) = self.look(image, state != State::Off).await?;
            images.push(seen);
            self.moved[at] = moved.max(self.moved[at]);
        }
        self.note_whole(&images).await?;
        if !plan::stays_unwritten(&self.seen, &images) {
            self.flushes = 0;
        }
        self.seen = images.clone();
        self.resumed = self.resumed.filter(|(_, last)| last.elapsed() < RESUMED);
        let seen = Seen {
            images,
            is_prepared: self.notes.is_prepared,
            is_defined,
            has_started: self.notes.has_started,
            state,
            failing: self.resumed.map(|(first, _)| first.elapsed()),
            has_new_server: self.notes.has_new_server,
        };
        Ok(plan::next(&seen))
    }

    /// Waits for a while, or until QEMU has moved all data of a disk. What it has in memory then would be lost with it.
    pub async fn rest(&self) {
        let until = Instant::now() + LOOK;
        while Instant::now() < until {
            tokio::time::sleep(GLANCE).await;
            for (image, seen) in self.notes.images.iter().zip(&self.seen) {
                let below = match seen {
                    Image::Standing { .. } | Image::Moved => stands_on(&image.disk, &image.path).await,
                    _ => Ok(None),
                };
                if matches!(below, Ok(Some(Below::Nothing | Below::Torn))) {
                    return;
                }
            }
        }
    }

    /// How an image is, and how many of its bytes were moved, as far as that is known.
    async fn look(&self, image: &Overlay, is_on: bool) -> Result<(Image, u64), LiveError> {
        if image.is_whole {
            return Ok((Image::Whole, image.size));
        }
        Ok(match stands_on(&image.disk, &image.path).await? {
            None if is_removed(&image.path, self.notes.device) => (Image::Gone, 0),
            Some(Below::Nothing) => (Image::Whole, image.size),
            Some(Below::Torn) => (Image::Loose, 0),
            Some(Below::Named(below)) if below == image.below => {
                let path = image.path.to_string_lossy();
                let pulled = match is_on {
                    true => self.hypervisor.pulled(self.notes.machine, &path).await,
                    false => Ok(None),
                };
                match pulled {
                    Ok(Some(Pulled::All)) => (Image::Moved, image.size),
                    Ok(Some(Pulled::Bytes(moved))) => (Image::Standing { is_moving: true }, moved.min(image.size)),
                    // Why it refuses shows when it is asked to move them.
                    Ok(None) | Err(HypervisorError::Refused { .. }) => (Image::Standing { is_moving: false }, 0),
                    // Who does not answer now is asked again.
                    Err(_) => (Image::Standing { is_moving: true }, 0),
                }
            }
            // Its file system is away. Or somebody has put it on something else, and knows why.
            None | Some(Below::Named(_)) => (Image::Standing { is_moving: true }, 0),
        })
    }

    /// Notes which images need the point no more.
    async fn note_whole(&mut self, seen: &[Image]) -> Result<(), WorkerError> {
        let is_new = |image: &Overlay, seen: &Image| *seen == Image::Whole && !image.is_whole;
        if !self
            .notes
            .images
            .iter()
            .zip(seen)
            .any(|(image, seen)| is_new(image, seen))
        {
            return Ok(());
        }
        if seen.iter().all(|seen| matches!(seen, Image::Whole | Image::Gone)) {
            // Before the notes: after an error the next look does it again.
            self.let_go().await?;
        }
        for (image, seen) in self.notes.images.iter_mut().zip(seen) {
            if is_new(image, seen) {
                tracing::info!(disk = image.disk, "all data of the disk are in its image");
                image.is_whole = true;
            }
        }
        self.save()
    }

    /// Does what [`Self::next`] has decided last. Making the machine is the caller's part.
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
                tracing::warn!(%machine, "the machine is paused because of an I/O error; resuming it");
                let now = Instant::now();
                self.resumed = Some((self.resumed.map_or(now, |(first, _)| first), now));
                self.hypervisor.resume(machine).await.map_err(LiveError::from)?;
            }
            Step::Restart => {
                // Without libvirt only a person starts the machine again, so only a person ends it.
                if self.notes.is_by_hand || self.hypervisor.lacks_room(machine).await.map_err(LiveError::from)? {
                    return Err(LiveError::Halted(self.notes.name.clone()).into());
                }
                tracing::warn!(%machine, "QEMU does not connect to the new server of the point, so the machine is restarted; all that it has written stays");
                // Whoever finds it off starts it.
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

    /// Asks QEMU to move the data of all images that it does not move yet. If it cannot, the next look finds that.
    async fn pull(&mut self) -> Result<(), WorkerError> {
        if self.asked.is_some_and(|asked| asked.elapsed() < AGAIN) {
            return Ok(());
        }
        if self.asked.replace(Instant::now()).is_some() && self.notes.has_new_server {
            tracing::warn!(
                name = self.notes.name,
                "QEMU has not connected to the new server of the point; if that lasts, shut the machine down and start it again"
            );
        }
        for (image, seen) in self.notes.images.iter().zip(&self.seen) {
            if *seen != (Image::Standing { is_moving: false }) {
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

    /// Has QEMU write its tables. The next look finds whether it did: it does not if somebody has just paused the machine, or if its folder is full. After some times this
    /// fails with `never`.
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
        // ◆ It goes on when this attempt is stopped: else the machine would stand still.
        let flushing = tokio::spawn(async move { hypervisor.flush(machine).await });
        let flushed = finished(flushing.await).ok_or(WorkerError::Interrupted)?;
        flushed.map_err(LiveError::from)?;
        // A flush that was refused says nothing of the images.
        self.flushes += 1;
        self.notes.is_flushing = false;
        self.save()
    }

    /// Has images let the point go whose data were all moved.
    async fn let_images_go(&mut self) -> Result<(), WorkerError> {
        self.flush(LiveError::Unwritten).await?;
        for (image, seen) in self.notes.images.iter().zip(&self.seen) {
            // If QEMU has not written all, the next look finds the image as it was.
            if *seen == Image::Moved && look_at((&image.disk, &image.path), is_filled).await? {
                let path = image.path.to_string_lossy();
                let let_go = self.hypervisor.let_go(self.notes.machine, &path).await;
                let_go.map_err(LiveError::from)?;
            }
        }
        Ok(())
    }

    /// libvirt itself forgets what the disks stood on, also for the next start. If it did not, the machine would not start without its server.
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

    /// Puts images that QEMU left too early on the point again.
    ///
    /// ◆ libvirt hears of it first. Its definition says that nothing is below them, and counts more than what the images say. Once the images say it, nobody comes back here.
    async fn put_back(&self) -> Result<(), WorkerError> {
        let images = self.notes.images.iter().zip(&self.seen);
        let loose: Vec<&Overlay> = images
            .filter(|(_, seen)| **seen == Image::Loose)
            .map(|(image, _)| image)
            .collect();
        if !self.notes.is_by_hand {
            self.put_definition_back(&loose).await?;
        }
        for image in loose {
            tracing::warn!(
                disk = image.disk,
                "the machine ended before QEMU had written all of the disk; it needs its recovery point again"
            );
            let stood = qemu::stand_on(&image.path, &image.below).await;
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
            // Whoever defines it again finds what the images say.
            Err(HypervisorError::Gone { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let targets: Vec<&str> = loose.iter().map(|image| image.disk.as_str()).collect();
        definition::stand(&mut definition, &self.notes.socket.to_string_lossy(), &targets);
        Ok(self.hypervisor.define(&definition).await?)
    }
}

/// Whether a machine was made for the job of the process with this folder. Until the log knows that the job has ended, the next attempt needs the notes: without them, it would
/// take disks that are complete for somebody else's.
pub(crate) fn has_machine(room: &Path) -> bool {
    let notes = std::fs::read(room.join(NOTES)).ok();
    let notes = notes.and_then(|notes| serde_json::from_slice::<Notes>(&notes).ok());
    notes.is_some_and(|notes| notes.is_prepared)
}

/// Whether images still stand on the point, of a machine that a process with this folder serves. Notes that cannot be read are believed to say so.
pub fn is_needed(room: &Path) -> bool {
    let Ok(notes) = std::fs::read(room.join(NOTES)) else {
        return true;
    };
    let Ok(notes) = serde_json::from_slice::<Notes>(&notes) else {
        return true;
    };
    let is_gone =
        |image: &Overlay| matches!(overlay::stands_on(&image.path), Ok(None)) && is_removed(&image.path, notes.device);
    notes.is_prepared && !notes.images.iter().all(|image| image.is_whole || is_gone(image))
}

/// Whether a file that is not there was removed. ◆ If the file system is not mounted now, the file comes back, and needs its point.
fn is_removed(path: &Path, device: u64) -> bool {
    let above = path
        .ancestors()
        .skip(1)
        .find_map(|folder| std::fs::metadata(folder).ok());
    above.is_some_and(|found| found.dev() == device)
}

#[cfg(test)]
mod tests;
