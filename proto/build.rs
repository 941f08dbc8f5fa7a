//! Compiles the messages and services of `proto/` without a `protoc` on the host, and generates the lists of calls.
//!
//! A method's permission is a comment after it: `// permission: ReadState`. A custom option would import `descriptor.proto`, and clients
//! that compile our files without that import would break.
//!
//! A field's closed set is marked in the same way: `// values: JobState`. The field stays a string, and gets a typed accessor.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::PathBuf;

use prost::Message as _;
use protox::prost_reflect::{DescriptorPool, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};

/// The services of a coordinator. Each of their methods must name a permission.
const GUARDED: [&str; 6] = ["Admin", "Agent", "Join", "KeyCheck", "Peer", "RootLogin"];
/// The services that users call. Their requests have tighter limits than those of nodes.
const FOR_USERS: [&str; 2] = ["Admin", "Files"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = [
        "admin", "agent", "files", "gateway", "join", "lab", "objects", "parts", "peer", "slots",
    ]
    .map(|name| format!("proto/tresor/v1/{name}.proto"));
    let set = protox::compile(&files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    // For reflection.
    std::fs::write(out.join("tresor.v1.bin"), set.encode_to_vec())?;
    let pool = DescriptorPool::from_file_descriptor_set(set.clone())?;
    std::fs::write(out.join("calls.rs"), macros(&pool)?)?;
    std::fs::write(out.join("shapes.rs"), shapes(&pool)?)?;
    std::fs::write(out.join("values.rs"), accessors(&pool)?)?;
    // The command line prints these messages as they are.
    let printed = [
        "RecoveryPlan",
        "RecoveryMachine",
        "RecoveryRun",
        "RecoveryStep",
        "RecoveryCondition",
        "RecoveryRunMachine",
        "RecoveryCommand",
        "FailoverPreview",
        "KeyAccess",
        "Backlog",
        "StoreCosts",
        "TaskTraffic",
        "ItemCopies",
        "ApplyRecoveryPlanResponse",
        "MassRestore",
        "MassRestoreItem",
        "Trust",
        "OwnerChange",
        "ChangedAccess",
    ];
    // The entries of a configuration file are these messages.
    let filed = [
        "PolicySpec",
        "DrillSchedule",
        "BackupCopies",
        "DrillChecks",
        "ItemSpec",
        "AdminDisk",
        "MachineSpec",
        "Rule",
        "LimitRule",
        // An export process gets these.
        "StoreConnection",
        "SecretConnection",
    ];
    // Released messages have `Eq` and `Hash`, and prost omits both once a message has repeated messages. A path includes its oneofs.
    let hashed = [
        "ReportStoreRequest",
        "Accounting",
        "RecoveryRunMachine",
        "SiteMachineReport",
        "SiteStartPlan",
        "LimitedWorkers",
        "RegisterResponse",
        "StoreConnections",
        "StartItemMoveRequest",
        "ItemLabels",
    ];
    let in_file = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default, deny_unknown_fields)]";
    let in_report = "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]";
    let printed = printed.map(|name| (name, "#[derive(serde::Serialize)]"));
    printed
        .into_iter()
        .chain(filed.map(|name| (name, in_file)))
        .chain(hashed.map(|name| (name, "#[derive(Eq, Hash)]")))
        .fold(tonic_prost_build::configure(), |builder, (name, derive)| {
            builder.type_attribute(format!(".tresor.v1.{name}"), derive)
        })
        // The log and a host's notes keep this message.
        .type_attribute(
            ".tresor.v1.DevicePlan",
            "#[derive(serde::Serialize, serde::Deserialize)] #[serde(default)]",
        )
        // A standby's report has these as JSON.
        .type_attribute(".tresor.v1.HostResources", in_report)
        .type_attribute(".tresor.v1.HostNetwork", in_report)
        .type_attribute(".tresor.v1.HostNetwork", "#[derive(PartialOrd, Ord)]")
        // `src/connections.rs` leaves the secrets out.
        .skip_debug([".tresor.v1.SecretConnection", ".tresor.v1.SetConnectionRequest"])
        .codec_path("crate::input_limits::protobuf::LimitedCodec")
        .btree_map(".")
        .bytes(".")
        .compile_fds(set)?;
    Ok(())
}

