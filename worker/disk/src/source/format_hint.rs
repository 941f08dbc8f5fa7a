//! Guesses a file's type from its first bytes, if its name gives no format.
//! A guest can write any header into its own disk. So the guess only decides whether to ask the user.

use std::fmt;
use std::fs::File;
use std::io;

use super::DiskFormat;
use super::header::read_up_to;

/// How many leading bytes are examined.
const HEAD: usize = 4096;
/// If this many first bytes are text, the file is a description or a configuration. A disk has a boot sector or tables there.
const TEXT: usize = 512;

/// Magic bytes of supported image formats.
const IMAGES: [(&[u8], DiskFormat); 7] = [
    (b"QFI\xfb", DiskFormat::Qcow2),
    (b"conectix", DiskFormat::Vhd),
    (b"vhdxfile", DiskFormat::Vhdx),
    (b"KDMV", DiskFormat::Vmdk),
    (b"COWD", DiskFormat::Vmdk),
    (b"\xbe\xba\xfe\xca\0\0\0\0", DiskFormat::Vmdk),
    (b"# Disk DescriptorFile", DiskFormat::Vmdk),
];
/// Offsets and magic bytes of unsupported image formats. They are checked first, because qcow version 1 starts like qcow2.
const OTHER_IMAGES: [(usize, &[u8], &str); 4] = [
    (0, b"QFI\xfb\0\0\0\x01", "qcow"),
    (0, b"QED\0", "QED"),
    (0, b"WithoutFreeSpace", "Parallels"),
    (0, b"WithouFreSpacExt", "Parallels"),
];
/// The VDI signature, which follows a line of text.
const VDI: (usize, &[u8]) = (64, b"\x7f\x10\xda\xbe");
/// Offsets and magic bytes of archives and compressed files.
const PACKED: [(usize, &[u8], &str); 10] = [
    (0, b"\x1f\x8b\x08", "a gzip file"),
    (0, b"\xfd7zXZ\0", "an xz file"),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file"),
    (0, b"BZh", "a bzip2 file"),
    (0, b"\x04\x22\x4d\x18", "an LZ4 file"),
    (0, b"PK\x03\x04", "a ZIP archive"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive"),
    (0, b"VMA\0", "a VMA archive"),
    (0, b"Rar!\x1a\x07", "a RAR archive"),
    (257, b"ustar", "a tar archive, as .ova files are"),
];

/// What a file looks like by its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FormatHint {
    /// An image of a supported format.
    Image(DiskFormat),
    /// An image of an unsupported format, with the format's name.
    OtherImage(&'static str),
    /// An archive or compressed file; its description includes the article.
    Packed(&'static str),
    /// A configuration or a description.
    Text,
}

impl FormatHint {
    /// Classifies the first bytes of a file. `None` if it may be a raw disk.
    pub fn of(head: &[u8]) -> Option<Self> {
        let has = |at: usize, bytes: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(bytes));
        if let Some((.., name)) = OTHER_IMAGES.iter().find(|(at, bytes, _)| has(*at, bytes)) {
            return Some(Self::OtherImage(name));
        }
        if has(VDI.0, VDI.1) {
            return Some(Self::Image(DiskFormat::Vdi));
        }
        if let Some((_, format)) = IMAGES.iter().find(|(bytes, _)| has(0, bytes)) {
            return Some(Self::Image(*format));
        }
        if let Some((.., name)) = PACKED.iter().find(|(at, bytes, _)| has(*at, bytes)) {
            return Some(Self::Packed(name));
        }
        is_text(head).then_some(Self::Text)
    }

    pub(crate) fn of_file(file: &File) -> io::Result<Option<Self>> {
        Ok(Self::of(&read_up_to(file, 0, HEAD)?))
    }

    pub fn advice(self) -> &'static str {
        match self {
            Self::Image(DiskFormat::Qcow2) => {
                "if it is one, use --source-format qcow2; --source-format raw stores the file as it is"
            }
            Self::Image(DiskFormat::Vhd | DiskFormat::VhdFixed) => {
                "if it is one, use --source-format vhd; --source-format raw stores the file as it is"
            }
            Self::Image(DiskFormat::Vhdx) => {
                "if it is one, use --source-format vhdx; --source-format raw stores the file as it is"
            }
            Self::Image(DiskFormat::Vmdk | DiskFormat::Raw) => {
                "if it is one, use --source-format vmdk; --source-format raw stores the file as it is"
            }
            Self::Image(DiskFormat::Vdi) => {
                "if it is one, use --source-format vdi; --source-format raw stores the file as it is"
            }
            Self::OtherImage(_) => {
                "if it is one, convert it with `qemu-img convert -O qcow2 IMAGE NEW.qcow2`, and back up the result; --source-format raw stores the file as it is"
            }
            Self::Packed(_) => "unpack it, and back up the disk inside; --source-format raw stores the file as it is",
            Self::Text => "name the disk itself; --source-format raw stores the file as it is",
        }
    }
}

