//! Parses disk locations in a cluster: `HOST:PATH`. Pure.

use std::path::Path;

use tresor_cli_base::args::FormatArgs;
use tresor_cli_base::error::CliError;
use tresor_proto::v1::{AdminDisk, ItemSpec};
use tresor_worker::source::DiskFormat;

use super::disks::{NamedDisk, parse_disks};

/// Disks, and the one host that has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostScoped<T> {
    /// None if the user named no host.
    pub host: Option<String>,
    pub there: T,
}

/// Splits `HOST:PATH`. The text before the first `:` is a host if it is a valid host name and a path follows. URLs are not split.
pub(crate) fn parse_place(text: &str) -> Result<HostScoped<String>, CliError> {
    let placed = |host: Option<&str>, path: &str| HostScoped {
        host: host.map(str::to_owned),
        there: path.to_owned(),
    };
    let Some((host, path)) = text.split_once(':') else {
        return Ok(placed(None, text));
    };
    let is_host = !host.is_empty()
        && host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'));
    if !is_host || path.starts_with("//") {
        return Ok(placed(None, text));
    }
    if !path.starts_with('/') {
        return Err(CliError::usage_hint(
            format!("{text:?}: a path on another host begins with a slash"),
            format!("write HOST:/PATH, or ./{text} for a file of that name"),
        ));
    }
    Ok(placed(Some(host), path))
}

/// Reads the disks of a command line, `[NAME=][HOST:]PATH`. All must be on one host. `--worker` may name it instead.
pub fn parse_placed_disks(texts: &[String], worker: Option<&str>) -> Result<HostScoped<Vec<NamedDisk>>, CliError> {
    let mut host = worker.map(str::to_owned);
    let mut plain = Vec::with_capacity(texts.len());
    for text in texts {
        let (name, place) = match text.split_once('=') {
            Some((name, place)) if !name.contains(['/', ':']) => (Some(name), place),
            _ => (None, text.as_str()),
        };
        let place = parse_place(place)?;
        match (&host, place.host) {
            (Some(one), Some(other)) if *one != other => {
                return Err(CliError::usage(format!(
                    "all disks of an item must be on one host, but you named {one} and {other}"
                )));
            }
            (None, Some(other)) => host = Some(other),
            _ => {}
        }
        plain.push(match name {
            Some(name) => format!("{name}={}", place.there),
            // The path after a host begins with a slash. So a `=` in it cannot be mistaken for the end of a disk's name.
            None => place.there,
        });
    }
    Ok(HostScoped {
        host,
        there: parse_disks(&plain)?,
    })
}

/// Refuses a relative path on another host, because it would mean another file there.
pub(crate) fn check_absolute(path: &Path) -> Result<(), CliError> {
    if path.is_absolute() || path.to_string_lossy().contains("://") {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "{}: a path on another host begins with a slash",
        path.display()
    )))
}

pub fn wire_disks(disks: &[NamedDisk], formats: &FormatArgs) -> Result<Vec<AdminDisk>, CliError> {
    formats.check(disks.iter().map(|disk| disk.name.as_str()))?;
    let disk = |disk: &NamedDisk| {
        let path = disk
            .path
            .to_str()
            .ok_or_else(|| CliError::usage(format!("{}: paths in a cluster must be UTF-8", disk.path.display())))?;
        Ok(AdminDisk {
            name: disk.name.clone(),
            path: path.to_owned(),
            format: formats
                .of(&disk.name)
                .map(DiskFormat::name)
                .unwrap_or_default()
                .to_owned(),
        })
    };
    disks.iter().map(disk).collect()
}

