//! What deploy/, its pages and those of alerts say to the program exists: every command, option and variable is held against docs/reference/cli.md, which the program makes itself.
//!
//! Three rules. Where a command line stands (`tresor worker start --permits 2`, an argv list in YAML), its command and each of its options must be of the
//! reference. Every other option of deploy/, as in `TRESOR_WORKER_OPTIONS` or split over lines, must at least be known to some command, or be another tool's.
//! Every variable that begins with `TRESOR_` is the program's, or one that deploy/ itself reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Variables that files of deploy/ make up and read themselves, and one that a test reads.
const OWN_VARIABLES: [&str; 14] = [
    // The compiler reads it.
    "TRESOR_COMMIT",
    "TRESOR_CONSOLE_OPTIONS",
    "TRESOR_COORDINATOR_OPTIONS",
    "TRESOR_COORDINATOR_JOIN",
    "TRESOR_WORKER_OPTIONS",
    "TRESOR_WORKER_JOIN",
    "TRESOR_NODE_OPTIONS",
    "TRESOR_DEB_CHECK",
    "TRESOR_DEB_COMPRESSION",
    "TRESOR_DEB_REVISION",
    "TRESOR_DISKS",
    "TRESOR_KUBE_ACCOUNT",
    "TRESOR_UPDATE_DOCS",
    "TRESOR_VERSION",
];

/// Names of every command with its own options, and the options of all.
struct Reference {
    commands: BTreeMap<Vec<String>, BTreeSet<String>>,
    global: BTreeSet<String>,
    text: String,
}

impl Reference {
    fn parse(text: &str) -> Self {
        let mut commands = BTreeMap::new();
        let mut global = BTreeSet::new();
        let mut at: Option<Vec<String>> = None;
        let mut in_global = false;
        for line in text.lines() {
            if let Some(title) = line.strip_prefix("## ") {
                in_global = title == "Options of every command";
                at = title
                    .strip_prefix("tresor ")
                    .map(|words| words.split(' ').map(str::to_owned).collect());
                if let Some(words) = &at {
                    commands.insert(words.clone(), BTreeSet::new());
                }
            }
            let Some(item) = line.strip_prefix("- `-") else {
                continue;
            };
            let options = item.split('`').next().unwrap();
            for option in format!("-{options}")
                .split([' ', ','])
                .filter(|word| word.starts_with('-'))
            {
                if let Some(words) = &at {
                    commands.get_mut(words).unwrap().insert(option.to_owned());
                } else if in_global {
                    global.insert(option.to_owned());
                }
            }
        }
        global.extend(["--help", "-h", "-V", "--version", "-vv", "-vvv"].map(str::to_owned));
        Self {
            commands,
            global,
            text: text.to_owned(),
        }
    }

    /// Whether `word` begins the name of a command.
    fn begins(&self, word: &str) -> bool {
        self.commands.keys().any(|words| words[0] == word)
    }

    fn knows_option(&self, option: &str) -> bool {
        self.global.contains(option) || self.commands.values().any(|options| options.contains(option))
    }

    /// What is wrong with the words that follow `tresor`, if they are a command line.
    fn fault(&self, words: &[&str]) -> Option<String> {
        // Options of every command may stand before it; of those, all that take a value are written with `=` or with one word.
        let mut name: Vec<String> = Vec::new();
        let mut options = Vec::new();
        let mut skip = false;
        for word in words {
            if std::mem::take(&mut skip) {
                continue;
            }
            if let Some(option) = word.strip_prefix('-').map(|_| word.split('=').next().unwrap()) {
                options.push(option.to_owned());
                skip = name.is_empty() && !word.contains('=') && ["--home", "--cluster", "--vault"].contains(&option);
                continue;
            }
            let mut longer = name.clone();
            longer.push((*word).to_owned());
            if self.commands.keys().any(|words| words.starts_with(&longer)) {
                name = longer;
            } else if !self.commands.contains_key(&name) {
                return Some(format!("there is no command {}", longer.join(" ")));
            }
        }
        if name.is_empty() {
            // Options alone, as of `tresor --version`, or nothing at all.
            let unknown = options.iter().find(|option| !self.global.contains(*option));
            return unknown.map(|option| format!("no option of every command: {option}"));
        }
        let Some(own) = self.commands.get(&name) else {
            // A group, as in `tresor vault …`: said of all its commands.
            return None;
        };
        options
            .iter()
            .find(|option| !own.contains(*option) && !self.global.contains(*option))
            .map(|option| format!("tresor {} has no option {option}", name.join(" ")))
    }
}

