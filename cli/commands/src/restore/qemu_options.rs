//! Instructions for instant recovery on a host without libvirt.

use std::path::Path;

use tresor_proto::v1::Job;
use tresor_vocabulary::values::JobKind;
use tresor_vocabulary::{human, shell};

/// The QEMU options to boot from a restore's disks. None if the disks are not ready, or if libvirt starts the VM.
pub(crate) fn options(job: &Job) -> Option<String> {
    let folder = Path::new(&job.served.first()?.address).parent()?;
    let is_image = |address: &str| address.starts_with('/');
    if job.kind() != Some(JobKind::Restore) || !job.served.iter().all(|disk| is_image(&disk.address)) {
        return None;
    }
    // QEMU options escape a comma by doubling it.
    let value = |text: &str| text.replace(',', ",,");
    let drives = job.served.iter().map(|disk| {
        let drive = format!(
            "file={},format=qcow2,if=virtio,discard=unmap,werror=stop,rerror=stop",
            value(&disk.address)
        );
        format!("-drive {}", shell::word(&drive))
    });
    let monitor = format!(
        "unix:{},server=on,wait=off",
        value(&folder.join("qmp").to_string_lossy())
    );
    let options: Vec<String> = drives.chain([format!("-qmp {}", shell::word(&monitor))]).collect();
    Some(human::plain(&format!(
        "start the VM on {} with these options of QEMU, and leave the socket to Tresor: {}",
        job.worker,
        options.join(" ")
    )))
}

#[cfg(test)]
mod tests {
    use tresor_proto::v1::ServedDisk;

    use super::*;

    #[test]
    fn qemu_gets_the_images_and_a_socket_for_orders() {
        let mut job = Job {
            kind: String::from("restore"),
            worker: String::from("kvm-7"),
            ..Default::default()
        };
        assert_eq!(options(&job), None);
        job.served = vec![ServedDisk {
            name: String::from("vda"),
            size: 1 << 30,
            address: String::from("/vm/a,b/vda.qcow2"),
        }];
        insta::assert_snapshot!(options(&job).unwrap_or_default(), @"start the VM on kvm-7 with these options of QEMU, and leave the socket to Tresor: -drive file=/vm/a,,b/vda.qcow2,format=qcow2,if=virtio,discard=unmap,werror=stop,rerror=stop -qmp unix:/vm/a,,b/qmp,server=on,wait=off");
        job.served[0].address = String::from("nbd+unix:///vda?socket=/s");
        assert_eq!(options(&job), None);
    }
}
