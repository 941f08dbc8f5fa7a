//! The names that released versions had for items of this crate. Each module here is re-exported where its names were.
//!
//! `scripts/library_api.py` checks them. New code uses none of them.

pub(crate) mod guest_files {
    #[deprecated(note = "use `InProcessFiles`")]
    pub type FilesHere = crate::guest_files::InProcessFiles;
    #[deprecated(note = "use `AccessAudit`")]
    pub use crate::guest_files::AccessAudit as Notes;
    #[deprecated(note = "use `ProtocolError`")]
    pub use crate::guest_files::ProtocolError as Nonsense;
    #[deprecated(note = "use `FileAccess`")]
    pub type Seen = crate::guest_files::FileAccess;
}

pub(crate) mod served {
    #[deprecated(note = "use `ExportEndpoint`")]
    pub use crate::served::ExportEndpoint as At;
    #[deprecated(note = "use `InProcessExport`")]
    pub type Here = crate::served::InProcessExport;
}
