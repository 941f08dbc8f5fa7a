//! Parses VMDK descriptors, after VMware's *Virtual Disk Format 5.0*: "The Descriptor File", "Hosted Sparse Extents".
//!
//! ◆ QEMU opens the files that a descriptor names, and has its own way to find these names (`vmdk_parse_extents` in its `block/vmdk.c`). We
//! must find every name that QEMU would find, or refuse the image. Otherwise an image could make QEMU open any file of this host. In a sparse
//! extent QEMU uses the descriptor only if the extent has no size. We refuse such extents, so the files in their descriptors do not matter.

use super::{Backing, ExtentFile, HeaderError, HeaderInfo, le64, mendable};

/// The longest accepted descriptor, separate or embedded.
pub(super) const DESCRIPTOR_MAX: usize = 1 << 20;
/// The most extent files of one image: at 2 GiB each, they make 64 TiB.
const PARTS_MAX: usize = 32 << 10;
/// QEMU truncates longer names, and would open another file.
const NAME_MAX: usize = 511;
const SECTOR: u64 = 512;

/// Magic bytes of extent files that have no embedded descriptor.
const PARTS: [&[u8]; 2] = [b"COWD", b"\xbe\xba\xfe\xca\0\0\0\0"];
/// The remedy uses VMware's tool, because QEMU would skip the same extent when copying the image.
const ONE_FILE: &str = "make one file of it with VMware: `vmware-vdiskmanager -r IMAGE -t 0 NEW.vmdk`";

/// The offset and length of the descriptor in a sparse extent. `None` if the file itself is a descriptor.
pub(super) fn descriptor_place(head: &[u8]) -> Result<Option<(u64, usize)>, HeaderError> {
    if PARTS.iter().any(|magic| head.starts_with(magic)) {
        return Err(part_alone());
    }
    if !head.starts_with(b"KDMV") {
        return Ok(None);
    }
    check_size(head)?;
    let (offset, length) = (le64(head, 28)?, le64(head, 36)?);
    if offset == 0 || length == 0 {
        return Err(part_alone());
    }
    let length = length.checked_mul(SECTOR).filter(|l| *l <= DESCRIPTOR_MAX as u64);
    match (offset.checked_mul(SECTOR), length) {
        (Some(offset), Some(length)) => Ok(Some((offset, length as usize))),
        _ => Err(HeaderError::Malformed("the place of its description is invalid")),
    }
}

fn part_alone() -> HeaderError {
    mendable(
        "it is one part of an image",
        "back up the file that describes the image; it has the same name without -s001, -delta or -sesparse",
    )
}

/// Refuses a sparse extent without a size, because QEMU would open the files in its descriptor instead.
pub(super) fn check_size(head: &[u8]) -> Result<(), HeaderError> {
    if head.starts_with(b"KDMV") && le64(head, 12)? == 0 {
        return Err(HeaderError::Malformed("it or a part of it has no size"));
    }
    Ok(())
}

/// Parses a descriptor. An `embedded` one is in the only file of its image, and may contain an old name for it.
pub(super) fn parse(descriptor: &[u8], embedded: bool) -> Result<HeaderInfo, HeaderError> {
    let end = descriptor.iter().position(|b| *b == 0).unwrap_or(descriptor.len());
    // Comments may have any encoding. Names that are not UTF-8 are refused below.
    let text = String::from_utf8_lossy(&descriptor[..end]);
    // QEMU treats a vertical tab as a blank. No legitimate program writes one.
    if text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\r' | '\t')) {
        return Err(no_description());
    }
    let mut facts = HeaderInfo::default();
    let (mut kind, mut has_parent, mut parts) = (None, false, 0);
    let mut is_after_blank = false;
    for line in text.split('\n') {
        if let Some(value) = setting(line, "createType") {
            kind = Some(value.to_owned());
        } else if let Some(value) = setting(line, "parentCID") {
            has_parent = !matches!(u32::from_str_radix(value, 16), Ok(0 | u32::MAX));
        } else if let Some(name) = setting(line, "parentFileNameHint") {
            facts.backing = Some(Backing {
                name: checked_name(name)?,
                format: Some("vmdk".to_owned()),
            });
        } else if matches!(line.split_ascii_whitespace().next(), Some("RW" | "RDONLY" | "NOACCESS")) {
            parts += 1;
            if parts > PARTS_MAX {
                return Err(HeaderError::Malformed("it has too many parts"));
            }
            if !embedded {
                if is_after_blank {
                    return Err(mendable(
                        "its description has an empty line before a part, and QEMU would read that part twice",
                        "take the empty line out of the description",
                    ));
                }
                facts.parts.push(part(line)?);
            }
        }
        is_after_blank = line.trim().is_empty();
    }
    if has_parent && facts.backing.is_none() {
        return Err(mendable(
            "it contains only the changes since another image, but does not name that image",
            "write parentFileNameHint=\"NAME\" into its description",
        ));
    }
    if embedded {
        return match parts {
            0 | 1 => Ok(facts),
            _ => Err(mendable(
                "it has several files, although its description says one",
                ONE_FILE,
            )),
        };
    }
    match kind.as_deref() {
        None => Err(no_description()),
        Some("monolithicSparse" | "streamOptimized") => {
            Err(mendable("its description is in another file", "back up that file"))
        }
        Some(_) if facts.parts.is_empty() => Err(HeaderError::Malformed("its description names no parts")),
        Some(_) => Ok(facts),
    }
}

