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

use crate::live::hypervisor::{Pause, State};

/// How long to keep resuming a VM after its server was replaced, before restarting the VM. QEMU tries to reconnect every 16 seconds.
const CONNECTING: Duration = Duration::from_secs(120);
/// libvirt's pause reason for a VM that it is starting.
const STARTING: &str = "starting up";

/// The state of one of the VM's images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Image {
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
pub(super) struct Seen {
    pub(super) images: Vec<Image>,
    /// The images were created, and the VM was defined.
    pub(super) is_prepared: bool,
    /// libvirt still lists the VM.
    pub(super) is_defined: bool,
    pub(super) has_started: bool,
    pub(super) state: State,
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

pub(super) fn next(seen: &Seen) -> Step {
    let is_any = |wanted: fn(&Image) -> bool| seen.images.iter().any(wanted);
    if !seen.is_prepared {
        return Step::Prepare;
    }
    if seen
        .images
        .iter()
        .all(|image| matches!(image, Image::Gone | Image::Whole))
    {
        return Step::Done;
    }
    let is_loose = is_any(|image| *image == Image::Loose);
    match &seen.state {
        State::Off if is_loose => Step::Stand,
        State::Off if !seen.is_defined => Step::Removed,
        State::Off if !seen.has_started => Step::Start,
        // The VM was stopped from outside, so Tresor does not start it.
        State::Off | State::Other(_) => Step::Wait,
        State::Paused(Pause::IoError) => match seen.failing {
            None => Step::Resume,
            Some(_) if !seen.has_new_server => Step::Halted,
            Some(time) if time < CONNECTING => Step::Resume,
            Some(_) => Step::Restart,
        },
        State::Running if is_loose => Step::Flush,
        State::Running if is_any(|image| *image == Image::Moved) => Step::LetGo,
        State::Running | State::Paused(_) if is_any(|image| *image == Image::Standing { is_moving: false }) => {
            Step::Pull
        }
        State::Running | State::Paused(_) => Step::Wait,
    }
}

/// Whether libvirt is still starting the VM. If that start fails, the VM is off again and Tresor still has to start it.
pub(super) fn is_starting(state: &State) -> bool {
    matches!(state, State::Paused(Pause::Other(why)) if why == STARTING)
}

/// Whether one and the same image was unflushed at both polls. Disks that finish one after another do not count together.
pub(super) fn stays_unwritten(before: &[Image], now: &[Image]) -> bool {
    let mut images = before.iter().zip(now);
    images.any(|(before, now)| before == now && matches!(now, Image::Loose | Image::Moved))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STANDING: Image = Image::Standing { is_moving: false };
    const MOVING: Image = Image::Standing { is_moving: true };

    fn seen(state: State, images: &[Image]) -> Seen {
        Seen {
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
        let fresh = Seen {
            is_prepared: false,
            is_defined: false,
            has_started: false,
            ..seen(State::Off, &[Image::Gone, Image::Gone])
        };
        assert_eq!(next(&fresh), Step::Prepare);
        let prepared = Seen {
            has_started: false,
            ..seen(State::Off, &[STANDING, STANDING])
        };
        assert_eq!(next(&prepared), Step::Start);
        for (images, step) in [
            ([STANDING, STANDING], Step::Pull),
            ([MOVING, STANDING], Step::Pull),
            ([MOVING, MOVING], Step::Wait),
            ([Image::Moved, STANDING], Step::LetGo),
            ([Image::Loose, Image::Moved], Step::Flush),
            ([Image::Whole, MOVING], Step::Wait),
            ([Image::Whole, Image::Whole], Step::Done),
        ] {
            assert_eq!(next(&seen(State::Running, &images)), step, "{images:?}");
        }
    }

    #[test]
    fn an_image_that_qemu_had_in_memory_is_put_on_the_point_again() {
        let died = seen(State::Off, &[Image::Loose, Image::Whole]);
        assert_eq!(next(&died), Step::Stand);
        assert_eq!(next(&seen(State::Off, &[STANDING, Image::Whole])), Step::Wait);
    }

    #[test]
    fn a_machine_that_stands_still_does_not_go_on_only_because_its_data_were_moved() {
        let paused = State::Paused(Pause::Other(String::from("user")));
        assert_eq!(next(&seen(paused, &[Image::Moved, Image::Whole])), Step::Wait);
    }

    #[test]
    fn an_image_stays_unwritten_only_if_it_was_so_before() {
        use Image::{Loose, Moved, Whole};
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
        let mut paused = seen(State::Paused(Pause::IoError), &[MOVING]);
        assert_eq!(next(&paused), Step::Resume);
        paused.failing = Some(Duration::ZERO);
        assert_eq!(next(&paused), Step::Halted, "its own disk may be full");
        paused.has_new_server = true;
        assert_eq!(next(&paused), Step::Resume, "QEMU connects within seconds");
        paused.failing = Some(CONNECTING);
        assert_eq!(next(&paused), Step::Restart);
        paused.state = State::Running;
        assert_eq!(next(&paused), Step::Wait);
        paused.state = State::Paused(Pause::Other(String::from("user")));
        paused.images = vec![STANDING];
        assert_eq!(next(&paused), Step::Pull, "data are moved meanwhile");
    }

    #[test]
    fn what_a_person_removes_is_not_made_again() {
        let removed = Seen {
            is_defined: false,
            ..seen(State::Off, &[STANDING])
        };
        assert_eq!(next(&removed), Step::Removed);
        let gone = Seen {
            images: vec![Image::Gone],
            ..removed
        };
        assert_eq!(next(&gone), Step::Done);
    }
}
