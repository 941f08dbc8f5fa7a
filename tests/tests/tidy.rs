//! Rules about the project's own files that no compiler checks: the arrows between crates, sizes, links, commands.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

#[path = "tidy/demo_build.rs"]
mod demo_build;
#[path = "tidy/determinism.rs"]
mod determinism;
#[path = "tidy/real_time.rs"]
mod real_time;
#[path = "tidy/tooling.rs"]
mod tooling;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// Longest Rust file, its unit tests not counted. Most have 100 to 400 lines; one that needs more has two subjects.
const LINES_MAX: usize = 700;

/// The crates inside `coordinator` and `worker`, lowest first. Each may use the crates that it names, and what those may use.
const INNER: [(&str, &[&str]); 25] = [
    ("tresor-cli-base", &[]),
    ("tresor-cli-commands", &["tresor-cli-base"]),
    ("tresor-coordinator-raft", &[]),
    ("tresor-coordinator-schedule", &[]),
    ("tresor-coordinator-base", &[]),
    ("tresor-coordinator-site", &["tresor-coordinator-base"]),
    ("tresor-coordinator-state", &["tresor-coordinator-site"]),
    (
        "tresor-coordinator-leader",
        &["tresor-coordinator-schedule", "tresor-coordinator-state"],
    ),
    ("tresor-coordinator-view", &["tresor-coordinator-leader"]),
    (
        "tresor-coordinator-node",
        &["tresor-coordinator-leader", "tresor-coordinator-raft"],
    ),
    ("tresor-coordinator-security", &["tresor-coordinator-state"]),
    (
        "tresor-coordinator-notify",
        &[
            "tresor-coordinator-node",
            "tresor-coordinator-security",
            "tresor-coordinator-view",
        ],
    ),
    ("tresor-coordinator-api", &["tresor-coordinator-notify"]),
    ("tresor-worker-host", &[]),
    ("tresor-worker-nbd", &["tresor-worker-host"]),
    ("tresor-worker-disk", &["tresor-worker-nbd"]),
    ("tresor-worker-pipeline", &["tresor-worker-disk"]),
    ("tresor-worker-lease", &["tresor-worker-pipeline"]),
    ("tresor-worker-hypervisor", &["tresor-worker-lease"]),
    ("tresor-worker-mount", &["tresor-worker-hypervisor"]),
    ("tresor-worker-drill", &["tresor-worker-mount"]),
    ("tresor-worker-site", &["tresor-worker-hypervisor"]),
    ("tresor-worker-provider", &["tresor-worker-hypervisor"]),
    ("tresor-worker-peers", &["tresor-worker-lease"]),
    ("tresor-worker-maintenance", &["tresor-worker-lease"]),
];

/// The crate in whose directory an inner crate is.
fn outer(inner: &str) -> &str {
    inner.rsplit_once('-').unwrap().0.trim_end_matches("-cli")
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// All files of the project whose names end in one of `endings`, as paths from the root.
fn files(endings: &[&str]) -> Vec<PathBuf> {
    let output = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let files: Vec<PathBuf> = String::from_utf8(output.stdout)
        .unwrap()
        .lines()
        .filter(|name| endings.iter().any(|ending| name.ends_with(ending)))
        .map(PathBuf::from)
        .filter(|name| root().join(name).is_file())
        .collect();
    assert!(!files.is_empty(), "no file ends in {endings:?}");
    files
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn assert_none(found: &[String], rule: &str) {
    assert!(found.is_empty(), "{rule}:\n  {}", found.join("\n  "));
}

/// Direct dependencies of every member, of all kinds, by name.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| String::from("cargo"));
    let output = Command::new(cargo)
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let name = |value: &Value| value["name"].as_str().unwrap().to_owned();
    metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|package| {
            (
                name(package),
                package["dependencies"].as_array().unwrap().iter().map(name).collect(),
            )
        })
        .collect()
}

