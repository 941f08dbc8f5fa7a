//! Reads headers of VDI, VirtualBox's own format. QEMU uses the same fields (`block/vdi.c`).

use super::{HeaderError, HeaderInfo, le32, mendable};

pub(super) const HEADER: usize = 512;

const SIGNATURE: u32 = 0xbeda_107f;
const VERSION: u32 = 0x0001_0001;
const DYNAMIC: u32 = 1;
const FIXED: u32 = 2;
/// The image type for rolling a disk back to an earlier state.
const UNDO: u32 = 3;
const DIFFERENCING: u32 = 4;

/// Refuses images that do not contain their whole disk.
pub(super) fn parse(head: &[u8]) -> Result<HeaderInfo, HeaderError> {
    if le32(head, 64)? != SIGNATURE {
        return Err(HeaderError::Malformed("it does not begin like one"));
    }
    if le32(head, 68)? != VERSION {
        return Err(HeaderError::Unsupported("it has an unknown version"));
    }
    match le32(head, 76)? {
        DYNAMIC | FIXED => Ok(HeaderInfo::default()),
        UNDO | DIFFERENCING => Err(mendable(
            "it is a differencing disk",
            "clone it with VirtualBox, and back up the clone: `VBoxManage clonemedium disk IMAGE NEW.vdi`",
        )),
        _ => Err(HeaderError::Malformed("its kind is unknown")),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn header(kind: u32) -> Vec<u8> {
        let mut header = vec![0; HEADER];
        header[64..68].copy_from_slice(&SIGNATURE.to_le_bytes());
        header[68..72].copy_from_slice(&VERSION.to_le_bytes());
        header[76..80].copy_from_slice(&kind.to_le_bytes());
        header
    }

    #[test]
    fn a_disk_alone_is_read_and_a_differencing_one_is_not() {
        for kind in [DYNAMIC, FIXED] {
            assert_eq!(parse(&header(kind)).unwrap(), HeaderInfo::default());
        }
        for kind in [UNDO, DIFFERENCING] {
            assert!(matches!(parse(&header(kind)), Err(HeaderError::Mendable { .. })));
        }
        for head in [&header(0)[..], &header(FIXED)[..70], b"", &[0; HEADER]] {
            assert!(matches!(parse(head), Err(HeaderError::Malformed(_))));
        }
    }
}
