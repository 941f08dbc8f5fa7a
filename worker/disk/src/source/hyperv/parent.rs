//! Finds the file that an image names as its parent. Pure.

use super::Identity;

/// A differencing image's reference to its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::source) struct Parent {
    /// The parent's id must be one of these.
    pub(super) identities: Vec<Identity>,
    /// Candidate names, relative to the child's directory. The first existing one counts.
    pub(in crate::source) names: Vec<String>,
}

/// Candidate names for a parent with these Windows paths, the relative ones first. Stored paths go stale when a directory is moved,
/// so the parent is also looked for next to the child.
pub(super) fn names(relative: &[String], absolute: &[String]) -> Vec<String> {
    let is_name = |name: &str| !matches!(name, "" | "." | "..");
    let mut names: Vec<String> = relative.iter().map(|path| path.replace('\\', "/")).collect();
    for path in relative.iter().chain(absolute) {
        let name = path.rsplit(['\\', '/']).next().unwrap_or_default();
        names.push(name.to_owned());
    }
    names.retain(|name| is_name(name.rsplit('/').next().unwrap_or_default()));
    let mut seen = std::collections::HashSet::new();
    names.retain(|name| seen.insert(name.trim_start_matches("./").to_owned()));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parent_is_sought_where_it_was_and_then_beside_its_child() {
        let owned = |names: &[&str]| names.iter().map(|name| String::from(*name)).collect::<Vec<_>>();
        let found = |relative: &[&str], absolute: &[&str]| names(&owned(relative), &owned(absolute));
        assert_eq!(
            found(&[r"..\base\web.vhdx"], &[r"\\?\D:\vm\base\web.vhdx"]),
            ["../base/web.vhdx", "web.vhdx"]
        );
        assert_eq!(found(&[r".\web.vhdx"], &[]), ["./web.vhdx"]);
        assert_eq!(found(&[], &[r"\\?\D:\vm\Ä 1.vhdx"]), ["Ä 1.vhdx"]);
        assert_eq!(found(&["", r"..", r"x\"], &[r"D:\"]), [""; 0]);
    }
}