#[test]
fn crates_depend_only_along_the_arrows() {
    const ALL: [&str; 6] = [
        "tresor-vocabulary",
        "tresor-proto",
        "tresor-storage",
        "tresor-coordinator",
        "tresor-worker",
        "tresor-console",
    ];
    // cli ──► coordinator ──► proto ◄── worker ──► storage, and cli ──► console ──► proto; all stand on vocabulary. Tests and benches see all, nothing sees them.
    let outer_arrows: BTreeMap<&str, &[&str]> = BTreeMap::from([
        ("tresor-vocabulary", [].as_slice()),
        ("tresor-runtime", &[]),
        ("tresor-proto", &["tresor-vocabulary"]),
        // Its integration tests turn on its own feature `testing`.
        ("tresor-storage", &["tresor-storage", "tresor-vocabulary"]),
        ("tresor-coordinator", &["tresor-proto", "tresor-vocabulary"]),
        (
            "tresor-worker",
            &["tresor-proto", "tresor-storage", "tresor-vocabulary"],
        ),
        ("tresor-console", &["tresor-proto", "tresor-vocabulary"]),
        ("tresor", &ALL),
        ("tresor-tests", &ALL),
        ("tresor-benches", &ALL),
        ("tresor-simulation", &ALL),
        ("tresor-testkit", &["tresor-vocabulary"]),
    ]);
    let mut arrows: BTreeMap<&str, Vec<&str>> = outer_arrows.iter().map(|(name, to)| (*name, to.to_vec())).collect();
    for (inner, below) in INNER {
        let mut allowed = outer_arrows[outer(inner)].to_vec();
        for below in below {
            allowed.push(below);
            allowed.extend(&arrows[below]);
        }
        arrows.insert(inner, allowed);
        arrows.get_mut(outer(inner)).unwrap().push(inner);
    }
    // The fuzz targets use its store in memory.
    arrows.get_mut("tresor-tests").unwrap().push("tresor-coordinator-raft");
    // The simulation restores into its disks in memory, and its tests parse the printed commands.
    arrows
        .get_mut("tresor-simulation")
        .unwrap()
        .extend(["tresor-tests", "tresor-cli-base"]);
    let dependencies = dependencies();
    let ours: BTreeSet<&str> = dependencies.keys().map(String::as_str).collect();
    assert_eq!(
        ours,
        arrows.keys().copied().collect(),
        "a new crate needs its arrows here and in ARCHITECTURE.md"
    );
    let mut found = Vec::new();
    for (member, needs) in &dependencies {
        for need in needs.iter().filter(|need| ours.contains(need.as_str())) {
            let is_common = ["tresor-runtime", "tresor-testkit"].contains(&need.as_str());
            if !arrows[member.as_str()].contains(&need.as_str()) && !is_common {
                found.push(format!("{member} must not depend on {need}"));
            }
        }
    }
    assert_none(&found, "arrows");
}

#[test]
fn only_tests_depend_on_the_test_kit() {
    // It would bring seeded keys into the product.
    let found: Vec<String> = files(&["/Cargo.toml"])
        .iter()
        .filter(|path| !path.starts_with("tests"))
        .filter(|path| {
            read(path)
                .split("[dev-dependencies]")
                .next()
                .unwrap()
                .contains("tresor-testkit")
        })
        .map(|path| path.display().to_string())
        .collect();
    assert_none(&found, "make it a dev-dependency");
}

#[test]
fn folders_import_nothing_that_stands_above_them() {
    // Each folder, and those beside it that its code must not name. What decides is below, and knows nobody who asks.
    let above: [(&str, &[&str]); 6] = [
        ("worker/pipeline/src/index", &["home"]),
        ("cli/base/src/args", &["config", "cluster", "embedded", "app"]),
        ("cli/base/src/config", &["cluster", "embedded", "app"]),
        ("cli/base/src/cluster", &["embedded", "app"]),
        ("cli/base/src/embedded", &["app"]),
        ("cli/src/support", &["verb"]),
    ];
    let sources = files(&[".rs"]);
    let mut found = Vec::new();
    for (folder, forbidden) in above {
        let inside: Vec<&PathBuf> = sources.iter().filter(|path| path.starts_with(folder)).collect();
        assert!(!inside.is_empty(), "there is no folder {folder}");
        for path in inside {
            for (number, line) in read(path).lines().enumerate() {
                for other in forbidden.iter().filter(|other| names_a_folder(line, other)) {
                    found.push(format!("{}:{}: {other}", path.display(), number + 1));
                }
            }
        }
    }
    assert_none(&found, "imports of folders that stand above");
}

/// Whether a line of code names a folder of its crate. Comments may name any.
fn names_a_folder(line: &str, folder: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    code.match_indices("crate::").any(|(at, begin)| {
        let path = code[at + begin.len()..].strip_prefix(folder);
        path.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
    })
}

