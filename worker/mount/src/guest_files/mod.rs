//! Reads single files of a recovery point.
//!
//! No file system of a backup is read by this program, or by the kernel of this host: it may have been made to harm whoever mounts it. An image does that, in a machine of
//! its own (`vm`), which lives for one point and is never used again. `files-image` has what runs there.
//!
//! ```text
//! served::disks ─► nbd::server ─► vm (QEMU: kernel, mount, tar, find) ─► port ─► wire, archive ─► unpack
//! ```
//! Journals are replayed, since the disks of a backup are those of a machine that lost its power. `mounts` puts the file systems where the machine has them, and `path`
//! follows its links. What comes out of the image is foreign. `wire`, `archive` and `registry` parse it with bounds, and `unpack` writes beneath one folder only.

mod archive;
mod contents;
mod error;
mod foreign;
mod here;
mod image;
mod monitor;
mod mounts;
mod open_points;
mod path;
mod port;
mod registry;
mod remote;
mod service;
mod unpack;
mod vm;
mod wire;

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use zeroize::Zeroizing;

pub use error::FilesError;
pub use foreign::read_foreign;
pub use here::FilesHere;
pub use image::{Image, image};
pub use open_points::{Notes, Seen};
pub use path::{GuestPath, PathError};
pub use remote::RemotePoint;
pub use unpack::{UnpackOptions, Unpacked, check_room, unpack};
pub use wire::{FileKind, ProtocolError};

pub use open_points::{Desk, Reading};
pub use service::FilesService;

use archive::filter::{Telling, sieved};
use mounts::{Place, System, candidates, led_by_drive, name_of, named_root, of_linux, of_windows, several};
use path::{Step, Way};
use port::{Answer, Ports, Question, said, unreadable};
use vm::Memory;
use wire::{Device, Found, Listing, TEXT_MAX, devices};

use crate::nbd::server::Exported;
use crate::served;

/// Disks of a point that the image takes.
pub const DISKS_MAX: usize = 24;
/// The machine as it mounts its file systems, in the image.
const MACHINE: &str = "/m";
/// Each file system by its name, in the image.
const VOLUMES: &str = "/d";
/// Longest registry that is read for drive letters.
const HIVE_MAX: usize = 128 << 20;

/// A file of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Where it is.
    pub path: GuestPath,
    /// What it is.
    pub kind: FileKind,
    /// Its permissions, with the bits for setuid, setgid and sticky.
    pub mode: u32,
    /// The number of its owner.
    pub owner: u32,
    /// The number of its group.
    pub group: u32,
    /// How many names it has.
    pub links: u64,
    /// Its length, bytes.
    pub size: u64,
    /// What it takes on its disk, bytes.
    pub allocated: u64,
    /// When it was changed last, seconds since 1970 and nanoseconds behind that.
    pub modified: (i64, u32),
    /// Where a link leads.
    pub target: Vec<u8>,
}

/// A file system of a point, or something that could be one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The disk, with the number of its partition; or the name of a volume or array.
    pub name: String,
    /// `ext4`, `crypto_LUKS`.
    pub format: String,
    /// As people have called it.
    pub label: String,
    /// Where the machine mounts it.
    pub mounted: Vec<GuestPath>,
    /// A passphrase opens it.
    pub is_locked: bool,
    /// Why nothing can be read there.
    pub problem: Option<String>,
}

/// Where paths begin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Tree {
    /// As the machine has them.
    #[default]
    Machine,
    /// On a disk, with the number of the partition first if it has any; or on a volume.
    Volume(String),
}

/// Passphrases of encrypted disks.
pub type Passphrases = Vec<Zeroizing<Vec<u8>>>;

/// A point whose files can be read. Clones share it, and the last one ends the image.
#[derive(Clone)]
pub struct OpenPoint {
    ports: Arc<Ports>,
    volumes: Arc<Vec<Volume>>,
    /// File systems of Windows: their folders in the image, and where the machine has them if it does.
    drives: Arc<Vec<(String, Option<GuestPath>)>>,
    /// What the tools complained about when they looked for volumes.
    complaint: Option<String>,
    /// The folder of the only file system, where the disks have no system.
    only: Option<GuestPath>,
}

/// Files as they are found.
pub type Entries = BoxStream<'static, Result<Vec<Entry>, FilesError>>;
/// An archive as it is made.
pub type Archived = BoxStream<'static, Result<Bytes, FilesError>>;

