//! Determines who owns the images that already exist at a new VM's disk paths.
//!
//! ◆ Images belong to an earlier start only if this very point backs at least one of them. The others may be complete by now.
//! Otherwise they are unrelated disks, and a restore that kept them would restore nothing.

use std::path::Path;

use tresor_vocabulary::ids::MachineId;

use super::Overlay;
use crate::live::LiveError;
use crate::live::domain::Domain;
use crate::live::hypervisor::{Hypervisor, HypervisorError};

/// The file at the path of a new VM's image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingImage {
    Nothing,
    /// An overlay backed by this very point.
    Standing,
    /// An image without a backing file.
    Alone,
    /// Something else, or an image of another point.
    Other,
}

/// The VM that uses the existing images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImageOwner {
    Nobody,
    /// The requested VM, which was started from the same point before.
    Same(MachineId),
    Other,
}

fn may_be_earlier(found: &[ExistingImage]) -> bool {
    found.contains(&ExistingImage::Standing) && !found.contains(&ExistingImage::Other)
}

/// The index of the first conflicting image, if any.
pub(super) fn taken(user: ImageOwner, found: &[ExistingImage]) -> Option<usize> {
    let is_free = |found: &ExistingImage| match (found, user) {
        (ExistingImage::Nothing, _) | (_, ImageOwner::Same(_)) => true,
        // An earlier attempt created it, and no guest has used it.
        (ExistingImage::Standing, ImageOwner::Nobody) => true,
        (ExistingImage::Standing, ImageOwner::Other) | (ExistingImage::Alone | ExistingImage::Other, _) => false,
    };
    found.iter().position(|found| !is_free(found))
}

/// The user of images for a manually started QEMU. The operator learns their paths only when all of them exist.
pub(super) fn user_by_hand(machine: MachineId, found: &[ExistingImage]) -> ImageOwner {
    match may_be_earlier(found) && found.iter().all(|found| *found == ExistingImage::Standing) {
        true => ImageOwner::Same(machine),
        false => ImageOwner::Nobody,
    }
}

/// The user of the images according to libvirt. `name` is the requested VM's name.
pub(super) async fn user(
    hypervisor: &dyn Hypervisor,
    name: &str,
    images: &[Overlay],
    found: &[ExistingImage],
) -> Result<ImageOwner, LiveError> {
    let mut user = ImageOwner::Nobody;
    if !may_be_earlier(found) {
        return Ok(user);
    }
    for (machine, known) in machines(hypervisor).await? {
        if known.name == name && images.iter().all(|image| has(&known, image)) {
            return Ok(ImageOwner::Same(machine));
        }
        if images.iter().any(|image| has(&known, image)) {
            user = ImageOwner::Other;
        }
    }
    Ok(user)
}

/// Finds a VM that uses one of these images, or has the UUID chosen for them.
/// ◆ The UUID matters because a snapshot may sit above the images, and libvirt reports the backing chain only while the VM runs.
pub(super) async fn machine_with(
    hypervisor: &dyn Hypervisor,
    drawn: MachineId,
    images: &[Overlay],
) -> Result<Option<MachineId>, LiveError> {
    let mut machines = machines(hypervisor).await?.into_iter();
    let found = machines.find(|(machine, known)| *machine == drawn || images.iter().any(|image| has(known, image)));
    Ok(found.map(|(machine, _)| machine))
}

async fn machines(hypervisor: &dyn Hypervisor) -> Result<Vec<(MachineId, Domain)>, LiveError> {
    let mut machines = Vec::new();
    for machine in hypervisor.machines().await? {
        match hypervisor.domain(machine).await {
            Ok(definition) => machines.push((machine, Domain::of(&definition)?)),
            Err(HypervisorError::Gone { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(machines)
}

fn has(machine: &Domain, image: &Overlay) -> bool {
    let mut paths = machine
        .disks
        .iter()
        .flat_map(|disk| disk.image.iter().chain(&disk.below));
    paths.any(|path| Path::new(path) == image.path)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::ExistingImage::{Alone, Nothing, Other, Standing};
    use super::*;

    const MACHINE: MachineId = MachineId([1; 16]);

    #[test]
    fn only_images_of_this_point_are_those_of_an_earlier_start() {
        for (found, may_be) in [
            ([Nothing, Nothing], false),
            ([Standing, Nothing], true),
            ([Standing, Alone], true),
            // Somebody's disks, or those of a machine that was restored before.
            ([Alone, Alone], false),
            ([Alone, Nothing], false),
            ([Standing, Other], false),
        ] {
            assert_eq!(may_be_earlier(&found), may_be, "{found:?}");
        }
    }

    #[test]
    fn a_machine_has_images_below_a_snapshot_too() {
        let domain = Domain::parse(
            "<domain id='7'><name>web</name><uuid>4dea22b3-1d52-d8f3-2516-782e98ab3fa0</uuid><devices>
            <disk type='file' device='disk'><source file='/vm/vda.before'/><target dev='vda'/>
            <backingStore type='file'><format type='qcow2'/><source file='/vm/vda.qcow2'/><backingStore/></backingStore>
            </disk></devices></domain>",
        );
        let image = |path: &str| Overlay {
            disk: String::from("vda"),
            path: path.into(),
            size: 0,
            below: String::new(),
            is_whole: false,
            was_there: false,
            secret: None,
        };
        let domain = domain.unwrap();
        let has = |path| has(&domain, &image(path));
        assert!(has("/vm/vda.before") && has("/vm/vda.qcow2") && !has("/vm/vdb.qcow2"));
    }

    #[test]
    fn a_machine_gets_no_image_of_others() {
        for (user, found, at) in [
            (ImageOwner::Nobody, [Standing, Nothing], None),
            (ImageOwner::Nobody, [Nothing, Alone], Some(1)),
            (ImageOwner::Nobody, [Other, Standing], Some(0)),
            (ImageOwner::Other, [Nothing, Standing], Some(1)),
            (ImageOwner::Same(MACHINE), [Standing, Alone], None),
        ] {
            assert_eq!(taken(user, &found), at, "{user:?} {found:?}");
        }
        assert_eq!(user_by_hand(MACHINE, &[Standing, Standing]), ImageOwner::Same(MACHINE));
        assert_eq!(user_by_hand(MACHINE, &[Standing, Nothing]), ImageOwner::Nobody);
    }
}
