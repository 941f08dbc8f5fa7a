//! Runs the real program in a home of its own.

pub(crate) mod node;
#[cfg(target_arch = "x86_64")]
pub(crate) mod trace;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

/// A folder with a home in it, gone after the test.
pub(crate) struct Site {
    folder: TempDir,
    /// The program that works in the home: this version's, unless a test puts another one here.
    pub(crate) program: PathBuf,
}

impl Site {
    /// An empty one.
    pub(crate) fn new() -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            program: program(),
        }
    }

    /// A path in the folder.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file and gives its path.
    pub(crate) fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// A path in the folder, as text.
    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    /// The program, in this home and in no other environment.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).current_dir(self.folder.path()).stdin(Stdio::null());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("TRESOR_") {
                command.env_remove(name);
            }
        }
        command
            .env("TRESOR_HOME", self.path("home"))
            .env("HOME", self.folder.path())
            .env("COLUMNS", "100");
        command.env_remove("XDG_DATA_HOME");
        tresor_testkit::random::seed_child(&mut command);
        command
    }

    /// Runs it.
    pub(crate) fn run(&self, args: &[&str]) -> Ran {
        Ran::new(args, self.command(args).output().unwrap())
    }

    /// Runs it, and expects an exit code and some words on either output.
    #[track_caller]
    pub(crate) fn says(&self, args: &[&str], code: i32, words: &[&str]) -> Ran {
        let ran = self.run(args);
        let said = format!("{}{}", ran.stdout, ran.stderr);
        assert!(
            ran.code == code && words.iter().all(|word| said.contains(word)),
            "not {code} and {words:?}: {ran}"
        );
        ran
    }

    /// Compiles a library for `LD_PRELOAD`. It sets a program's clock forward by `TEST_CLOCK_AHEAD` seconds.
    pub(crate) fn clock_library(&self) -> String {
        let (source, library) = (self.file("clock.c", include_str!("clock.c")), self.text("clock.so"));
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-o", &library, &source, "-ldl"])
            .status();
        assert!(compiled.unwrap().success());
        library
    }

    /// The URL of a store in the folder.
    pub(crate) fn url(&self, name: &str) -> String {
        format!("file://{}", self.text(name))
    }

    /// Runs it with `--json` and expects exactly one JSON value, and the exit code 0.
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let ran = self.run(&[&["--json"], args].concat());
        assert_eq!(ran.code, 0, "{ran}");
        ran.value()
    }
}

/// The program that is tested.
pub(crate) fn program() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_tresor"))
}

/// Where `scripts/test-servers.sh` installs.
pub(crate) fn servers() -> PathBuf {
    tresor_testkit::tier::assert_long("a real server");
    let named = |name| std::env::var_os(name).map(PathBuf::from);
    let cache = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")));
    named("TRESOR_TEST_SERVERS").unwrap_or_else(|| cache.unwrap_or_default().join("tresor/servers"))
}

/// How a call ended.
pub(crate) struct Ran {
    args: String,
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ran {
    pub(crate) fn new(args: &[&str], output: Output) -> Self {
        Self {
            args: args.join(" "),
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// The one JSON value on standard output.
    pub(crate) fn value(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("no single JSON value: {error}: {self}"))
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "tresor {} ended with {}\nstdout: {}\nstderr: {}",
            self.args, self.code, self.stdout, self.stderr
        )
    }
}

/// A disk with data that does not compress, a hole, text, and an odd end.
pub(crate) fn disk(seed: u64) -> Vec<u8> {
    let line = b"the quick brown fox jumps over the lazy dog\n";
    let text = line.repeat((2_usize << 20).div_ceil(line.len()));
    [
        noise(seed, 3 << 20),
        vec![0; 6 << 20],
        text[..2 << 20].to_vec(),
        noise(seed + 1, 512 * 3),
    ]
    .concat()
}

/// Bytes without a pattern.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

/// All files below a folder.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut todo = vec![folder.to_owned()];
    while let Some(folder) = todo.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                todo.push(path);
            } else {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}