/// Sets disk formats from the extensions `.avhdx`, `.avhd` and `.vdi`.
/// ◆ A disk that the item already has as raw stays raw, because earlier versions stored such files unconverted.
pub fn name_formats(disks: &mut [AdminDisk], known: Option<&ItemSpec>) {
    let told = |disk: &AdminDisk| DiskFormat::of_new_disk(Path::new(&disk.path)).filter(|_| disk.format.is_empty());
    let is_raw = |disk: &AdminDisk| {
        disk.format
            .parse()
            .unwrap_or_else(|_| DiskFormat::of_path(Path::new(&disk.path)))
            == DiskFormat::Raw
    };
    for disk in disks {
        // An item that was recovered from its vault has no disks, so their former formats are unknown.
        let stays = |known: &ItemSpec| {
            known.disks.is_empty() || known.disks.iter().any(|old| old.name == disk.name && is_raw(old))
        };
        if let Some(format) = told(disk).filter(|_| !known.is_some_and(stays)) {
            format.name().clone_into(&mut disk.format);
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn the_ending_tells_the_format_of_a_new_disk_and_a_raw_one_stays_raw() {
        let disk = |path: &str, format: &str| AdminDisk {
            name: String::from("web"),
            path: path.to_owned(),
            format: format.to_owned(),
        };
        for (asked, known, format) in [
            (disk("/a.VDI", ""), None, "vdi"),
            (disk("/a.avhd", ""), None, "vhd"),
            (disk("/a.vdi", "raw"), None, "raw"),
            (disk("/a.img", ""), None, ""),
            (disk("/a.vdi", ""), Some(disk("/a.vdi", "vdi")), "vdi"),
            (disk("/a_1.avhdx", ""), Some(disk("/a.vhdx", "")), "vhdx"),
            (disk("/a.vdi", ""), Some(disk("/a.vdi", "")), ""),
            (disk("/a.vdi", ""), Some(disk("/a.vdi", "raw")), ""),
        ] {
            let known = known.map(|disk| ItemSpec {
                disks: vec![disk],
                ..Default::default()
            });
            let mut disks = [asked];
            name_formats(&mut disks, known.as_ref());
            assert_eq!(disks[0].format, format, "{disks:?} {known:?}");
        }
    }

    #[test]
    fn a_place_is_a_host_and_an_absolute_path_or_a_path() {
        for (text, host, path) in [
            ("kvm-7:/vm/web.qcow2", Some("kvm-7"), "/vm/web.qcow2"),
            ("kvm-7.x.org:/vm/a:b.img", Some("kvm-7.x.org"), "/vm/a:b.img"),
            ("/vm/a:b.img", None, "/vm/a:b.img"),
            ("./a:b.img", None, "./a:b.img"),
            ("nbd://kvm-7/web", None, "nbd://kvm-7/web"),
            ("web.img", None, "web.img"),
        ] {
            let place = parse_place(text).unwrap();
            assert_eq!((place.host.as_deref(), place.there.as_str()), (host, path), "{text}");
        }
        assert!(parse_place("kvm-7:web.img").is_err());
    }

    type Disks = Vec<(String, String)>;

    fn parse(texts: &[&str], worker: Option<&str>) -> Result<(Option<String>, Disks), String> {
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        let placed = parse_placed_disks(&texts, worker).map_err(|error| error.to_string())?;
        let disk = |disk: NamedDisk| (disk.name, disk.path.display().to_string());
        Ok((placed.host, placed.there.into_iter().map(disk).collect()))
    }

    #[test]
    fn disks_have_names_a_host_and_paths() {
        let (host, disks) = parse(&["kvm-7:/vm/web.qcow2", "data=kvm-7:/vm/d.img"], None).unwrap();
        assert_eq!(host.as_deref(), Some("kvm-7"));
        let pair = |name: &str, path: &str| (name.to_owned(), path.to_owned());
        assert_eq!(disks, [pair("web", "/vm/web.qcow2"), pair("data", "/vm/d.img")]);
        let (host, disks) = parse(&["vda=/vm/a=b.img"], Some("kvm-1")).unwrap();
        assert_eq!(
            (host.as_deref(), &disks),
            (Some("kvm-1"), &vec![pair("vda", "/vm/a=b.img")])
        );
        assert_eq!(parse(&["/vm/web.img"], None).unwrap().0, None);
    }

    #[test]
    fn an_item_is_on_one_host() {
        let error = parse(&["kvm-7:/vm/a.img", "kvm-8:/vm/b.img"], None).unwrap_err();
        assert!(error.contains("kvm-7 and kvm-8"), "{error}");
        assert!(parse(&["kvm-7:/vm/a.img"], Some("kvm-8")).is_err());
        assert!(parse(&["kvm-7:/vm/a.img"], Some("kvm-7")).is_ok());
    }

    #[test]
    fn another_hosts_path_is_absolute() {
        assert!(check_absolute(Path::new("/vm/a.img")).is_ok());
        assert!(check_absolute(Path::new("nbd://kvm-7/web")).is_ok());
        assert!(check_absolute(Path::new("a.img")).is_err());
    }
}
