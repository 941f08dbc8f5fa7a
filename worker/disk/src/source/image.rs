//! Reads images of other formats than raw, through our own `qemu-nbd`. Most data of a qcow2 image bypass it: see `mapped`.
//!
//! A header is untrusted input, and `backing file: /etc/shadow` must not end up in a backup. So before QEMU opens anything,
//! this module opens every file of the image, checks for writers, and validates all references.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::BytesMut;
use rustix::fs::{FileType, Mode, OFlags};
use tresor_worker_host::blocking::blocking;
use tresor_worker_nbd::NbdError;

use super::cached::is_cached;
use super::change_check::{WatchedFile, all_steady};
use super::header::{self, Backing, HeaderError};
use super::mapped::MappedImage;
use super::raw::check_size;
use super::{DiskFormat, DiskSource, Extent, ReadStability, SourceDescription, SourceError, SourceSpec, check_range};
use crate::nfs;
use crate::qemu::{Access, Node, QemuExport, Secret};

/// Maximum length of a backing chain.
pub(super) const CHAIN_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct ImageSource {
    export: QemuExport,
    mapped: Option<MappedImage>,
    files: std::sync::Arc<Vec<WatchedFile>>,
    size: u64,
    description: SourceDescription,
}

/// A validated backing chain, and all its open files.
#[derive(Debug)]
pub struct Chain {
    pub node: Node,
    pub files: Vec<WatchedFile>,
}

impl Chain {
    /// Whether each image in the chain is a single file.
    pub(crate) fn is_one_file_each(&self) -> bool {
        let images = std::iter::successors(Some(&self.node), |node| node.backing.as_deref());
        images.count() == self.files.len()
    }
}

impl ImageSource {
    pub(super) async fn open(spec: &SourceSpec, secrets: Vec<Option<Secret>>) -> Result<Self, SourceError> {
        let asked = spec.clone();
        let (chain, access, mapped) = blocking(move || {
            let chain = examine_encrypted(
                &asked.path,
                asked.format(),
                asked.allow_live,
                asked.allow_backing,
                &secrets,
            )?;
            let access = if reads_past_cache(&chain.files) {
                Access::ReadDirect
            } else {
                Access::Read
            };
            // ◆ With `allow_live`, a running QEMU may move clusters, and a change does not fail the backup.
            let mapped = if asked.allow_live {
                None
            } else {
                MappedImage::open(&chain)
            };
            Ok::<_, SourceError>((chain, access, mapped))
        })
        .await?;
        let failed = |source| SourceError::Qemu {
            path: spec.path.clone(),
            source,
        };
        let export = QemuExport::open(&chain.node, access).await.map_err(failed)?;
        let size = export.client.size();
        check_size(&spec.path, size)?;
        let description = SourceDescription::of(spec, chain.node.is_device, None);
        Ok(Self {
            export,
            mapped,
            files: std::sync::Arc::new(chain.files),
            size,
            description,
        })
    }

    /// Direct reads end with the server, whose lock marks the image as being read. The next read then reports why it has ended.
    fn mapped(&self) -> Option<&MappedImage> {
        self.mapped.as_ref().filter(|_| self.export.is_running())
    }

    async fn failed(&self, error: NbdError) -> SourceError {
        SourceError::Qemu {
            path: self.description.path.clone(),
            source: self.export.explain(error).await,
        }
    }
}

#[async_trait]
impl DiskSource for ImageSource {
    fn size(&self) -> u64 {
        self.size
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        match self.export.client.allocated(within).await {
            Ok(set) => Ok(set),
            Err(error) => Err(self.failed(error).await),
        }
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        check_range(offset, buffer.len() as u64, self.size)?;
        if let Some(mapped) = self.mapped()
            && let Some(direct) = mapped.plan(Extent::new(offset, buffer.len() as u64), self.size).await
        {
            return direct.run(buffer).await;
        }
        match self.export.client.read(offset, buffer).await {
            Ok(buffer) => Ok(buffer),
            Err(error) => Err(self.failed(error).await),
        }
    }

    fn is_cached(&self) -> bool {
        self.mapped().is_some_and(MappedImage::is_cached)
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        check_range(offset, buffer.len() as u64, self.size).is_ok()
            && self.mapped().is_some_and(|mapped| mapped.read_cached(offset, buffer))
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        let files = std::sync::Arc::clone(&self.files);
        blocking(move || all_steady(files.iter())).await
    }
}

/// Opens all files of an image and validates their references.
pub fn examine(path: &Path, format: DiskFormat, allow_live: bool, allow_backing: bool) -> Result<Chain, SourceError> {
    examine_encrypted(path, format, allow_live, allow_backing, &[])
}

