//! What is done next for a machine that runs on a recovery point. Pure: what is there decides, so that any worker goes on after any kill.
//!
//! ◆ Nothing here replaces an image. A guest may have written to it from the moment when its machine was first started.
//!
//! ◆ An image lets the point go only when its file has all data of its own. QEMU may still have tables in memory that tell where the data are. If it died then, the image would
//! have holes there, and nothing would tell what it stood on.
//!
//! ◆ An image can let go too early all the same: `virsh blockpull` does that by itself. So only the tables in the file tell whether an image is whole. One that is not is put on
//! the point again when its machine is off.

use std::time::Duration;

use crate::live::hypervisor::{Pause, State};

/// How long a machine is resumed again and again after the point has got another server, until it is restarted. QEMU itself tries to connect every 16 seconds.
const CONNECTING: Duration = Duration::from_secs(120);
/// Why a machine stands still that libvirt is about to start, in libvirt's words.
const STARTING: &str = "starting up";

/// An image of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Image {
    /// It is not there: somebody has removed it.
    Gone,
    /// It stands on the point.
    Standing {
        /// Its data are being moved.
        is_moving: bool,
    },
    /// It stands on the point, and QEMU has moved all of its data. Its file may lack what QEMU has in memory.
    Moved,
    /// It stands on nothing, and lacks what QEMU has in memory, or had.
    Loose,
    /// It needs nothing any more.
    Whole,
}

/// What is known now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) images: Vec<Image>,
    /// Its images were made, and libvirt has heard of it.
    pub(super) is_prepared: bool,
    /// libvirt has it still.
    pub(super) is_defined: bool,
    /// It was started once.
    pub(super) has_started: bool,
    pub(super) state: State,
    /// It was resumed a moment ago because of I/O errors; and for how long that has been so.
    pub(super) failing: Option<Duration>,
    /// Another process serves the point than when it was started. Not every QEMU connects again.
    pub(super) has_new_server: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Make the images and the machine. No guest has seen them yet.
    Prepare,
    Start,
    /// Move the data of images that stand on the point, and of which none is moved.
    Pull,
    /// Have QEMU write what it has in memory, so that loose images are whole.
    Flush,
    /// The same, so that images whose data were moved can let the point go.
    LetGo,
    /// Put loose images on the point again.
    Stand,
    Resume,
    /// Take the machine's power, and start it. It stands still, and does not go on otherwise.
    Restart,
    /// The machine cannot go on, and a person has to find out why.
    Halted,
    /// Somebody has removed the machine, and has kept its disks.
    Removed,
    /// Nothing is to be done now.
    Wait,
    /// Nothing needs the point any more.
    Done,
}

impl Step {
    /// Whether nothing new can be seen at once after it.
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
        // Whoever has stopped it starts it again.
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

/// Whether libvirt is still starting the machine. If that fails, the machine is off again, and nobody else starts it.
pub(super) fn is_starting(state: &State) -> bool {
    matches!(state, State::Paused(Pause::Other(why)) if why == STARTING)
}

/// Whether an image lacked before what QEMU has in memory, and still does. Disks that end one after another say nothing of each other.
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
