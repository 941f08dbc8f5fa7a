//! Machines that run: their disks are read as they were at one moment, while the guest goes on.
//!
//! The hypervisor begins a backup job for all disks of a machine. Whoever reads over the job's exports sees that moment, and QEMU copies what the guest overwrites
//! to scratch files before. A dirty bitmap tells what changed since the last point.
//!
//! What decides is pure and apart from what acts:
//!
//! ```text
//! domain       what the machine's definition says            xml          how that is read and written
//! plan         each disk: its changes, or all of it, and why orders       what the hypervisor is told
//! room         when a job must not begin, or has to end      claim        how consistent the point is
//! leftovers    whose job a machine has                       name         how our jobs and bitmaps are named
//! nodes        which bitmaps have a disk's changes
//! past         what points of a machine that was off keep of changes
//! trust        what is not believed of a bitmap              guard/steps  what is done in which order, whoever dies
//!
//! hypervisor   the port                                      virsh        libvirt behind it
//!                                                            bare         a QEMU without libvirt behind it
//! look         what is known of a machine now                janitor      ends jobs that nobody guards
//! bitmaps      adds and reads them                           traces       removes them
//! attached     the files of a point                          saved        keeps restores away from saved machines
//! job          one backup of one machine                     source       a disk over its export
//! off          the same of one that is off                   discover     which machines there are
//! guard        the process that looks after the guest        hooks        programs that speak to applications
//! anew         a machine that is made of a point             definition   what it is then (pure)
//! now          the same, started before its disks are there   pull       how their data come into them (pure)
//! ```
//! Begin with `job`.

pub mod attached;
pub mod bare;
mod bitmaps;
mod config;
pub mod consistency;
pub mod define;
pub mod definition;
pub mod discover;
pub mod domain;
mod error;
pub mod guard;
pub mod hooks;
pub mod hypervisor;
pub mod instant_restore;
mod janitor;
pub mod job;
pub mod leftovers;
pub mod libvirt_xml;
pub mod look;
mod losses;
pub mod name;
mod nodes;
pub mod off;
pub mod past;
pub mod plan;
mod pull;
pub mod room;
pub mod saved;
pub mod source;
pub mod traces;
pub mod trust;
pub mod virsh;
pub mod xml;

pub use bitmaps::Bitmaps;
pub use config::MachineConfig;
pub use config::{FOLDERS, LiveConfig};
pub use error::LiveError;
pub use losses::losses;
