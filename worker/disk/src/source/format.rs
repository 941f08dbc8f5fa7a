//! Determines the format of a disk image by its name, never by its content. A guest can write any header into its own raw disk.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DiskFormat {
    Raw,
    Qcow2,
    /// Hyper-V's older format (`vpc` for QEMU).
    Vhd,
    /// A VHD without a block table, for Azure. Only writing uses this variant, because the reader detects the VHD type.
    VhdFixed,
    Vhdx,
    Vmdk,
    Vdi,
}

impl DiskFormat {
    pub const ALL: [Self; 7] = [
        Self::Raw,
        Self::Qcow2,
        Self::Vhd,
        Self::VhdFixed,
        Self::Vhdx,
        Self::Vmdk,
        Self::Vdi,
    ];

    /// By extension: `.qcow2 .vhdx .vhd .vpc .vmdk`, in any case; everything else is raw.
    ///
    /// No other extension may ever choose a format here. Some items have disks called `.vdi` or `.avhdx` that were stored as raw from the start.
    pub fn of_path(path: &Path) -> Self {
        Self::named_by(path).unwrap_or(Self::Raw)
    }

    /// The format of a disk that no item has yet, by the extensions that [`Self::of_path`] must ignore. The item then records that format.
    pub fn of_new_disk(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "avhdx" => Some(Self::Vhdx),
            "avhd" => Some(Self::Vhd),
            "vdi" => Some(Self::Vdi),
            _ => None,
        }
    }

    /// The format that the extension names, if it names one.
    pub fn named_by(path: &Path) -> Option<Self> {
        let extension = path
            .extension()
            .and_then(|e| e.to_str())
            .unwrap_or_default()
            .to_ascii_lowercase();
        match extension.as_str() {
            "raw" => Some(Self::Raw),
            "qcow2" => Some(Self::Qcow2),
            "vhd" | "vpc" => Some(Self::Vhd),
            "vhdx" => Some(Self::Vhdx),
            "vmdk" => Some(Self::Vmdk),
            _ => None,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vhd => "vhd",
            Self::VhdFixed => "vhd-fixed",
            Self::Vhdx => "vhdx",
            Self::Vmdk => "vmdk",
            Self::Vdi => "vdi",
        }
    }

    pub const fn extension(self) -> &'static str {
        match self {
            Self::VhdFixed => Self::Vhd.name(),
            other => other.name(),
        }
    }

    /// All format names, for messages.
    pub fn names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }

    pub const fn qemu_name(self) -> &'static str {
        match self {
            Self::Vhd | Self::VhdFixed => "vpc",
            other => other.name(),
        }
    }
}

/// Extensions that choose no format but suggest something other than a raw disk, each with a description.
const OTHERS: [(&[&str], &str); 9] = [
    (&["vdi"], "a VirtualBox image"),
    (&["qed"], "a QED image"),
    (&["qcow"], "an image of the first qcow format"),
    (&["hdd"], "a Parallels image"),
    (&["avhd", "avhdx", "vhds"], "a checkpoint or shared disk of Hyper-V"),
    (&["ova", "ovf"], "an appliance"),
    (&["vma", "xva"], "an archive of a VM"),
    (&["tar", "tgz", "zip", "7z", "rar"], "an archive"),
    (&["gz", "bz2", "xz", "zst", "lz4", "lzo"], "a compressed file"),
];

/// Describes what the extension suggests, if that is neither a raw disk nor a format chosen by name.
pub fn other_by_name(path: &Path) -> Option<&'static str> {
    let extension = path.extension()?.to_str()?.to_ascii_lowercase();
    let of = OTHERS.iter().find(|(endings, _)| endings.contains(&extension.as_str()));
    of.map(|(_, what)| *what)
}

impl fmt::Display for DiskFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{word:?} is not a disk format; use raw, qcow2, vhdx, vhd, vhd-fixed, vmdk or vdi")]
pub struct UnknownFormat {
    pub word: String,
}

impl FromStr for DiskFormat {
    type Err = UnknownFormat;

    fn from_str(word: &str) -> Result<Self, UnknownFormat> {
        match word.to_ascii_lowercase().as_str() {
            "raw" | "img" => Ok(Self::Raw),
            "qcow2" => Ok(Self::Qcow2),
            "vhd" | "vpc" => Ok(Self::Vhd),
            "vhdx" => Ok(Self::Vhdx),
            "vhd-fixed" => Ok(Self::VhdFixed),
            "vmdk" => Ok(Self::Vmdk),
            "vdi" => Ok(Self::Vdi),
            _ => Err(UnknownFormat { word: word.to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn the_extension_decides_and_everything_else_is_raw() {
        for (path, format) in [
            ("/a/web.qcow2", DiskFormat::Qcow2),
            ("/a/web.QCOW2", DiskFormat::Qcow2),
            ("web.vhd", DiskFormat::Vhd),
            ("web.vpc", DiskFormat::Vhd),
            ("web.vhdx", DiskFormat::Vhdx),
            ("web_0A1B.avhdx", DiskFormat::Raw),
            ("web_0A1B.avhd", DiskFormat::Raw),
            ("web.vmdk", DiskFormat::Vmdk),
            ("web.vdi", DiskFormat::Raw),
            ("web.img", DiskFormat::Raw),
            ("/dev/vg/web", DiskFormat::Raw),
            ("qcow2", DiskFormat::Raw),
            ("web.qcow2.bak", DiskFormat::Raw),
        ] {
            assert_eq!(DiskFormat::of_path(Path::new(path)), format, "{path}");
        }
        assert_eq!(DiskFormat::named_by(Path::new("web.raw")), Some(DiskFormat::Raw));
        assert_eq!(DiskFormat::named_by(Path::new("web.img")), None);
    }

    #[test]
    fn names_of_other_formats_are_known_and_all_others_are_raw() {
        for (path, is_other) in [
            ("disk.vdi", true),
            ("disk.avhdx", true),
            ("disk.OVA", true),
            ("disk.raw.gz", true),
            ("disk.qed", true),
            ("web.snap1", false),
            ("disk.0", false),
            ("disk", false),
            ("disk.img", false),
            ("disk.iso", false),
            ("qcow", false),
        ] {
            assert_eq!(other_by_name(Path::new(path)).is_some(), is_other, "{path}");
        }
        for format in DiskFormat::ALL {
            // Either a name chooses the format, or it is one of these.
            let path = Path::new("x").with_extension(format.extension());
            assert_eq!(
                DiskFormat::named_by(&path).is_none(),
                other_by_name(&path).is_some(),
                "{format}"
            );
        }
    }

    #[test]
    fn every_name_reads_back_as_its_format() {
        for format in DiskFormat::ALL {
            assert_eq!(format.name().parse::<DiskFormat>().unwrap(), format);
            let known = format.qemu_name().parse::<DiskFormat>().unwrap();
            assert_eq!(known.extension(), format.extension());
        }
        assert!("qcow".parse::<DiskFormat>().is_err());
    }
}