impl fmt::Display for FormatHint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Image(format) => write!(f, "a {format} image"),
            Self::OtherImage(name) => write!(f, "a {name} image"),
            Self::Packed(name) => f.write_str(name),
            Self::Text => f.write_str("a text file"),
        }
    }
}

/// Whether a file starts with lines of UTF-8 text, or with XML in UTF-16 as Windows writes it.
fn is_text(head: &[u8]) -> bool {
    if head.starts_with(b"\xff\xfe<\0") {
        return true;
    }
    let head = &head[..head.len().min(TEXT)];
    let text = match std::str::from_utf8(head) {
        Ok(text) => text,
        // The sample ends inside a multi-byte character.
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&head[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => return false,
    };
    text.contains('\n')
        && text.chars().any(char::is_alphabetic)
        && !text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\r' | '\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_archives_and_texts_are_told_from_disks() {
        let mut vdi = b"<<< Oracle VM VirtualBox Disk Image >>>\n".to_vec();
        vdi.resize(64, 0);
        vdi.extend(b"\x7f\x10\xda\xbe");
        let mut ova = b"web.ovf".to_vec();
        ova.resize(257, 0);
        ova.extend(b"ustar  ");
        let domain = "<domain type='kvm'>\n  <name>web</name>\n".repeat(40);
        for (head, likeness) in [
            (&b"QFI\xfb\0\0\0\x03"[..], Some(FormatHint::Image(DiskFormat::Qcow2))),
            (b"QFI\xfb\0\0\0\x01", Some(FormatHint::OtherImage("qcow"))),
            (b"QED\0\0\0\x01\0", Some(FormatHint::OtherImage("QED"))),
            (b"WithoutFreeSpace\x02", Some(FormatHint::OtherImage("Parallels"))),
            (b"WithouFreSpacExt\x02", Some(FormatHint::OtherImage("Parallels"))),
            (b"vhdxfile", Some(FormatHint::Image(DiskFormat::Vhdx))),
            (b"conectix", Some(FormatHint::Image(DiskFormat::Vhd))),
            (b"KDMV\x01\0\0\0", Some(FormatHint::Image(DiskFormat::Vmdk))),
            (
                b"# Disk DescriptorFile\nversion=1\n",
                Some(FormatHint::Image(DiskFormat::Vmdk)),
            ),
            (&vdi, Some(FormatHint::Image(DiskFormat::Vdi))),
            (&ova, Some(FormatHint::Packed("a tar archive, as .ova files are"))),
            (b"\x1f\x8b\x08\0", Some(FormatHint::Packed("a gzip file"))),
            (domain.as_bytes(), Some(FormatHint::Text)),
            (
                b".encoding = \"UTF-8\"\r\nconfig.version = \"8\"\r\n",
                Some(FormatHint::Text),
            ),
            (b"\xff\xfe<\0?\0", Some(FormatHint::Text)),
            // A boot sector, an empty disk, a disk with a word at its start, nothing.
            (b"\xeb\x63\x90\x10\x8e\xd0", None),
            (&[0; 4096], None),
            (b"changed\n\0\0\0\0", None),
            (b"\n\n\n\n", None),
            (b"", None),
        ] {
            assert_eq!(FormatHint::of(head), likeness, "{:?}", &head[..head.len().min(40)]);
        }
    }

    #[test]
    fn every_likeness_comes_with_a_way_to_store_the_file_as_it_is() {
        let formats = DiskFormat::ALL.map(FormatHint::Image);
        let others = [
            FormatHint::OtherImage("QED"),
            FormatHint::Packed("a gzip file"),
            FormatHint::Text,
        ];
        for likeness in formats.into_iter().chain(others) {
            assert!(likeness.advice().contains("--source-format raw"), "{likeness}");
        }
    }
}
