//! What a release answered to programs, this version answers, too: the same fields of JSON, with values of the same types, and the same exit codes.
//! This version also takes the settings of each release, and has the routes of its console's API.
//!
//! `tests/released` says what was released. Its files of answers are transcripts: each command, how it ended, and the fields of each object in its answer.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use serde_json::{Map, Value};
use tresor_testkit::released::{FIRST, FOURTH, RELEASES, Release, SECOND, THIRD};
use tresor_testkit::wait::Wait;

use crate::common::node::{Node, jobs, until};
use crate::common::{Ran, Site, noise};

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
            // Which of several values a store's row has depends on the node's own jobs, so only their types count.
            let varies = path == "stores" && before.len() > 1;
            let is_kept = varies || before.iter().filter(has_value).all(is_there);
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

/// Types all commands of a transcript, and compares the answers with those in it. `{NAME}` in a command is one of `places`, or a field of an answer before it.
fn play(site: &Site, release: Release, file: &str, places: &[(&str, String)]) {
    let file = release.path(file);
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
            // An idle worker may begin a job before the command has its answer. A drained one leaves it queued.
            ["tresor", args @ ..] if args.contains(&"--detach") && site.path("node.log").exists() => {
                let workers = site.json(&["worker", "list"]);
                let worker = workers["workers"][0]["worker"].as_str().unwrap();
                site.json(&["worker", "drain", worker]);
                let ran = site.run(&[&["--json"], args].concat());
                site.json(&["worker", "undrain", worker]);
                ran
            }
            ["tresor", args @ ..] => site.run(&[&["--json"], args].concat()),
            ["rm", "-r", path] => {
                std::fs::remove_dir_all(site.path(path)).unwrap();
                played.push(part.to_owned());
                continue;
            }
            ["mv", from, to] => {
                std::fs::rename(site.path(from), site.path(to)).unwrap();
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
    (!found.is_empty()).then(|| format!("{ran}\nagainst the release:\n  {}", found.join("\n  ")))
}

fn is_recording() -> bool {
    std::env::var_os("TRESOR_RECORD_RELEASED").is_some()
}

/// A folder with disks and passphrases, and the program whose answers are looked at.
fn site(release: Release) -> Site {
    let mut site = Site::new();
    if is_recording() {
        site.program = release.program_to_record();
    }
    site.file("web.img", noise(1, 300_000));
    site.file("db.img", noise(2, 200_000));
    site.file("log.img", noise(3, 100_000));
    site.file("word", "correct horse battery staple\n");
    site.file("shop.toml", THIRD.read("../shop.toml"));
    site.file(
        "tresor.toml",
        "[[policy]]\nname = \"applied\"\nretention = \"last 3\"\n",
    );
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

fn play_with_node(release: Release) {
    let site = site(release);
    let node = Node::start(&site);
    let places = [
        ("folder", site.text("").trim_end_matches('/').to_owned()),
        ("host", tresor_worker::home::host_name()),
        ("port", listen()),
    ];
    play(&site, release, "answers-with-node.txt", &places);
    node.stop();
}

fn play_without_node(release: Release) {
    let site = site(release);
    let places = [
        ("folder", site.text("").trim_end_matches('/').to_owned()),
        ("host", tresor_worker::home::host_name()),
    ];
    play(&site, release, "answers-without-node.txt", &places);
}

#[test]
fn a_home_with_a_node_answers_all_that_the_first_release_answered() {
    play_with_node(FIRST);
}

#[test]
fn a_home_without_a_node_answers_all_that_the_first_release_answered() {
    play_without_node(FIRST);
}

#[test]
fn a_home_with_a_node_answers_all_that_the_second_release_answered() {
    play_with_node(SECOND);
}

#[test]
fn a_home_with_a_node_answers_all_that_the_third_release_answered() {
    play_with_node(THIRD);
}

#[test]
fn a_home_with_a_node_answers_all_that_the_fourth_release_answered() {
    play_with_node(FOURTH);
}

#[test]
fn a_home_without_a_node_answers_all_that_the_second_release_answered() {
    play_without_node(SECOND);
}

#[test]
fn a_home_without_a_node_answers_all_that_the_third_release_answered() {
    play_without_node(THIRD);
}

#[test]
fn a_home_without_a_node_answers_all_that_the_fourth_release_answered() {
    play_without_node(FOURTH);
}

#[test]
fn the_console_has_every_released_route_of_its_api() {
    let site = Site::new();
    let log = std::fs::File::create(site.path("console.log")).unwrap();
    let mut command = site.command(&["console", "--listen", "127.0.0.1:0"]);
    let _console = Node(command.stdout(log).spawn().unwrap());
    let link = Wait::begin().poll("the console prints its link", || {
        let printed = std::fs::read_to_string(site.path("console.log")).unwrap();
        let mut lines = printed.split_inclusive('\n');
        lines
            .find(|line| line.starts_with("http") && line.ends_with('\n'))
            .map(str::to_owned)
    });
    let (address, key) = link.trim().split_once("/?key=").unwrap();
    let status = |path: &str, options: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--noproxy",
            "*",
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
        ]);
        curl.args([
            "--header",
            &format!("Authorization: Bearer {key}"),
            &format!("{address}{path}"),
        ]);
        String::from_utf8(curl.args(options).output().unwrap().stdout).unwrap()
    };
    // Only a method that exists reads its request. This one is malformed, so nothing changes.
    let call = |method: &str| status(&format!("/tresor.v1.Admin/{method}"), &["--data", "["]);
    assert_eq!(call("ListNothing"), "404");
    // The first release had no console.
    for release in &RELEASES[1..] {
        let manual = release.read("api.txt");
        let table = manual.split_once("## Methods").unwrap().1;
        let methods: Vec<&str> = table.split('`').skip(1).step_by(2).collect();
        assert!(methods.len() > 70, "{methods:?}");
        for method in methods {
            assert_eq!(call(method), "400", "{method}");
        }
    }
    for definition in ["/tresor/v1/admin.proto", "/tresor/v1/agent.proto"] {
        assert_eq!(status(definition, &[]), "200", "{definition}");
    }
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
fn the_commands_of_those_tests_answer_with_every_field_that_the_manuals_name() {
    RELEASES.into_iter().for_each(assert_answers_cover_manual);
}

