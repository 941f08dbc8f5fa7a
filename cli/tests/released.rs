//! What the first release answered to programs, this version answers, too: the same fields of JSON, with values of the same types, and the same exit codes.
//! This version also takes the settings of the first release.
//!
//! `tests/released` says what was released. Its two files of answers are transcripts: each command, how it ended, and the fields of each object in its answer.
//! `TRESOR_RECORD_RELEASED=1 cargo nextest run -p tresor released::` writes them anew, with the program that `scripts/previous.sh` builds.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use crate::common::node::{Node, jobs, until};
use crate::common::{Ran, Site, first_release_or_skipped, noise};

/// Fields whose values are words that scripts compare with others.
const WORDS: [&str; 15] = [
    "consistency",
    "format",
    "from",
    "grant",
    "key",
    "kind",
    "level",
    "on",
    "outcome",
    "profile",
    "redundancy",
    "report",
    "role",
    "state",
    "store",
];
/// Fields that may be null at any time: a hint is for people, and a catalogue is written when there is time for it.
const OPTIONAL: [&str; 2] = ["catalogue_at", "hint"];
/// What an answer itself is called among its objects.
const ROOT: &str = ".";

/// What scripts rely on in an answer: by object, its fields with the kinds of their values.
type Fields = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// The type of a value, or the word that it is.
fn kind(name: &str, value: &Value) -> String {
    let kind = match value {
        _ if OPTIONAL.contains(&name) => "any",
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
        Value::String(text) if WORDS.contains(&name) && is_word(text) => return text.replace(' ', "-"),
        Value::String(_) => "text",
    };
    kind.to_owned()
}

/// Whether a text is one of the program's words, such as `no schedule`. Sentences and ids are longer.
fn is_word(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b" _-".contains(&byte);
    let begins = text.as_bytes().first().is_some_and(u8::is_ascii_lowercase);
    begins && text.len() <= 20 && text.bytes().all(is_allowed)
}

/// The type of what [`kind`] said: all words are texts.
fn type_of(kind: &str) -> &str {
    match kind.trim_matches(['[', ']']) {
        "any" | "null" | "bool" | "number" | "list" | "object" => kind,
        _ => "text",
    }
}

/// Adds the fields of an object, and of all objects in it.
fn collect(path: &str, object: &Map<String, Value>, fields: &mut Fields) {
    for (name, value) in object {
        let inner = match path {
            ROOT => name.clone(),
            _ => format!("{path}.{name}"),
        };
        let mut kinds = BTreeSet::from([kind(name, value)]);
        match value {
            Value::Object(object) => collect(&inner, object, fields),
            Value::Array(elements) => {
                for element in elements {
                    match element {
                        Value::Object(object) => collect(&inner, object, fields),
                        scalar => {
                            kinds.insert(format!("[{}]", kind(name, scalar)));
                        }
                    }
                }
            }
            _ => {}
        }
        let object = fields.entry(path.to_owned()).or_default();
        object.entry(name.clone()).or_default().extend(kinds);
    }
}

/// Reads lines such as `disks name:text size:null|number`.
fn parse<'t>(lines: impl Iterator<Item = &'t str>) -> Fields {
    let field = |field: &str| {
        let (name, kinds) = field.split_once(':').unwrap();
        (name.to_owned(), kinds.split('|').map(str::to_owned).collect())
    };
    lines
        .map(|line| {
            let (path, named) = line.split_once(' ').unwrap();
            (path.to_owned(), named.split(' ').map(field).collect())
        })
        .collect()
}

/// Writes such lines.
fn write(fields: &Fields) -> String {
    let mut text = String::new();
    for (path, object) in fields {
        text.push_str(path);
        for (name, kinds) in object {
            let kinds: Vec<&str> = kinds.iter().map(String::as_str).collect();
            text.push_str(&format!(" {name}:{}", kinds.join("|")));
        }
        text.push('\n');
    }
    text
}

