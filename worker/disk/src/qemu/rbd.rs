//! Reads and writes the raw RBD image of a stopped VM, with the Ceph user of its definition.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tresor_worker_host::extent::Extent;
use tresor_worker_nbd::NbdError;

use super::{Access, Cause, QemuError, QemuExport, Secret, tool};
use crate::sink::{DiskSink, SinkError};
use crate::source::{DiskFormat, DiskSource, ReadStability, SourceDescription, SourceError, SourceKind};

const PROGRAM: &str = "rbd";
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const MERGE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Without these, Ceph's clients wait for an unreachable cluster for ever.
const TIMEOUTS: &str = "client_mount_timeout = 30\nrados_mon_op_timeout = 60\nrados_osd_op_timeout = 100\n";
const CLOSE_POLLS: usize = 10;
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(300);
const IN_USE: &str = "a client of Ceph has it open";

/// How to reach a Ceph cluster.
#[derive(Default)]
pub struct CephAccess {
    /// The text of a `ceph.conf`. The other fields override it.
    pub configuration: String,
    /// `HOST:PORT` of each monitor.
    pub monitors: Vec<String>,
    /// A user's name, and its key in base64.
    pub user: Option<(String, String)>,
}

#[derive(Debug, Clone)]
pub struct RbdImage {
    /// `POOL/IMAGE` or `POOL/NAMESPACE/IMAGE`.
    name: String,
    user: String,
    /// The configuration is in memory, because it has the key.
    configuration: Secret,
}

#[derive(Debug, Clone)]
pub struct RbdStatus {
    /// Ceph never reuses the id of an image.
    pub id: String,
    pub size: u64,
    /// A writer updates this time at most once a minute.
    pub modified: String,
    /// The clients that have it open, on any host. QEMU also watches an image that it only reads.
    pub watchers: usize,
}

impl RbdImage {
    pub fn new(name: &str, access: &CephAccess) -> io::Result<Self> {
        let user = access.user.as_ref().map_or("admin", |(user, _)| user);
        let mut text = format!(
            "{}\n[client.{user}]\nlog_file = /dev/null\n{TIMEOUTS}",
            access.configuration
        );
        if !access.monitors.is_empty() {
            text += &format!("mon_host = {}\n", access.monitors.join(","));
        }
        text.extend(access.user.as_ref().map(|(_, key)| format!("key = {key}\n")));
        Ok(Self {
            name: name.to_owned(),
            user: user.to_owned(),
            configuration: Secret::new(text.as_bytes())?,
        })
    }

    /// The name for messages.
    pub fn path(&self) -> PathBuf {
        format!("rbd:{}", self.name).into()
    }

    async fn query(&self, command: &str) -> Result<Value, QemuError> {
        let configuration = self.configuration.path();
        let words = ["--id", &self.user, "--conf", &configuration, "--format=json"];
        let output = tool::run(PROGRAM, [&words[..], &[command, &self.name]].concat(), QUERY_TIMEOUT).await?;
        serde_json::from_slice(&output).map_err(|error| unreadable(error.to_string()))
    }

    pub async fn status(&self) -> Result<RbdStatus, QemuError> {
        let (info, status) = tokio::try_join!(self.query("info"), self.query("status"))?;
        match (
            info["id"].as_str(),
            info["size"].as_u64(),
            status["watchers"].as_array(),
        ) {
            (Some(id), Some(size), Some(watchers)) => Ok(RbdStatus {
                id: id.to_owned(),
                size,
                modified: info["modify_timestamp"].as_str().unwrap_or_default().to_owned(),
                watchers: watchers.len(),
            }),
            _ => Err(unreadable(format!("{} is no image of format 2", self.name))),
        }
    }

    /// The status, once a client that is just closing the image has had the time for that.
    async fn settled_status(&self) -> Result<RbdStatus, QemuError> {
        let mut status = self.status().await?;
        for _ in 0..CLOSE_POLLS {
            if status.watchers == 0 {
                break;
            }
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            status = self.status().await?;
        }
        Ok(status)
    }

    fn node(&self) -> Value {
        let parts = Vec::from_iter(self.name.splitn(3, '/'));
        let mut file = json!({
            "driver": "rbd",
            "pool": parts.first(),
            "image": parts.last(),
            "user": self.user,
            "conf": self.configuration.path(),
        });
        if let [_, namespace, _] = parts[..] {
            file["namespace"] = json!(namespace);
        }
        json!({ "driver": "raw", "file": file })
    }

    async fn open(&self, access: Access) -> Result<OpenImage, QemuError> {
        let name = format!("json:{}", self.node());
        Ok(OpenImage {
            export: Arc::new(QemuExport::start_named(name, Vec::new(), BTreeSet::new(), access, None).await?),
            is_alone: OnceCell::new(),
            description: SourceDescription {
                kind: SourceKind::Nbd,
                format: DiskFormat::Raw,
                path: self.path(),
                looks_like: None,
            },
            image: self.clone(),
            modified: String::new(),
        })
    }

    /// Refuses an image that a client has open for writing, on any host.
    pub async fn source(&self) -> Result<Arc<dyn DiskSource>, SourceError> {
        let path = self.path();
        let failed = |source| SourceError::Qemu {
            path: self.path(),
            source,
        };
        let status = self.settled_status().await.map_err(failed)?;
        if status.watchers > 0 {
            return Err(SourceError::InUse {
                path,
                why: IN_USE.into(),
            });
        }
        let mut opened = self.open(Access::ReadDirect).await.map_err(failed)?;
        opened.modified = status.modified;
        Ok(Arc::new(opened))
    }

