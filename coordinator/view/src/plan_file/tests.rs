use tresor_coordinator_state::command::{Command, ItemSpec, MachineSpec, StoreSpec, VmLocator};
use tresor_coordinator_state::testing::{MAIN, Story, item_spec};
use tresor_vocabulary::ids::{ItemId, MachineId};

use super::*;

const EXAMPLE: &str = include_str!("example.toml");

/// A state whose vault has the VM `db-1`, and a second store in this region.
fn state(region: &str) -> State {
    let mut story = Story::new();
    story.does(Command::AddStore {
        vault: MAIN,
        spec: StoreSpec {
            url: String::from("s3://far/main"),
            region: region.to_owned(),
            follows: true,
            replaces: None,
        },
    });
    story.does(Command::ProtectMachine {
        item: ItemId([1; 16]),
        spec: ItemSpec {
            disks: Vec::new(),
            ..item_spec("db-1", MAIN, None)
        },
        machine: MachineSpec::new(VmLocator::Libvirt(MachineId([1; 16]))),
        also: false,
    });
    story.state
}

#[track_caller]
fn assert_refused(state: &State, text: &str, line: usize, cause: &str) {
    let error = parse(state, text, "UTC").unwrap_err().to_string();
    assert!(
        error.starts_with(&format!("line {line}: ")) && error.contains(cause),
        "expected line {line} and {cause:?}, but got: {error}"
    );
}

#[test]
fn the_full_example_parses() {
    let (vault, plan) = parse(&state("b"), EXAMPLE, "UTC").unwrap();
    assert_eq!((vault, &*plan.name, &*plan.text), (MAIN, "shop", EXAMPLE));
    assert_eq!(plan.sites, ["a", "b"]);
    assert_eq!(
        [plan.every, plan.keep, plan.rpo, plan.rto],
        [5, 240, 10, 15].map(|minutes| minutes * MINUTE)
    );
    assert_eq!(plan.application_every, Some(60 * MINUTE));
    assert_eq!((&*plan.drill, &*plan.zone), ("weekly sun 03:00", "UTC"));
    assert_eq!(
        (plan.fence.as_deref(), plan.deletes_replicas),
        (Some("power-off"), false)
    );
    let networks = plan.networks.iter().flatten();
    assert_eq!(
        Vec::from_iter(networks.map(|side| (side.is_bridge, &*side.name, side.vlan))),
        [(true, "br0", 10), (false, "shop", 0)]
    );
    assert_eq!(plan.gateways, ["10.1.0.1/24"]);
    assert_eq!(plan.storage, [["/srv/ssd", "/srv/fast"]]);

    let group = plan.group(0).unwrap();
    assert!(group.has_replicas && group.is_together);
    assert_eq!(group.checks, ["agent", "port:5432", "hook:db-query"]);
    assert_eq!(plan.steps[0].hosts["b"], (String::from("tier"), String::from("db")));
    assert_eq!(
        Vec::from_iter(plan.steps.iter().map(|step| step.kind.to_string())),
        [
            "start db-*",
            "manual: Ask the DBA to check the last order.",
            "run hook dns-update"
        ]
    );
    assert!(matches!(
        plan.steps[2].kind,
        StepKind::Hook {
            is_repeatable: true,
            ..
        }
    ));
}

#[test]
fn a_bad_file_is_refused_with_its_line_and_cause() {
    let state = state("b");
    for (good, bad, line, cause) in [
        (
            r#"name = "shop""#,
            r#"name = "s h o p""#,
            1,
            "letters, digits and hyphens",
        ),
        (r#""main""#, r#""other""#, 2, "there is no vault other"),
        (r#"["a", "b"]"#, r#"["a", "a"]"#, 3, "two different regions"),
        (r#"every = "5m""#, r#"evry = "5m""#, 4, "unknown field `evry`"),
        (r#""5m""#, r#""often""#, 4, "a whole number with a unit"),
        (r#""5m""#, r#""29s""#, 4, "at least 30s"),
        (r#""4h""#, r#""30d""#, 5, "at most 2880 points"),
        (r#""4h""#, r#""4m""#, 5, "at least 5m"),
        (r#""1h""#, r#""1m""#, 6, "at least 5m"),
        (r#"rpo = "10m""#, r#"rpo = "5m""#, 7, "at least 5m15s"),
        (r#""power-off""#, r#""ssh a poweroff""#, 10, "never a command"),
        (r#""keep""#, r#""burn""#, 11, "unknown variant `burn`"),
        ("vlan = 10", "vlan = 4095", 14, "between 1 and 4094"),
        (r#"{ network = "shop" }"#, "{}", 15, "either a bridge or a network"),
        ("b = { network", "c = { network", 15, "c is not one of the sites"),
        ("10.1.0.1/24", "10.1.0.1", 16, "a gateway looks like"),
        (r#"b = "/srv/fast""#, "", 18, "lacks site b"),
        (r#""/srv/fast""#, r#""fast""#, 20, "a path from the root"),
        (r#""db-*""#, r#""web-*""#, 23, "matches no protected libvirt VM"),
        ("tier=db", "tier", 24, "a label of workers"),
        ("replica = true", "repeatable = true", 25, "only a hook is repeatable"),
        (r#""port 5432""#, r#""ping""#, 27, "is not a check"),
        (
            "replica = true",
            r#"hook = "both""#,
            22,
            "exactly one of start, manual and hook",
        ),
        ("repeatable = true", "replica = true", 36, "only a step with start"),
    ] {
        let text = EXAMPLE.replacen(good, bad, 1);
        assert_refused(&state, &text, line, cause);
        assert_refused(&state, &text.replace('\n', "\r\n"), line, cause);
    }
}

#[test]
fn a_site_without_a_store_is_refused() {
    assert_refused(&state("c"), EXAMPLE, 3, "no store in region b");
}

#[test]
fn a_byte_order_mark_and_crlf_do_not_change_the_plan() {
    let state = state("b");
    let windows = format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"));
    assert_eq!(
        parse(&state, &windows, "UTC").unwrap(),
        parse(&state, EXAMPLE, "UTC").unwrap()
    );
}

#[test]
fn a_file_that_is_too_long_is_refused() {
    let text = format!("{EXAMPLE}{}", "#".repeat(BYTES_MAX));
    assert_eq!(parse(&state("b"), &text, "UTC").unwrap_err().field(), "toml");
}

#[test]
fn dotted_keys_in_nested_tables_are_refused_before_they_overflow_the_stack() {
    let deep = format!("{{{}a=", "a.".repeat(69)).repeat(70) + "1" + &"}".repeat(70);
    assert_refused(&state("b"), &format!("[[network]]\na = {deep}"), 2, "16 levels");
}