/// The macros that `src/lib.rs` describes.
fn macros(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let (mut permissions, mut calls, mut streams) = (String::new(), String::new(), String::new());
    for service in pool.services().filter(|service| GUARDED.contains(&service.name())) {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let note = note(&method.parent_file(), method.path(), "permission: ")
                .ok_or_else(|| format!("{path} needs a comment `// permission: …` after it"))?;
            let permission = note.strip_suffix(", slow").unwrap_or(&note);
            writeln!(permissions, "{path:?} {permission};")?;
            if service.name() == "Admin" {
                let rows = if method.is_server_streaming() {
                    &mut streams
                } else {
                    &mut calls
                };
                writeln!(rows, "{}, path {path:?};", call(&method, permission != note))?;
            }
        }
    }
    let define = |name: &str, rows: &str| {
        format!(
            "#[doc(hidden)]\n#[macro_export]\nmacro_rules! {name} {{ ($with:ident) => {{ $with! {{\n{rows}}} }} }}\n"
        )
    };
    Ok(define("permissions", &permissions) + &define("admin_calls", &calls) + &define("admin_streams", &streams))
}

/// The shapes of all messages, and the limits of each request, for `src/input_limits/protobuf.rs`.
fn shapes(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let messages = Vec::from_iter(pool.all_messages());
    let index = |message: &MessageDescriptor| {
        messages
            .iter()
            .position(|known| known == message)
            .expect("the pool has all")
    };
    let mut code = String::from("static SHAPES: &[Shape] = &[\n");
    for message in &messages {
        let bytes = if message.is_map_entry() {
            String::from("0")
        } else {
            let maps = message.fields().filter(|field| field.is_map()).count();
            format!(
                "size_of::<v1::{}>(){}",
                message.name(),
                " + MAP_NODE_BYTES".repeat(maps)
            )
        };
        writeln!(code, "Shape {{ bytes: {bytes}, fields: &[")?;
        for field in message.fields() {
            let contents = match field.kind() {
                Kind::Message(inner) => format!("Message({})", index(&inner)),
                Kind::String if field.name() != "toml" => String::from("Text"),
                Kind::String | Kind::Bytes => String::from("Opaque"),
                _ if field.is_list() => String::from("PackedNumbers"),
                _ => continue,
            };
            writeln!(code, "({}, {:?}, Contents::{contents}),", field.number(), field.name())?;
        }
        writeln!(code, "] }},")?;
    }
    writeln!(code, "];")?;

    let mut limited = BTreeMap::new();
    for service in pool.services() {
        let limits = if FOR_USERS.contains(&service.name()) {
            "USERS"
        } else {
            "NODES"
        };
        for method in service.methods() {
            let (input, output) = (method.input(), method.output());
            limited
                .entry(output.name().to_owned())
                .or_insert_with(|| String::from("None"));
            limited.insert(input.name().to_owned(), format!("Some(({}, {limits}))", index(&input)));
        }
    }
    for (name, request) in limited {
        writeln!(
            code,
            "impl Limited for v1::{name} {{ const REQUEST: Option<(usize, Limits)> = {request}; }}"
        )?;
    }
    Ok(code)
}

/// An accessor for each field with a closed set, and the table of those fields, for `src/values.rs`.
fn accessors(pool: &DescriptorPool) -> Result<String, Box<dyn Error>> {
    let (mut code, mut table) = (String::new(), String::new());
    for message in pool.all_messages() {
        for field in message.fields() {
            let Some(set) = note(&message.parent_file(), field.path(), "values: ") else {
                continue;
            };
            let (message, name) = (message.name(), field.name());
            writeln!(code, "impl v1::{message} {{")?;
            writeln!(code, "#[doc(hidden)] pub fn {name}(&self) -> Option<values::{set}> {{")?;
            writeln!(code, "values::{set}::of(&self.{name}) }} }}")?;
            writeln!(
                table,
                "({:?}, || values::{set}::ALL.map(values::{set}::word).to_vec()),",
                field.full_name()
            )?;
        }
    }
    Ok(format!("{code}static FIELDS: &[(&str, Words)] = &[\n{table}];\n"))
}

/// The text after `label` in the comment that follows a method or a field.
fn note(file: &FileDescriptor, path: &[i32], label: &str) -> Option<String> {
    let locations = &file.file_descriptor_proto().source_code_info.as_ref()?.location;
    let location = locations.iter().find(|location| location.path == path)?;
    Some(location.trailing_comments().trim().strip_prefix(label)?.to_owned())
}

fn call(method: &MethodDescriptor, is_slow: bool) -> String {
    let mut name = String::new();
    for letter in method.name().chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    let (input, output) = (method.input(), method.output());
    let (keys, fields): (Vec<_>, Vec<_>) = input.fields().partition(|field| field.name() == "idempotency_key");
    let key = if keys.is_empty() { "" } else { "idempotency_key" };
    let only = match fields.as_slice() {
        [field] if !field.is_list() && field.kind() == Kind::String => format!("{}: &str", field.name()),
        [field] if !field.is_list() && field.kind() == Kind::Uint64 => format!("{}: u64", field.name()),
        _ => String::new(),
    };
    format!(
        "{name}({}) -> {}, key [{key}], only [{only}], slow {is_slow}",
        input.name(),
        output.name()
    )
}