impl OpenPoint {
    /// Starts the image with all disks of a point, and finds their file systems.
    ///
    /// # Errors
    /// When the image is missing or does not run, and those of the store.
    pub async fn open(
        reader: &VaultReader,
        point: &Manifest,
        image: &Image,
        passphrases: &Passphrases,
    ) -> Result<Self, FilesError> {
        let names = point.disks.iter().map(|disk| disk.name.clone()).collect();
        let disks = served::disks(reader, point).await;
        Self::of_disks(names, disks, image, passphrases).await
    }

    /// The same with any disks.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn of_disks(
        names: Vec<String>,
        disks: Vec<Arc<dyn Exported>>,
        image: &Image,
        passphrases: &Passphrases,
    ) -> Result<Self, FilesError> {
        if disks.len() > DISKS_MAX {
            return Err(FilesError::Disks(disks.len()));
        }
        let memory = match passphrases.is_empty() {
            true => Memory::Usual,
            false => Memory::Unlocks,
        };
        let ports = Ports::begin(image, &disks, memory).await?;
        for passphrase in passphrases {
            ports.done(Question::new("unlock").with(passphrase.as_slice())).await?;
        }
        let (devices, complaint) = devices(&ports.done(Question::new("scan")).await?)?;
        ports.has_begun();
        let mut opened = Self {
            ports,
            volumes: Arc::default(),
            drives: Arc::default(),
            complaint,
            only: None,
        };
        let (places, more) = opened.mount(&devices, &names).await?;
        let complaints: Vec<String> = opened.complaint.take().into_iter().chain(more).collect();
        opened.complaint = (!complaints.is_empty()).then(|| complaints.join("; "));
        let drive = |(number, device): (usize, &Device)| {
            let place = places.iter().find(|place| place.device == number);
            let folder = device.folder.clone().filter(|_| device.format == "ntfs")?;
            Some((folder, place.map(|place| place.at.clone())))
        };
        opened.drives = Arc::new(devices.iter().enumerate().filter_map(drive).collect());
        let volume = |device: &Device| {
            let is_locked = matches!(device.format.as_str(), "crypto_LUKS" | "BitLocker");
            let is_open = devices
                .iter()
                .any(|other| other.unlocked.as_deref() == Some(device.name.as_str()));
            let folder = device.folder.as_deref();
            let mounted = places.iter().filter(|place| devices[place.device].name == device.name);
            let is_shown = device.has_files || is_locked && !is_open || device.problem.is_some();
            is_shown.then(|| Volume {
                name: name_of(&devices, device, &names),
                format: device.format.clone(),
                label: device.label.clone(),
                mounted: mounted.map(|place| place.at.clone()).collect(),
                is_locked: is_locked && folder.is_none(),
                problem: device.problem.clone(),
            })
        };
        opened.volumes = Arc::new(devices.iter().filter_map(volume).collect());
        Ok(opened)
    }

    /// Puts the file systems where the machine has them, and each below its own name. Also gives what a person has to know of that.
    async fn mount(&mut self, devices: &[Device], names: &[String]) -> Result<(Vec<Place>, Vec<String>), FilesError> {
        for device in devices {
            if let Some(folder) = &device.folder {
                let name = name_of(devices, device, names);
                let at = format!("{VOLUMES}/{name}");
                match self.ports.done(Question::new("bind").with(folder).with(at)).await {
                    // Another file system is where its folder would be. The paths of the machine may lead to it still.
                    Err(FilesError::Incomplete(why)) => {
                        tracing::warn!(name, why, "a file system is not shown under its own name");
                    }
                    done => drop(done?),
                }
            }
        }
        let (systems, damage) = self.systems(devices).await?;
        let mut complaints = Vec::from_iter(damage);
        let (mut binds, mut only) = (Vec::new(), None);
        let wanted = match systems.first() {
            Some(mut system) => {
                let mut text = self.mounts_of(system).await?;
                if let Some(named) = named_root(devices, &systems, &text) {
                    system = named;
                    text = self.mounts_of(system).await?;
                }
                complaints.extend(several((devices, names), &systems, system));
                match system.is_windows() {
                    true => of_windows(devices, system.device, &registry::drives(&text)),
                    false => {
                        let places = of_linux(devices, (system.device, &system.root), &text);
                        complaints.extend(mounts::unmounted(&text, &places));
                        binds = mounts::binds(&text);
                        places
                    }
                }
            }
            // No system is on these disks, or one that we do not know.
            None => {
                let named = devices.iter().enumerate().filter_map(|(number, device)| {
                    let name = name_of(devices, device, names);
                    Some(Place {
                        device: number,
                        folder: device.folder.clone()?.into_bytes(),
                        at: GuestPath::parse(name.as_bytes()).ok()?,
                    })
                });
                let named: Vec<Place> = named.collect();
                if let [place] = &named[..] {
                    only = Some(place.at.clone());
                }
                named
            }
        };
        let mut places = Vec::with_capacity(wanted.len());
        for place in wanted {
            match self.bind(&place.folder, &place.at).await {
                Ok(()) => places.push(place),
                Err(FilesError::Incomplete(why)) => {
                    tracing::warn!(at = %place.at, why, "a file system is not shown where the machine has it; its volume shows it");
                }
                Err(error) => return Err(error),
            }
        }
        for (from, at) in binds {
            let bound = async {
                self.bind(&self.resolve(&Tree::Machine, &from, true).await?, &at)
                    .await?;
                // It hides the file systems that the machine mounts within it.
                let hidden: Vec<&Place> = places
                    .iter()
                    .filter(|place| place.at.parts().starts_with(at.parts()) && place.at != at)
                    .collect();
                for place in hidden {
                    self.bind(&place.folder, &place.at).await?;
                }
                Ok(())
            };
            match bound.await {
                Err(FilesError::Missing(_) | FilesError::Incomplete(_) | FilesError::Circle(_)) => {
                    complaints.push(format!("paths do not lead to {from}, which the machine mounts at {at}"));
                }
                bound => bound?,
            }
        }
        self.only = only;
        Ok((places, complaints))
    }

    /// Shows a folder of the image at a path of the machine. The way there may lead through links of what is mounted already.
    async fn bind(&self, folder: &[u8], at: &GuestPath) -> Result<(), FilesError> {
        let at = match self.resolve(&Tree::Machine, at, true).await {
            Err(FilesError::Missing(_)) => within(MACHINE, at),
            at => at?,
        };
        self.ports
            .done(Question::new("bind").with(folder).with(at))
            .await
            .map(drop)
    }

    /// The file that tells what a system mounts.
    async fn mounts_of(&self, system: &System) -> Result<Vec<u8>, FilesError> {
        let question = Question::new("read").with(HIVE_MAX.to_string()).with(&system.file);
        Ok(self.ports.text(question, HIVE_MAX).await?.0)
    }

    /// The systems on these disks, and why another one may be missing. The machine most likely runs the first.
    async fn systems(&self, devices: &[Device]) -> Result<(Vec<System>, Option<String>), FilesError> {
        let mut systems = candidates(devices);
        if systems.is_empty() {
            return Ok((systems, None));
        }
        let question = systems
            .iter()
            .fold(Question::new("stat"), |question, system| question.with(&system.file));
        // Most of them are missing, which is no error here.
        let (found, end) = self.ports.text(question, TEXT_MAX).await?;
        let found = Listing::default().feed(&found)?;
        systems.retain(|system| {
            let found = found.iter().find(|found| found.path == system.file.as_bytes());
            found.is_some_and(|found| found.kind == FileKind::File)
        });
        Ok((systems, unreadable(&end)))
    }

    /// Whether the image has gone, so that nothing of the point can be read any more.
    async fn has_ended(&self) -> bool {
        self.ports.has_ended().await
    }

    /// All that was found on the disks.
    pub fn volumes(&self) -> &[Volume] {
        &self.volumes
    }

    /// What may be missing because of the disks that the point has, such as a part of a volume group.
    pub fn complaint(&self) -> Option<&str> {
        self.complaint.as_deref()
    }

    /// The folder of the image where a path begins, and what is left of the path. Links lead within that folder.
    fn begin(&self, tree: &Tree, path: &GuestPath) -> Result<(String, GuestPath), FilesError> {
        let Tree::Volume(name) = tree else {
            // A path need not begin with the name of the only file system.
            if let (Some(only), Some(first)) = (&self.only, path.parts().first())
                && only.parts().first() != Some(first)
            {
                return Ok((format!("{MACHINE}{only}"), path.clone()));
            }
            return Ok((MACHINE.to_owned(), path.clone()));
        };
        let is_volume = |name: &str| self.volumes.iter().any(|volume| volume.name == name);
        if is_volume(name) {
            return Ok((format!("{VOLUMES}/{name}"), path.clone()));
        }
        // A disk with partitions: the first name is the number of one.
        if let Some((first, rest)) = path.split_first() {
            let name = format!("{name}/{}", String::from_utf8_lossy(first));
            if is_volume(&name) {
                return Ok((format!("{VOLUMES}/{name}"), rest));
            }
        }
        let is_above = |volume: &Volume| {
            volume
                .name
                .strip_prefix(name.as_str())
                .is_some_and(|rest| rest.starts_with('/'))
        };
        match !name.is_empty() && self.volumes.iter().any(is_above) {
            true => Ok((format!("{VOLUMES}/{name}"), path.clone())),
            false => Err(FilesError::Volume(name.clone())),
        }
    }

    /// Finds a path in the image, through the links of the machine. `to_end`: also through the last one.
    async fn resolve(&self, tree: &Tree, path: &GuestPath, to_end: bool) -> Result<Vec<u8>, FilesError> {
        let (base, rest) = self.begin(tree, path)?;
        let mut way = Way::new(rest, to_end);
        let drives = self.drives.iter().filter_map(|(folder, at)| match tree {
            Tree::Machine => Some((folder.as_str(), at.clone()?)),
            Tree::Volume(_) => Some((folder.as_str(), GuestPath::default())),
        });
        let drives: Vec<(&str, GuestPath)> = drives.collect();
        loop {
            let stops = way.stops();
            if stops.is_empty() {
                return Ok(base.into_bytes());
            }
            let places: Vec<Vec<u8>> = stops.iter().map(|stop| within(&base, stop)).collect();
            let question = places
                .iter()
                .fold(Question::new("stat"), |question, place| question.with(place));
            let (text, end) = self.ports.text(question, TEXT_MAX).await?;
            let mut found = Listing::default().feed(&text)?;
            for found in &mut found {
                if let Some(target) = led_by_drive(&found.target, &drives) {
                    found.target = target;
                }
            }
            let found: Vec<Option<&Found>> = places
                .iter()
                .map(|place| found.iter().find(|found| found.path == *place))
                .collect();
            match way.go(&found) {
                Step::There(path) => return Ok(within(&base, &path)),
                Step::Again => {}
                Step::Circle => return Err(FilesError::Circle(path.clone())),
                Step::ForWindows(path) => return Err(FilesError::OnlyWindows(path.to_string())),
                Step::Missing { folder, name } => {
                    // What cannot be read may be there.
                    if let Some(why) = unreadable(&end) {
                        return Err(FilesError::Incomplete(why));
                    }
                    let other = self.other_spelling(&within(&base, &folder), &name).await?;
                    let other = other.ok_or_else(|| FilesError::Missing(path.clone()))?;
                    way.respell(&folder, &other);
                }
            }
        }
    }

    /// The only name of a folder that differs from this one in upper and lower case alone. Windows does not tell them apart, and people type either.
    async fn other_spelling(&self, folder: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, FilesError> {
        let mut answer = self.ports.ask(Question::new("list").with(folder)).await?;
        let (mut listing, mut others) = (Listing::default(), Vec::new());
        while let Some(piece) = answer.next().await? {
            for found in listing.feed(&piece)? {
                let other = last_name(&found.path);
                let lower = |name: &[u8]| String::from_utf8_lossy(name).to_lowercase();
                if other != name && lower(other) == lower(name) {
                    others.push(other.to_vec());
                }
            }
        }
        Ok(others.pop().filter(|_| others.is_empty()))
    }

    /// What is at a path: the file itself, or all that is in the folder. In no order, some at a time.
    ///
    /// # Errors
    /// When nothing is there. Later errors come in the stream, after what could be read.
    pub async fn list(&self, tree: &Tree, path: &GuestPath) -> Result<Entries, FilesError> {
        let place = self.resolve(tree, path, true).await?;
        let (text, _) = self.ports.text(Question::new("stat").with(&place), TEXT_MAX).await?;
        let found = Listing::default().feed(&text)?;
        let is_folder = found.first().is_some_and(|found| found.kind == FileKind::Folder);
        let verb = if is_folder { "list" } else { "stat" };
        let above = if is_folder { path.clone() } else { path.parent() };
        let to_entry = move |found: Found| {
            let path = above.join(last_name(&found.path));
            entry(found, path)
        };
        self.entries(Question::new(verb).with(&place), to_entry).await
    }

    /// Everything whose name matches a pattern, where `*` and `?` stand for other letters. Each comes as soon as it is found.
    ///
    /// # Errors
    /// As for [`Self::list`].
    pub async fn find(&self, pattern: &[u8]) -> Result<Entries, FilesError> {
        let to_entry = |found: Found| {
            let path = found.path.strip_prefix(MACHINE.as_bytes()).unwrap_or(&found.path);
            let path = GuestPath::found(path);
            entry(found, path)
        };
        self.entries(Question::new("find").with(pattern).with(MACHINE), to_entry)
            .await
    }

    async fn entries(
        &self,
        question: Question,
        to_entry: impl Fn(Found) -> Entry + Send + 'static,
    ) -> Result<Entries, FilesError> {
        let coming = Coming {
            answer: self.ports.ask(question).await?,
            listing: Listing::default(),
            to_entry,
        };
        Ok(stream::try_unfold(Some(coming), next_entries).boxed())
    }

    /// What a file, or a folder with all that is in it, takes on its disk, bytes.
    ///
    /// # Errors
    /// When nothing is there.
    pub async fn room(&self, tree: &Tree, path: &GuestPath) -> Result<u64, FilesError> {
        let place = self.resolve(tree, path, false).await?;
        let (text, _) = self.ports.text(Question::new("room").with(place), TEXT_MAX).await?;
        let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let kib = std::str::from_utf8(&text[..digits]).ok();
        let kib = kib.and_then(|kib| kib.parse::<u64>().ok());
        let kib = kib.ok_or(ProtocolError("a file takes no number of bytes"))?;
        Ok(kib.saturating_mul(1 << 10))
    }

    /// An archive of a file, or of a folder with all that is in it: tar, in the format of POSIX. Its paths begin with the file's own name.
    ///
    /// # Errors
    /// When nothing is there. The last item of the stream is an error if some files could not be opened, or only Windows can read them: the archive has all others.
    /// ◆ Where the contents of a file cannot be read, the archive ends before that file: nobody gets zeros in their place.
    pub async fn archive(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, FilesError> {
        self.archive_telling(tree, path, Telling::Error).await
    }

    /// The same, where the caller chooses how it learns of missing files.
    async fn archive_telling(&self, tree: &Tree, path: &GuestPath, telling: Telling) -> Result<Archived, FilesError> {
        let place = self.resolve(tree, path, false).await?;
        Ok(sieved(self.packed(&place, path).await?, telling))
    }

    /// The contents of a file, or of that to which a link leads.
    ///
    /// # Errors
    /// As for [`Self::archive`]. What is no file gives an error in the stream.
    pub async fn contents(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, FilesError> {
        let place = self.resolve(tree, path, true).await?;
        Ok(contents::contents(path.clone(), self.packed(&place, path).await?))
    }

    async fn packed(&self, place: &[u8], path: &GuestPath) -> Result<Archived, FilesError> {
        let at = place.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        // A whole tree has no name of its own.
        let (folder, name) = match path.name().is_empty() {
            true => (place, &b"."[..]),
            false => (&place[..at], &place[at + 1..]),
        };
        let answer = self.ports.ask(Question::new("tar").with(folder).with(name)).await?;
        Ok(stream::try_unfold(Some(answer), next_piece).boxed())
    }
}

/// Files that the image still looks for.
struct Coming<F> {
    answer: Answer,
    listing: Listing,
    to_entry: F,
}

/// What a stream gives next, and how it goes on.
type Next<T, State> = Result<Option<(T, Option<State>)>, FilesError>;

async fn next_entries<F: Fn(Found) -> Entry>(coming: Option<Coming<F>>) -> Next<Vec<Entry>, Coming<F>> {
    let Some(mut coming) = coming else { return Ok(None) };
    while let Some(piece) = coming.answer.next().await? {
        let found = coming.listing.feed(&piece)?.into_iter();
        let entries: Vec<Entry> = found.map(&coming.to_entry).collect();
        if !entries.is_empty() {
            return Ok(Some((entries, Some(coming))));
        }
    }
    coming.listing.finish()?;
    ended(coming.answer)
}

async fn next_piece(answer: Option<Answer>) -> Next<Bytes, Answer> {
    let Some(mut answer) = answer else { return Ok(None) };
    match answer.next().await? {
        Some(piece) => Ok(Some((piece, Some(answer)))),
        None => ended(answer),
    }
}

/// The end of a stream: an error if the tools could not read everything.
fn ended<T, State>(answer: Answer) -> Next<T, State> {
    let end = answer.end();
    match end.status {
        0 => Ok(None),
        _ => Err(FilesError::Incomplete(said(&end))),
    }
}

/// A path of a tree, in the image.
fn within(base: &str, path: &GuestPath) -> Vec<u8> {
    match path.parts().is_empty() {
        true => base.as_bytes().to_vec(),
        false => [base.as_bytes(), &path.to_bytes()].concat(),
    }
}

fn last_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

fn entry(found: Found, path: GuestPath) -> Entry {
    Entry {
        path,
        kind: found.kind,
        mode: found.mode,
        owner: found.owner,
        group: found.group,
        links: found.links,
        size: found.size,
        allocated: found.allocated,
        modified: found.modified,
        target: found.target,
    }
}
