//! Tests of the gate read no stopwatch, never sleep, and set no deadline. They wait through `tresor_testkit::wait`.

use std::path::Path;

use super::{assert_none, files, read};

/// Calls that use real time, and the arguments with which a timeout only catches a hang or observes.
const CALLS: [&str; 8] = [
    "sleep(",
    "sleep_until(",
    ".elapsed()",
    "now().duration_since(",
    "Instant::now() <",
    "Instant::now() >",
    "timeout(",
    "timeout_at(",
];
const HARMLESS: [&str; 3] = ["HANG", "limit(", "observation("];
/// Lets a helper, but no test, use real time. The reason follows it.
const EXEMPTION: &str = "// Real time: ";

/// A function of test code.
struct Function {
    name: String,
    line: usize,
    is_test: bool,
    is_public: bool,
    /// Its attributes and its body.
    text: String,
}

impl Function {
    fn may_use_time(&self) -> bool {
        let is_paused = self.text.contains("start_paused = true") || self.text.contains("time::pause()");
        match self.is_test {
            true => is_paused || self.name.starts_with("long_") || self.text.contains("#[ignore"),
            false => is_paused || self.text.contains(EXEMPTION),
        }
    }

    fn real_time(&self) -> Option<&'static str> {
        let lines = self.text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let code = lines.collect::<Vec<_>>().join(" ");
        CALLS.into_iter().find(|call| {
            code.match_indices(call).any(|(at, _)| {
                // Options of sockets, and the like, end with the same word.
                let is_other = code[..at].ends_with('_') && !code[..at].ends_with("recv_");
                let argument = code[at + call.len()..].trim_start();
                let is_harmless = call.starts_with("timeout") && HARMLESS.iter().any(|word| argument.starts_with(word));
                !is_other && !is_harmless
            })
        })
    }

    fn names(&self, other: &Self) -> bool {
        let mut words = self.text.split(|c: char| !c.is_alphanumeric() && c != '_');
        self.line != other.line && words.any(|word| word == other.name)
    }
}

/// The functions of a file's test code. This relies on the indentation of rustfmt.
fn functions(source: &str, is_all_test_code: bool) -> Vec<Function> {
    let lines: Vec<&str> = source.lines().collect();
    let is_module = |at: &usize| {
        let item = lines[*at..].iter().find(|line| !line.starts_with("#["));
        lines[*at] == "#[cfg(test)]" && item.is_some_and(|item| item.ends_with('{'))
    };
    let first = (0..lines.len()).find(|at| is_all_test_code || is_module(at));
    let (mut at, mut found) = (first.unwrap_or(lines.len()), Vec::new());
    while let Some(line) = lines.get(at) {
        let code = line.trim_start();
        let is_qualifier = |word: &str| word.starts_with("pub") || word == "async" || word == "const";
        if let Some((qualifiers, rest)) = code.split_once("fn ")
            && qualifiers.split_whitespace().all(is_qualifier)
            && !code.ends_with([';', '}'])
        {
            let closing = format!("{}}}", &line[..line.len() - code.len()]);
            let end = (at..lines.len()).find(|end| lines[*end] == closing).unwrap_or(at);
            let attributes = lines[..at]
                .iter()
                .rev()
                .take_while(|line| line.trim_start().starts_with("#["));
            let text = lines[at - attributes.count()..=end].join("\n");
            found.push(Function {
                name: rest.split(['(', '<']).next().unwrap().to_owned(),
                line: at + 1,
                is_test: text.contains("#[test]") || text.contains("#[tokio::test"),
                is_public: qualifiers.starts_with("pub"),
                text,
            });
            at = end;
        }
        at += 1;
    }
    found
}

/// Functions that use real time, and that a test of the gate may call.
fn offenders(mut functions: Vec<Function>) -> Vec<String> {
    let mut exempt: Vec<Function> = functions.extract_if(.., |function| function.may_use_time()).collect();
    // A private helper is exempt if all its callers are.
    while let Some(at) = functions.iter().position(|helper| {
        let calls = |caller: &Function| caller.names(helper);
        !helper.is_test && !helper.is_public && exempt.iter().any(calls) && !functions.iter().any(calls)
    }) {
        exempt.push(functions.remove(at));
    }
    let found = functions.iter().filter_map(|function| {
        let call = function.real_time()?;
        Some(format!("{}: {} calls {call}", function.line, function.name))
    });
    found.collect()
}

