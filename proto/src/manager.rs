//! Converts the disks that a VM's manager expects.

use tresor_vocabulary::manager::ExpectedDisk;

use crate::v1;

impl From<v1::ExpectedDisk> for ExpectedDisk {
    fn from(disk: v1::ExpectedDisk) -> Self {
        Self {
            name: disk.name,
            serial: disk.serial,
            images: disk.images,
            machine: disk.machine,
        }
    }
}

impl From<ExpectedDisk> for v1::ExpectedDisk {
    fn from(disk: ExpectedDisk) -> Self {
        Self {
            name: disk.name,
            serial: disk.serial,
            images: disk.images,
            machine: disk.machine,
        }
    }
}