impl Reference {
    /// What a cluster refuses of a command line: an option that works in a home alone, or the lack of one that the command needs. A command that is only
    /// named, without anything behind it, lacks nothing.
    fn fault_in_cluster(&self, words: &[&str]) -> Option<String> {
        let is_command = |length: &usize| {
            let name: Vec<String> = words[..*length].iter().map(|word| (*word).to_owned()).collect();
            self.commands.contains_key(&name)
        };
        let (name, rest) = words.split_at((1..=words.len()).rev().find(is_command)?);
        let name = name.join(" ");
        let has = |option: &str| rest.iter().any(|word| word.split('=').next() == Some(option));
        // A store and its key are read without any cluster.
        if rest.is_empty() || has("--store") {
            return None;
        }
        let (_, after) = self.text.split_once(&format!("## tresor {name}\n"))?;
        let section = after.split("\n## ").next().unwrap();
        let items = section
            .lines()
            .filter_map(|line| line.strip_prefix("- `")?.split_once("`: "));
        let mut of_homes = items.filter(|(_, meaning)| meaning.starts_with("In a home: "));
        if let Some((option, _)) = of_homes.find(|(option, _)| has(option.split(' ').next().unwrap())) {
            return Some(format!("tresor {name} {option} works in a home alone"));
        }
        let usage = section
            .lines()
            .find(|line| line.starts_with(&format!("tresor {name}")))?;
        let mut needed = usage.split(' ').filter(|word| word.starts_with("--"));
        let missing = needed.find(|option| !has(option))?;
        Some(format!("tresor {name} needs {missing}"))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn reference() -> Reference {
    Reference::parse(&std::fs::read_to_string(root().join("docs/reference/cli.md")).unwrap())
}

/// All files below deploy/ that are text for people or programs, and the pages about them.
fn sources() -> Vec<(PathBuf, String)> {
    let mut sources = Vec::new();
    let mut folders = vec![root().join("deploy")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                // Dashboards are queries, and speak of metrics alone; `disks`, `restored` and `secrets` are of who tries compose.yaml.
                if !["grafana", "disks", "restored", "secrets"]
                    .iter()
                    .any(|name| path.ends_with(name))
                {
                    folders.push(path);
                }
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                sources.push((path, text));
            }
        }
    }
    let sections = ["getting-started", "guides", "operations", "reference", "internals"];
    let pages = sections
        .iter()
        .flat_map(|section| std::fs::read_dir(root().join("docs").join(section)).unwrap());
    let pages = pages.map(|entry| entry.unwrap().path());
    // The reference is what the others are held against, and the format has names of keys that begin like commands. The page about tests has variables of its own.
    let others = ["cli.md", "format.md", "testing.md"];
    let pages = pages.filter(|path| {
        path.extension().is_some_and(|kind| kind == "md") && !others.iter().any(|other| path.ends_with(other))
    });
    for path in pages.chain([root().join("README.md")]) {
        let text = std::fs::read_to_string(&path).unwrap();
        sources.push((path, text));
    }
    sources.sort();
    sources
}

/// The text with what one command is made of on one line: continued lines, and lists of YAML.
fn joined(path: &Path, text: &str) -> String {
    let text = text.replace("\\\n", " ");
    if !path.extension().is_some_and(|kind| kind == "yml" || kind == "yaml") {
        return text;
    }
    let mut joined = String::new();
    for line in text.lines() {
        let trimmed = line.trim_start();
        let continues = trimmed.starts_with("- ") && !trimmed.contains(": ") || joined.ends_with(',');
        joined.push(if continues { ' ' } else { '\n' });
        joined.push_str(if continues {
            trimmed.strip_prefix("- ").unwrap_or(trimmed)
        } else {
            line
        });
    }
    // What compose gives to the image's entry point, and the chart to its container, is a command line too.
    for verb in ["worker", "coordinator"] {
        joined = joined.replace(&format!("[{verb}, start"), &format!("[tresor, {verb}, start"));
        joined = joined.replace(&format!("args: {verb} start"), &format!("args: tresor {verb} start"));
    }
    joined
}

