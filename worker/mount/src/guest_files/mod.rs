//! File-level restore: reads single files of a recovery point.
//!
//! Neither this program nor the host's kernel parses a backup's file system, because it may be malicious.
//! A boot image (built from `files-image`) does that in a helper VM (`vm`), which serves one point and is never reused.
//!
//! ```text
//! served::disks ─► nbd::server ─► vm (QEMU: kernel, mount, tar, find) ─► port ─► wire, archive ─► unpack
//! ```
//! Journals are replayed, since the disks of a backup look like those after a power loss. `mounts` places file systems at the guest's mount points.
//! `path` follows links. The image's output is untrusted: `wire`, `archive` and `registry` parse it with bounds.
//! `unpack` writes beneath one directory only.

mod archive;
mod contents;
mod error;
mod fuzz_entry;
mod image;
mod in_process;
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
use tresor_worker_nbd::server::Exported;
use zeroize::Zeroizing;

pub use error::FilesError;
pub use fuzz_entry::read_foreign;
pub use image::{Image, image};
pub use in_process::InProcessFiles;
pub use open_points::{AccessAudit, FileAccess};
pub use path::{GuestPath, PathError};
pub use remote::RemotePoint;
pub use unpack::{UnpackOptions, Unpacked, check_room, unpack};
#[doc(hidden)]
pub use vm::probe;
pub use wire::{FileKind, ProtocolError};

pub use open_points::{BrowseSession, PointRegistry};
pub use service::FilesService;

use archive::filter::{OmissionReport, sieved};
use mounts::{GuestMount, System, candidates, led_by_drive, name_of, named_root, of_linux, of_windows, several};
use path::{PathResolver, Step};
use port::{ImageRequest, ImageResponse, Ports, said, unreadable};
use vm::Memory;
use wire::{Device, FileStat, Listing, TEXT_MAX, devices};

use crate::served;

#[doc(hidden)]
pub use crate::released::guest_files::*;

/// Most disks that the image accepts.
pub const DISKS_MAX: usize = 24;
/// Where the image has the guest's file systems, arranged as the guest mounts them.
const MACHINE: &str = "/m";
/// Where the image has each file system under its own name.
const VOLUMES: &str = "/d";
/// Largest registry hive that is read for drive letters.
const HIVE_MAX: usize = 128 << 20;

/// A file of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub path: GuestPath,
    pub kind: FileKind,
    /// Permissions, including the setuid, setgid and sticky bits.
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    /// Hard link count.
    pub links: u64,
    pub size: u64,
    /// Bytes allocated on disk.
    pub allocated: u64,
    /// Unix time in seconds, and nanoseconds.
    pub modified: (i64, u32),
    /// The target of a symbolic link.
    pub target: Vec<u8>,
}

/// A file system of a point, or a device that may hold one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// The disk, with the number of its partition; or the name of a volume or array.
    pub name: String,
    /// `ext4`, `crypto_LUKS`.
    pub format: String,
    pub label: String,
    /// The guest's mount points.
    pub mounted: Vec<GuestPath>,
    /// The volume needs a passphrase.
    pub is_locked: bool,
    /// Why the volume cannot be read.
    pub problem: Option<String>,
}

/// The root from which paths are resolved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Tree {
    /// The guest's own root, with its mounts.
    #[default]
    Machine,
    /// A volume or a disk. On a partitioned disk, paths begin with the partition number.
    Volume(String),
}

/// Passphrases of encrypted disks.
pub type Passphrases = Vec<Zeroizing<Vec<u8>>>;

/// A point whose files can be read. Clones share the image, which stops when the last one is dropped.
#[derive(Clone)]
pub struct OpenPoint {
    ports: Arc<Ports>,
    volumes: Arc<Vec<Volume>>,
    /// Windows file systems: their directories in the image, and their paths in the guest, if any.
    drives: Arc<Vec<(String, Option<GuestPath>)>>,
    /// Warnings from the scan for volumes.
    complaint: Option<String>,
    /// The directory of the only file system, if the disks have no operating system.
    only: Option<GuestPath>,
}

/// A stream of directory entries, in batches.
pub type Entries = BoxStream<'static, Result<Vec<Entry>, FilesError>>;
/// A stream of archive bytes.
pub type Archived = BoxStream<'static, Result<Bytes, FilesError>>;

impl OpenPoint {
    /// Boots the image with all disks of a point, and finds their file systems.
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

