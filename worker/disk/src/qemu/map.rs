//! Asks QEMU where the data of an image are in its files.

use std::time::Duration;

use serde::Deserialize;
use tresor_worker_host::extent::Extent;

use super::{Cause, Node, QemuError, tool};

const PROGRAM: &str = "qemu-img";
const TIMEOUT: Duration = Duration::from_secs(60);

/// One range in the output of `qemu-img map`.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct MapEntry {
    pub(crate) start: u64,
    pub(crate) length: u64,
    /// The position of its image in the backing chain. The top image has 0.
    pub(crate) depth: usize,
    pub(crate) zero: bool,
    pub(crate) data: bool,
    /// The offset in that image's file. Compressed and encrypted data have none.
    pub(crate) offset: Option<u64>,
}

/// Maps a range of an unencrypted image.
pub(crate) async fn map(node: &Node, range: Extent) -> Result<Vec<MapEntry>, QemuError> {
    let words = [
        "map",
        "--output=json",
        &format!("--start-offset={}", range.offset),
        &format!("--max-length={}", range.length),
        &node.pseudo_name(true).ok_or(QemuError::Name)?,
    ];
    let output = tool::run_on_chain(node.paths(), PROGRAM, words, TIMEOUT).await?;
    serde_json::from_slice(&output).map_err(|error| QemuError::Failed {
        program: PROGRAM,
        message: error.to_string(),
        cause: Cause::Other,
    })
}
