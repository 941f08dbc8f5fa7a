//! Runs QEMU's tools as child processes. `qemu-nbd` serves images in formats that we do not read ourselves, and `qemu-img` makes images.
//!
//! We describe images to QEMU by explicit nodes (`node`), because it would interpret file names. QEMU follows no reference that we have not checked.

mod error;
mod export;
mod image;
mod map;
mod node;
mod rbd;
mod secret;
mod server;
pub mod tool;

pub use error::{Cause, QemuError};
pub use export::{Access, QemuExport};
pub use image::{
    Qcow2Metadata, contents, create, create_layer, flatten, luks_header, merge_layer, remove_bitmap, stand_on, unlocks,
};
pub(crate) use map::{MapEntry, map};
pub use node::{Node, VhdSize};
#[doc(hidden)]
pub use rbd::{CephAccess, RbdImage, RbdStatus};
pub use secret::Secret;
#[doc(hidden)]
pub use server::REUSE_BUFFERS;
pub use server::{PrivateFolder, SandboxUser, Server};