pub(super) fn no_description() -> HeaderError {
    HeaderError::Malformed("it has no description; if it is a file NAME-flat.vmdk, its description is in NAME.vmdk")
}

/// The value of `name = "value"`.
fn setting<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (key, value) = line.split_once('=')?;
    if !key.trim().eq_ignore_ascii_case(name) {
        return None;
    }
    Some(value.trim().trim_matches('"'))
}

fn checked_name(name: &str) -> Result<String, HeaderError> {
    let is_text = !name.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER);
    if name.is_empty() || name.len() > NAME_MAX || !is_text {
        return Err(HeaderError::Malformed("its description contains an invalid file name"));
    }
    Ok(name.to_owned())
}

/// Parses an extent line, such as `RW 4192256 SPARSE "web-s001.vmdk"` or `RW 2048 FLAT "web-flat.vmdk" 0`. Accepts only lines that QEMU reads alike.
fn part(line: &str) -> Result<ExtentFile, HeaderError> {
    if line.split_ascii_whitespace().next() != Some("RW") {
        return Err(mendable(
            "QEMU ignores parts that are not writable, so the data behind them would move",
            "copy the description, replace RDONLY by RW in it, and back up the copy",
        ));
    }
    let unknown = mendable(
        "QEMU ignores parts of an unknown kind, so the data behind them would move",
        ONE_FILE,
    );
    let unclear = HeaderError::Malformed("a line of its description that names a part is invalid");
    let Some((before, rest)) = line.split_once('"') else {
        return Err(unknown);
    };
    let words: Vec<&str> = before.split_ascii_whitespace().collect();
    let [_, sectors, kind] = words[..] else {
        return Err(unclear);
    };
    let is_flat = matches!(kind, "FLAT" | "VMFS");
    if !(is_flat || matches!(kind, "SPARSE" | "VMFSSPARSE" | "SESPARSE")) {
        return Err(unknown);
    }
    let sectors = sectors.parse::<u64>().ok().filter(|sectors| *sectors > 0);
    let (Some(sectors), Some((name, rest)), true) = (sectors, rest.split_once('"'), before.ends_with([' ', '\t']))
    else {
        return Err(unclear);
    };
    let start = match (kind, rest.trim()) {
        ("FLAT", start) => start.parse::<u64>().ok(),
        (_, "") => Some(0),
        _ => None,
    };
    let Some(start) = start else { return Err(unclear) };
    let bytes = |sectors: u64| sectors.saturating_mul(SECTOR);
    Ok(ExtentFile {
        name: checked_name(name)?,
        flat: is_flat.then(|| bytes(start)..bytes(start.saturating_add(sectors))),
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    const SPLIT: &str = "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"twoGbMaxExtentSparse\"\n\
        # Extent description\nRW 131072 SPARSE \"b-s001.vmdk\"\nRW 5 FLAT \"b c.vmdk\" 1\nddb.adapterType = \"ide\"\n";

    fn is_mendable(text: &str, embedded: bool) -> bool {
        !remedy(text, embedded).is_empty()
    }

    fn remedy(text: &str, embedded: bool) -> &'static str {
        match parse(text.as_bytes(), embedded) {
            Err(HeaderError::Mendable { remedy, .. }) => remedy,
            _ => "",
        }
    }

    #[test]
    fn the_parts_and_the_parent_are_found() {
        let facts = parse(SPLIT.as_bytes(), false).unwrap();
        let part = |name: &str, flat| ExtentFile {
            name: name.to_owned(),
            flat,
        };
        assert_eq!(
            facts.parts,
            [part("b-s001.vmdk", None), part("b c.vmdk", Some(512..6 * 512))]
        );
        assert_eq!(facts.backing, None);
        let child = SPLIT.replace("CID=ffffffff\n", "CID=12\nparentFileNameHint=\"base.vmdk\"\n");
        let backing = parse(child.as_bytes(), false).unwrap().backing.unwrap();
        assert_eq!(
            backing,
            Backing {
                name: "base.vmdk".into(),
                format: Some("vmdk".into())
            }
        );
        let nameless = SPLIT.replace("ffffffff", "a454774a");
        assert!(is_mendable(&nameless, false), "its parent would read as zeros");
    }

    #[test]
    fn an_embedded_description_names_no_other_file() {
        // As vSphere exports them, as Ubuntu's images are, and with a comment in an old encoding.
        for single in [
            "# Disk DescriptorFile\ncreateType=\"streamOptimized\"\n\nRDONLY 2048 SPARSE \"generated-stream.vmdk\"\n",
            "# Description file created by VMDK stream converter\nversion=1\nRDONLY 2048 SPARSE \"/etc/passwd\"\n",
            "version=1\n",
        ] {
            assert_eq!(
                parse(single.as_bytes(), true).unwrap(),
                HeaderInfo::default(),
                "{single}"
            );
        }
        assert_eq!(
            parse(b"# gr\xfc\xdfe\nversion=1\n", true).unwrap(),
            HeaderInfo::default()
        );
        assert!(is_mendable(SPLIT, true));
        assert!(is_mendable(
            &SPLIT.replace("twoGbMaxExtentSparse", "monolithicSparse"),
            false
        ));
    }

    #[test]
    fn parts_that_qemu_would_pass_over_are_not_read() {
        for (from, to) in [
            ("RW 131072 SPARSE", "RDONLY 131072 SPARSE"),
            ("FLAT", "ZERO"),
            ("RW 5 FLAT \"b c.vmdk\" 1", "RW 5 ZERO"),
            ("# Extent description\n", "\n"),
        ] {
            assert!(is_mendable(&SPLIT.replace(from, to), false), "{to}");
        }
        // A copy that QEMU makes lacks them, too.
        for (text, embedded) in [(SPLIT, true), (SPLIT.replace("FLAT", "ZERO").as_str(), false)] {
            let remedy = remedy(text, embedded);
            assert!(remedy.contains("vmware") && !remedy.contains("qemu-img"), "{remedy}");
        }
    }

    #[test]
    fn a_line_that_qemu_reads_otherwise_is_refused() {
        let long = format!("RW 5 SPARSE \"{}\"", "x/../".repeat(103));
        for line in [
            "RW\u{b}5 FLAT \"/etc/passwd\" 0",
            "RW 5 FLAT \"/etc/passwd\r/../x\" 0",
            "RW 5 FLAT\n\"/etc/passwd\" 0",
            "RW 5\nFLAT \"/etc/passwd\" 0",
            "RW 5 SPARSE x \"b.vmdk\"",
            "RW 5 SPARSE\"b.vmdk\"",
            "RW 5x SPARSE \"b.vmdk\"",
            "RW 5 SPARSE \"b.vmdk\" 7",
            "RW 5 FLAT \"b.vmdk\"",
            "RW 5 SPARSE \"\"",
            "RW 5 SPARSE \"b\u{fffd}.vmdk\"",
            &long,
        ] {
            let text = SPLIT.replace("RW 5 FLAT \"b c.vmdk\" 1", line);
            assert!(parse(text.as_bytes(), false).is_err(), "{line}");
        }
    }

    #[test]
    fn a_description_placed_far_away_or_too_long_is_refused() {
        let mut head = vec![0; 512];
        head[..4].copy_from_slice(b"KDMV");
        assert!(
            matches!(descriptor_place(&head), Err(HeaderError::Malformed(_))),
            "QEMU would open the files that the description names"
        );
        head[12] = 1;
        assert!(matches!(descriptor_place(&head), Err(HeaderError::Mendable { .. })));
        head[28] = 1;
        head[36] = 20;
        assert_eq!(descriptor_place(&head).unwrap(), Some((512, 10240)));
        head[43] = 1;
        assert!(matches!(descriptor_place(&head), Err(HeaderError::Malformed(_))));
        assert_eq!(descriptor_place(b"# Disk DescriptorFile").unwrap(), None);
        assert!(matches!(descriptor_place(b"COWD"), Err(HeaderError::Mendable { .. })));
    }
}
