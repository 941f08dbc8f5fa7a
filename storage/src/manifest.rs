//! Manifests. Each describes one recovery point, and is encrypted.

use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_vocabulary::lineage::Lineage;

use crate::chunk::{IdKeys, Profile};
use crate::error::{FormatError, Result};
use crate::ids::{ChunkId, Location, Writer};
use crate::keys::Keyring;
use crate::recipe::{Root, location_from_stored, location_to_stored, writer_from_stored, writer_to_stored};
use crate::seal::{ObjectKind, open_object, seal_object};
use crate::stored;
use crate::vault::names;
use bytes::Bytes;
use prost::Message;

// A released version had this path.
#[doc(hidden)]
pub use tresor_vocabulary::consistency::Consistency;

const VERSION: u32 = 1;
/// Maximum disks per point.
const DISKS_MAX: usize = 1024;
/// Maximum attachment parts per point, half a gigabyte in total.
const ATTACHMENTS_MAX: usize = 4096;

/// One disk of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestDisk {
    /// The disk's name within the item.
    pub name: String,
    /// The root of the disk's recipe, with the disk's size.
    pub root: Root,
    /// "file", "block device", "nbd".
    pub source_kind: String,
    /// "raw", "qcow2", …
    pub source_format: String,
    /// Logical sector size as the guest sees it, if the image or the VM reports it. Partition tables count in sectors.
    pub sector_size: Option<u32>,
}

/// One part of a small file stored with a point, such as the VM's definition. Parts of one file share a name, and come in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The file's name.
    pub name: String,
    /// The chunk that holds the part, padded with zeros.
    pub id: ChunkId,
    /// The chunk's location when the manifest was written.
    pub hint: Location,
    /// Bytes of the part.
    pub size: u64,
}

/// One recovery point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The vault that holds the point.
    pub vault: VaultId,
    /// The item that was backed up.
    pub item: ItemId,
    /// The item's name at the time of the backup.
    pub item_name: String,
    /// The id of this recovery point.
    pub point: PointId,
    /// The writer of the manifest.
    pub writer: Writer,
    /// The point that this incremental backup was compared with.
    pub parent: Option<PointId>,
    /// When reading began, RFC 3339 in UTC.
    pub time: String,
    /// The time until which the point is kept regardless of retention, RFC 3339.
    pub keep_until: Option<String>,
    /// The consistency level that the backup reached.
    pub consistency: Consistency,
    /// Why the backup reached no higher consistency level.
    pub consistency_reason: String,
    /// The images were in use or changed while they were read, as allowed.
    pub live: bool,
    /// The disks in this point.
    pub disks: Vec<ManifestDisk>,
    /// Parts of the small files stored with the point.
    pub attachments: Vec<Attachment>,
    /// Bytes read, holes left out.
    pub bytes_read: u64,
    /// Plaintext bytes of new chunks.
    pub bytes_new: u64,
    /// Bytes of packs and index segments uploaded before the manifest was written.
    pub bytes_stored: u64,
    /// The term and the group instant.
    pub lineage: Lineage,
}

impl Manifest {
    /// The object's name.
    pub fn object_name(&self) -> String {
        names::point(self.item, self.point)
    }

    /// Encodes and encrypts the manifest. Refuses more disks or attachments than `open` accepts.
    pub fn seal(&self, keyring: &Keyring) -> Result<Bytes> {
        FormatError::check_bound("disks of a point", self.disks.len(), DISKS_MAX)?;
        FormatError::check_bound("attachments of a point", self.attachments.len(), ATTACHMENTS_MAX)?;
        let disks = self.disks.iter().map(|disk| stored::Disk {
            name: disk.name.clone(),
            size: disk.root.size,
            root: Some(disk.root.to_stored()),
            source_kind: disk.source_kind.clone(),
            source_format: disk.source_format.clone(),
            sector_size: disk.sector_size.unwrap_or(0),
            ..Default::default()
        });
        let attachments = self.attachments.iter().map(|part| stored::Attachment {
            name: part.name.clone(),
            chunk_id: part.id.0.to_vec().into(),
            hint: Some(location_to_stored(part.hint)),
            size: part.size,
        });
        let message = stored::Manifest {
            format_version: VERSION,
            vault_id: self.vault.0.to_vec().into(),
            item_id: self.item.0.to_vec().into(),
            item_name: self.item_name.clone(),
            point_id: self.point.0.to_vec().into(),
            writer: Some(writer_to_stored(self.writer)),
            parent_point_id: self.parent.map(|p| p.0.to_vec().into()).unwrap_or_default(),
            time: self.time.clone(),
            keep_until: self.keep_until.clone().unwrap_or_default(),
            consistency: self.consistency.word().to_owned(),
            consistency_reason: self.consistency_reason.clone(),
            disks: disks.collect(),
            attachments: attachments.collect(),
            bytes_read: self.bytes_read,
            bytes_new: self.bytes_new,
            bytes_stored: self.bytes_stored,
            live: self.live,
            term: self.lineage.term,
            moment: self.lineage.moment,
            short: self.lineage.is_short,
        };
        seal_object(
            keyring,
            ObjectKind::Manifest,
            self.vault,
            self.writer,
            0,
            &self.object_name(),
            &message.encode_to_vec(),
        )
    }

