//! The answer to a refused request: a status for every gRPC client, with an [`ErrorInfo`] for ours.

use prost::Message as _;
use tonic::{Code, Status};
use tresor_vocabulary::failure::Kind;

use crate::v1::ErrorInfo;

/// Largest status details that are decoded, in bytes. Ours have a few sentences.
const DETAILS_MAX: usize = 64 << 10;

impl ErrorInfo {
    /// The kind of a commit that was refused because index slots were reassigned. The worker queries those slots again,
    /// and commits under the same lease.
    pub const MOVED: &'static str = "moved";

    /// Wraps this error in a gRPC status with a human-readable message. The kind determines the code.
    pub fn into_status(self, message: impl Into<String>) -> Status {
        let code = match self.kind.as_str() {
            Self::MOVED => Code::FailedPrecondition,
            word => Kind::of(word).map_or(Code::Internal, code_of),
        };
        Status::with_details(code, message, self.encode_to_vec().into())
    }

    /// The error kind. An unknown name, as from a later version, maps to `Kind::Unsupported`.
    pub fn kind(&self) -> Kind {
        Kind::of(&self.kind).unwrap_or(Kind::Unsupported)
    }

    /// Decodes a status's details. `None` if the status did not come from Tresor, but from a proxy or the client's own transport, for example.
    pub fn of(status: &Status) -> Option<Self> {
        let details = status.details();
        if details.is_empty() || details.len() > DETAILS_MAX {
            return None;
        }
        Self::decode(details).ok().filter(|info| !info.kind.is_empty())
    }
}

/// The gRPC code closest to an error kind.
fn code_of(kind: Kind) -> Code {
    match kind {
        Kind::Retry | Kind::Lost | Kind::Cancelled => Code::Unavailable,
        Kind::Invalid => Code::InvalidArgument,
        Kind::Missing => Code::NotFound,
        Kind::Corrupt => Code::DataLoss,
        Kind::Fenced => Code::FailedPrecondition,
        Kind::Full => Code::ResourceExhausted,
        Kind::Denied => Code::PermissionDenied,
        Kind::Bug => Code::Internal,
        Kind::Unsupported => Code::Unimplemented,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_comes_out_of_the_status_as_it_went_in() {
        let info = ErrorInfo {
            kind: String::from("fenced"),
            field: String::from("version"),
            hint: String::from("read it again"),
            leader: String::from("c2:7700"),
            cause: String::new(),
        };
        let status = info.clone().into_status("somebody else changed it");
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.message(), "somebody else changed it");
        assert_eq!(ErrorInfo::of(&status).unwrap(), info);
        assert_eq!(info.kind(), Kind::Fenced);
        let later = ErrorInfo {
            kind: String::from("later"),
            ..info
        };
        assert_eq!(later.kind(), Kind::Unsupported);
        assert_eq!(later.into_status("?").code(), Code::Internal);
    }

    #[test]
    fn what_is_no_refusal_of_ours_has_no_info() {
        assert!(ErrorInfo::of(&Status::unavailable("connection refused")).is_none());
        for details in [b"\xff\xff\xff".to_vec(), vec![0x12, 1, b'x'], vec![0; DETAILS_MAX + 1]] {
            let status = Status::with_details(Code::Unknown, "proxy", details.into());
            assert!(ErrorInfo::of(&status).is_none());
        }
    }
}
