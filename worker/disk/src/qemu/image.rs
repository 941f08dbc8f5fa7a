//! Creates, inspects and changes images with `qemu-img`.

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tresor_worker_host::blocking::blocking;

use super::{Cause, Node, PrivateFolder, QemuError, Secret, tool};
use crate::source::DiskFormat;

const PROGRAM: &str = "qemu-img";
const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates an empty thin-provisioned image. `path` is absolute, and an existing file is replaced.
pub async fn create(path: &Path, format: DiskFormat, size: u64, secret: Option<&Secret>) -> Result<(), QemuError> {
    // Use absolute paths only. QEMU reads `a:b` as a protocol and an address, but not `/a:b`.
    let path = path.to_str().filter(|_| path.is_absolute()).ok_or(QemuError::Name)?;
    let options = match format {
        // Otherwise QEMU rounds the size up to what the geometry of an old BIOS can express.
        DiskFormat::Vhd => "subformat=dynamic,force_size=on",
        DiskFormat::VhdFixed => "subformat=fixed,force_size=on",
        DiskFormat::Vhdx => "subformat=dynamic",
        DiskFormat::Vmdk => "subformat=monolithicSparse",
        DiskFormat::Vdi => "static=off",
        DiskFormat::Qcow2 => "compat=1.1",
        DiskFormat::Raw => "preallocation=off",
    };
    let driver = if secret.is_some() && format == DiskFormat::Raw {
        "luks"
    } else {
        format.qemu_name()
    };
    write_new(
        path.as_ref(),
        &["create", "-q", "-f", driver, "-o", options],
        &[path, &size.to_string()],
        secret,
        CREATE_TIMEOUT,
    )
    .await
}

/// Runs a command that creates an image, which `secret` encrypts.
async fn write_new(
    image: &Path,
    words: &[&str],
    operands: &[&str],
    secret: Option<&Secret>,
    timeout: Duration,
) -> Result<(), QemuError> {
    let options = secret.map(|secret| {
        [
            secret.argument(),
            String::from("-o"),
            secret.creation(!words.contains(&"luks")),
        ]
    });
    let options: Vec<&str> = options.iter().flatten().map(String::as_str).collect();
    let words = [words, &options, &["--"], operands].concat();
    // QEMU times its key derivation, and fails at once if the first sample is shorter than a clock tick.
    for _ in 0..20 {
        match tool::run_on(image, PROGRAM, &words, timeout).await {
            Err(QemuError::Failed { message, .. }) if message.contains("accurate CPU usage") => {}
            result => return result.map(drop),
        }
    }
    tool::run_on(image, PROGRAM, &words, timeout).await.map(drop)
}

/// A LUKS header with a new master key. Creating it takes about two seconds.
pub async fn luks_header(secret: &Secret) -> Result<Vec<u8>, QemuError> {
    let failed = |source| QemuError::Start {
        program: PROGRAM,
        source,
    };
    let folder = PrivateFolder::new().map_err(failed)?;
    let path = folder.0.join("header");
    create(&path, DiskFormat::Raw, 0, Some(secret)).await?;
    std::fs::read(path).map_err(failed)
}

/// Whether a secret opens an image, which may be in use. No secret opens a plain image. The key derivation takes about two seconds.
pub async fn unlocks(image: &Path, format: DiskFormat, secret: &Secret) -> Result<bool, QemuError> {
    let image = std::path::absolute(image).map_err(|_| QemuError::Name)?;
    let node = Node {
        is_device: crate::sink::is_device(&image),
        ..Node::file(&image, format).with_secret(Some(secret))
    };
    let name = node.pseudo_name(true).ok_or(QemuError::Name)?;
    let refusals = [
        "Invalid password",
        "not in LUKS format",
        "No encryption in image header",
    ];
    match tool::run_on(
        &image,
        PROGRAM,
        ["map", "--output=json", "--max-length=512", &secret.argument(), &name],
        CREATE_TIMEOUT,
    )
    .await
    {
        Err(QemuError::Failed { message, .. }) if refusals.iter().any(|words| message.contains(words)) => Ok(false),
        result => result.map(|_| true),
    }
}

/// QEMU's name for one of our own qcow2 images, with the backing file that its header names.
fn own_image(image: &Path, secret: Option<&Secret>) -> Result<Value, QemuError> {
    let path = image.to_str().filter(|_| image.is_absolute()).ok_or(QemuError::Name)?;
    let mut node = json!({ "driver": "qcow2", "file": { "driver": "file", "filename": path } });
    if let Some(secret) = secret {
        node["encrypt"] = json!({ "key-secret": secret.id() });
    }
    Ok(node)
}

async fn change(
    path: &Path,
    words: &[&str],
    image: Value,
    secret: Option<&Secret>,
    timeout: Duration,
) -> Result<(), QemuError> {
    let mut words: Vec<String> = words.iter().map(ToString::to_string).collect();
    words.extend(secret.map(Secret::argument));
    words.push(format!("json:{image}"));
    tool::run_on(path, PROGRAM, words, timeout).await.map(drop)
}