/// What was in the released answer and is not in this one, or is of another type.
fn lost(released: &Fields, now: &Fields) -> Vec<String> {
    let mut lost = Vec::new();
    for (path, object) in released {
        for (name, before) in object {
            let Some(after) = now.get(path).and_then(|object| object.get(name)) else {
                lost.push(format!("{path} {name}: is gone"));
                continue;
            };
            let has_value = |kind: &&String| *kind != "null";
            let types: BTreeSet<&str> = before.iter().filter(has_value).map(|kind| type_of(kind)).collect();
            // Any text may follow where no word was promised: a node did not know the profile of vaults that it had not made.
            let is_there = |kind: &String| after.contains(kind) || after.iter().any(|now| type_of(now) == kind);
            let is_kept = before.iter().filter(has_value).all(is_there);
            // A field that had no value in the released answer may have any now.
            let is_same = types.is_empty() || after.iter().filter(has_value).all(|kind| types.contains(type_of(kind)));
            if !is_kept || !is_same {
                lost.push(format!("{path} {name}: was {before:?} and is {after:?}"));
            }
        }
    }
    lost
}

/// The words of a command. Those between quotes are one.
fn words(line: &str) -> Vec<&str> {
    let pieces = line.split('"').enumerate();
    pieces
        .flat_map(|(number, piece)| match number % 2 {
            0 => piece.split_whitespace().collect(),
            _ => vec![piece],
        })
        .collect()
}

/// Keeps the first value of each field, so that a later command can name it.
fn keep(value: &Value, kept: &mut BTreeMap<String, String>) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                let text = match value {
                    Value::String(text) => text.clone(),
                    Value::Number(number) => number.to_string(),
                    inner => {
                        keep(inner, kept);
                        continue;
                    }
                };
                kept.entry(name.clone()).or_insert(text);
            }
        }
        Value::Array(elements) => elements.iter().for_each(|element| keep(element, kept)),
        _ => {}
    }
}

/// Where a file of the first release is.
fn released(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../tests/released")
        .join(file)
}

/// Types all commands of a transcript, and compares the answers with those in it. `{NAME}` in a command is one of `places`, or a field of an answer before it.
fn play(site: &Site, file: &str, places: &[(&str, String)]) {
    let file = released(file);
    let transcript = std::fs::read_to_string(&file).unwrap();
    let mut kept: BTreeMap<String, String> = BTreeMap::new();
    let mut played: Vec<String> = Vec::new();
    let mut found: Vec<String> = Vec::new();
    for part in transcript.trim_end().split("\n\n") {
        let mut lines = part.lines();
        let typed = lines.next().unwrap().strip_prefix("$ ").unwrap();
        let mut command = typed.to_owned();
        for (name, value) in places {
            command = command.replace(&format!("{{{name}}}"), value);
        }
        for (name, value) in &kept {
            command = command.replace(&format!("{{{name}}}"), value);
        }
        if command == "tresor job list" && site.path("node.log").exists() {
            let is_put = |job: &Value| job["kind"] == "catalogue" && job["state"] == "done";
            until("the node has put a catalogue", || jobs(site).iter().any(is_put));
        }
        if command.starts_with("tresor report capacity") && site.path("made").exists() {
            // The node puts the first catalogue of a vault by its own timer, and the report counts its bytes.
            until("vault made has a catalogue", || {
                site.json(&["report", "capacity"])["days"]
                    .to_string()
                    .contains("\"made\"")
            });
        }
        let ran = match words(&command).as_slice() {
            ["tresor", args @ ..] => site.run(&[&["--json"], args].concat()),
            ["rm", "-r", path] => {
                std::fs::remove_dir_all(site.path(path)).unwrap();
                played.push(part.to_owned());
                continue;
            }
            other => panic!("{other:?} is no command of a transcript"),
        };
        let value = ran.value();
        let mut fields = Fields::new();
        collect(ROOT, value.as_object().unwrap(), &mut fields);
        let mut now = BTreeMap::new();
        keep(&value, &mut now);
        kept.extend(now);
        let exit = format!("exit {}", ran.code);
        played.push(format!("$ {typed}\n{exit}\n{}", write(&fields).trim_end()));
        found.extend(compare(&ran, &exit, &fields, lines));
    }
    if is_recording() {
        std::fs::write(&file, played.join("\n\n") + "\n").unwrap();
    } else {
        assert!(found.is_empty(), "{}", found.join("\n\n"));
    }
}