/// The words after each `tresor` that is a program's name, up to where its command line ends.
fn command_lines(text: &str) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for line in text.lines() {
        for (at, _) in line.match_indices("tresor") {
            let before = line[..at].chars().next_back();
            let rest = &line[at + "tresor".len()..];
            let rest = without_substitutions(rest);
            // A path to it, an argument of a list, or a word of its own; and not `tresor-worker`, `tresor.env` or `tresor:`, nor the owner of a file.
            if ["-o ", "-g "].iter().any(|option| line[..at].ends_with(option))
                || before.is_some_and(|c| c.is_alphanumeric() || "-_.@:".contains(c))
                || !rest.starts_with([' ', ',', '"'])
            {
                continue;
            }
            let end = rest
                .find(['`', '|', ';', '>', '<', '&', ')', '#', '…'])
                .unwrap_or(rest.len());
            // Lists of YAML: `[tresor, worker, start]`, and values that a template fills in.
            let rest = rest[..end]
                .split(']')
                .next()
                .unwrap()
                .replace("{{", " ")
                .replace("}}", " ");
            let words: Vec<String> = rest
                .split([' ', '"', '\''])
                // A comma inside a word is of a list that is one value.
                .map(|word| word.trim_start_matches(',').trim_end_matches(['.', ':', ',']))
                .filter(|word| !word.is_empty())
                .map(str::to_owned)
                .collect();
            lines.push(words);
        }
    }
    lines
}

/// A line of a shell without what other programs say in it.
fn without_substitutions(line: &str) -> String {
    let mut parts = line.split("$(");
    let mut kept = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        kept.push_str(part.split_once(')').map_or("", |(_, after)| after));
    }
    kept
}

/// The parts of a page that are code.
fn code(path: &Path, text: &str) -> String {
    if path.extension().is_none_or(|kind| kind != "md") {
        return text.to_owned();
    }
    let mut code = String::new();
    let mut in_block = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_block = !in_block;
        } else if in_block {
            code.push_str(line);
        } else {
            code.push_str(&line.split('`').skip(1).step_by(2).collect::<Vec<_>>().join("\n"));
        }
        code.push('\n');
    }
    code
}

fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().display().to_string()
}

#[test]
fn every_command_line_of_deployment_and_its_pages_is_one_of_the_program() {
    let reference = reference();
    let (mut found, mut count) = (Vec::new(), 0);
    for (path, text) in sources() {
        let is_page = path.extension().is_some_and(|kind| kind == "md");
        for words in command_lines(&joined(&path, &code(&path, &text))) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let first = words.iter().find(|word| !word.starts_with('-'));
            // Elsewhere than in a page `tresor` is also a user, a folder and a subject of sentences.
            let is_command = first.is_some_and(|word| reference.begins(word))
                || words
                    .first()
                    .is_some_and(|word| reference.global.contains(word.split('=').next().unwrap()));
            // `runuser -u tresor -- tresor …` is the second's, also with groups between them.
            let is_user = words.first() == Some(&"--") || words.windows(2).any(|pair| pair == ["--", "tresor"]);
            if is_user || (!is_page && !is_command) {
                continue;
            }
            count += 1;
            if let Some(fault) = reference.fault(&words) {
                found.push(format!("{}: {fault}: tresor {}", shown(&path), words.join(" ")));
            }
        }
    }
    assert!(
        found.is_empty(),
        "commands that the program does not have:\n  {}",
        found.join("\n  ")
    );
    assert!(
        count > 80,
        "only {count} command lines were found: does the reader still read them?"
    );
}

#[test]
fn every_command_line_of_an_alerts_page_is_one_that_a_cluster_takes() {
    let reference = reference();
    let (mut found, mut count) = (Vec::new(), 0);
    for entry in std::fs::read_dir(root().join("docs/runbooks")).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        for words in command_lines(&code(&path, &text)) {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            count += 1;
            let fault = reference.fault(&words).or_else(|| reference.fault_in_cluster(&words));
            found.extend(fault.map(|fault| format!("{}: {fault}", shown(&path))));
        }
    }
    assert!(
        found.is_empty(),
        "commands that fail whoever follows a page:\n  {}",
        found.join("\n  ")
    );
    assert!(count > 80, "only {count} command lines were found");
}

#[test]
fn every_option_in_deployment_is_somebodys() {
    // Of the tools that the same files call.
    let others: BTreeSet<&str> = BTreeSet::from_iter(OTHERS.split_whitespace());
    let reference = reference();
    let mut found = Vec::new();
    for (path, text) in sources() {
        // Scripts and pages call many tools, and have their own command lines checked above.
        let is_setting = path.extension().is_some_and(|kind| {
            ["yml", "yaml", "env", "service", "conf", "j2", "tpl"]
                .iter()
                .any(|name| kind == *name)
        });
        if !is_setting || path.ends_with("prometheus.yaml") {
            continue;
        }
        let words = text.split(|c: char| c.is_whitespace() || "\"'`[](),={}:;".contains(c));
        for word in words.filter(|word| word.starts_with("--") && word.len() > 2 && !word.starts_with("---")) {
            let word = word.trim_end_matches('.');
            if !reference.knows_option(word) && !others.contains(word) {
                found.push(format!("{}: {word}", shown(&path)));
            }
        }
    }
    assert!(found.is_empty(), "options that nobody has:\n  {}", found.join("\n  "));
}