    /// Like [`Self::open`], for arbitrary disks.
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
            ports
                .done(ImageRequest::new("unlock").with(passphrase.as_slice()))
                .await?;
        }
        let (devices, complaint) = devices(&ports.done(ImageRequest::new("scan")).await?)?;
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

    /// Mounts each file system at the guest's mount point, and under its own name. Also returns warnings for the user.
    async fn mount(
        &mut self,
        devices: &[Device],
        names: &[String],
    ) -> Result<(Vec<GuestMount>, Vec<String>), FilesError> {
        for device in devices {
            if let Some(folder) = &device.folder {
                let name = name_of(devices, device, names);
                let at = format!("{VOLUMES}/{name}");
                match self.ports.done(ImageRequest::new("bind").with(folder).with(at)).await {
                    // Another file system occupies this directory. The guest's paths may still reach this one.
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
            // These disks have no operating system that we know.
            None => {
                let named = devices.iter().enumerate().filter_map(|(number, device)| {
                    let name = name_of(devices, device, names);
                    Some(GuestMount {
                        device: number,
                        folder: device.folder.clone()?.into_bytes(),
                        at: GuestPath::parse(name.as_bytes()).ok()?,
                    })
                });
                let named: Vec<GuestMount> = named.collect();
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
                    tracing::warn!(at = %place.at, why, "a file system is not shown where the VM has it; its volume shows it");
                }
                Err(error) => return Err(error),
            }
        }
        for (from, at) in binds {
            let bound = async {
                self.bind(&self.resolve(&Tree::Machine, &from, true).await?, &at)
                    .await?;
                // The bind mount hides the file systems mounted below it, so mount them again.
                let hidden: Vec<&GuestMount> = places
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
                    complaints.push(format!("paths do not lead to {from}, which the VM mounts at {at}"));
                }
                bound => bound?,
            }
        }
        self.only = only;
        Ok((places, complaints))
    }

    /// Bind-mounts a directory of the image at a guest path. The path may go through links in file systems that are already mounted.
    async fn bind(&self, folder: &[u8], at: &GuestPath) -> Result<(), FilesError> {
        let at = match self.resolve(&Tree::Machine, at, true).await {
            Err(FilesError::Missing(_)) => within(MACHINE, at),
            at => at?,
        };
        self.ports
            .done(ImageRequest::new("bind").with(folder).with(at))
            .await
            .map(drop)
    }

    /// Reads a system's `fstab` or registry hive.
    async fn mounts_of(&self, system: &System) -> Result<Vec<u8>, FilesError> {
        let question = ImageRequest::new("read").with(HIVE_MAX.to_string()).with(&system.file);
        Ok(self.ports.text(question, HIVE_MAX).await?.0)
    }

    /// The operating systems on these disks, the most likely first, and why another one may be missing.
    async fn systems(&self, devices: &[Device]) -> Result<(Vec<System>, Option<String>), FilesError> {
        let mut systems = candidates(devices);
        if systems.is_empty() {
            return Ok((systems, None));
        }
        let question = systems.iter().fold(ImageRequest::new("stat"), |question, system| {
            question.with(&system.file)
        });
        // Most candidates do not exist, which is no error here.
        let (found, end) = self.ports.text(question, TEXT_MAX).await?;
        let found = Listing::default().feed(&found)?;
        systems.retain(|system| {
            let found = found.iter().find(|found| found.path == system.file.as_bytes());
            found.is_some_and(|found| found.kind == FileKind::File)
        });
        Ok((systems, unreadable(&end)))
    }

    /// Whether the image has stopped, so that the point can no longer be read.
    async fn has_ended(&self) -> bool {
        self.ports.has_ended().await
    }

    pub fn volumes(&self) -> &[Volume] {
        &self.volumes
    }

    /// A warning about what the point's disks may lack, such as a part of a volume group.
    pub fn complaint(&self) -> Option<&str> {
        self.complaint.as_deref()
    }

    /// Splits a path into its base directory in the image and the rest. Links resolve within that directory.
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
        // On a partitioned disk, the first component is the partition number.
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

    /// Resolves a guest path to a path in the image, following links. `to_end`: also follow a link in the last component.
    async fn resolve(&self, tree: &Tree, path: &GuestPath, to_end: bool) -> Result<Vec<u8>, FilesError> {
        let (base, rest) = self.begin(tree, path)?;
        let mut way = PathResolver::new(rest, to_end);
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
                .fold(ImageRequest::new("stat"), |question, place| question.with(place));
            let (text, end) = self.ports.text(question, TEXT_MAX).await?;
            let mut found = Listing::default().feed(&text)?;
            for found in &mut found {
                if let Some(target) = led_by_drive(&found.target, &drives) {
                    found.target = target;
                }
            }
            let found: Vec<Option<&FileStat>> = places
                .iter()
                .map(|place| found.iter().find(|found| found.path == *place))
                .collect();
            match way.go(&found) {
                Step::There(path) => return Ok(within(&base, &path)),
                Step::Again => {}
                Step::Circle => return Err(FilesError::Circle(path.clone())),
                Step::ForWindows(path) => return Err(FilesError::OnlyWindows(path.to_string())),
                Step::Missing { folder, name } => {
                    // An unreadable file may still exist.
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

    /// The only name in `folder` that differs from `name` just in case. Windows ignores case, and users type either form.
    async fn other_spelling(&self, folder: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, FilesError> {
        let mut answer = self.ports.ask(ImageRequest::new("list").with(folder)).await?;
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

    /// Lists a file or a directory's entries, unordered. Fails if the path is missing. Later errors come in the stream, after the readable entries.
    pub async fn list(&self, tree: &Tree, path: &GuestPath) -> Result<Entries, FilesError> {
        let place = self.resolve(tree, path, true).await?;
        let (text, _) = self
            .ports
            .text(ImageRequest::new("stat").with(&place), TEXT_MAX)
            .await?;
        let found = Listing::default().feed(&text)?;
        let is_folder = found.first().is_some_and(|found| found.kind == FileKind::Folder);
        let verb = if is_folder { "list" } else { "stat" };
        let above = if is_folder { path.clone() } else { path.parent() };
        let to_entry = move |found: FileStat| {
            let path = above.join(last_name(&found.path));
            entry(found, path)
        };
        self.entries(ImageRequest::new(verb).with(&place), to_entry).await
    }

    /// Streams all files whose names match a pattern with the wildcards `*` and `?`, as they are found. Errors are as for [`Self::list`].
    pub async fn find(&self, pattern: &[u8]) -> Result<Entries, FilesError> {
        let to_entry = |found: FileStat| {
            let path = found.path.strip_prefix(MACHINE.as_bytes()).unwrap_or(&found.path);
            let path = GuestPath::found(path);
            entry(found, path)
        };
        self.entries(ImageRequest::new("find").with(pattern).with(MACHINE), to_entry)
            .await
    }

    async fn entries(
        &self,
        question: ImageRequest,
        to_entry: impl Fn(FileStat) -> Entry + Send + 'static,
    ) -> Result<Entries, FilesError> {
        let coming = ListingStream {
            answer: self.ports.ask(question).await?,
            listing: Listing::default(),
            to_entry,
        };
        Ok(stream::try_unfold(Some(coming), next_entries).boxed())
    }

    /// The bytes allocated to a file or a directory tree.
    pub async fn room(&self, tree: &Tree, path: &GuestPath) -> Result<u64, FilesError> {
        let place = self.resolve(tree, path, false).await?;
        let (text, _) = self.ports.text(ImageRequest::new("room").with(place), TEXT_MAX).await?;
        let digits = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let kib = std::str::from_utf8(&text[..digits]).ok();
        let kib = kib.and_then(|kib| kib.parse::<u64>().ok());
        let kib = kib.ok_or(ProtocolError("a file takes no number of bytes"))?;
        Ok(kib.saturating_mul(1 << 10))
    }

    /// A POSIX tar archive of a file or a directory tree. Its paths begin with the file's own name.
    ///
    /// The stream ends with an error if some files could not be opened, or only Windows can read them. The archive has all other files.
    /// ◆ If a file's contents cannot be read, the archive ends before that file, so that nobody gets zeros in their place.
    pub async fn archive(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, FilesError> {
        self.archive_telling(tree, path, OmissionReport::Error).await
    }

    /// Like `archive`, but the caller chooses how missing files are reported.
    async fn archive_telling(
        &self,
        tree: &Tree,
        path: &GuestPath,
        telling: OmissionReport,
    ) -> Result<Archived, FilesError> {
        let place = self.resolve(tree, path, false).await?;
        Ok(sieved(self.packed(&place, path).await?, telling))
    }

    /// The contents of a file, following links. Errors are as for [`Self::archive`]. Anything but a regular file gives an error in the stream.
    pub async fn contents(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, FilesError> {
        let place = self.resolve(tree, path, true).await?;
        Ok(contents::contents(path.clone(), self.packed(&place, path).await?))
    }

    async fn packed(&self, place: &[u8], path: &GuestPath) -> Result<Archived, FilesError> {
        let at = place.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        // The root has no name of its own.
        let (folder, name) = match path.name().is_empty() {
            true => (place, &b"."[..]),
            false => (&place[..at], &place[at + 1..]),
        };
        let answer = self.ports.ask(ImageRequest::new("tar").with(folder).with(name)).await?;
        Ok(stream::try_unfold(Some(answer), next_piece).boxed())
    }
}

/// The state of a streamed listing.
struct ListingStream<F> {
    answer: ImageResponse,
    listing: Listing,
    to_entry: F,
}

/// A stream's next item and state.
type Next<T, State> = Result<Option<(T, Option<State>)>, FilesError>;

async fn next_entries<F: Fn(FileStat) -> Entry>(
    coming: Option<ListingStream<F>>,
) -> Next<Vec<Entry>, ListingStream<F>> {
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

async fn next_piece(answer: Option<ImageResponse>) -> Next<Bytes, ImageResponse> {
    let Some(mut answer) = answer else { return Ok(None) };
    match answer.next().await? {
        Some(piece) => Ok(Some((piece, Some(answer)))),
        None => ended(answer),
    }
}

/// The end of a stream: an error if the tools could not read everything.
fn ended<T, State>(answer: ImageResponse) -> Next<T, State> {
    let end = answer.end();
    match end.status {
        0 => Ok(None),
        _ => Err(FilesError::Incomplete(said(&end))),
    }
}

/// The path in the image of `path` below `base`.
fn within(base: &str, path: &GuestPath) -> Vec<u8> {
    match path.parts().is_empty() {
        true => base.as_bytes().to_vec(),
        false => [base.as_bytes(), &path.to_bytes()].concat(),
    }
}

fn last_name(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

fn entry(found: FileStat, path: GuestPath) -> Entry {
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
