//! Finds programs that only root can change. ◆ The right to name a hook or a key manager must not allow arbitrary code on a host.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The file of a program, if only root can change it. `kind` names it in errors.
pub fn find(kind: &str, folder: &Path, name: &str) -> Result<PathBuf, String> {
    if name.is_empty() || name.contains('/') || name.starts_with('.') {
        return Err(format!("{name:?} is not the name of a {kind}"));
    }
    let path = folder.join(name);
    let unusable = |error| format!("cannot use {kind} {}: {error}", path.display());
    // ◆ Check both a symlink's own path and its target, each with all parent directories.
    let named = std::path::absolute(&path).map_err(unusable)?;
    let file = named.canonicalize().map_err(unusable)?;
    for part in file.ancestors().chain(named.ancestors()) {
        let found = part.metadata().map_err(unusable)?;
        if !is_roots(found.uid(), found.mode()) {
            return Err(format!(
                "cannot use {kind} {}: users other than root can change {}",
                path.display(),
                part.display()
            ));
        }
    }
    Ok(file)
}

/// The names of the programs in a directory that [`find`] accepts, sorted.
#[doc(hidden)]
pub fn names(folder: &Path) -> Vec<String> {
    let is_program = |name: &String| {
        let file = find("program", folder, name).ok().and_then(|file| file.metadata().ok());
        file.is_some_and(|file| file.is_file() && file.mode() & 0o111 != 0)
    };
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names = Vec::from_iter(names.filter(is_program));
    names.sort();
    names
}

/// Whether only root can change a file or replace a directory's entries. In a sticky directory, users can replace only their own.
fn is_roots(owner: u32, mode: u32) -> bool {
    const STICKY_FOLDER: u32 = 0o041_000;
    owner == 0 && (mode & 0o022 == 0 || mode & STICKY_FOLDER == STICKY_FOLDER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_root_alone_can_change_counts() {
        assert!(is_roots(0, 0o100_755) && is_roots(0, 0o040_755));
        assert!(is_roots(0, 0o041_777), "nobody can replace another's file there");
        for (owner, mode) in [(1000, 0o100_755), (0, 0o100_775), (0, 0o100_757), (0, 0o040_777)] {
            assert!(!is_roots(owner, mode), "{owner} {mode:o}");
        }
    }
}
