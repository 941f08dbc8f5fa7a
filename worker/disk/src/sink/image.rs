//! Writes images through our own `qemu-nbd`. Only plain raw disks and most new qcow2 images do without it.

mod resume;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tokio::sync::RwLock;
use tresor_vocabulary::failure::Kind;
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_nbd::NbdError;

use super::new_file::NewFile;
use super::raw::is_device;
use super::temporary::Tag;
use super::warnings::Warnings;
use super::writeback::Writeback;
use super::{DiskAccess, DiskSink, Extent, SinkError, SinkSpec, check_range, clone, dependent_images, look_for_users};
use crate::nfs;
use crate::qemu::{self, Access, Node, QemuError, QemuExport, VhdSize};
use crate::source::{Chain, DiskAttributes, DiskFormat, SourceError, VhdxPatch, examine_encrypted, in_use};

/// The largest VHD (2040 GiB): sectors are numbered by 32 bits.
const VHD_MAX: u64 = 2040 << 30;
/// The largest sparse VMDK that QEMU makes is bounded by its tables; VMware's own bound is 62 TiB.
const VMDK_MAX: u64 = 62 << 40;
const SECTOR: u64 = 512;
/// Azure takes disks of whole MiB only.
const AZURE_UNIT: u64 = 1 << 20;
/// QEMU keeps the tables of a new image in memory. It writes them after so many bytes, so that a kill loses no more.
const TABLES_EVERY: u64 = 16 << 20;

#[derive(Debug)]
pub(super) struct ImageSink {
    path: PathBuf,
    size: u64,
    durable: bool,
    is_zeroed: bool,
    /// Set for a new VHDX, and applied after QEMU has closed it.
    patch: Mutex<Option<VhdxPatch>>,
    export: QemuExport,
    writeback: Arc<Writeback>,
    /// The bytes written so far, if a later restore may continue the image.
    resumable_bytes: Option<AtomicU64>,
    /// The image file, for writeback hints and fsync. `finish` and `abandon` close it.
    file: Mutex<Option<Arc<File>>>,
    /// The unpublished new file. Writers share the lock. `finish` holds it exclusively until done, even if its future is dropped.
    new: Arc<RwLock<Option<NewFile>>>,
    /// The server has flushed everything and exited.
    closed: AtomicBool,
    finished: AtomicBool,
    is_given_up: Arc<AtomicBool>,
    warnings: Warnings,
}

impl ImageSink {
    pub(super) async fn create(spec: &SinkSpec) -> Result<Self, SinkError> {
        Self::create_tagged(spec, Tag::random()).await
    }

    async fn create_tagged(spec: &SinkSpec, tag: Tag) -> Result<Self, SinkError> {
        let format = spec.format();
        let unsupported = |why| SinkError::Unsupported {
            path: spec.path.clone(),
            format: format.name(),
            why,
        };
        if is_device(&spec.path) {
            return Err(unsupported("a block device only accepts raw disks"));
        }
        if matches!(format, DiskFormat::Vhd | DiskFormat::VhdFixed) && spec.size > VHD_MAX {
            return Err(unsupported("this format has room for at most 2040 GiB"));
        }
        if format == DiskFormat::Vmdk && spec.size > VMDK_MAX {
            return Err(unsupported("this format has room for at most 62 TiB"));
        }
        let asked = spec.clone();
        let new = blocking(move || NewFile::create_tagged(&asked, tag)).await?;
        let failed = |source| failed(&spec.path, source);
        let size = whole(format, spec.size);
        qemu::create(&new.temporary, format, size, spec.secret.as_ref())
            .await
            .map_err(failed)?;
        let node = node_of_new(spec, &new);
        let export = QemuExport::open(&node, Access::Fill).await.map_err(failed)?;
        let file = new
            .file
            .try_clone()
            .map_err(|source| SinkError::from_io("open", &spec.path, source))?;
        let added = size - spec.size;
        if added >= SECTOR {
            new.warnings.add(format!(
                "the disk in {} has {added} more bytes than the original, all zeros, because Azure needs disks of whole MiB",
                spec.path.display()
            ));
        }
        let warnings = new.warnings.clone();
        let sink = Self::new(spec, export, file, Some(new), warnings)?;
        *lock(&sink.patch) = (format == DiskFormat::Vhdx).then(|| VhdxPatch {
            has_wide_sectors: spec.has_wide_sectors(),
            attributes: DiskAttributes::default(),
        });
        Ok(sink)
    }

