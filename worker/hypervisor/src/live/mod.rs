//! Backs up running VMs: their disks are read as they were at one moment, while the guest keeps running.
//!
//! The hypervisor starts a backup job for all disks of a VM. Its NBD exports show that moment, because QEMU copies each block to a scratch file
//! before the guest overwrites it. A dirty bitmap records what changed since the last point.
//!
//! The modules in the first group are pure.
//!
//! ```text
//! domain, xml       parse a VM's definition
//! addresses         parses a guest's IP addresses
//! plan              chooses an incremental or a full read for each disk
//! libvirt_xml       builds the requests to libvirt
//! room              decides when a lack of scratch space prevents or ends a job
//! consistency       says how consistent the point is
//! leftovers, name   recognise and name our jobs and bitmaps
//! nodes             finds the bitmaps that have a disk's changes
//! past              keeps changes in the points of a VM that is off
//! trust             adds the ranges for which a bitmap is not trusted
//! guard/steps       orders freeze, start and thaw, whichever process dies
//! devices           plans what becomes of each device of a VM on a host
//! host_resources    parses the networks and storage pools of a host
//! definition, pull  plan a restored VM, and the streaming of its data
//!
//! hypervisor        the port; virsh implements it for libvirt, and bare for QEMU alone
//! look, discover    inspect one VM, and list all VMs
//! disk_identity     records the disks in each point, so that an exclusion follows its disk
//! storage_id        proves that two hosts share a VM's disks
//! io_threads        tries whether a QEMU survives the backup of a disk with an I/O thread
//! origin            marks a restored VM with its source item
//! manager           recognises the VMs of Nova and other platforms, which no restore may redefine
//! bitmaps, traces   add and read bitmaps, and remove them
//! job, off, source  back up a running VM or one that is off, and read a disk's export
//! snapshot          the ports for disks that providers supply
//! guard, janitor    supervise the guest in a separate process, and end unsupervised jobs
//! hooks             run programs that quiesce applications
//! attached, saved   the files of a point, and the check for saved memory
//! define, losses    define a VM from a point, and warn of what its disks lack
//! rollback          finds the present disks of a VM, to write a point into them
//! rehearsal         starts a paused copy of a VM, to learn whether the VM would start
//! volumes           identifies block devices and RBD images
//! secrets           collects the secrets of a VM, and keeps those of restored VMs
//! encryption        encrypts restored disks; encrypted_scratch encrypts scratch files
//! instant_restore   starts a VM before its disks are restored
//! ```
//! Begin with `job`.

pub mod addresses;
pub mod attached;
pub mod bare_qemu;
pub mod bitmap_cleanup;
mod bitmaps;
pub mod carried_changes;
mod config;
pub mod consistency;
pub mod define;
pub mod definition;
#[doc(hidden)]
pub mod devices;
pub mod discover;
mod disk_checks;
#[doc(hidden)]
pub mod disk_identity;
pub mod domain;
mod encrypted_scratch;
pub mod encryption;
mod error;
#[doc(hidden)]
pub mod excluded;
pub mod guard;
pub mod hooks;
mod host_inventory;
#[doc(hidden)]
pub mod host_resources;
pub mod hypervisor;
pub mod instant_restore;
mod io_threads;
mod janitor;
pub mod job;
pub mod leftovers;
pub mod libvirt_xml;
mod losses;
#[doc(hidden)]
pub mod manager;
pub mod name;
mod nodes;
pub mod offline_backup;
mod origin;
pub mod plan;
mod pull;
#[doc(hidden)]
pub mod rehearsal;
#[doc(hidden)]
pub mod rollback;
pub mod saved;
pub mod scratch_space;
pub mod secrets;
pub mod snapshot;
pub mod source;
mod storage_id;
pub mod streams;
pub mod trust;
pub mod virsh;
pub mod vm_inspection;
#[doc(hidden)]
pub mod volumes;
pub mod xml;

pub use bitmaps::{Bitmaps, track};
pub use config::MachineConfig;
pub use config::{FOLDERS, LiveConfig};
pub use error::LiveError;
pub use losses::losses;

#[doc(hidden)]
pub use crate::released::live::*;
