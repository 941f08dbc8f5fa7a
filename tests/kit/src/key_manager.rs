//! A key manager for tests. It keeps each secret in a file, and the file's name is the wrapped secret.

use std::path::{Path, PathBuf};
use std::process::Command;

const PROGRAM: &str = r#"#!/bin/sh
cd "${0%/*}"; echo "$1 $2" >>calls; . ./fault; mkdir -p "$2"; cd "$2"
case $1 in wrap) name=$(mktemp XXXXXXXX); cat >"$name"; echo "$name" ;; unwrap) cat "$(cat)" ;; esac"#;

/// The directory with the program `test`.
#[derive(Debug)]
pub struct TestKeyManager(PathBuf);

#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
impl TestKeyManager {
    /// `None` unless this is root, because Tresor runs only root's programs.
    pub fn install(directory: &Path) -> Option<Self> {
        if !crate::needs::root() {
            return None;
        }
        let script = r#"mkdir -p "$1"; cd "$1"; echo "$2" >test; chmod 755 . test; touch calls fault"#;
        let status = Command::new("sh")
            .args(["-ec", script, "sh"])
            .arg(directory)
            .arg(PROGRAM)
            .status();
        assert!(status.unwrap().success());
        Some(Self(directory.to_owned()))
    }

    /// From now on, each call first runs this shell text.
    pub fn set_fault(&self, script: &str) {
        std::fs::write(self.0.join("fault"), script).unwrap();
    }

    /// A line with the verb and the key of each call.
    pub fn calls(&self) -> String {
        std::fs::read_to_string(self.0.join("calls")).unwrap()
    }
}
