//! Guest paths, and their resolution through symbolic links. Pure.

use std::fmt;

use tresor_vocabulary::escaped::escaped;

use super::wire::{FileKind, FileStat, is_for_windows};

/// Most links that one path may follow, as in Linux.
const LINKS_MAX: usize = 40;
/// Longest path, bytes.
const PATH_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// `..` may mean another directory in the guest than here.
    #[error("write the path without ..")]
    Parent,
    #[error("the path is too long, or has a NUL byte")]
    Invalid,
}

/// An absolute path in the guest: any bytes but NUL. `C:\Users` is `/C:/Users`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GuestPath {
    parts: Vec<Vec<u8>>,
}

impl GuestPath {
    /// Parses user input. After a drive letter, backslashes also separate components.
    pub fn parse(text: &[u8]) -> Result<Self, PathError> {
        if text.len() > PATH_MAX || text.contains(&0) {
            return Err(PathError::Invalid);
        }
        let has_drive = match text {
            [letter, b':'] | [letter, b':', b'/' | b'\\', ..] => letter.is_ascii_alphabetic(),
            _ => false,
        };
        let separates = |byte: &u8| *byte == b'/' || has_drive && *byte == b'\\';
        let mut path = Self::default();
        for part in text.split(separates) {
            match part {
                b"" | b"." => {}
                b".." => return Err(PathError::Parent),
                part => path.parts.push(part.to_vec()),
            }
        }
        if has_drive {
            path.parts[0].make_ascii_uppercase();
        }
        Ok(path)
    }

    /// A path that the image reported, without a length limit.
    pub(super) fn found(bytes: &[u8]) -> Self {
        let parts = bytes.split(|byte| *byte == b'/').filter(|part| !part.is_empty());
        Self {
            parts: parts.map(<[u8]>::to_vec).collect(),
        }
    }

    pub(super) fn split_first(&self) -> Option<(&[u8], Self)> {
        let (first, rest) = self.parts.split_first()?;
        Some((first, Self { parts: rest.to_vec() }))
    }

    #[must_use]
    pub fn join(&self, name: &[u8]) -> Self {
        let mut path = self.clone();
        path.parts.push(name.to_vec());
        path
    }

    /// The last component; empty for the root.
    pub fn name(&self) -> &[u8] {
        self.parts.last().map_or(&[], Vec::as_slice)
    }

    #[must_use]
    pub fn parent(&self) -> Self {
        let parts = &self.parts[..self.parts.len().saturating_sub(1)];
        Self { parts: parts.to_vec() }
    }

    pub(super) fn parts(&self) -> &[Vec<u8>] {
        &self.parts
    }

    /// As bytes, beginning with `/`.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self.parts.is_empty() {
            true => b"/".to_vec(),
            false => self
                .parts
                .iter()
                .flat_map(|part| [b"/", part.as_slice()].concat())
                .collect(),
        }
    }
}

impl fmt::Display for GuestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escaped(&self.to_bytes()))
    }
}

impl fmt::Debug for GuestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GuestPath({self})")
    }
}

/// The state of resolving a path through links.
#[derive(Debug, Clone)]
pub(super) struct PathResolver {
    path: GuestPath,
    /// Also follow a link in the last component.
    to_end: bool,
    links: usize,
}

/// The outcome of one resolution step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// The resolved path.
    There(GuestPath),
    /// A link was followed, so look up the new path.
    Again,
    /// The directory has no such name. On some file systems, the name may exist in another case.
    Missing { folder: GuestPath, name: Vec<u8> },
    /// Too many links: a loop.
    Circle,
    /// Only Windows can read this file.
    ForWindows(GuestPath),
}

impl PathResolver {
    pub(super) fn new(path: GuestPath, to_end: bool) -> Self {
        Self { path, to_end, links: 0 }
    }

    /// All prefixes of the path, from the first component to the full path.
    pub(super) fn stops(&self) -> Vec<GuestPath> {
        let parts = &self.path.parts;
        (1..=parts.len())
            .map(|count| GuestPath {
                parts: parts[..count].to_vec(),
            })
            .collect()
    }

    /// Replaces a missing component with `name`.
    pub(super) fn respell(&mut self, folder: &GuestPath, name: &[u8]) {
        self.path.parts[folder.parts.len()] = name.to_vec();
    }

