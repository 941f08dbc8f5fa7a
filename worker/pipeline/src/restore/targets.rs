//! Chooses the target's name for each disk of a restore. Pure.

use std::path::{Path, PathBuf};

use tresor_vocabulary::targets::{NAME_MAX, plain_name};
use tresor_worker_disk::source::DiskFormat;

/// What exists at the restore's destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DestinationKind {
    Folder,
    /// Anything else, or nothing.
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub path: PathBuf,
    pub format: DiskFormat,
}

/// The targets of the named disks, in order. A single disk goes into a file, unless `to` is a directory. Several go into a directory.
pub fn plan_targets(disks: &[&str], to: &Path, there: DestinationKind, format: Option<DiskFormat>) -> Vec<Target> {
    let ends_as_folder = to.as_os_str().as_encoded_bytes().ends_with(b"/");
    if disks.len() == 1 && there != DestinationKind::Folder && !ends_as_folder {
        return vec![Target {
            path: to.to_owned(),
            format: format.unwrap_or_else(|| DiskFormat::of_path(to)),
        }];
    }
    let format = format.unwrap_or(DiskFormat::Raw);
    let target = |(at, name): (usize, &&str)| Target {
        path: to.join(file_name(name, format, at)),
        format,
    };
    disks.iter().enumerate().map(target).collect()
}

/// A disk's file name in the target directory. The disk's name is untrusted, and must not escape the directory.
/// So letters, digits and `-_+@ .` stay (except a leading dot), and everything else becomes `%XX`. Distinct names never collide.
fn file_name(disk: &str, format: DiskFormat, at: usize) -> String {
    let extension = format.extension();
    let name = plain_name(disk, at, NAME_MAX - 1 - extension.len());
    format!("{name}.{extension}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(
        disks: &[&str],
        to: &str,
        there: DestinationKind,
        format: Option<DiskFormat>,
    ) -> Vec<(String, DiskFormat)> {
        let targets = plan_targets(disks, Path::new(to), there, format);
        targets
            .into_iter()
            .map(|target| (target.path.display().to_string(), target.format))
            .collect()
    }

    #[test]
    fn one_disk_goes_to_a_file_and_into_a_folder_that_is_there() {
        let to = |path: &str, format| vec![(path.to_owned(), format)];
        assert_eq!(
            paths(&["vda"], "/t/x.qcow2", DestinationKind::Other, None),
            to("/t/x.qcow2", DiskFormat::Qcow2)
        );
        assert_eq!(
            paths(&["vda"], "/t/x.qcow2", DestinationKind::Other, Some(DiskFormat::Raw)),
            to("/t/x.qcow2", DiskFormat::Raw)
        );
        assert_eq!(
            paths(&["vda"], "/t/x", DestinationKind::Other, None),
            to("/t/x", DiskFormat::Raw)
        );
        assert_eq!(
            paths(&["vda"], "/t", DestinationKind::Folder, None),
            to("/t/vda.raw", DiskFormat::Raw)
        );
        assert_eq!(
            paths(&["vda"], "/t/", DestinationKind::Other, Some(DiskFormat::Vhdx)),
            to("/t/vda.vhdx", DiskFormat::Vhdx)
        );
        assert_eq!(
            paths(&["vda"], "/t/", DestinationKind::Other, Some(DiskFormat::VhdFixed)),
            to("/t/vda.vhd", DiskFormat::VhdFixed)
        );
    }

    #[test]
    fn several_disks_go_into_a_folder() {
        let found = paths(&["vda", "vdb"], "/t/x.qcow2", DestinationKind::Other, None);
        assert_eq!(
            found.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(),
            ["/t/x.qcow2/vda.raw", "/t/x.qcow2/vdb.raw"]
        );
    }

    #[test]
    fn no_name_of_a_disk_leaves_the_folder_or_meets_another() {
        let long = "ä".repeat(127);
        let other = format!("{}x", &long[..252]);
        let slashes = "/".repeat(255);
        let names = [
            "..",
            ".",
            "a/b",
            "a%2Fb",
            "../../etc/passwd",
            "/etc/passwd",
            ".bashrc",
            "a\\b",
            "c:d",
            "",
            " ",
            &long,
            &other,
            &slashes,
        ];
        let found = paths(&names, "/t", DestinationKind::Folder, None);
        let mut seen = std::collections::BTreeSet::new();
        for (path, _) in &found {
            let rest = path.strip_prefix("/t/").unwrap_or("/");
            assert!(
                !rest.contains('/') && !rest.starts_with('.') && rest.len() <= NAME_MAX && !rest.is_empty(),
                "{path}"
            );
            assert!(seen.insert(rest), "{path} twice");
        }
        assert_eq!(found[2].0, "/t/a%2Fb.raw");
        assert_eq!(found[3].0, "/t/a%252Fb.raw");
    }
}