#[test]
fn crates_do_not_know_what_is_not_theirs() {
    let forbidden: [(&str, &[&str]); 6] = [
        ("tresor-vocabulary", &["tokio", "prost", "tonic", "rustls", "rocksdb"]),
        ("tresor-storage", &["tonic", "raft", "axum", "clap", "jiff", "qapi"]),
        ("tresor-proto", &["object_store", "rocksdb", "raft", "clap"]),
        ("tresor-coordinator", &["object_store", "zstd", "aegis", "clap"]),
        ("tresor-worker", &["raft", "clap", "rocksdb"]),
        ("tresor-console", &["object_store", "rocksdb", "raft", "clap", "rustix"]),
    ];
    let dependencies = dependencies();
    let mut found = Vec::new();
    for (member, names) in forbidden {
        let inner = INNER
            .iter()
            .map(|(inner, _)| *inner)
            .filter(|inner| outer(inner) == member);
        let needs: BTreeSet<String> = inner
            .chain([member])
            .flat_map(|name| dependencies[name].clone())
            .collect();
        found.extend(
            names
                .iter()
                .filter(|name| needs.contains(**name))
                .map(|name| format!("{member} knows {name}")),
        );
    }
    assert_none(&found, "what a crate must not know");
}

#[test]
fn every_crate_takes_the_lints_of_the_workspace() {
    let found: Vec<String> = files(&["/Cargo.toml"])
        .iter()
        .filter(|path| !path.starts_with("fuzz"))
        .filter(|path| !read(path).contains("[lints]\nworkspace = true"))
        .map(|path| path.display().to_string())
        .collect();
    assert_none(&found, "no workspace lints in");
}

#[test]
fn rust_files_have_one_subject() {
    let found: Vec<String> = files(&[".rs"])
        .iter()
        .filter(|path| !path.ends_with("tests.rs") && !path.to_string_lossy().ends_with("_tests.rs"))
        .map(|path| {
            (
                path,
                read(path).lines().take_while(|line| *line != "#[cfg(test)]").count(),
            )
        })
        .filter(|(_, lines)| *lines > LINES_MAX)
        .map(|(path, lines)| format!("{}: {lines} lines", path.display()))
        .collect();
    assert_none(&found, "split these by subject");
}

#[test]
fn every_file_of_tests_is_a_part_of_its_test_program() {
    // Cargo looks for no test programs by itself, so a file that is named nowhere would never run.
    let mut found = Vec::new();
    for main in files(&["tests/main.rs"]) {
        let listed = read(&main);
        let folder = main.parent().unwrap().to_owned();
        let manifest = read(&folder.parent().unwrap().join("Cargo.toml"));
        for path in files(&[".rs"])
            .into_iter()
            .filter(|path| path.parent() == Some(&folder))
        {
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_program = manifest.contains(&format!("path = \"tests/{name}.rs\""));
            if !is_program && !listed.contains(&format!("mod {name};")) {
                found.push(path.display().to_string());
            }
        }
    }
    assert_none(&found, "`tests/main.rs` does not name these");
}

#[test]
fn every_library_has_an_example_on_its_front_page_that_runs() {
    let run = read(Path::new("tests/tests/examples.rs"));
    let mut found = Vec::new();
    for front in files(&["/src/lib.rs"]) {
        // What tests or benchmarks share is for them alone, and they are its examples. The command line and the runtime are for our own program.
        // An inner crate is reached through its outer one, which has the example.
        let is_inner = front.components().count() > 3;
        if is_inner
            || ["tests", "benches", "cli", "runtime"]
                .iter()
                .any(|own| front.starts_with(own))
        {
            continue;
        }
        let example = front.with_file_name("example.rs");
        if !read(&front).contains("#![doc = include_str!(\"example.rs\")]") || !root().join(&example).is_file() {
            found.push(format!("{} does not show `example.rs`", front.display()));
        }
        if !run.contains(&format!("\"../../{}\"", example.display())) {
            found.push(format!("tests/tests/examples.rs does not run {}", example.display()));
        }
    }
    assert_none(&found, "examples of libraries");
}