/// As [`examine`], with the secret of each image in the chain, from the top.
pub fn examine_encrypted(
    path: &Path,
    format: DiskFormat,
    allow_live: bool,
    allow_backing: bool,
    secrets: &[Option<Secret>],
) -> Result<Chain, SourceError> {
    let secret = |layer: usize| secrets.get(layer).cloned().flatten();
    let (top, rules) = ReferencePolicy::of(path, allow_backing)?;

    let mut files: Vec<WatchedFile> = Vec::new();
    let mut seen = HashSet::new();
    let mut layers: Vec<Node> = Vec::new();
    let mut next = Some((top, format, String::new()));
    while let Some((path, format, named)) = next.take() {
        let refused = |why| SourceError::Reference {
            path: path.clone(),
            refers_to: named.clone(),
            why,
            permissible: false,
        };
        if layers.len() == CHAIN_MAX {
            return Err(refused("there are too many images below one another"));
        }
        let file = WatchedFile::open(&path, allow_live)?;
        if !seen.insert(file.identity()) {
            return Err(refused("the images refer to each other in a circle"));
        }
        let failed = |error| named_error(&path, format, error);
        let facts = header::examine(&file.file, file.size, format).map_err(failed)?;
        if facts.is_luks && secret(layers.len()).is_none() {
            return Err(failed(header::qcow2::encrypted()));
        }
        header::check_whole(&file.file, file.size, format).map_err(failed)?;
        if facts.backing.is_none() && !header::has_filled(&file.file, file.size, &facts).map_err(failed)? {
            return Err(SourceError::Unsupported {
                path,
                why: "its VM ended before all data were moved into it from a recovery point",
                remedy: Some("leave the VM off for a minute, so that the worker can put its disks in order"),
            });
        }
        let is_device = file.kind == FileType::BlockDevice;
        files.push(file);
        for part in &facts.parts {
            let named = rules.resolve(&path, &part.name)?;
            let file = WatchedFile::open(&named, allow_live)?;
            header::check_extent(&file.file, file.size, part).map_err(|error| named_error(&named, format, error))?;
            files.push(file);
        }
        if let Some(backing) = facts.backing {
            let format = match (backing.format.as_deref(), secret(layers.len() + 1)) {
                (Some("luks"), Some(_)) => DiskFormat::Raw,
                _ => backing_format(&path, &backing)?,
            };
            next = Some((rules.resolve(&path, &backing.name)?, format, backing.name));
        }
        layers.push(Node {
            path,
            format,
            is_device,
            vhd: facts.vhd,
            secret: secret(layers.len()),
            backing: None,
        });
    }

    let node = layers.into_iter().rev().fold(None, |below: Option<Node>, layer| {
        Some(Node {
            backing: below.map(Box::new),
            ..layer
        })
    });
    Ok(Chain {
        node: node.expect("the image itself is a layer"),
        files,
    })
}

/// Converts a header error into a source error that names `path`.
pub(super) fn named_error(path: &Path, format: DiskFormat, error: HeaderError) -> SourceError {
    match error {
        HeaderError::Malformed(why) => SourceError::Malformed {
            path: path.to_owned(),
            format: format.name(),
            why: why.to_owned(),
        },
        HeaderError::Unsupported(why) => SourceError::Unsupported {
            path: path.to_owned(),
            why,
            remedy: None,
        },
        HeaderError::Mendable { why, remedy } => SourceError::Unsupported {
            path: path.to_owned(),
            why,
            remedy: Some(remedy),
        },
        HeaderError::Cut(missing) => SourceError::Cut {
            path: path.to_owned(),
            missing,
        },
        HeaderError::Io(error) => SourceError::from_io("read", path, error),
    }
}

fn backing_format(path: &Path, backing: &Backing) -> Result<DiskFormat, SourceError> {
    let refused = |why| SourceError::Reference {
        path: path.to_owned(),
        refers_to: backing.name.clone(),
        why,
        permissible: false,
    };
    match backing.format.as_deref() {
        // As for the top image, the extension decides. Probing the content would trust data that a guest wrote.
        None => DiskFormat::named_by(Path::new(&backing.name)).ok_or_else(|| SourceError::UndeclaredBase {
            path: path.to_owned(),
            base: backing.name.clone(),
        }),
        Some(name) => DiskFormat::ALL
            .into_iter()
            .find(|format| format.qemu_name() == name)
            .ok_or_else(|| refused("Tresor cannot read its format")),
    }
}

/// Which files an image may refer to.
pub(super) struct ReferencePolicy {
    /// Canonical directory of the top image.
    folder: PathBuf,
    allow_backing: bool,
}

impl ReferencePolicy {
    /// Returns the absolute form of `path`, and the rules for that image.
    pub(super) fn of(path: &Path, allow_backing: bool) -> Result<(PathBuf, Self), SourceError> {
        let failed = |source| SourceError::from_io("open", path, source);
        let top = std::path::absolute(path).map_err(failed)?;
        let folder = top.parent().unwrap_or(Path::new("/")).canonicalize().map_err(failed)?;
        Ok((top, Self { folder, allow_backing }))
    }

    /// Resolves the reference `name` in the image at `path`, as QEMU does.
    pub(super) fn resolve(&self, path: &Path, name: &str) -> Result<PathBuf, SourceError> {
        let refused = |why, permissible| SourceError::Reference {
            path: path.to_owned(),
            refers_to: name.to_owned(),
            why,
            permissible,
        };
        // QEMU takes everything before a colon for a protocol, unless a slash comes first.
        if name
            .find(':')
            .is_some_and(|colon| name.find('/').is_none_or(|slash| colon < slash))
        {
            let why = match is_served(name) {
                true => "its data are moved from a recovery point while its VM runs",
                false => "Tresor only follows references to files",
            };
            return Err(refused(why, false));
        }
        let file = path.parent().unwrap_or(Path::new("/")).join(name);
        let real = file
            .canonicalize()
            .map_err(|source| SourceError::from_io("open", &file, source))?;
        if !self.allow_backing && !real.starts_with(&self.folder) {
            return Err(refused("it is outside the image's directory", true));
        }
        Ok(file)
    }
}

/// Whether to use direct I/O. A mostly cached image reads faster from the page cache and evicts little. Any other would evict guests' data.
fn reads_past_cache(files: &[WatchedFile]) -> bool {
    let direct = files.iter().all(|file| {
        let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::NONBLOCK | OFlags::CLOEXEC;
        nfs::as_owner(&file.path, || rustix::fs::open(&file.path, flags, Mode::empty())).is_ok()
    });
    direct && !files.iter().all(is_cached)
}

/// Whether a backing file name refers to the NBD export of a recovery point.
pub(crate) fn is_served(below: &str) -> bool {
    below.starts_with("json:") && below.contains("/.tresor-")
}