fn assert_answers_cover_manual(release: Release) {
    let read = |file: &str| release.read(file);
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
    assert!(missing.is_empty(), "{release:?}: {missing:#?}");
}

/// Settings of the released manuals: the key in `config.toml`, the variable, and a value.
const SETTINGS: [(&str, &str, &str); 23] = [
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
    ("machines.uri", "TRESOR_MACHINES_URI", "test:///default"),
    ("machines.scratch", "TRESOR_MACHINES_SCRATCH", "scratch"),
    ("machines.scratch_free", "TRESOR_MACHINES_SCRATCH_FREE", "20%"),
    ("machines.job_max", "TRESOR_MACHINES_JOB_MAX", "6h"),
    ("machines.hooks", "TRESOR_MACHINES_HOOKS", "hooks"),
    ("key_managers", "TRESOR_KEY_MANAGERS", "managers"),
    ("machines.freeze_max", "TRESOR_MACHINES_FREEZE_MAX", "30s"),
    ("machines.bitmaps", "TRESOR_MACHINES_BITMAPS", "memory"),
    ("machines.providers", "TRESOR_MACHINES_PROVIDERS", "providers"),
    ("machines.offers", "TRESOR_MACHINES_OFFERS", "offers"),
    ("machines.secrets", "TRESOR_MACHINES_SECRETS", "secrets"),
    ("machines.drills", "TRESOR_MACHINES_DRILLS", "drills"),
    ("machines.drill_memory", "TRESOR_MACHINES_DRILL_MEMORY", "10%"),
];

#[test]
fn every_released_setting_is_taken_from_the_file_and_from_the_environment() {
    RELEASES.into_iter().for_each(assert_settings_are_taken);
}

fn assert_settings_are_taken(release: Release) {
    let manual = release.read("cli.txt");
    // The tests call the program with a home, and `login` has a test of its own for its variable.
    let known = ["TRESOR_HOME", "TRESOR_TOKEN_FILE"];
    // These are no settings: Tresor sets them for hooks.
    let of_hooks = [
        "TRESOR_ADDRESS",
        "TRESOR_MACHINES",
        "TRESOR_MACHINES_FILE",
        "TRESOR_PLAN",
    ];
    for name in manual
        .split('`')
        .filter(|name| name.starts_with("TRESOR_") && !of_hooks.contains(name))
    {
        let is_listed = known.contains(&name) || SETTINGS.iter().any(|(_, variable, _)| *variable == name);
        assert!(is_listed, "{name} is in the manual");
    }
    let stores = manual.split_once("```toml\n").unwrap().1.split_once("```").unwrap().0;
    // The example shows rare settings as comments.
    let stores = &stores.replace("\n# ", "\n");

    let site = site(release);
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