#[test]
fn code_in_comments_is_marked_as_text() {
    // Elsewhere than on front pages nothing would run it: a doc test links the product once more for each library.
    let mut found = Vec::new();
    for path in files(&[".rs"]) {
        let mut in_block = false;
        for (number, line) in read(&path).lines().enumerate() {
            let comment = line.trim_start();
            let comment = comment.strip_prefix("///").or_else(|| comment.strip_prefix("//!"));
            let Some(kind) = comment.and_then(|text| text.trim_start().strip_prefix("```")) else {
                continue;
            };
            in_block = !in_block;
            if in_block && kind != "text" {
                found.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    assert_none(&found, "put \"text\" behind the backticks");
}

#[test]
fn nothing_is_left_to_do_at_run_time() {
    // Spelled in halves, so that this file may be among the searched ones.
    let macros = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("dbg", "!("),
    ];
    let mut found = Vec::new();
    for path in files(&[".rs"]) {
        for (number, line) in read(&path).lines().enumerate() {
            if macros.iter().any(|word| line.contains(word)) {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    assert_none(&found, "unfinished code");
}

#[test]
fn product_code_reads_test_switches_only_through_the_function_that_a_release_disables() {
    let is_product =
        |path: &PathBuf| !path.to_string_lossy().contains("test") && !path.ends_with("vocabulary/src/seeded.rs");
    let mut found = Vec::new();
    for path in files(&[".rs"]).into_iter().filter(is_product) {
        let text = read(&path);
        if text.split("\nmod tests {").next().unwrap().contains("\"TRESOR_TEST_") {
            found.push(path.display().to_string());
        }
    }
    assert_none(&found, "use `seeded::test_switch`");
}

#[test]
fn no_text_speaks_of_one_machine_or_of_numbered_issues() {
    let places = [
        concat!("/ho", "me/"),
        concat!("/ro", "ot/"),
        concat!("/wo", "rk/"),
        concat!("/tmp/", "wt"),
    ];
    let mut found = Vec::new();
    for path in files(&[".md", ".rs", ".sh", ".toml", ".proto", "Makefile", ".ci/run"]) {
        for (number, line) in read(&path).lines().enumerate() {
            let in_comment = path.extension().is_some_and(|kind| kind == "md") || line.trim_start().starts_with("//");
            if places.iter().any(|place| names_a_place(line, place)) || (in_comment && names_an_issue(line)) {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    assert_none(&found, "say it without the place or the number");
}

/// Whether a line has an absolute path that begins with `place`.
fn names_a_place(line: &str, place: &str) -> bool {
    let inside = |before: &str| before.ends_with(|c: char| c.is_alphanumeric() || "/.~_-}".contains(c));
    line.match_indices(place).any(|(at, _)| !inside(&line[..at]))
}

/// Whether a line has a word like `#12`, or `issue 12`.
fn names_an_issue(line: &str) -> bool {
    let lower = line.to_lowercase();
    let words: Vec<&str> = lower
        .split_whitespace()
        .map(|word| word.trim_matches(|c: char| "().,;:".contains(c)))
        .collect();
    let number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    words.iter().any(|word| word.strip_prefix('#').is_some_and(number))
        || words
            .windows(2)
            .any(|pair| ["issue", "issues"].contains(&pair[0]) && number(pair[1]))
}

/// The targets of links in a Markdown text, outside of code.
fn links(text: &str) -> Vec<String> {
    let mut links = Vec::new();
    let mut in_block = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
        }
        if in_block {
            continue;
        }
        // Every second piece between backticks is code.
        let prose: Vec<&str> = line.split('`').step_by(2).collect();
        // Code is kept as a mark, so that a link around code remains a link.
        for piece in prose.join("code").split("](").skip(1) {
            if let Some(target) = piece.split(')').next() {
                links.push(target.trim().to_owned());
            }
        }
    }
    links
}

/// The anchors of a Markdown text's headings, as code hosts make them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut in_block = false;
    let mut anchors = BTreeSet::new();
    for line in text.lines() {
        if line.starts_with("```") {
            in_block = !in_block;
        }
        if in_block || !line.starts_with('#') {
            continue;
        }
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        anchors.insert(kept.map(|c| if c == ' ' { '-' } else { c }).collect());
    }
    anchors
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut found = Vec::new();
    for path in files(&[".md"]) {
        for link in links(&read(&path)) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() {
                path.clone()
            } else {
                path.parent().unwrap().join(file)
            };
            if !root().join(&target).exists() {
                found.push(format!("{}: {link}: no such file", path.display()));
            } else if !anchor.is_empty()
                && target.extension().is_some_and(|kind| kind == "md")
                && !anchors(&read(&target)).contains(anchor)
            {
                found.push(format!("{}: {link}: no such heading", path.display()));
            }
        }
    }
    assert_none(&found, "broken links");
}

#[test]
fn the_index_names_every_page_and_source_files_name_only_pages_that_exist() {
    let index = links(&read(Path::new("docs/README.md")));
    let mut found = Vec::new();
    for path in files(&[".md"]) {
        let Ok(page) = path.strip_prefix("docs") else { continue };
        if page != Path::new("README.md") && !index.iter().any(|link| page.starts_with(link)) {
            found.push(format!("{} is not in the index", path.display()));
        }
    }
    for path in files(&[".rs", ".py", ".sh", ".service", ".socket", ".toml", ".pm"]) {
        let text = read(&path);
        let words = text
            .split(|c: char| !c.is_alphanumeric() && !"/-.".contains(c))
            .map(|word| word.trim_end_matches('.'));
        let pages = words
            .filter(|word| word.starts_with("docs/") && Path::new(word).extension().is_some_and(|kind| kind == "md"));
        let missing = pages.filter(|page| !path.ends_with("tidy.rs") && !root().join(page).exists());
        found.extend(missing.map(|page| format!("{} names {page}", path.display())));
    }
    assert_none(&found, "pages of the manual");
}

#[test]
fn documented_make_commands_exist_and_are_listed_by_help() {
    let makefile = read(Path::new("Makefile"));
    let targets: BTreeSet<&str> = makefile
        .lines()
        .filter_map(|line| {
            line.split_once(": ## ").or_else(|| {
                line.split_once(":")?
                    .1
                    .contains("## ")
                    .then(|| line.split_once(":").unwrap())
            })
        })
        .map(|(target, _)| target)
        .collect();
    for needed in ["test", "demo", "bench", "build", "help"] {
        assert!(
            targets.contains(needed),
            "the Makefile lacks a described target {needed}: {targets:?}"
        );
    }
    let phony = makefile.lines().find_map(|line| line.strip_prefix(".PHONY: ")).unwrap();
    let undescribed: Vec<String> = phony
        .split(' ')
        .filter(|target| !targets.contains(target))
        .map(str::to_owned)
        .collect();
    assert_none(&undescribed, "targets that `make help` does not show");

    let mut found = Vec::new();
    for path in files(&[".md"]) {
        let text = read(&path);
        // `make X` in backticks, or at the start of a line of a code block.
        let quoted = text.split("`make ").skip(1);
        let typed = text
            .lines()
            .filter_map(|line| line.trim_start().trim_start_matches("$ ").strip_prefix("make "));
        let in_blocks = typed.filter(|rest| text.contains("```") && !rest.contains(". "));
        for rest in quoted.chain(in_blocks) {
            let target = rest
                .split(|c: char| !c.is_ascii_lowercase() && c != '-')
                .next()
                .unwrap();
            if !targets.contains(target) && rest.starts_with(|c: char| c.is_ascii_lowercase()) {
                found.push(format!("{}: make {target}", path.display()));
            }
        }
    }
    assert_none(&found, "commands that the Makefile does not have");
}

#[test]
fn scripts_stop_at_the_first_error_and_can_be_run() {
    let mut found = Vec::new();
    for path in files(&[".sh", ".ci/run"]) {
        let mode = std::os::unix::fs::MetadataExt::mode(&root().join(&path).metadata().unwrap());
        let text = read(&path);
        if mode & 0o111 == 0 || !text.starts_with("#!/usr/bin/env bash\n") || !text.contains("\nset -euo pipefail\n") {
            found.push(path.display().to_string());
        }
    }
    assert_none(
        &found,
        "executable, `#!/usr/bin/env bash` and `set -euo pipefail`, please",
    );
}

#[test]
fn the_readers_of_this_file_read_what_they_should() {
    let text = "see [a](docs/a.md#b), [`c`](d.md) and `[no](link)`\n```\n[no](block)\n```\n## A `b`: c-d\n";
    assert_eq!(links(text), ["docs/a.md#b", "d.md"]);
    assert_eq!(anchors(text), BTreeSet::from([String::from("a-b-c-d")]));
    assert!(names_a_folder("use crate::node::Handle;", "node") && names_a_folder("pub(in crate::rpc) x", "rpc"));
    assert!(!names_a_folder("use crate::node_x::Y; // crate::node", "node"));
    assert!(names_a_place("run `/opt/x`", "/opt/") && names_a_place("/opt/", "/opt/"));
    assert!(!names_a_place("$base/opt/x and ~/opt/x", "/opt/"));
    assert!(names_an_issue("fixes (#12)."));
    assert!(names_an_issue("see issue 7"));
    assert!(!names_an_issue("# Heading 1, #[test] and #fff"));
}