    /// ◆ Refuses an image that a client has open. Our write would take its lock, and its guest would see the change.
    pub async fn check_writable(&self, size: u64) -> Result<(), SinkError> {
        let path = self.path();
        match self.settled_status().await {
            Err(source) => Err(SinkError::Qemu { path, source }),
            Ok(status) if status.watchers > 0 => Err(SinkError::InUse {
                path,
                why: IN_USE.into(),
            }),
            Ok(status) if status.size != size => Err(SinkError::Size {
                path,
                have: status.size,
                need: size,
            }),
            Ok(_) => Ok(()),
        }
    }

    pub async fn sink(&self, size: u64) -> Result<Arc<dyn DiskSink>, SinkError> {
        self.check_writable(size).await?;
        match self.open(Access::Write).await {
            Ok(opened) => Ok(Arc::new(opened)),
            Err(source) => Err(SinkError::Qemu {
                path: self.path(),
                source,
            }),
        }
    }

    fn below(&self, layer: &Path) -> Result<String, QemuError> {
        let file = json!({ "driver": "file", "filename": layer.to_str().ok_or(QemuError::Name)? });
        Ok(format!(
            "json:{}",
            json!({ "driver": "qcow2", "file": file, "backing": self.node() })
        ))
    }

    /// Creates an empty qcow2 layer above this image, and opens it. Its header names no backing file, because that would need the key.
    pub async fn create_layer(&self, layer: &Path, size: u64) -> Result<QemuExport, QemuError> {
        super::create(layer, DiskFormat::Qcow2, size, None).await?;
        QemuExport::start_named(
            self.below(layer)?,
            vec![layer.to_owned()],
            BTreeSet::new(),
            Access::Fill,
            None,
        )
        .await
    }

    /// Writes such a layer into this image, and flushes it. The layer stays as it is.
    pub async fn merge_layer(&self, layer: &Path) -> Result<(), QemuError> {
        let words = ["commit", "-q", "-d", "-t", "writeback", &self.below(layer)?];
        tool::run("qemu-img", words, MERGE_TIMEOUT).await.map(drop)
    }
}

fn unreadable(message: String) -> QemuError {
    QemuError::Failed {
        program: PROGRAM,
        message,
        cause: Cause::Other,
    }
}

struct OpenImage {
    export: Arc<QemuExport>,
    /// Set before the first write.
    is_alone: OnceCell<()>,
    description: SourceDescription,
    /// This keeps the configuration readable for the server.
    image: RbdImage,
    modified: String,
}

/// A killed client keeps its watch for half a minute, and the next open would take that for a VM.
impl Drop for OpenImage {
    fn drop(&mut self) {
        let export = Arc::clone(&self.export);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { export.close().await });
        }
    }
}

impl OpenImage {
    /// ◆ A restore in place compares for a long time before it writes, and nothing keeps a VM from starting meanwhile.
    async fn check_alone(&self) -> Result<(), SinkError> {
        let check = || async {
            match self
                .image
                .status()
                .await
                .map_err(|error| self.sink_error(error))?
                .watchers
            {
                0 | 1 => Ok(()),
                _ => Err(SinkError::InUse {
                    path: self.image.path(),
                    why: IN_USE.into(),
                }),
            }
        };
        self.is_alone.get_or_try_init(check).await.copied()
    }

    async fn explained<T>(&self, result: Result<T, NbdError>) -> Result<T, QemuError> {
        match result {
            Ok(value) => Ok(value),
            Err(error) => Err(self.export.explain(error).await),
        }
    }

    fn source_error(&self, source: QemuError) -> SourceError {
        let path = self.image.path();
        SourceError::Qemu { path, source }
    }

    fn sink_error(&self, source: QemuError) -> SinkError {
        let path = self.image.path();
        SinkError::Qemu { path, source }
    }

    async fn written<T>(&self, result: Result<T, NbdError>) -> Result<T, SinkError> {
        self.explained(result).await.map_err(|error| self.sink_error(error))
    }
}

#[async_trait]
impl DiskSource for OpenImage {
    fn size(&self) -> u64 {
        self.export.client.size()
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    /// ◆ QEMU takes the allocation from Ceph's fast-diff, which misses rollbacks and resizes. So everything counts as data.
    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        Ok(vec![within.clip(Extent::new(0, self.export.client.size()))])
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        let read = self.export.client.read(offset, buffer).await;
        self.explained(read).await.map_err(|error| self.source_error(error))
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        let status = self.image.status().await.map_err(|error| self.source_error(error))?;
        Ok(match status.watchers > 1 || status.modified != self.modified {
            true => ReadStability::Changed {
                why: format!("a client of Ceph has opened {} meanwhile", self.image.name),
            },
            false => ReadStability::Steady,
        })
    }
}

#[async_trait]
impl DiskSink for OpenImage {
    fn size(&self) -> u64 {
        self.export.client.size()
    }

    fn is_zeroed(&self) -> bool {
        false
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        self.check_alone().await?;
        self.written(self.export.client.write(offset, data).await).await
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        self.check_alone().await?;
        self.written(self.export.client.zero(extent).await).await
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError> {
        self.written(self.export.client.read(offset, buffer).await).await
    }

    async fn sync(&self) -> Result<(), SinkError> {
        self.written(self.export.client.flush().await).await
    }

    async fn finish(&self) -> Result<(), SinkError> {
        self.sync().await?;
        self.export.close().await.map_err(|error| self.sink_error(error))
    }

    /// A killed client keeps its watch and its lock, so the server first gets the chance to end by itself.
    async fn abandon(&self) {
        if self.export.close().await.is_err() {
            self.export.kill().await;
        }
    }
}
