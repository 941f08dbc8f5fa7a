//! The states of a VM, how its guest is quiesced, and the reasons for a full read.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How a guest is quiesced while its backup begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuiescePolicy {
    /// The guest's file systems are frozen.
    Freeze,
    /// The VM is paused.
    Suspend,
    Nothing,
}

/// Why a VM is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseReason {
    /// A write failed. The VM cannot resume until the cause is fixed.
    IoError,
    /// Another reason, in the hypervisor's words.
    Other(String),
}

/// The run state of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmRunState {
    Running,
    Paused(PauseReason),
    /// The VM is shut off or no longer exists.
    Off,
    /// Another state, in the hypervisor's words.
    Other(String),
}

/// Why a disk is read in full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FullReadReason {
    /// There is no earlier backup.
    First,
    /// The parent point lacks this disk.
    NewDisk,
    /// The host's settings disable dirty bitmaps.
    NoBitmaps,
    /// The bitmap is missing or broken.
    BitmapGone,
    /// The disk's target has a different image than in the parent point.
    OtherImage,
    /// The parent point does not record which image it read.
    ImageUnknown,
    /// The periodic check of the dirty bitmaps is due.
    Due,
    /// A bitmap of this VM was wrong before.
    Distrusted,
    /// The dirty bitmap exists, but could not be read.
    Unread,
    /// The recipe of the parent point cannot be read.
    ParentUnread,
    /// A sample differs from the parent point, although the bitmap marks it as clean.
    SampleDiffers,
    /// The offer does not mention changes.
    Untracked,
    /// The provider has no changes since the parent point, or its answer is invalid.
    ChangesUnknown,
    Resized,
}

impl FullReadReason {
    pub const ALL: [Self; 14] = [
        Self::First,
        Self::NewDisk,
        Self::NoBitmaps,
        Self::BitmapGone,
        Self::OtherImage,
        Self::ImageUnknown,
        Self::Due,
        Self::Distrusted,
        Self::Unread,
        Self::ParentUnread,
        Self::SampleDiffers,
        Self::Untracked,
        Self::ChangesUnknown,
        Self::Resized,
    ];

    /// The label value in metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::NewDisk => "new_disk",
            Self::NoBitmaps => "no_bitmaps",
            Self::BitmapGone => "bitmap_gone",
            Self::OtherImage => "other_image",
            Self::ImageUnknown => "image_unknown",
            Self::Due => "due",
            Self::Distrusted => "distrusted",
            Self::Unread => "unread",
            Self::ParentUnread => "parent_unread",
            Self::SampleDiffers => "sample_differs",
            Self::Untracked => "untracked",
            Self::ChangesUnknown => "changes_unknown",
            Self::Resized => "resized",
        }
    }
}

impl fmt::Display for FullReadReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "it is the first backup",
            Self::NewDisk => "the last point does not have this disk",
            Self::NoBitmaps => "the host's settings turn changed block tracking off",
            Self::BitmapGone => "the dirty bitmap is missing or broken",
            Self::OtherImage => "another image is in this disk's place",
            Self::ImageUnknown => "the last point does not say which image it read",
            Self::Due => "it is time to check the dirty bitmap",
            Self::Distrusted => "the dirty bitmap was wrong before",
            Self::Unread => "the dirty bitmap cannot be read",
            Self::ParentUnread => "the recipe of the last point cannot be read",
            Self::SampleDiffers => "a sample shows a change that the dirty bitmap lacks",
            Self::Untracked => "its platform does not track its changes",
            Self::ChangesUnknown => "its platform gave no valid changes since the last point",
            Self::Resized => "its size has changed",
        })
    }
}
