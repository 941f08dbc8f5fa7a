//! Chooses the next step of an instant recovery. Pure: only the current state decides, so any worker can continue after any kill.
//!
//! ◆ No step replaces an image. A guest may have written to it since its VM was first started.
//!
//! ◆ An image is detached from the point only when its file holds all data. QEMU may still have mapping tables only in memory.
//! A crash would then leave holes in the image, and no backing file name to fill them from.
//!
//! ◆ An image can still be detached too early, for example by `virsh blockpull`. So only the tables in the file show whether it is complete.
//! An incomplete image is reattached to the point when its VM is off.

use std::time::Duration;

use crate::live::hypervisor::{PauseReason, VmRunState};

/// How long to keep resuming a VM after its server was replaced, before restarting the VM. QEMU tries to reconnect every 16 seconds.
const CONNECTING: Duration = Duration::from_secs(120);
/// libvirt's pause reason for a VM that it is starting.
const STARTING: &str = "starting up";

/// The state of one of the VM's images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OverlayState {
    /// The file was deleted.
    Gone,
    /// Backed by the point.
    Standing {
        /// A streaming job is running.
        is_moving: bool,
    },
    /// Fully streamed and still backed by the point. The file may lack tables that QEMU has in memory.
    Moved,
    /// Detached, but the file lacks tables that QEMU has or had in memory.
    Loose,
    /// Complete and self-contained.
    Whole,
}

/// The observed state of an instant recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RestoreObservation {
    pub(super) images: Vec<OverlayState>,
    /// The images were created, and the VM was defined.
    pub(super) is_prepared: bool,
    /// libvirt still lists the VM.
    pub(super) is_defined: bool,
    pub(super) has_started: bool,
    pub(super) state: VmRunState,
    /// How long the VM has kept pausing on I/O errors, if it was resumed recently.
    pub(super) failing: Option<Duration>,
    /// The point's server was replaced since the VM started. Not every QEMU reconnects.
    pub(super) has_new_server: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Create the images and the VM. No guest has used them yet.
    Prepare,
    Start,
    /// Start streaming for backed images that have no job.
    Pull,
    /// Make QEMU flush, so that `Loose` images become complete.
    Flush,
    /// Make QEMU flush, then detach the fully streamed images from the point.
    LetGo,
    /// Reattach `Loose` images to the point.
    Stand,
    Resume,
    /// Power the VM off and start it, because resuming does not help.
    Restart,
    /// The VM cannot continue, and an operator has to investigate.
    Halted,
    /// The VM was undefined, but its disks remain.
    Removed,
    Wait,
    /// Nothing needs the point any more.
    Done,
}

impl Step {
    /// Whether to wait before the next poll, because the step has no immediate effect.
    pub fn takes_time(self) -> bool {
        matches!(self, Self::Pull | Self::Resume | Self::Restart | Self::Wait)
    }
}

pub(super) fn next(seen: &RestoreObservation) -> Step {
    let is_any = |wanted: fn(&OverlayState) -> bool| seen.images.iter().any(wanted);
    if !seen.is_prepared {
        return Step::Prepare;
    }
    if seen
        .images
        .iter()
        .all(|image| matches!(image, OverlayState::Gone | OverlayState::Whole))
    {
        return Step::Done;
    }
    let is_loose = is_any(|image| *image == OverlayState::Loose);
    match &seen.state {
        VmRunState::Off if is_loose => Step::Stand,
        VmRunState::Off if !seen.is_defined => Step::Removed,
        VmRunState::Off if !seen.has_started => Step::Start,
        // The VM was stopped from outside, so Tresor does not start it.
        VmRunState::Off | VmRunState::Other(_) => Step::Wait,
        VmRunState::Paused(PauseReason::IoError) => match seen.failing {
            None => Step::Resume,
            Some(_) if !seen.has_new_server => Step::Halted,
            Some(time) if time < CONNECTING => Step::Resume,
            Some(_) => Step::Restart,
        },
        VmRunState::Running if is_loose => Step::Flush,
        VmRunState::Running if is_any(|image| *image == OverlayState::Moved) => Step::LetGo,
        VmRunState::Running | VmRunState::Paused(_)
            if is_any(|image| *image == OverlayState::Standing { is_moving: false }) =>
        {
            Step::Pull
        }
        VmRunState::Running | VmRunState::Paused(_) => Step::Wait,
    }
}

pub(super) fn is_vm_down(seen: &RestoreObservation) -> bool {
    seen.has_started && matches!(seen.state, VmRunState::Off | VmRunState::Other(_)) && next(seen) == Step::Wait
}

