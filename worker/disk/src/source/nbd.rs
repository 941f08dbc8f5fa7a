//! Reads an export of another program's NBD server.

use std::path::Path;

use async_trait::async_trait;
use bytes::BytesMut;
use percent_encoding::percent_decode_str;
use tresor_worker_nbd::{NbdClient, NbdError, NbdOptions};
use url::Url;

use super::raw::check_size;
use super::{
    DiskFormat, DiskSource, Extent, ReadStability, SourceDescription, SourceError, SourceKind, SourceSpec, check_range,
};
use crate::qemu::QemuError;

const PORT: u16 = 10809;
const WRITABLE: &str = "its NBD export is writable";

/// Whether a disk's path is `nbd://HOST[:PORT]/EXPORT` or `nbd+unix:///EXPORT?socket=PATH`.
pub fn is_nbd(path: &Path) -> bool {
    path.to_str()
        .is_some_and(|text| text.starts_with("nbd://") || text.starts_with("nbd+unix://"))
}

/// Splits an address into its server (`HOST:PORT` or a socket's path) and its export. Refuses what would be ignored, such as TLS options.
pub fn parse_address(path: &Path) -> Result<(String, String), SourceError> {
    let invalid = || SourceError::Address {
        path: path.to_owned(),
        why: "write nbd://HOST[:PORT]/EXPORT or nbd+unix:///EXPORT?socket=/PATH, without other options",
    };
    let url = Url::parse(&path.to_string_lossy()).map_err(|_| invalid())?;
    let server = match (url.scheme(), url.host_str(), &Vec::from_iter(url.query_pairs())[..]) {
        ("nbd", Some(host), []) if !url.authority().contains('@') => format!("{host}:{}", url.port().unwrap_or(PORT)),
        ("nbd+unix", None, [(key, socket)]) if key == "socket" && socket.starts_with('/') => socket.to_string(),
        _ => return Err(invalid()),
    };
    Ok((
        server,
        percent_decode_str(url.path().get(1..).unwrap_or_default())
            .decode_utf8_lossy()
            .into_owned(),
    ))
}

#[derive(Debug)]
pub struct NbdSource {
    pub client: NbdClient,
    description: SourceDescription,
    may_change: bool,
}

impl NbdSource {
    /// Connects to a point-in-time export. The caller checks after the last read that it still is one. `path` is for messages.
    pub async fn snapshot(socket: &Path, options: &NbdOptions, path: &Path) -> Result<Self, SourceError> {
        let mut source = Self::new(NbdClient::connect(socket, options).await, path)?;
        // The exports of Ceph never have this option.
        if options.allocation {
            source.client.use_small_reads();
        }
        Ok(source)
    }

    /// Opens an NBD address. The protocol does not show other clients' writes, so a writable export counts as in use.
    pub(super) async fn open(spec: &SourceSpec) -> Result<Self, SourceError> {
        let path = spec.path.clone();
        let invalid = |why| SourceError::Address {
            path: path.clone(),
            why,
        };
        if spec.format.is_some_and(|format| format != DiskFormat::Raw) {
            return Err(invalid("an export is a raw disk, so leave --source-format out"));
        }
        let (server, export) = parse_address(&path)?;
        let options = NbdOptions {
            export,
            ..NbdOptions::default()
        };
        let client = match server.starts_with('/') {
            true => NbdClient::connect(Path::new(&server), &options).await,
            false => NbdClient::connect_tcp(&server, &options).await,
        };
        let mut source = Self::new(client, &path)?;
        if server.starts_with('/') {
            source.client.use_small_reads();
        }
        source.may_change = !source.client.is_read_only();
        if source.may_change && !spec.allow_live {
            return Err(SourceError::InUse {
                path,
                why: WRITABLE.into(),
            });
        }
        check_size(&path, source.size())?;
        Ok(source)
    }

    fn new(client: Result<NbdClient, NbdError>, path: &Path) -> Result<Self, SourceError> {
        // An export shows what the guest sees, whatever the image's format.
        let description = SourceDescription {
            kind: SourceKind::Nbd,
            format: DiskFormat::Raw,
            path: path.to_owned(),
            looks_like: None,
        };
        Ok(Self {
            client: client.map_err(|error| failed(&description, error))?,
            description,
            may_change: false,
        })
    }
}

fn failed(disk: &SourceDescription, source: NbdError) -> SourceError {
    SourceError::Qemu {
        path: disk.path.clone(),
        source: QemuError::Nbd { source },
    }
}

#[async_trait]
impl DiskSource for NbdSource {
    fn size(&self) -> u64 {
        self.client.size()
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        self.client
            .allocated_then(within)
            .await
            .map_err(|error| failed(&self.description, error))
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SourceError> {
        check_range(offset, buffer.len() as u64, self.size())?;
        self.client
            .read(offset, buffer)
            .await
            .map_err(|error| failed(&self.description, error))
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        Ok(if self.may_change {
            ReadStability::Changed {
                why: WRITABLE.to_owned(),
            }
        } else {
            ReadStability::Steady
        })
    }
}
