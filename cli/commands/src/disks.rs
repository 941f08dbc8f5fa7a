//! Parses the disk arguments of a command line.

use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use tresor_cli_base::error::CliError;
use tresor_storage::vault::naming::{check_disk_name, check_item_name};
use tresor_worker::source::{SourceError, is_nbd, parse_address};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedDisk {
    pub name: String,
    pub path: PathBuf,
}

/// Parses `PATH` or `NAME=PATH`. If a `/` comes before the first `=`, the whole text is a path.
fn parse_disk(text: &str) -> Result<NamedDisk, CliError> {
    let (name, path) = match text.split_once('=') {
        Some((name, path)) if !name.contains('/') => (name.to_owned(), path),
        _ => {
            let place = text
                .split('?')
                .next()
                .filter(|_| is_nbd(Path::new(text)))
                .map_or(text, |url| url.splitn(4, '/').nth(3).unwrap_or_default());
            let stem = Path::new(place).file_stem().and_then(|stem| stem.to_str());
            let stem = stem
                .ok_or_else(|| CliError::usage_hint(format!("{text:?} has no name for the disk"), "write NAME=PATH"))?;
            (stem.to_owned(), text)
        }
    };
    if path.is_empty() {
        return Err(CliError::usage(format!("{text:?} has no path")));
    }
    if is_nbd(Path::new(path)) {
        parse_address(Path::new(path)).map_err(|error| CliError::usage(error.to_string()))?;
    } else if path.contains("://") {
        return Err(CliError::usage_hint(
            format!("{path:?} is a URL, but a disk is a file, a block device or an NBD export"),
            "write nbd://HOST[:PORT]/EXPORT or nbd+unix:///EXPORT?socket=/PATH",
        ));
    }
    check_disk_name(&name).map_err(|error| CliError::usage_hint(error.to_string(), "write NAME=PATH"))?;
    Ok(NamedDisk {
        name,
        path: path.into(),
    })
}

/// Parses all disk arguments. Two disks must not have the same name.
pub(crate) fn parse_disks(texts: &[String]) -> Result<Vec<NamedDisk>, CliError> {
    let mut disks: Vec<NamedDisk> = Vec::with_capacity(texts.len());
    for text in texts {
        let disk = parse_disk(text)?;
        if let Some(other) = disks.iter().find(|other| other.name == disk.name) {
            let (one, two) = (other.path.display(), disk.path.display());
            return Err(CliError::usage_hint(
                format!("{one} and {two} both have the name {:?}", disk.name),
                "write NAME=PATH",
            ));
        }
        disks.push(disk);
    }
    Ok(disks)
}

/// Why the file at a path cannot be a disk, as far as its metadata show.
pub fn why_no_disk(path: &Path) -> Option<SourceError> {
    let path = path.to_owned();
    match std::fs::metadata(&path) {
        _ if is_nbd(&path) => None,
        Ok(found) if found.is_file() && found.len() == 0 => Some(SourceError::Empty(path)),
        Ok(found) if found.is_file() || found.file_type().is_block_device() => None,
        Ok(_) => Some(SourceError::NotADisk(path)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Some(SourceError::Missing(path)),
        // The process that reads the disk may have more permissions than this one.
        Err(_) => None,
    }
}

/// The item's name: the given one, or that of the first disk.
pub fn item_name(given: Option<&str>, disks: &[NamedDisk]) -> Result<String, CliError> {
    let name = given
        .or(disks.first().map(|disk| disk.name.as_str()))
        .unwrap_or_default();
    check_item_name(name).map_err(|error| CliError::usage_hint(error.to_string(), "name the item with --item NAME"))?;
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn parse(texts: &[&str]) -> Result<Vec<(String, String)>, String> {
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        let disks = parse_disks(&texts).map_err(|error| error.to_string())?;
        Ok(disks
            .into_iter()
            .map(|disk| (disk.name, disk.path.display().to_string()))
            .collect())
    }

    #[test]
    fn a_disk_is_named_by_its_stem_or_as_told() {
        for (text, name, path) in [
            ("/vm/web-03.qcow2", "web-03", "/vm/web-03.qcow2"),
            ("vda=/vm/web-03.qcow2", "vda", "/vm/web-03.qcow2"),
            ("/vm/a=b.img", "a=b", "/vm/a=b.img"),
            ("x=/vm/a=b.img", "x", "/vm/a=b.img"),
            ("/dev/sda", "sda", "/dev/sda"),
            ("web.tar.img", "web.tar", "web.tar.img"),
            (".img", ".img", ".img"),
        ] {
            assert_eq!(parse(&[text]).unwrap(), [(name.to_owned(), path.to_owned())], "{text}");
        }
    }

    #[test]
    fn what_names_no_disk_or_two_of_one_name_is_refused() {
        for texts in [
            &["/"][..],
            &["vda="],
            &["=/vm/a.img"],
            &["a/x.img", "b/x.qcow2"],
            &["a\nb=/x"],
            &["vda=iscsi://kvm-7/web"],
            &["nbd://me:secret@kvm-7/web"],
            &["nbd://kvm-7/web?tls=on"],
        ] {
            assert!(parse(texts).is_err(), "{texts:?}");
        }
    }

    #[test]
    fn the_item_is_named_after_the_first_disk() {
        let disks = parse_disks(&[String::from("/vm/web.img"), String::from("/vm/data.img")]).unwrap();
        assert_eq!(item_name(None, &disks).unwrap(), "web");
        assert_eq!(item_name(Some("shop"), &disks).unwrap(), "shop");
        assert!(item_name(Some(""), &disks).is_err());
    }
}
