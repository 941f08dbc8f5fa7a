//! The worker from outside: disks as QEMU has them, whole pipelines, and the agent against a coordinator of the tests' own.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod disks;
mod image_files;

mod agent;
mod direct_qcow2;
mod in_place;
mod live;
mod pipeline;
mod resume;
mod shared_devices;
mod sinks;
mod sources;