/// What is wrong with an answer, after its lines in the transcript.
fn compare<'t>(ran: &Ran, exit: &str, fields: &Fields, mut lines: impl Iterator<Item = &'t str>) -> Option<String> {
    // A command that is being added has no answer yet.
    let released = lines.next()?;
    let mut found = lost(&parse(lines), fields);
    if released != exit {
        found.push(format!("ended with {released:?}"));
    }
    (!found.is_empty()).then(|| format!("{ran}\nagainst the first release:\n  {}", found.join("\n  ")))
}

fn is_recording() -> bool {
    std::env::var_os("TRESOR_RECORD_RELEASED").is_some()
}

/// A folder with disks and passphrases, and the program whose answers are looked at.
fn site() -> Site {
    let mut site = Site::new();
    if is_recording() {
        site.program = first_release_or_skipped("answers of the first release").unwrap();
    }
    site.file("web.img", noise(1, 300_000));
    site.file("db.img", noise(2, 200_000));
    site.file("log.img", noise(3, 100_000));
    site.file("word", "correct horse battery staple\n");
    site.file("word2", "another horse battery staple\n");
    site
}

/// Listens for requests over HTTP, and answers that each was taken. Returns the port.
fn listen() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    // The thread ends with the process of the test.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            take(stream.unwrap());
        }
    });
    port.to_string()
}

fn take(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let (mut line, mut length) = (String::new(), 0);
    while stream.read_line(&mut line).unwrap() > 0 && !line.trim().is_empty() {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
        line.clear();
    }
    stream.read_exact(&mut vec![0; length]).unwrap();
    let answer = b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
    // Who has gone needs no answer.
    let _ = stream.get_mut().write_all(answer);
}

#[test]
fn a_home_with_a_node_answers_all_that_the_first_release_answered() {
    let site = site();
    let node = Node::start(&site);
    let places = [
        ("folder", site.text("").trim_end_matches('/').to_owned()),
        ("host", tresor_worker::home::host_name()),
        ("port", listen()),
    ];
    play(&site, "answers-with-node.txt", &places);
    node.stop();
}

#[test]
fn a_home_without_a_node_answers_all_that_the_first_release_answered() {
    let site = site();
    let places = [("folder", site.text("").trim_end_matches('/').to_owned())];
    play(&site, "answers-without-node.txt", &places);
}

/// The fields in a shape such as `{"point","disks":[{"name"}]}`, each behind its object.
fn shape(text: &str) -> Vec<(String, &str)> {
    let (mut fields, mut last) = (Vec::new(), "");
    let mut path: Vec<&str> = Vec::new();
    for (number, piece) in text.split('"').enumerate() {
        if number % 2 == 1 {
            let object = match path.as_slice() {
                [_] => ROOT.to_owned(),
                inner => inner[1..].join("."),
            };
            fields.push((object, piece));
            last = piece;
            continue;
        }
        for sign in piece.chars() {
            match sign {
                '{' => path.push(last),
                '}' => {
                    path.pop();
                }
                _ => {}
            }
        }
    }
    fields
}