    /// Writes to a clone that later replaces the existing image. The image's other contents, such as snapshots, are kept.
    pub(super) async fn open_clone(spec: &SinkSpec, access: &DiskAccess) -> Result<Option<Self>, SinkError> {
        let (asked, access) = (spec.clone(), access.clone());
        let cloned = blocking(move || {
            let (chain, _, warnings) = look_in_place(&asked, &access)?;
            // A clone of one file would still write to the image's other extent files.
            if chain.node.is_device || !chain.is_one_file_each() {
                return Ok::<_, SinkError>(None);
            }
            Ok(clone::of(&asked)?.map(|new| (chain, new, warnings)))
        });
        let Some((chain, new, warnings)) = cloned.await? else {
            return Ok(None);
        };
        let node = Node {
            path: new.temporary.clone(),
            ..chain.node
        };
        let export = QemuExport::open(&node, Access::Write)
            .await
            .map_err(|source| failed(&spec.path, source))?;
        let file = new.file.try_clone();
        let file = file.map_err(|source| SinkError::from_io("open", &spec.path, source))?;
        let mut sink = Self::new(spec, export, file, Some(new), warnings)?;
        sink.is_zeroed = false;
        Ok(Some(sink))
    }

    pub(super) async fn check_in_place(spec: &SinkSpec, access: &DiskAccess) -> Result<(), SinkError> {
        let (asked, access) = (spec.clone(), access.clone());
        let (chain, ..) = blocking(move || look_in_place(&asked, &access)).await?;
        let failed = |source| failed(&spec.path, source);
        let export = QemuExport::open(&chain.node, Access::Read).await.map_err(failed)?;
        let size = export.client.size();
        export.close().await.map_err(failed)?;
        check_size(spec, size)
    }

    pub(super) async fn open_in_place(spec: &SinkSpec, access: &DiskAccess) -> Result<Self, SinkError> {
        let (asked, access) = (spec.clone(), access.clone());
        let (chain, file, warnings) = blocking(move || look_in_place(&asked, &access)).await?;
        let export = QemuExport::open(&chain.node, Access::Write)
            .await
            .map_err(|source| failed(&spec.path, source))?;
        Self::new(spec, export, file, None, warnings)
    }

    fn new(
        spec: &SinkSpec,
        export: QemuExport,
        file: File,
        new: Option<NewFile>,
        warnings: Warnings,
    ) -> Result<Self, SinkError> {
        check_size(spec, export.client.size())?;
        Ok(Self {
            path: spec.path.clone(),
            size: spec.size,
            durable: spec.durable,
            // The holes of a LUKS container decrypt to noise.
            is_zeroed: new.is_some() && spec.format() != DiskFormat::Raw,
            patch: Mutex::default(),
            export,
            writeback: Arc::default(),
            resumable_bytes: None,
            file: Mutex::new(Some(Arc::new(file))),
            new: Arc::new(RwLock::new(new)),
            closed: AtomicBool::new(false),
            finished: AtomicBool::new(false),
            is_given_up: Arc::default(),
            warnings,
        })
    }

    async fn failed(&self, error: NbdError) -> SinkError {
        failed(&self.path, self.export.explain(error).await)
    }

    /// Makes the server flush everything and exit. The caller holds `new` exclusively.
    async fn close(&self) -> Result<(), SinkError> {
        if self.closed.load(Ordering::Acquire) {
            return Ok(());
        }
        if let Err(error) = self.export.client.flush().await {
            return Err(self.failed(error).await);
        }
        // Some formats write their tables at the very end.
        self.export.close().await.map_err(|source| failed(&self.path, source))?;
        let patch = lock(&self.patch).filter(|patch| *patch != VhdxPatch::default());
        if let Some(patch) = patch {
            let file = self.file()?;
            let patched = blocking(move || patch.apply(&file)).await;
            patched.map_err(|source| SinkError::from_io("write", &self.path, source))?;
        }
        self.closed.store(true, Ordering::Release);
        Ok(())
    }

    fn file(&self) -> Result<Arc<File>, SinkError> {
        let file = lock(&self.file).clone();
        file.ok_or_else(|| SinkError::Finished(self.path.clone()))
    }

    fn check_open(&self) -> Result<(), SinkError> {
        if self.closed.load(Ordering::Acquire) || self.finished.load(Ordering::Acquire) {
            return Err(SinkError::Finished(self.path.clone()));
        }
        Ok(())
    }
}

