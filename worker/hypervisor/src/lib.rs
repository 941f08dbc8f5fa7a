//! Backs up and restores VMs through libvirt or QMP ([`live`]), and tracks the detached processes that VMs depend on ([`processes`]).
//!
//! **CBT needs no state on the worker.** The lease names the parent point, and so the bitmap (`tresor-ITEM-POINT`). QEMU says whether it is
//! intact (`live/nodes`). The new bitmap exists before anything is read, and the old one stays until the new point counts. So a crash costs
//! at most one full read.
//!
//! **Bitmaps are made over QMP**, in memory unless the host says otherwise. A libvirt checkpoint needs a bitmap in a qcow2 image, which
//! hinders reverts. The libvirt hook is off by default, because a few operations still need a cleanup with it. For a stopped VM without a
//! bitmap, `live/off` compares the times of its files.
//!
//! **Restored VMs.** `live/define` checks that the host can take the VM before the disks are written. It tells libvirt when they are
//! durable. Instant recovery decides each step from the current state, so any worker continues after a kill. A disk is complete only after
//! QEMU has flushed it.
#![allow(missing_docs, reason = "inner crate")]

pub mod live;
pub mod processes;
#[doc(hidden)]
mod released;
#[doc(hidden)]
pub mod selinux;
