//! A tar archive of small files in memory.

const NAME_MAX: usize = 100;

pub(crate) struct Archive {
    folder: String,
    /// The date of all files, in seconds since 1970.
    made: i64,
    builder: tar::Builder<Vec<u8>>,
}

impl Archive {
    /// Creates an empty archive whose files go into the directory `folder`.
    pub(crate) fn new(folder: &str, made: i64) -> Self {
        Self {
            folder: folder.to_owned(),
            made,
            builder: tar::Builder::new(Vec::new()),
        }
    }

    /// Adds a file that only its owner can read. Unusual characters in the name become `_`, so the file cannot escape the directory.
    pub(crate) fn add(&mut self, name: &str, contents: &[u8]) {
        let plain = |c: char| {
            if c.is_ascii_alphanumeric() || "-_./".contains(c) {
                c
            } else {
                '_'
            }
        };
        let name: String = name.chars().map(plain).collect();
        let name = name.replace("..", "__");
        let path = format!("{}/{}", self.folder, name.trim_start_matches('/'));
        let path = &path[..path.len().min(NAME_MAX)];
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(contents.len() as u64);
        header.set_mtime(self.made.max(0).cast_unsigned());
        let added = self.builder.append_data(&mut header, path, contents);
        added.expect("the path is short and relative, and memory takes everything");
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.builder.into_inner().expect("memory takes everything")
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn tar_reads_what_is_written() {
        let folder = tempfile::tempdir().unwrap();
        let mut archive = Archive::new("bundle", 1_700_000_000);
        let long: Vec<u8> = (0..=255).cycle().take(100_000).collect();
        archive.add("README.txt", b"read me");
        archive.add("logs/../../etc/passwd", b"");
        archive.add("logs/worker.log", &long);
        let path = folder.path().join("a.tar");
        std::fs::write(&path, archive.finish()).unwrap();
        let ran = std::process::Command::new("tar")
            .args(["-xf", path.to_str().unwrap()])
            .current_dir(folder.path())
            .status();
        assert!(ran.unwrap().success());
        let read = |name: &str| std::fs::read(folder.path().join("bundle").join(name)).unwrap();
        assert_eq!(read("README.txt"), b"read me");
        assert_eq!(read("logs/worker.log"), long);
        assert_eq!(read("logs/__/__/etc/passwd"), b"");
    }
}
