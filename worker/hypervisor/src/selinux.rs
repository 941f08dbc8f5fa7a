//! Labels the sockets that a VM connects to. libvirt labels images itself, but not the socket of an NBD server.
//!
//! SELinux checks two labels: that of the socket's file, and that of the listening socket. The latter is our own, unless we ask for another.

use std::io;
use std::path::Path;

use rustix::fs::XattrFlags;
use tokio::net::UnixListener;

/// This file exists only while SELinux is enabled.
const ENFORCE: &str = "/sys/fs/selinux/enforce";
/// The label of the sockets that this thread creates next (proc_pid_attr(5)).
const NEXT_SOCKETS: &str = "/proc/thread-self/attr/sockcreate";
/// The kernel refuses a type that its policy lacks. Red Hat's policy has the first, and the reference policy only the second.
///
/// Without categories, every VM may connect. The file's mode and the server's check of its clients decide, as without SELinux.
const SOCKET_LABELS: [&str; 2] = ["system_u:system_r:svirt_socket_t:s0", "system_u:system_r:svirt_t:s0"];
const FILE_LABEL: &str = "system_u:object_r:svirt_image_t:s0";

/// Listens at a new socket that QEMU may connect to. A policy may permit that anyway, so a refused label is only logged.
pub fn bind_for_qemu(path: &Path) -> io::Result<UnixListener> {
    if !Path::new(ENFORCE).exists() {
        return UnixListener::bind(path);
    }
    let is_labelled = SOCKET_LABELS
        .iter()
        .any(|label| std::fs::write(NEXT_SOCKETS, label).is_ok());
    let bound = UnixListener::bind(path);
    if is_labelled {
        // A line without a label restores the default.
        std::fs::write(NEXT_SOCKETS, "\n")?;
    }
    let listener = bound?;
    let file = rustix::fs::lsetxattr(path, "security.selinux", FILE_LABEL.as_bytes(), XattrFlags::empty());
    if !is_labelled || file.is_err() {
        tracing::warn!(socket = %path.display(), "could not label a socket for QEMU, so SELinux may deny its connection");
    }
    Ok(listener)
}