/// Whether libvirt is still starting the VM. If that start fails, the VM is off again and Tresor still has to start it.
pub(super) fn is_starting(state: &VmRunState) -> bool {
    matches!(state, VmRunState::Paused(PauseReason::Other(why)) if why == STARTING)
}

/// Whether one and the same image was unflushed at both polls. Disks that finish one after another do not count together.
pub(super) fn stays_unwritten(before: &[OverlayState], now: &[OverlayState]) -> bool {
    let mut images = before.iter().zip(now);
    images.any(|(before, now)| before == now && matches!(now, OverlayState::Loose | OverlayState::Moved))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STANDING: OverlayState = OverlayState::Standing { is_moving: false };
    const MOVING: OverlayState = OverlayState::Standing { is_moving: true };

    fn seen(state: VmRunState, images: &[OverlayState]) -> RestoreObservation {
        RestoreObservation {
            images: images.to_vec(),
            is_prepared: true,
            is_defined: true,
            has_started: true,
            state,
            failing: None,
            has_new_server: false,
        }
    }

    #[test]
    fn a_machine_comes_into_being_in_this_order() {
        let fresh = RestoreObservation {
            is_prepared: false,
            is_defined: false,
            has_started: false,
            ..seen(VmRunState::Off, &[OverlayState::Gone, OverlayState::Gone])
        };
        assert_eq!(next(&fresh), Step::Prepare);
        let prepared = RestoreObservation {
            has_started: false,
            ..seen(VmRunState::Off, &[STANDING, STANDING])
        };
        assert_eq!(next(&prepared), Step::Start);
        for (images, step) in [
            ([STANDING, STANDING], Step::Pull),
            ([MOVING, STANDING], Step::Pull),
            ([MOVING, MOVING], Step::Wait),
            ([OverlayState::Moved, STANDING], Step::LetGo),
            ([OverlayState::Loose, OverlayState::Moved], Step::Flush),
            ([OverlayState::Whole, MOVING], Step::Wait),
            ([OverlayState::Whole, OverlayState::Whole], Step::Done),
        ] {
            assert_eq!(next(&seen(VmRunState::Running, &images)), step, "{images:?}");
        }
    }

    #[test]
    fn an_image_that_qemu_had_in_memory_is_put_on_the_point_again() {
        let died = seen(VmRunState::Off, &[OverlayState::Loose, OverlayState::Whole]);
        assert_eq!(next(&died), Step::Stand);
        assert_eq!(
            next(&seen(VmRunState::Off, &[STANDING, OverlayState::Whole])),
            Step::Wait
        );
    }

    #[test]
    fn a_machine_that_stands_still_does_not_go_on_only_because_its_data_were_moved() {
        let paused = VmRunState::Paused(PauseReason::Other(String::from("user")));
        assert_eq!(
            next(&seen(paused, &[OverlayState::Moved, OverlayState::Whole])),
            Step::Wait
        );
    }

    #[test]
    fn an_image_stays_unwritten_only_if_it_was_so_before() {
        use OverlayState::{Loose, Moved, Whole};
        assert!(!stays_unwritten(&[], &[Loose, MOVING]), "nobody has looked before");
        assert!(
            !stays_unwritten(&[Loose, MOVING], &[Whole, Loose]),
            "another disk has come to its end"
        );
        assert!(stays_unwritten(&[Loose, MOVING], &[Loose, Loose]));
        assert!(stays_unwritten(&[Moved], &[Moved]) && !stays_unwritten(&[STANDING], &[STANDING]));
    }

    #[test]
    fn only_a_machine_that_stands_still_is_restarted_and_only_for_a_new_server() {
        let mut paused = seen(VmRunState::Paused(PauseReason::IoError), &[MOVING]);
        assert_eq!(next(&paused), Step::Resume);
        paused.failing = Some(Duration::ZERO);
        assert_eq!(next(&paused), Step::Halted, "its own disk may be full");
        paused.has_new_server = true;
        assert_eq!(next(&paused), Step::Resume, "QEMU connects within seconds");
        paused.failing = Some(CONNECTING);
        assert_eq!(next(&paused), Step::Restart);
        paused.state = VmRunState::Running;
        assert_eq!(next(&paused), Step::Wait);
        paused.state = VmRunState::Paused(PauseReason::Other(String::from("user")));
        paused.images = vec![STANDING];
        assert_eq!(next(&paused), Step::Pull, "data are moved meanwhile");
    }

    #[test]
    fn what_a_person_removes_is_not_made_again() {
        let removed = RestoreObservation {
            is_defined: false,
            ..seen(VmRunState::Off, &[STANDING])
        };
        assert_eq!(next(&removed), Step::Removed);
        let gone = RestoreObservation {
            images: vec![OverlayState::Gone],
            ..removed
        };
        assert_eq!(next(&gone), Step::Done);
    }
}
