//! Puts together a support bundle. Pure: it takes texts, and returns an archive.
//!
//! Callers pass no secrets: settings only name files, and no call requests tokens or keys. As a second defence, [`redactor`] redacts this
//! host's known secrets and everything that looks like one. [`names`] replaces names by pseudonyms in an anonymous bundle.

pub(crate) mod archive;
pub(crate) mod known;
pub(crate) mod metrics;
pub(crate) mod names;
pub(crate) mod redactor;

use std::fs;
use std::path::Path;

use serde::Serialize;
use tresor_cli_base::error::CliError;

use archive::Archive;
use names::Pseudonymizer;
use redactor::SecretRedactor;

/// Maximum file size. A longer file keeps its end, which is the newest part of a log.
const FILE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct BundleFile {
    pub(crate) name: String,
    pub(crate) what: String,
    pub(crate) bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct MissingBundlePart {
    pub(crate) part: String,
    pub(crate) why: String,
}

pub(crate) struct Bundle {
    guard: SecretRedactor,
    names: Option<Pseudonymizer>,
    archive: Archive,
    pub(crate) files: Vec<BundleFile>,
    pub(crate) missing: Vec<MissingBundlePart>,
}

impl Bundle {
    /// Creates an empty bundle whose files go into the directory `folder`.
    pub(crate) fn new(folder: &str, made: i64, guard: SecretRedactor, names: Option<Pseudonymizer>) -> Self {
        Self {
            guard,
            names,
            archive: Archive::new(folder, made),
            files: Vec::new(),
            missing: Vec::new(),
        }
    }

    /// The text without secrets, and with pseudonyms if the bundle is anonymous.
    pub(crate) fn clean(&self, text: &str) -> String {
        let safe = self.guard.clean(text);
        match &self.names {
            Some(names) => names.replace(&safe),
            None => safe,
        }
    }

    pub(crate) fn text(&mut self, name: &str, what: &str, text: &str) {
        let mut from = text.len().saturating_sub(FILE_BYTES_MAX);
        while !text.is_char_boundary(from) {
            from += 1;
        }
        let clean = self.clean(&text[from..]);
        self.archive.add(name, clean.as_bytes());
        self.files.push(BundleFile {
            name: name.to_owned(),
            what: what.to_owned(),
            bytes: clean.len() as u64,
        });
    }

    /// Adds a value as JSON. Its keys stay, even if they look like names.
    pub(crate) fn json(&mut self, name: &str, what: &str, value: &impl Serialize) {
        let mut value = serde_json::to_value(value).expect("what is shown has string keys and no failing parts");
        self.clean_strings(&mut value);
        let text = serde_json::to_string_pretty(&value).expect("a value of JSON is JSON");
        self.archive.add(name, text.as_bytes());
        self.files.push(BundleFile {
            name: name.to_owned(),
            what: what.to_owned(),
            bytes: text.len() as u64,
        });
    }

    fn clean_strings(&self, value: &mut serde_json::Value) {
        use serde_json::Value;
        match value {
            Value::String(text) => *text = self.clean(text),
            Value::Array(values) => values.iter_mut().for_each(|value| self.clean_strings(value)),
            Value::Object(fields) => {
                let old = std::mem::take(fields);
                for (key, mut value) in old {
                    self.clean_strings(&mut value);
                    // Keys are Tresor's own field names, except for the URLs in the store tables.
                    let key = if key.contains("://") {
                        self.clean(&key)
                    } else {
                        self.guard.clean(&key)
                    };
                    fields.insert(key, value);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    pub(crate) fn lacks(&mut self, part: &str, why: &str) {
        let (part, why) = (self.clean(part), self.clean(why));
        self.missing.push(MissingBundlePart { part, why });
    }

    pub(crate) fn finish(mut self, head: &str) -> (Vec<u8>, Vec<BundleFile>, Vec<MissingBundlePart>) {
        let mut text = format!("{}\n\nIn this archive:\n", self.clean(head));
        for file in &self.files {
            text.push_str(&format!("  {:<34} {}\n", file.name, self.clean(&file.what)));
        }
        if !self.missing.is_empty() {
            text.push_str("\nMissing:\n");
            for missing in &self.missing {
                text.push_str(&format!("  {}: {}\n", missing.part, missing.why));
            }
        }
        self.archive.add("README.txt", text.as_bytes());
        (self.archive.finish(), self.files, self.missing)
    }
}

/// Writes a file that only its owner can read.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> Result<(), CliError> {
    use std::io::Write as _;
    use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};

    let failed = CliError::file("write", path);
    // Truncating would destroy the data behind the file's other hard links.
    if let Some(old) = path
        .canonicalize()
        .ok()
        .filter(|old| old.metadata().is_ok_and(|old| old.is_file() && old.nlink() > 1))
    {
        fs::remove_file(old).map_err(failed)?;
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    file.write_all(bytes).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_leaves_the_other_links_of_an_old_file_alone() {
        let folder = tempfile::tempdir().expect("a directory");
        let (key, bundle) = (folder.path().join("key"), folder.path().join("bundle"));
        fs::write(&key, "key")
            .and_then(|()| fs::hard_link(&key, &bundle))
            .expect("two links");
        write(&bundle, b"bundle").expect("a bundle");
        let contents = [key, bundle].map(|path| fs::read_to_string(path).expect("a file"));
        assert_eq!(contents, ["key", "bundle"]);
    }

    #[test]
    fn every_text_of_a_bundle_is_cleaned_whatever_way_it_goes_in() {
        let mut guard = SecretRedactor::default();
        guard.know("hunter2-hunter2");
        let mut names = Pseudonymizer::new([7; 32]);
        names.know("item", "web-03");
        let mut bundle = Bundle::new("b", 0, guard, Some(names));
        bundle.text("a.txt", "a log", "web-03 said hunter2-hunter2");
        bundle.json(
            "b.json",
            "a state",
            &serde_json::json!({"item": ["web-03"], "hunter2-hunter2": "hunter2-hunter2"}),
        );
        bundle.lacks("metrics of hunter2-hunter2@web-03", "web-03 refused hunter2-hunter2");
        let (tar, files, missing) = bundle.finish("of web-03, hunter2-hunter2");
        let text = String::from_utf8_lossy(&tar);
        assert!(!text.contains("hunter2") && !text.contains("web-03"), "{text}");
        assert!(text.contains("\"item\""), "keys stay");
        assert_eq!((files.len(), missing.len()), (2, 1));
    }

    #[test]
    fn of_a_long_log_the_end_is_kept() {
        let mut bundle = Bundle::new("b", 0, SecretRedactor::default(), None);
        let text = format!("{}ö{}", "a".repeat(100), "z".repeat(FILE_BYTES_MAX - 1));
        bundle.text("a.log", "a log", &text);
        assert_eq!(bundle.files[0].bytes, FILE_BYTES_MAX as u64 - 1);
    }
}
