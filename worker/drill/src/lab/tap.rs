//! A TAP device, which exists as long as its file is open.

use std::io;

use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use tokio::net::unix::pipe;

/// From `linux/if_tun.h`.
const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
const IFF_TAP_NO_PI: u16 = 0x1002;

/// tokio's pipe polls any non-blocking file, and needs no unsafe code for it.
pub(super) struct Tap(pipe::Receiver);

impl Tap {
    /// `name` has at most 15 bytes.
    pub(super) fn create(name: &str) -> io::Result<Self> {
        let file = rustix::fs::open(
            "/dev/net/tun",
            OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let mut request = [0_u8; 40];
        request[..name.len()].copy_from_slice(name.as_bytes());
        request[16..18].copy_from_slice(&IFF_TAP_NO_PI.to_ne_bytes());
        // SAFETY: the kernel reads and writes one `struct ifreq`, which has at most 40 bytes and here contains no pointer.
        #[expect(unsafe_code, reason = "one ioctl is smaller than a crate for it")]
        unsafe { ioctl(&file, Updater::<TUNSETIFF, _>::new(&mut request)) }?;
        pipe::Receiver::from_owned_fd_unchecked(file).map(Self)
    }

    pub(super) async fn read(&self, frame: &mut [u8]) -> io::Result<usize> {
        loop {
            self.0.readable().await?;
            match self.0.try_read(frame) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
    }

    /// A frame that the kernel refuses is lost, as on a cable.
    pub(super) fn write(&self, frame: &[u8]) {
        let _ = rustix::io::write(&self.0, frame);
    }
}
