//! Takes back the start of a VM that has never run here, so that a halted planned move can go back without its disks.

use std::path::PathBuf;

use tresor_proto::v1::SiteMachineReport;
use tresor_worker_pipeline::files;

use crate::notes::{self, Locked, Start, content_stamp};
use crate::{Result, SiteHost, Vm, fail};

fn is_unwritten(start: &Start) -> bool {
    let is_same = |(path, stamp): (&PathBuf, &Option<String>)| stamp.is_some() && *stamp == content_stamp(path);
    start
        .unwritten
        .as_ref()
        .is_some_and(|images| images.iter().all(is_same))
}

impl SiteHost<'_> {
    /// Whether the job's run may no longer start the VM. Unreadable notes also fail each start.
    #[doc(hidden)]
    pub fn is_withdrawn(&self, vm: &Vm) -> bool {
        notes::read(self.worker, vm.item).is_ok_and(|notes| notes.withdrawn.contains(&self.work.nonce))
    }

    /// Reports the VM as `saved` if its point still has all of its data. Any other VM stays as it is, and gets a last point.
    ///
    /// ◆ A start checks the notes under the same lock. So it has either ended before, or never boots the VM.
    pub(crate) async fn withdraw(&self, vm: &Vm) -> Result<SiteMachineReport> {
        let (mut locked, term) = (self.lock(vm.item).await?, self.work.term);
        let mut overlays = Vec::new();
        if let Some(start) = locked.notes.start.as_ref().filter(|start| start.is_of(term)) {
            let is_defined = self.is_defined(vm).await?;
            let was_never_defined = !is_defined && !start.has_run && start.unwritten.is_none();
            // A VM that somebody else has undefined may have migrated.
            let is_here = is_defined || locked.notes.copies.contains_key(&term);
            if !(was_never_defined || is_here && is_unwritten(start) && self.is_off(vm).await?) {
                return Ok(vm.report());
            }
            overlays = self.undo_start(vm, &mut locked).await?;
        }
        locked.notes.withdrawn.insert(self.work.nonce);
        locked.save()?;
        for overlay in overlays {
            files::remove(&overlay)?;
        }
        Ok(SiteMachineReport {
            saved: true,
            ..vm.report()
        })
    }

    /// Undefines the VM, and makes its images the replica again. Returns them instead if they are empty overlays.
    async fn undo_start(&self, vm: &Vm, locked: &mut Locked) -> Result<Vec<PathBuf>> {
        self.undefine(vm, locked, self.work.term).await?;
        let notes = &mut locked.notes;
        let start = notes.start.get_or_insert_default();
        // ◆ Until the undefine, a person could start the VM.
        if self.is_defined(vm).await? || start.unwritten.is_some() && !is_unwritten(start) {
            return fail("somebody has started the VM just now; define it again, and continue");
        }
        start.is_withdrawn = true;
        notes.copies.remove(&self.work.term);
        notes.autostart = None;
        let images = start.unwritten.take().unwrap_or_default();
        let Some(mut replica) = start.replica.take() else {
            return Ok(images.into_keys().collect());
        };
        for image in replica.images.values_mut() {
            // Its layers were merged before the promotion. Without a stamp, the next update compares the image.
            (image.has_layer, image.stamp) = (false, None);
        }
        notes.replica = Some(replica);
        Ok(Vec::new())
    }
}