    /// Advances with the `stat` result of each of the `stops`; None where the file is missing.
    pub(super) fn go(&mut self, found: &[Option<&FileStat>]) -> Step {
        let last = found.len().saturating_sub(1);
        for (at, found) in found.iter().enumerate() {
            let folder = GuestPath {
                parts: self.path.parts[..at].to_vec(),
            };
            let Some(found) = found else {
                let name = self.path.parts[at].clone();
                return Step::Missing { folder, name };
            };
            if found.kind != FileKind::Link || at == last && !self.to_end {
                continue;
            }
            if is_for_windows(&found.target) {
                return Step::ForWindows(folder.join(&self.path.parts[at]));
            }
            self.links += 1;
            if self.links > LINKS_MAX {
                return Step::Circle;
            }
            self.path = led(&folder, &found.target, &self.path.parts[at + 1..]);
            return Step::Again;
        }
        Step::There(self.path.clone())
    }
}

/// Joins the target of a link in `folder` with the rest of the path. `folder` contains no links, so `..` is its parent.
fn led(folder: &GuestPath, target: &[u8], rest: &[Vec<u8>]) -> GuestPath {
    let mut path = match target.first() {
        Some(b'/') => GuestPath::default(),
        _ => folder.clone(),
    };
    for part in target.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => drop(path.parts.pop()),
            part => path.parts.push(part.to_vec()),
        }
    }
    path.parts.extend_from_slice(rest);
    path
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn path(text: &str) -> GuestPath {
        GuestPath::parse(text.as_bytes()).expect("a path")
    }

    #[test]
    fn people_type_paths_of_linux_and_of_windows() {
        assert_eq!(path("etc//./fstab").to_string(), "/etc/fstab");
        assert_eq!(path("/").to_string(), "/");
        assert_eq!(path(r"c:\Users\Zoë").to_string(), "/C:/Users/Zoë");
        assert_eq!(path("c:/").to_string(), "/C:");
        assert_eq!(path(r"/a\b").parts().len(), 1, "a name may have a backslash");
        assert_eq!(path("a:b/c").to_string(), "/a:b/c");
        assert_eq!(GuestPath::parse(b"/srv/../etc"), Err(PathError::Parent));
        assert_eq!(GuestPath::parse(b"/a\0"), Err(PathError::Invalid));
    }

    /// Follows a path through links.
    fn follow(links: &BTreeMap<&str, &str>, text: &str) -> Step {
        let mut way = PathResolver::new(path(text), false);
        loop {
            let stops = way.stops();
            let found: Vec<FileStat> = stops
                .iter()
                .map(|stop| {
                    let target = links.get(stop.to_string().as_str());
                    FileStat {
                        path: Vec::new(),
                        kind: target.map_or(FileKind::Folder, |_| FileKind::Link),
                        mode: 0,
                        owner: 0,
                        group: 0,
                        links: 1,
                        size: 0,
                        allocated: 0,
                        modified: (0, 0),
                        target: target.map_or_else(Vec::new, |target| target.as_bytes().to_vec()),
                    }
                })
                .collect();
            let found: Vec<Option<&FileStat>> = found.iter().map(Some).collect();
            match way.go(&found) {
                Step::Again => {}
                step => return step,
            }
        }
    }

    #[test]
    fn links_lead_within_the_machine() {
        let links = BTreeMap::from([
            ("/lib", "usr/lib"),
            ("/var/run", "/run"),
            ("/srv/up", "../../../../etc"),
            ("/loop", "loop"),
            ("/cloud", "unsupported reparse tag 0x9000601a"),
        ]);
        assert_eq!(follow(&links, "/lib/x"), Step::There(path("/usr/lib/x")));
        assert_eq!(follow(&links, "/var/run/a/b"), Step::There(path("/run/a/b")));
        assert_eq!(follow(&links, "/srv/up/passwd"), Step::There(path("/etc/passwd")));
        assert_eq!(follow(&links, "/lib"), Step::There(path("/lib")), "the link itself");
        assert_eq!(follow(&links, "/loop/x"), Step::Circle);
        assert_eq!(follow(&links, "/"), Step::There(path("/")));
        assert_eq!(follow(&links, "/cloud/x"), Step::ForWindows(path("/cloud")));
    }

    #[test]
    fn a_name_that_is_missing_may_be_spelled_in_another_way() {
        let mut way = PathResolver::new(path("/C:/windows/x"), false);
        let folder = path("/C:");
        let missing = way.go(&[None]);
        assert_eq!(
            missing,
            Step::Missing {
                folder: GuestPath::default(),
                name: b"C:".to_vec()
            }
        );
        way.respell(&folder, b"Windows");
        assert_eq!(way.stops()[2], path("/C:/Windows/x"));
    }
}
