use super::*;
use crate::testing::{Cluster, assert_harmless, drawn};

fn machine(name: &str) -> v1::Machine {
    v1::Machine {
        uuid: format!("uuid-of-{}", name.len()),
        name: name.to_owned(),
        worker: String::from("kvm-7"),
        state: String::from("running"),
        bytes: 40 << 30,
        disks: 2,
        standing: String::from("new"),
        rule: name.to_owned(),
        ..v1::Machine::default()
    }
}

fn cluster(names: &[&str]) -> Cluster {
    let machines = v1::ListMachinesResponse {
        machines: names.iter().map(|name| machine(name)).collect(),
        ..v1::ListMachinesResponse::default()
    };
    let gold = v1::Policy {
        spec: Some(v1::PolicySpec {
            name: String::from("gold"),
            ..v1::PolicySpec::default()
        }),
        ..v1::Policy::default()
    };
    let policies = v1::ListPoliciesResponse {
        policies: vec![gold],
        ..v1::ListPoliciesResponse::default()
    };
    let preview = v1::PreviewPolicyResponse {
        words: vec![String::from("Backs up every 4 hours.")],
        runs: vec![String::from("2026-12-21T05:30:00Z")],
        ..v1::PreviewPolicyResponse::default()
    };
    Cluster::new()
        .answers("ListMachines", &machines)
        .answers("ListPolicies", &policies)
        .answers("PreviewPolicy", &preview)
}

async fn html(cluster: &Cluster, fields: &str) -> String {
    match show(cluster.ask(fields)).await.unwrap() {
        Reply::Page(html) => html,
        _ => panic!("it is a page"),
    }
}

#[tokio::test]
async fn the_page_says_what_would_happen() {
    let cluster = cluster(&["web", "mail"]);
    let page = html(
        &cluster,
        "asked=1&policy=gold&machine=%3Fuuid%3Duuid-of-3%26name%3Dweb&lines=a:/vm/db.img",
    )
    .await;
    for part in [
        "2 unprotected VMs found",
        "on kvm-7, running, 2 disks, 40.0 GiB",
        "2 items, about 40.0 GiB",
        "The scheduled backups begin on Monday 21 December 2026, 06:30.",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    assert!(html(&cluster, "q=kvm-7+mail").await.contains("1 unprotected VM found"));
    let again = html(&cluster, "asked=1&lines=nonsense%0D%0Aa:/vm/db.img").await;
    assert!(
        again.contains("line 1: ") && again.contains("nonsense&#10;a:/vm/db.img&#10;"),
        "{again}"
    );
}

#[tokio::test]
async fn machines_and_disks_are_protected_with_the_policy_of_the_form() {
    let item = v1::Item {
        spec: Some(v1::ItemSpec::default()),
        ..v1::Item::default()
    };
    let cluster = cluster(&["web", "mail"]).answers("ProtectItem", &item);
    let form = "key=000102030405060708090a0b0c0d0e0f&policy=gold&machine=%3Fuuid%3Duuid-of-3%26name%3Dweb&lines=kvm-8%3A%2Fvm%2Fdb.img";
    let reply = start(cluster.ask(form)).await.unwrap();
    assert!(matches!(reply, Reply::Go(to) if to == "/items?state=never"));
    let asked: Vec<v1::ProtectItemRequest> = cluster.asked("ProtectItem");
    let mut told: Vec<String> = asked
        .iter()
        .map(|request| {
            let spec = request.spec.clone().unwrap();
            let machine = spec.machine.unwrap_or_default().uuid;
            format!("{} {} {machine} {}", spec.name, spec.policy, spec.host)
        })
        .collect();
    told.sort_unstable();
    assert_eq!(told, ["db gold  kvm-8", "web gold uuid-of-3 "]);
    let nothing = start(cluster.ask("key=000102030405060708090a0b0c0d0e0f")).await;
    assert!(matches!(nothing, Err(PageError::Refused { .. })));
}

#[test]
fn names_stay_text() {
    assert_harmless(|name| {
        let fields = url("", &[("policy", name), ("vault", name), ("asked", "1")]);
        drawn(async { show(cluster(&[name]).ask(fields.trim_start_matches('?'))).await })
    });
}

#[test]
fn a_restored_vm_is_named_without_its_uuid_so_that_the_cluster_checks_its_owner() {
    let new = v1::Machine {
        uuid: String::from("51"),
        name: String::from("web-copy"),
        worker: String::from("h1"),
        ..v1::Machine::default()
    };
    let restored = v1::Machine {
        restored_from: String::from("hr-web"),
        ..new.clone()
    };
    let provided = v1::Machine {
        provider: String::from("pve:105"),
        ..restored.clone()
    };
    let named = |machine| {
        let spec = super::item_for(&super::value(machine)).machine.unwrap();
        [spec.uuid, spec.name, spec.host, spec.provider]
    };
    assert_eq!(named(&new), ["51", "", "", ""]);
    assert_eq!(named(&restored), ["", "web-copy", "h1", ""]);
    assert_eq!(named(&provided), ["", "", "", "pve:105"]);
}