/// Options of other tools in settings: docker, mc, Prometheus, systemctl, setpriv.
const OTHERS: &str = "--build --rm --detach --config-dir --ignore-existing --config.file --storage.tsdb.path --storage.tsdb.retention.time --property --value --reuid --regid --keep-groups --inh-caps --ambient-caps";

#[test]
fn every_variable_of_deployment_is_read_by_somebody() {
    let reference = reference();
    let mut found = Vec::new();
    for (path, text) in sources() {
        let words = text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        for word in words.filter(|word| word.starts_with("TRESOR_") && word.len() > "TRESOR_".len()) {
            if !OWN_VARIABLES.contains(&word) && !reference.text.contains(&format!("`{word}`")) {
                found.push(format!("{}: {word}", shown(&path)));
            }
        }
    }
    assert!(
        found.is_empty(),
        "variables that nobody reads:\n  {}",
        found.join("\n  ")
    );
}

#[test]
fn the_reader_of_this_file_finds_what_is_wrong() {
    let reference = Reference::parse(
        "## Options of every command\n\n- `--home DIR`: x\n- `-q, --quiet`: x\n\n## tresor worker start\n\n- `--permits N`: x\n\n## tresor worker list\n\n## tresor status\n",
    );
    let fault = |line: &str| reference.fault(&line.split(' ').collect::<Vec<_>>());
    for right in [
        "worker start --permits 2",
        "--home h worker start --permits=2 -q",
        "status",
        "worker",
        "--version",
    ] {
        assert_eq!(fault(right), None, "{right}");
    }
    for wrong in [
        "worker stop",
        "worker start --permit 2",
        "worker list --permits 2",
        "wroker start",
        "--hom h status",
    ] {
        assert!(fault(wrong).is_some(), "{wrong}");
    }
    assert!(reference.knows_option("--permits") && !reference.knows_option("--permit"));
    let reference = Reference::parse(
        "## tresor restore\n\n```\ntresor restore [OPTIONS] --to <PATH> <POINT>\n```\n\n- `--to PATH`: x\n- `--dry-run`: In a home: x\n- `--store URL`: x\n\n## tresor status\n",
    );
    for (line, is_taken) in [
        ("restore", true),
        ("restore web --to a", true),
        ("restore web --to=a --dry-run", false),
        ("restore web --to a --dry-run --store s3://a", true),
        ("restore web", false),
        ("status now", true),
    ] {
        let fault = reference.fault_in_cluster(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(fault.is_none(), is_taken, "{line}: {fault:?}");
    }
    let text = joined(
        Path::new("a.yml"),
        "argv:\n  - tresor\n  - worker\n  - start\n  - --permits=2\nx: [tresor, status]\n",
    );
    assert_eq!(
        command_lines(&text),
        [vec!["worker", "start", "--permits=2"], vec!["status"]]
    );
    assert!(command_lines("user tresor; tresor.env tresor-worker").is_empty());
    assert_eq!(
        command_lines("tresor login $(cat --a b) --name c"),
        [vec!["login", "--name", "c"]]
    );
    assert_eq!(code(Path::new("a.md"), "say `tresor status` now"), "tresor status\n");
}

#[test]
fn units_find_a_join_token_whichever_version_of_systemd_reads_them() {
    // Before version 251 nothing is found without a path, and 247 and 248 read no line without a source. Where there is no token, they start the service only if
    // there is something else to hand over. Later versions look for a name in all credential stores.
    for kind in ["worker", "coordinator"] {
        let unit = std::fs::read_to_string(root().join(format!("deploy/systemd/tresor-{kind}.service"))).unwrap();
        let credentials: Vec<&str> = unit.lines().filter(|line| line.contains("Credential=")).collect();
        let name = format!("tresor.{kind}.token");
        let wanted = [
            format!("LoadCredential={name}:/etc/credstore/{name}"),
            format!("SetCredential={name}:none"),
            format!("LoadCredential={name}.other:{name}"),
            format!("SetCredential={name}.other:none"),
        ];
        assert_eq!(credentials, wanted);
    }
}
