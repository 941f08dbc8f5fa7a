//! The guard: a separate process that supervises a VM during its backup.
//!
//! A guest left frozen or paused is worse than no backup. So the process that reads disks leaves freezing and starting the job to a guard,
//! which outlives it. However the worker exits, its connection closes. The guard then thaws the guest, ends the job and exits.
//!
//! `steps` (pure) decides and `process` acts. `client` is the worker's end of the socket, and `wire` has the messages.
//! `lock` shows which VMs have a guard, and `rescue` is the worker's cleanup when its guard dies.

pub mod client;
pub mod lock;
pub mod process;
mod rescue;
pub mod steps;
pub mod wire;