fn is_all_test_code(path: &Path) -> bool {
    let name = path.file_stem().unwrap().to_str().unwrap();
    path.iter().any(|part| part == "tests") || name.ends_with("tests") || name.starts_with("test")
}

#[test]
fn no_test_of_the_gate_uses_real_time() {
    let mut found = Vec::new();
    for path in files(&[".rs"]) {
        // All clocks of the simulation are simulated.
        let is_exempt = [
            "benches",
            "tests/kit/src/wait.rs",
            "tests/simulation/src",
            "tests/tests/tidy",
        ];
        if !is_exempt.iter().any(|exempt| path.starts_with(exempt)) {
            let offenders = offenders(functions(&read(&path), is_all_test_code(&path)));
            found.extend(
                offenders
                    .iter()
                    .map(|offender| format!("{}:{offender}", path.display())),
            );
        }
    }
    assert_none(
        &found,
        "pause time, use tresor_testkit::wait, or name the test long_… (docs/internals/testing.md)",
    );
}

#[test]
fn the_rule_finds_real_time_only_where_the_gate_may_use_it() {
    let source = "fn product() {\n sleep(a);\n}\n#[cfg(test)]\n#[expect(x)]\nmod tests {\n".to_owned()
        + &[
            ("#[test]\n", "sleeps", "sleep(a); shared();"),
            ("#[test]\n", "measures", "// Real time: no.\n b.elapsed();"),
            ("#[test]\n", "has_deadline", "c.recv_timeout(SOON);"),
            (
                "#[test]\n",
                "catches_hang",
                "timeout(\n limit(a), b); set_read_timeout(a);",
            ),
            ("#[tokio::test(start_paused = true)]\n", "paused", "sleep(a);"),
            ("#[test]\n", "long_story", "sleep(a); shared(); only_long();"),
            ("", "shared", "sleep(a);"),
            ("", "only_long", "sleep(a);"),
            ("", "exempted", "// Real time: why.\n sleep(a);"),
        ]
        .map(|(attribute, name, body)| format!("{attribute}fn {name}() {{\n {body}\n}}\n"))
        .concat();
    let found = offenders(functions(&source, false));
    let names: Vec<&str> = found.iter().map(|line| line.split(' ').nth(1).unwrap()).collect();
    assert_eq!(names, ["sleeps", "measures", "has_deadline", "shared"]);
}

#[test]
fn the_seeds_of_the_gate_are_fixed() {
    let config = read(Path::new(".cargo/config.toml"));
    for variable in ["PROPTEST_RNG_SEED", "TEST_SEED"] {
        assert!(config.contains(&format!("\n{variable} = \"0\"\n")), "{variable}");
    }
}

#[test]
fn each_test_of_the_gate_that_sets_a_deadline_is_in_the_serial_suite() {
    let calls = [
        "Wait::within(",
        "(limit(Duration",
        "observation(",
        "observe(Duration",
        "observe_blocking(",
    ];
    let suites = read(Path::new("tests/suites.toml"));
    let serial = suites
        .split("\n[suite.")
        .find(|suite| suite.starts_with("deadlines]"))
        .unwrap();
    let mut found = Vec::new();
    for path in files(&[".rs"])
        .iter()
        .filter(|path| !path.starts_with("tests/tests/tidy"))
    {
        for function in functions(&read(path), is_all_test_code(path)) {
            let is_of_gate = function.is_test && !function.name.starts_with("long_");
            let has_deadline = calls.iter().any(|call| function.text.contains(call));
            if is_of_gate && has_deadline && !serial.contains(&function.name) {
                found.push(format!("{}: {}", path.display(), function.name));
            }
        }
    }
    assert_none(&found, "name it in the suite `deadlines` of tests/suites.toml");
}