    /// Decrypts and decodes the object `name`, and checks that it belongs to this vault and that name.
    pub fn open(
        keyring: &Keyring,
        keys: &IdKeys,
        profile: Profile,
        vault: VaultId,
        name: &str,
        bytes: &[u8],
    ) -> Result<Self> {
        let what = "manifest";
        let malformed = |why| FormatError::Malformed(what, why);
        let (header, plain) = open_object(keyring, ObjectKind::Manifest, vault, name, bytes)?;
        let message =
            stored::Manifest::decode(plain.as_slice()).map_err(|_| malformed("is not the message it must be"))?;
        FormatError::check_version("manifest version", message.format_version, VERSION)?;
        let id = |_| malformed("an id is not 16 bytes long");
        let (item, point) = names::parse_point(name).ok_or_else(|| malformed("has no manifest's name"))?;
        let writer = message.writer.as_ref().map(writer_from_stored);
        if message.item_id != item.0.as_slice()
            || message.point_id != point.0.as_slice()
            || message.vault_id != vault.0.as_slice()
            || writer != Some(header.writer)
        {
            return Err(malformed("belongs to another point than its name says").into());
        }
        FormatError::check_bound("disks of a point", message.disks.len(), DISKS_MAX)?;
        let disks = message
            .disks
            .into_iter()
            .map(|disk| {
                let root = disk.root.as_ref().ok_or_else(|| malformed("a disk has no root"))?;
                Ok(ManifestDisk {
                    root: Root::from_stored(root, keys, profile, disk.size)?,
                    name: disk.name,
                    source_kind: disk.source_kind,
                    source_format: disk.source_format,
                    sector_size: Some(disk.sector_size).filter(|size| *size > 0),
                })
            })
            .collect::<Result<_, FormatError>>()?;
        FormatError::check_bound("attachments of a point", message.attachments.len(), ATTACHMENTS_MAX)?;
        let attachments = message.attachments.into_iter().map(|part| {
            let hint = part
                .hint
                .as_ref()
                .ok_or_else(|| malformed("an attachment has no place"))?;
            let id = ChunkId::from_slice(&part.chunk_id);
            Ok(Attachment {
                name: part.name,
                id: id.map_err(|_| malformed("an attachment has no valid id"))?,
                hint: location_from_stored(hint)?,
                size: part.size,
            })
        });
        let attachments = attachments.collect::<Result<_, FormatError>>()?;
        Ok(Self {
            vault,
            item,
            item_name: message.item_name,
            point,
            writer: header.writer,
            parent: match message.parent_point_id {
                empty if empty.is_empty() => None,
                bytes => Some(PointId::from_slice(&bytes).map_err(id)?),
            },
            time: message.time,
            keep_until: Some(message.keep_until).filter(|k| !k.is_empty()),
            consistency: Consistency::of(&message.consistency)
                .ok_or_else(|| malformed("has an unknown consistency"))?,
            consistency_reason: message.consistency_reason,
            live: message.live,
            lineage: Lineage {
                term: message.term,
                moment: message.moment,
                is_short: message.short,
            },
            disks,
            attachments,
            bytes_read: message.bytes_read,
            bytes_new: message.bytes_new,
            bytes_stored: message.bytes_stored,
        })
    }
}

/// The BLAKE3 hash that identifies a manifest object.
pub fn hash(object: &[u8]) -> [u8; 32] {
    *blake3::hash(object).as_bytes()
}
