//! The states of a VM, how its guest is quiesced, and the reasons for a full read.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How a guest is held while its backup begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Its file systems are frozen.
    Freeze,
    /// The machine stands still.
    Suspend,
    /// It is not.
    Nothing,
}

/// Why a machine stands still.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    /// A write failed, and it cannot go on before that is mended.
    IoError,
    /// Another reason, in the hypervisor's words.
    Other(String),
}

/// What a machine does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It runs.
    Running,
    /// It stands still.
    Paused(Pause),
    /// It is off, or there is no such machine any more.
    Off,
    /// Something else, in the hypervisor's words.
    Other(String),
}

/// Why all of a disk is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Why {
    /// Nothing was backed up before.
    First,
    /// The parent point does not have it.
    NewDisk,
    /// The settings of the host turn bitmaps off.
    NoBitmaps,
    /// The bitmap is missing or broken.
    BitmapGone,
    /// The target has another image than then.
    OtherImage,
    /// The parent point does not say which image it was.
    ImageUnknown,
    /// It is time to check the bitmaps.
    Due,
    /// A bitmap of this machine was wrong before.
    Distrusted,
    /// The record of changes is there, but nobody could read it.
    Unread,
    /// The recipe of the parent point cannot be read.
    ParentUnread,
    /// A sample differs from the parent point, although the bitmap calls it unchanged.
    SampleDiffers,
}

impl Why {
    /// All of them.
    pub const ALL: [Self; 11] = [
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
    ];

    /// Its word in metrics.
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
        }
    }
}

impl fmt::Display for Why {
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
        })
    }
}
