//! What the releases put on the wire, into stores, on pages for machines and into the files of services has the same names in every later version.
//!
//! `tests/released` says what it was.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use protox::Compiler;
use tresor_testkit::released::RELEASES;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// What two versions have to agree on to understand each other's messages: a line for each field, each value of an enum and each method.
fn agreed(folders: &[PathBuf]) -> BTreeSet<String> {
    let mut compiler = Compiler::new(folders).unwrap();
    let services = std::fs::read_dir(folders[0].join("tresor/v1")).unwrap();
    compiler
        .open_files(services.map(|entry| entry.unwrap().path()))
        .unwrap();
    compiler.open_file("tresor_storage.proto").unwrap();
    let pool = compiler.descriptor_pool();
    let mut lines = BTreeSet::new();
    for message in pool.all_messages() {
        lines.extend(message.fields().map(|field| {
            let (name, number) = (field.full_name(), field.number());
            format!("field {name} = {number}: {:?} {:?}", field.cardinality(), field.kind())
        }));
    }
    for kind in pool.all_enums() {
        let name = kind.full_name();
        lines.extend(
            kind.values()
                .map(|value| format!("value {name}.{} = {}", value.name(), value.number())),
        );
    }
    for service in pool.services() {
        lines.extend(service.methods().map(|method| {
            let streams = (method.is_client_streaming(), method.is_server_streaming());
            let (input, output) = (method.input(), method.output());
            let (input, output) = (input.full_name(), output.full_name());
            format!(
                "method {}: {input} to {output}, streams {streams:?}",
                method.full_name()
            )
        }));
    }
    lines
}

#[test]
fn no_released_message_lost_or_changed_a_field_or_a_method() {
    let now = agreed(&["proto/proto", "storage/proto"].map(|folder| root().join(folder)));
    for release in RELEASES {
        let released = agreed(&[release.path("proto")]);
        let lost: Vec<&String> = released.difference(&now).collect();
        assert!(lost.is_empty(), "{release:?} and its vaults have these: {lost:#?}");
    }
}

/// The metrics in the tables of a page: name, type and labels of each.
fn metrics(page: &str) -> BTreeSet<String> {
    let rows = page.lines().map(|line| line.split('|').collect::<Vec<_>>());
    let metrics = rows.filter_map(|cells| match cells.as_slice() {
        ["", name, kind, labels, ..] if ["counter", "gauge", "histogram"].contains(&kind.trim()) => {
            Some(format!("{} {} {}", name.trim(), kind.trim(), labels.trim()))
        }
        _ => None,
    });
    metrics.collect()
}

#[test]
fn every_released_metric_is_there_with_its_type_and_labels() {
    // A test on running processes keeps this page in step with what they show.
    let now = metrics(&read("docs/reference/metrics.md"));
    for release in RELEASES {
        let released = metrics(&release.read("metrics.txt"));
        assert!(released.len() > 100, "{released:?}");
        let lost: Vec<&String> = released.difference(&now).collect();
        assert!(
            lost.is_empty(),
            "dashboards and alerts for {release:?} use these: {lost:#?}"
        );
    }
}

#[test]
fn services_take_the_options_that_administrators_have_set_for_them() {
    for (service, variables) in [
        ("coordinator", &["OPTIONS", "JOIN"][..]),
        ("worker", &["OPTIONS", "JOIN"]),
        ("node", &["OPTIONS"]),
    ] {
        let unit = read(&format!("deploy/systemd/tresor-{service}.service"));
        let file = format!("/etc/tresor/{service}.env");
        assert!(unit.contains(&file), "{service} does not read {file}");
        let command = unit.lines().find(|line| line.starts_with("ExecStart=")).unwrap();
        for variable in variables {
            let variable = format!("$TRESOR_{}_{variable}", service.to_uppercase());
            assert!(command.contains(&variable), "{service} does not use {variable}");
        }
    }
}