fn node_of_new(spec: &SinkSpec, new: &NewFile) -> Node {
    let format = spec.format();
    Node {
        vhd: (format == DiskFormat::VhdFixed).then_some(VhdSize::Fixed(whole(format, spec.size))),
        ..Node::file(&new.temporary, format).with_secret(spec.secret.as_ref())
    }
}

fn check_size(spec: &SinkSpec, have: u64) -> Result<(), SinkError> {
    if have != spec.size && have != whole(spec.format(), spec.size) {
        return Err(SinkError::Size {
            path: spec.path.clone(),
            have,
            need: spec.size,
        });
    }
    Ok(())
}

/// Opens an image to write to it in place. Refuses one that this would damage, or that other images need.
fn look_in_place(spec: &SinkSpec, access: &DiskAccess) -> Result<(Chain, File, Warnings), SinkError> {
    let path = &spec.path;
    let failed = |source| SinkError::from_io("open", path, source);
    let chain = examine_encrypted(path, spec.format(), false, access.allow_backing, &access.secrets(spec)).map_err(
        |error| match error {
            SourceError::Missing(path) => SinkError::Missing(path),
            SourceError::InUse { path, why } => SinkError::InUse { path, why },
            SourceError::NotADisk(path) => SinkError::NotADisk(path),
            other => SinkError::Image {
                source: Box::new(other),
            },
        },
    )?;
    if let Some(why) = chain.why_not_written().map_err(failed)? {
        let path = path.clone();
        return Err(SinkError::NotWritable { path, why });
    }
    let file = nfs::as_owner(path, || File::options().read(true).write(true).open(path)).map_err(failed)?;
    if let Some(why) = in_use::user(&file, spec.format()).map_err(failed)? {
        return Err(SinkError::InUse {
            path: path.clone(),
            why: why.into(),
        });
    }
    let warnings = Warnings::default();
    if chain.node.is_device {
        look_for_users(spec, &file, &warnings)?;
    } else {
        dependent_images::refuse(spec)?;
    }
    Ok((chain, file, warnings))
}

/// Rounds `size` up to a disk size that the format allows. The padding reads as zeros.
fn whole(format: DiskFormat, size: u64) -> u64 {
    match format {
        DiskFormat::VhdFixed => size.next_multiple_of(AZURE_UNIT),
        _ => size.next_multiple_of(SECTOR),
    }
}

/// Wraps a QEMU error; a full disk gets its own variant.
fn failed(path: &Path, source: QemuError) -> SinkError {
    match source.kind() {
        Kind::Full => SinkError::Full {
            operation: "write",
            path: path.to_owned(),
        },
        _ => SinkError::Qemu {
            path: path.to_owned(),
            source,
        },
    }
}

#[async_trait]
impl DiskSink for ImageSink {
    fn size(&self) -> u64 {
        self.size
    }

    fn is_zeroed(&self) -> bool {
        self.is_zeroed
    }

