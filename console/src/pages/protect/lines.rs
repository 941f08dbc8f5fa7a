//! Parses a pasted list of disks, one per line. Pure.

use std::collections::BTreeMap;

use tresor_proto::v1::{AdminDisk, ItemSpec};

/// A short line becomes an item of half a kilobyte.
const LINES_MAX: usize = 32_768;
/// The cluster accepts no more, and each disk is compared with the others.
const DISKS_MAX: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ParseLineError {
    pub(super) line: usize,
    pub(super) why: String,
}

/// A file's name without its extension.
fn stem(path: &str) -> &str {
    let file = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    match file.rsplit_once('.') {
        Some((stem, _)) if !stem.is_empty() => stem,
        _ => file,
    }
}

/// Splits `HOST:/PATH`. The host is optional.
fn place(text: &str) -> Option<(&str, &str)> {
    let is_host = |host: &str| {
        let mut letters = host.chars();
        !host.is_empty() && letters.all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_'))
    };
    match text.split_once(':') {
        Some((host, path)) if is_host(host) && path.starts_with('/') && !path.starts_with("//") => Some((host, path)),
        _ if text.starts_with('/') || text.contains("://") => Some(("", text)),
        _ => None,
    }
}

/// Parses lines such as `kvm-7:/vm/web.qcow2` or `web=kvm-7:/vm/data.img`. Lines with the same name form one item.
///
/// `needs_host` refuses a path without a host. ◆ Otherwise one item's backups could alternate between the disks of different hosts.
pub(crate) fn read(text: &str, needs_host: bool) -> Result<Vec<ItemSpec>, ParseLineError> {
    if text.lines().nth(LINES_MAX).is_some() {
        let why = format!("a list may have {LINES_MAX} lines at most");
        return Err(ParseLineError {
            line: LINES_MAX + 1,
            why,
        });
    }
    let mut items: Vec<ItemSpec> = Vec::new();
    let mut named: BTreeMap<String, usize> = BTreeMap::new();
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        let wrong = |why: String| ParseLineError { line: at + 1, why };
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (given, rest) = match line.split_once('=') {
            Some((name, rest)) if !name.contains(['/', ':']) => (Some(name.trim()), rest.trim()),
            _ => (None, line),
        };
        let Some((host, path)) = place(rest) else {
            return Err(wrong(format!("{rest:?} is not a disk path. Write HOST:/PATH")));
        };
        if needs_host && host.is_empty() && path.starts_with('/') {
            return Err(wrong(format!("{rest:?} names no host. Write HOST:{rest}")));
        }
        let stem = stem(path);
        let name = given.unwrap_or(stem).to_owned();
        let mut disk = AdminDisk {
            name: stem.to_owned(),
            path: path.to_owned(),
            format: String::new(),
        };
        let Some(item) = named.get(&name).and_then(|known| items.get_mut(*known)) else {
            named.insert(name.clone(), items.len());
            items.push(ItemSpec {
                name,
                host: host.to_owned(),
                disks: vec![disk],
                ..ItemSpec::default()
            });
            continue;
        };
        if given.is_none() {
            return Err(wrong(format!("another line is called {name}, too. Write NAME={rest}")));
        }
        if item.host != host {
            return Err(wrong(format!("all disks of {name} must be on one host")));
        }
        if item.disks.len() == DISKS_MAX {
            return Err(wrong(format!("{name} may have {DISKS_MAX} disks at most")));
        }
        if item.disks.iter().any(|other| other.name == disk.name) {
            disk.name = format!("{}-{}", disk.name, item.disks.len() + 1);
        }
        item.disks.push(disk);
    }
    Ok(items)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn lines_and_disks_are_bounded() {
        for limit in [DISKS_MAX, LINES_MAX] {
            assert_eq!(read(&"web=/a\n".repeat(limit + 1), false).unwrap_err().line, limit + 1);
        }
    }

    #[test]
    fn a_line_is_a_disk_and_names_join_them() {
        let text =
            "kvm-7:/vm/web.qcow2\n\n# a database\ndb=kvm-8:/dev/vg0/root\r\ndb = kvm-8:/vm/b/root.img\n/vm/here.img";
        let items = read(text, false).unwrap();
        let told: Vec<String> = items
            .iter()
            .map(|item| {
                let disks: Vec<String> = item
                    .disks
                    .iter()
                    .map(|disk| format!("{}={}", disk.name, disk.path))
                    .collect();
                format!("{} on {:?}: {}", item.name, item.host, disks.join(" "))
            })
            .collect();
        assert_eq!(
            told,
            [
                "web on \"kvm-7\": web=/vm/web.qcow2",
                "db on \"kvm-8\": root=/dev/vg0/root root-2=/vm/b/root.img",
                "here on \"\": here=/vm/here.img",
            ]
        );
    }

    #[test]
    fn a_line_that_is_no_disk_is_named() {
        for (text, line, why) in [
            ("\nweb", 2, "Write HOST:/PATH"),
            ("kvm-7:vm/web.img", 1, "Write HOST:/PATH"),
            ("a:/vm/disk.img\nb:/vm/disk.img", 2, "NAME=b:/vm/disk.img"),
            ("x=a:/vm/1.img\nx=b:/vm/2.img", 2, "one host"),
        ] {
            let wrong = read(text, false).unwrap_err();
            assert_eq!(wrong.line, line, "{text}");
            assert!(wrong.why.contains(why), "{}", wrong.why);
        }
    }

    #[test]
    fn a_path_alone_is_enough_where_there_is_one_host() {
        assert!(read("rbd://pool/db\nkvm-7:/vm/web.img", true).is_ok());
        let wrong = read("rbd://pool/web\n/vm/here.img", true).unwrap_err();
        assert!(
            wrong.line == 2 && wrong.why.contains("HOST:/vm/here.img"),
            "{}",
            wrong.why
        );
    }
}
