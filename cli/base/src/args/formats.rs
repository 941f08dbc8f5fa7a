//! `--source-format`, for verbs that name disks to read.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use tresor_worker::source::DiskFormat;

use crate::error::CliError;

/// How disks are read.
#[derive(Debug, Args)]
pub struct FormatArgs {
    /// The format of the disks, or of one disk with DISK=FORMAT: raw, qcow2, vhdx, vhd, vmdk or vdi; may be repeated
    /// [default: by extension; else raw, unless it looks like an image]
    #[arg(long = "source-format", value_name = "FORMAT", value_parser = parse)]
    formats: Vec<(Option<String>, DiskFormat)>,
}

/// Reads `FORMAT` or `DISK=FORMAT`.
fn parse(text: &str) -> Result<(Option<String>, DiskFormat), String> {
    // A disk's name may contain a `=`, but a format does not.
    let (disk, format) = match text.rsplit_once('=') {
        Some((disk, format)) => (Some(disk.to_owned()), format),
        None => (None, text),
    };
    Ok((disk, format.parse().map_err(|error| format!("{error}"))?))
}

/// A parser for the names of writable formats.
pub(super) fn written() -> impl TypedValueParser<Value = DiskFormat> {
    let names = ["raw", "qcow2", "vhdx", "vhd", "vhd-fixed", "vmdk", "vdi"];
    PossibleValuesParser::new(names).map(|name| name.parse::<DiskFormat>().expect("each of them is a format's name"))
}

impl FormatArgs {
    pub fn is_empty(&self) -> bool {
        self.formats.is_empty()
    }

    /// The format given for this disk, or else the one given for all disks.
    pub fn of(&self, disk: &str) -> Option<DiskFormat> {
        let named = |wanted: Option<&str>| {
            let mut said = self.formats.iter().rev();
            said.find(|(of, _)| of.as_deref() == wanted).map(|(_, format)| *format)
        };
        named(Some(disk)).or_else(|| named(None))
    }

    /// Fails with [`CliError::Usage`] if `--source-format` names a disk that is not in `disks`.
    pub fn check<'a>(&self, disks: impl Iterator<Item = &'a str> + Clone) -> Result<(), CliError> {
        for disk in self.formats.iter().filter_map(|(disk, _)| disk.as_deref()) {
            if !disks.clone().any(|known| known == disk) {
                let known: Vec<&str> = disks.collect();
                return Err(CliError::usage_hint(
                    format!("--source-format names disk {disk:?}, but there is no such disk"),
                    format!("the disks are: {}", known.join(", ")),
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn args(texts: &[&str]) -> FormatArgs {
        FormatArgs {
            formats: texts.iter().map(|text| parse(text).unwrap()).collect(),
        }
    }

    #[test]
    fn what_is_said_of_one_disk_goes_before_what_is_said_of_all() {
        let said = args(&["vdb=raw", "qcow2"]);
        assert_eq!(
            (said.of("vda"), said.of("vdb")),
            (Some(DiskFormat::Qcow2), Some(DiskFormat::Raw))
        );
        assert_eq!(args(&["vdb=raw"]).of("vda"), None);
        assert!(said.check(["vda", "vdb"].into_iter()).is_ok());
        let error = said.check(["vda"].into_iter()).unwrap_err();
        assert!(error.to_string().contains("\"vdb\""), "{error}");
        let unknown = parse("vda=qed").unwrap_err();
        assert!(unknown.contains("qed") && unknown.contains("qcow2"), "{unknown}");
    }
}