    fn set_attributes(&self, attributes: DiskAttributes) -> bool {
        let mut patch = lock(&self.patch);
        if let Some(patch) = patch.as_mut() {
            patch.attributes = attributes;
        }
        patch.is_some()
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        let length = data.iter().map(|piece| piece.len() as u64).sum();
        check_range(offset, length, self.size)?;
        let _open = self.new.read().await;
        self.check_open()?;
        if let Err(error) = self.export.client.write(offset, data).await {
            return Err(self.failed(error).await);
        }
        let before = self.resumable_bytes.as_ref();
        let before = before.map(|bytes| bytes.fetch_add(length, Ordering::Relaxed));
        if before.is_some_and(|before| before / TABLES_EVERY != (before + length) / TABLES_EVERY)
            && let Err(error) = self.export.client.flush().await
        {
            return Err(self.failed(error).await);
        }
        if self.durable {
            let (writeback, file) = (Arc::clone(&self.writeback), self.file()?);
            blocking(move || writeback.wrote(&file, length)).await;
        }
        Ok(())
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        check_range(extent.offset, extent.length, self.size)?;
        let _open = self.new.read().await;
        self.check_open()?;
        match self.export.client.zero(extent).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.failed(error).await),
        }
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError> {
        check_range(offset, buffer.len() as u64, self.size)?;
        let _open = self.new.read().await;
        self.check_open()?;
        match self.export.client.read(offset, buffer).await {
            Ok(buffer) => Ok(buffer),
            Err(error) => Err(self.failed(error).await),
        }
    }

    fn warnings(&self) -> Vec<String> {
        self.warnings.all()
    }

    async fn sync(&self) -> Result<(), SinkError> {
        let _alone = self.new.write().await;
        self.check_open()?;
        if let Err(error) = self.export.client.flush().await {
            return Err(self.failed(error).await);
        }
        if !self.durable {
            return Ok(());
        }
        let (file, path) = (self.file()?, self.path.clone());
        let synced = blocking(move || file.sync_all()).await;
        synced.map_err(|source| SinkError::from_io("sync", &path, source))
    }

    async fn settle(&self) -> Result<(), SinkError> {
        let _alone = self.new.write().await;
        self.close().await?;
        if !self.durable {
            return Ok(());
        }
        let (file, path) = (self.file()?, self.path.clone());
        let synced = blocking(move || file.sync_all()).await;
        synced.map_err(|source| SinkError::from_io("sync", &path, source))
    }

    async fn finish(&self) -> Result<(), SinkError> {
        let mut new = Arc::clone(&self.new).write_owned().await;
        if self.finished.swap(true, Ordering::AcqRel) {
            return Err(SinkError::Finished(self.path.clone()));
        }
        self.close().await?;
        let (durable, is_given_up) = (self.durable, Arc::clone(&self.is_given_up));
        let (file, path) = (self.file()?, self.path.clone());
        // The closure has the last handle, and closes it.
        *lock(&self.file) = None;
        blocking(move || match new.take() {
            Some(new) => new.publish(durable, &is_given_up),
            None if durable => file
                .sync_all()
                .map_err(|source| SinkError::from_io("sync", &path, source)),
            None => Ok(()),
        })
        .await
    }

    async fn abandon(&self) {
        self.finished.store(true, Ordering::Release);
        self.is_given_up.store(true, Ordering::Release);
        // A write in flight returns once the server has exited. The server exits once the kernel has finished all its writes.
        self.export.kill().await;
        let new = self.new.write().await.take();
        let file = lock(&self.file).take();
        blocking(move || drop((file, new))).await;
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn open_files_in(folder: &Path) -> usize {
        let folder = folder.canonicalize().unwrap();
        let handles = std::fs::read_dir("/proc/self/fd").unwrap();
        let files = handles.filter_map(|handle| std::fs::read_link(handle.ok()?.path()).ok());
        files.filter(|file| file.starts_with(&folder)).count()
    }

    #[tokio::test]
    async fn a_finished_or_abandoned_sink_has_no_open_file() {
        for name in ["web.vhdx", "web.qcow2", "web.raw"] {
            for is_finished in [true, false] {
                let folder = tempfile::tempdir().unwrap();
                let spec = SinkSpec::new(folder.path().join(name), 1 << 20);
                let sink = crate::sink::create(&spec).await.unwrap();
                sink.write(0, vec![vec![7; 4096].into()]).await.unwrap();
                assert_ne!(open_files_in(folder.path()), 0);
                match is_finished {
                    true => sink.finish().await.unwrap(),
                    false => sink.abandon().await,
                }
                assert_eq!(open_files_in(folder.path()), 0, "{name}, finished: {is_finished}");
            }
        }
    }

    /// ◆ The next backup of the machine reads what the bitmap of its last backup marks, and takes the rest from there.
    #[tokio::test]
    async fn what_a_restore_writes_is_marked_in_the_bitmaps_of_the_image() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web.qcow2");
        let size = 10 << 20;
        qemu::create(&path, DiskFormat::Qcow2, size, None).await.unwrap();
        let words = ["bitmap", "--add", "-f", "qcow2", path.to_str().unwrap(), "since"];
        let added = std::process::Command::new("qemu-img").args(words).status();
        assert!(added.unwrap().success());

        let sink = crate::sink::open_in_place(&SinkSpec::new(&path, size)).await.unwrap();
        let written = Extent::new(4 << 20, 1 << 20);
        let data = vec![Bytes::from(vec![7; written.length as usize])];
        sink.write(written.offset, data).await.unwrap();
        sink.finish().await.unwrap();

        let image = Node::file(&path, DiskFormat::Qcow2);
        let export = QemuExport::open_marked(&image, ("since", String::from("qemu:dirty-bitmap:since")))
            .await
            .unwrap();
        let marked = export
            .client
            .marked(&String::from("qemu:dirty-bitmap:since"), Extent::new(0, size))
            .await;
        assert_eq!(marked.unwrap(), [written]);
        export.close().await.unwrap();
    }
}
