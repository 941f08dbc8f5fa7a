//! Reads disk images and block devices ([`source`]) and writes them ([`sink`]). This crate knows nothing of vaults or jobs.
//!
//! `source/raw` reads raw files and devices, and `source/hyperv` reads VHDX and VHD. QEMU reads qcow2, VMDK and VDI (`source/image`), after
//! `source/header` has checked that they are complete. `source/mapped` reads plain qcow2 clusters at the offsets that QEMU names.
//! `sink/qcow2` writes new qcow2 images, and QEMU writes all other images. The file name or user chooses the format, never the content.
//!
//! Raw images in use are read through the page cache with `RWF_NOWAIT`, because direct reads would be slower for them.
//!
//! `sink` refuses a target if the restore would cause damage. It looks for:
//!
//! - VMs that use the target, by locks (`source/in_use`) and by open files (`source/device_users`);
//! - other images that need it (`source/above`);
//! - images that QEMU would damage (`source/header/writing`).
//!
//! A new file takes its owner and labels from the file that it replaces (`sink/owner`).
#![allow(missing_docs, reason = "inner crate")]

mod device;
mod huge_pages;
#[doc(hidden)]
pub mod nfs;
#[doc(hidden)]
pub mod partial_files;
#[doc(hidden)]
pub mod qcow2;
pub mod qemu;
#[doc(hidden)]
mod released;
pub mod sink;
pub mod source;
#[doc(hidden)]
pub mod space;
pub mod unfinished;
