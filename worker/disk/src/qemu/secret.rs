//! Passes secrets to QEMU's tools and to `virsh`. They are anonymous memory files, so no argument and no temporary file has them.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use rustix::fs::{MemfdFlags, memfd_create};
use tresor_vocabulary::ids::{hex, random_bytes};

#[derive(Debug, Clone)]
pub struct Secret {
    file: Arc<File>,
    /// A random secret cannot be guessed, so it needs no slow key derivation.
    is_random: bool,
}

impl Secret {
    pub fn new(value: &[u8]) -> io::Result<Self> {
        let mut file = File::from(memfd_create("secret", MemfdFlags::CLOEXEC)?);
        file.write_all(value)?;
        Ok(Self {
            file: Arc::new(file),
            is_random: value.starts_with(RANDOM.as_bytes()),
        })
    }

    pub fn random() -> io::Result<Self> {
        Self::new(format!("{RANDOM}{}", hex(&random_bytes::<32>())).as_bytes())
    }

    /// Where a child process can read the secret, while this value lives.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }

    pub fn value(&self) -> io::Result<Vec<u8>> {
        std::fs::read(self.path())
    }

    pub(super) fn id(&self) -> String {
        format!("secret{}", self.file.as_raw_fd())
    }

    pub(super) fn argument(&self) -> String {
        format!("--object=secret,id={},file={}", self.id(), self.path())
    }

    /// The options that create a qcow2 image with this secret, or else a LUKS container.
    pub(super) fn creation(&self, is_qcow2: bool) -> String {
        let (id, time) = (self.id(), if self.is_random { 10 } else { 2000 });
        match is_qcow2 {
            true => format!("encrypt.format=luks,encrypt.key-secret={id},encrypt.iter-time={time}"),
            false => format!("key-secret={id},iter-time={time}"),
        }
    }
}

/// The prefix of the secrets that Tresor draws.
const RANDOM: &str = "tresor-random-";