/// Sets the backing file of an unused qcow2 image to the raw disk that QEMU calls `below`.
pub async fn stand_on(image: &Path, below: &str, secret: Option<&Secret>) -> Result<(), QemuError> {
    change(
        image,
        &["rebase", "-u", "-F", "raw", "-b", below],
        own_image(image, secret)?,
        secret,
        LOOK_TIMEOUT,
    )
    .await
}

/// The metadata of a qcow2 image.
#[derive(Debug, Default)]
pub struct Qcow2Metadata {
    /// The dirty bitmaps that it had at its last close, without those removed since.
    pub bitmaps: Vec<String>,
    /// A bitmap is flagged `in-use`: QEMU has the image open, or was killed.
    pub is_in_use: bool,
    /// It has internal snapshots.
    pub has_snapshots: bool,
    /// Its backing file, if that is a qcow2 image, too.
    pub backing: Option<PathBuf>,
}

/// Reads the metadata of a qcow2 image, which may be in use.
pub async fn contents(image: &Path) -> Result<Qcow2Metadata, QemuError> {
    if !image.is_absolute() {
        return Err(QemuError::Name);
    }
    let file = image.to_owned();
    let found = blocking(move || file.metadata()).await;
    let node = Node {
        is_device: found.is_ok_and(|found| found.file_type().is_block_device()),
        ..Node::file(image, DiskFormat::Qcow2)
    };
    let name = node.pseudo_name(true).ok_or(QemuError::Name)?;
    let said = tool::run_on(image, PROGRAM, ["info", "--output=json", &name], LOOK_TIMEOUT).await?;
    let said: Value = serde_json::from_slice(&said).map_err(|error| QemuError::Failed {
        program: PROGRAM,
        message: error.to_string(),
        cause: Cause::Other,
    })?;
    let bitmaps = said["format-specific"]["data"]["bitmaps"].as_array();
    let bitmaps = || bitmaps.into_iter().flatten();
    let is_in_use = |bitmap: &Value| {
        bitmap["flags"]
            .as_array()
            .is_some_and(|flags| flags.contains(&"in-use".into()))
    };
    let backing = said["backing-filename"].as_str().filter(|name| !name.contains(':'));
    let backing = backing.filter(|_| said["backing-filename-format"] == "qcow2");
    Ok(Qcow2Metadata {
        bitmaps: bitmaps()
            .filter_map(|bitmap| Some(bitmap["name"].as_str()?.to_owned()))
            .collect(),
        is_in_use: bitmaps().any(is_in_use),
        has_snapshots: said["snapshots"].as_array().is_some_and(|all| !all.is_empty()),
        backing: backing.map(|name| image.with_file_name(name)),
    })
}

/// Removes a bitmap from a qcow2 image. QEMU refuses while a process of this host uses the image.
pub async fn remove_bitmap(image: &Path, bitmap: &str) -> Result<(), QemuError> {
    let image = image.to_str().filter(|_| image.is_absolute()).ok_or(QemuError::Name)?;
    let words = ["bitmap", "--remove", "-f", "qcow2", "--", image, bitmap];
    tool::run_on(image.as_ref(), PROGRAM, words, CREATE_TIMEOUT)
        .await
        .map(drop)
}

/// Creates an empty qcow2 layer above an image, with the same secret. Both paths are absolute.
pub async fn create_layer(layer: &Path, base: &Node, size: u64) -> Result<(), QemuError> {
    let (layer, below) = layer.to_str().zip(base.path.to_str()).ok_or(QemuError::Name)?;
    let words = [
        "create",
        "-q",
        "-f",
        "qcow2",
        "-u",
        "-F",
        base.format.qemu_name(),
        "-b",
        below,
    ];
    write_new(
        layer.as_ref(),
        &words,
        &[layer, &size.to_string()],
        base.secret.as_ref(),
        CREATE_TIMEOUT,
    )
    .await
}

/// Writes a layer into the image below it. The layer stays as it is, so an interrupted merge can be repeated.
pub async fn merge_layer(layer: &Path, secret: Option<&Secret>) -> Result<(), QemuError> {
    let mut node = own_image(layer, secret)?;
    if secret.is_some() {
        node["backing"] = json!({ "encrypt": node["encrypt"] });
    }
    change(
        layer,
        &["commit", "-q", "-d", "-t", "writeback"],
        node,
        secret,
        Duration::from_secs(24 * 3600),
    )
    .await
}

/// Writes all data of an unused qcow2 image and of its backing files into the image `copy`, which gets the same secret.
pub async fn flatten(image: &Path, copy: &Path, secret: Option<&Secret>) -> Result<(), QemuError> {
    let image = format!("json:{}", own_image(image, secret)?);
    let operands = [&image, copy.to_str().ok_or(QemuError::Name)?];
    write_new(
        copy,
        &["convert", "-q", "-O", "qcow2"],
        &operands,
        secret,
        Duration::from_secs(7 * 24 * 3600),
    )
    .await
}