#[test]
fn the_commands_of_those_tests_answer_with_every_field_that_the_manual_names() {
    let read = |file: &str| std::fs::read_to_string(released(file)).unwrap();
    let transcripts = ["answers-with-node.txt", "answers-without-node.txt"].map(read);
    let answers: Vec<(&str, Fields)> = transcripts
        .iter()
        .flat_map(|transcript| transcript.trim_end().split("\n\n"))
        .map(|part| {
            let typed = part.lines().next().unwrap();
            (typed, parse(part.lines().skip(2)))
        })
        .collect();
    let manual = read("cli.txt");
    let output = manual.split_once("\n## Output\n").unwrap().1;
    let output = output.split_once("\n## ").unwrap().0;
    let (mut named, mut missing) = (0, Vec::new());
    for paragraph in output.split("\n- ") {
        // A shape belongs to the command that stands before it. Without one, it may be of any command.
        let mut command = "";
        for code in paragraph.split('`').skip(1).step_by(2) {
            command = code.strip_suffix(" --json").unwrap_or(command);
            if !code.starts_with("{\"") {
                continue;
            }
            for (object, field) in shape(code) {
                named += 1;
                let has_it = |fields: &Fields| fields.get(&object).is_some_and(|named| named.contains_key(field));
                if !answers
                    .iter()
                    .any(|(typed, fields)| typed.contains(command) && has_it(fields))
                {
                    missing.push(format!("{command}: {object} {field}"));
                }
            }
        }
    }
    assert!(named > 100, "the manual names {named} fields");
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Settings of the released manual: the key in `config.toml`, the variable, and a value.
const SETTINGS: [(&str, &str, &str); 10] = [
    ("vault", "TRESOR_VAULT", "archive"),
    ("cluster", "TRESOR_CLUSTER", "unix:/nowhere"),
    ("cluster_patience", "TRESOR_CLUSTER_PATIENCE", "5s"),
    ("log", "TRESOR_LOG", "error"),
    ("log_format", "TRESOR_LOG_FORMAT", "json"),
    ("otlp", "OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:{port}"),
    ("metrics_file", "TRESOR_METRICS_FILE", "tresor.prom"),
    ("passphrase_file", "TRESOR_PASSPHRASE_FILE", "word"),
    ("cores", "TRESOR_CORES", "1"),
    ("compression_level", "TRESOR_COMPRESSION_LEVEL", "3"),
];

#[test]
fn every_setting_of_the_first_release_is_taken_from_the_file_and_from_the_environment() {
    let manual = std::fs::read_to_string(released("cli.txt")).unwrap();
    // The tests call the program with a home, and `login` has a test of its own for its variable.
    let known = ["TRESOR_HOME", "TRESOR_TOKEN_FILE"];
    for name in manual.split('`').filter(|name| name.starts_with("TRESOR_")) {
        let is_listed = known.contains(&name) || SETTINGS.iter().any(|(_, variable, _)| *variable == name);
        assert!(is_listed, "{name} is in the manual");
    }
    let stores = manual.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;

    let site = site();
    let port = listen();
    let values = SETTINGS.map(|(key, variable, value)| (key, variable, value.replace("{port}", &port)));
    let mut file = String::new();
    for (key, _, value) in &values {
        let quote = if value.parse::<u32>().is_ok() { "" } else { "\"" };
        file.push_str(&format!("{key} = {quote}{value}{quote}\n"));
    }
    site.file("home/config.toml", file + stores);

    let shown = site.json(&["config", "show"]);
    let origin = |shown: &Value, key: &str| {
        let settings = shown["settings"].as_array().unwrap();
        let setting = settings.iter().find(|setting| setting["setting"] == key).unwrap();
        (setting["from"].clone(), setting["name"].clone())
    };
    for (key, _, _) in &values {
        assert_eq!(origin(&shown, key).0, "file", "{key}: {shown}");
    }
    let store = shown["stores"]["s3://backups"].as_object().unwrap();
    for (key, _) in stores.lines().filter_map(|line| line.split_once(" = ")) {
        assert!(store.contains_key(key), "{key}: {shown}");
    }

    let mut command = site.command(&["--json", "config", "show"]);
    command.envs(values.iter().map(|(_, variable, value)| (variable, value)));
    let shown = Ran::new(&["config", "show"], command.output().unwrap()).value();
    for (key, variable, _) in &values {
        assert_eq!(
            origin(&shown, key),
            (Value::from("environment"), Value::from(*variable)),
            "{shown}"
        );
    }
}
