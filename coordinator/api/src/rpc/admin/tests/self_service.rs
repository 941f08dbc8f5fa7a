//! A tenant protects the VMs that a rule gives it, and adds its own channels.

use std::collections::BTreeMap;

use tresor_coordinator_state::access::Scope;
use tresor_vocabulary::ids::MachineId;

use super::channels::webhook;
use super::machines::{on, protect};
use super::*;

/// Calls a method as an operator of a team.
macro_rules! ask {
    ($cluster:ident, $team:literal, $method:ident, $message:expr) => {
        $cluster
            .service
            .$method(by(tenant($team), $message))
            .await
            .map(tonic::Response::into_inner)
    };
}

fn labels(team: &str) -> BTreeMap<String, String> {
    [("team".into(), team.into())].into()
}

fn tenant(team: &str) -> Caller {
    let scope = Scope {
        labels: labels(team),
        own_disks_only: true,
        ..Scope::default()
    };
    Caller {
        role: "operator".into(),
        scope,
        ..alice()
    }
}

async fn with_offer() -> Cluster {
    let cluster = Cluster::start();
    for (number, name, retention) in [(1, "short", "last 2"), (2, "long", "last 9"), (3, "hidden", "last 99")] {
        let spec = Some(v1::PolicySpec {
            name: name.into(),
            retention: retention.into(),
            ..Default::default()
        });
        call!(
            cluster,
            create_policy,
            v1::CreatePolicyRequest {
                idempotency_key: key(number),
                spec
            }
        )
        .unwrap();
    }
    let rule = Some(v1::Rule {
        name: "shop".into(),
        pattern: "shop-*".into(),
        labels: labels("shop"),
        exclude_disks: vec!["vdb".into()],
        offered_policies: vec!["short".into(), "long".into()],
        offered_receivers: vec!["hooks.example.org".into()],
        ..Default::default()
    });
    call!(
        cluster,
        add_rule,
        v1::AddRuleRequest {
            idempotency_key: key(4),
            rule
        }
    )
    .unwrap();
    cluster.sees(
        cluster.worker,
        &[(MachineId([1; 16]), "shop-web"), (MachineId([2; 16]), "hr-db")],
    );
    cluster
}

#[tokio::test]
async fn a_tenant_chooses_only_its_vm_and_an_offered_policy() {
    let mut cluster = with_offer().await;
    let machines = ask!(cluster, "shop", list_machines, Default::default())
        .unwrap()
        .machines;
    assert_eq!(
        Vec::from_iter(machines.iter().map(|machine| &machine.name)),
        ["shop-web"]
    );
    assert_eq!(
        ask!(cluster, "shop", list_policies, Default::default())
            .unwrap()
            .policies
            .len(),
        2
    );

    let request = |vm: &str, policy: &str, hook: &str| {
        let mut request = protect(
            5,
            vm,
            v1::MachineSpec {
                hook: hook.into(),
                ..on("", vm)
            },
        );
        request.spec.as_mut().unwrap().policy = policy.into();
        request
    };
    refused(
        ask!(cluster, "shop", protect_item, request("hr-db", "short", "")),
        "missing",
    );
    refused(
        ask!(cluster, "hr", protect_item, request("shop-web", "short", "")),
        "missing",
    );
    refused(
        ask!(cluster, "shop", protect_item, request("shop-web", "hidden", "")),
        "denied",
    );
    refused(
        ask!(cluster, "shop", protect_item, request("shop-web", "short", "postgres")),
        "denied",
    );
    let item = ask!(cluster, "shop", protect_item, request("shop-web", "short", "")).unwrap();
    let spec = item.spec.unwrap();
    assert_eq!(
        (spec.labels, spec.machine.unwrap().exclude_disks),
        (labels("shop"), vec!["vdb".into()])
    );

    cluster.node.makes_point(item.id.parse().unwrap(), MAIN, cluster.worker);
    let change = |number, field: &str, policy: &str| v1::UpdateItemRequest {
        idempotency_key: key(number),
        name: "shop-web".into(),
        update_mask: vec![field.into()],
        spec: Some(v1::ItemSpec {
            policy: policy.into(),
            labels: labels("hr"),
            ..Default::default()
        }),
        ..Default::default()
    };
    assert_eq!(
        ask!(cluster, "shop", update_item, change(6, "policy", "long"))
            .unwrap()
            .spec
            .unwrap()
            .policy,
        "long"
    );
    refused(
        ask!(cluster, "shop", update_item, change(7, "policy", "short")),
        "denied",
    );
    refused(
        ask!(cluster, "shop", update_item, change(8, "labels", "long")),
        "denied",
    );
}

#[tokio::test]
async fn a_tenant_has_its_own_channels_to_the_offered_hosts() {
    let cluster = with_offer().await;
    call!(cluster, add_channel, webhook(5, "ops")).unwrap();
    for url in [
        "https://other.example.org/",
        "https://hooks.example.org@other.example.org/",
    ] {
        assert!(
            ask!(
                cluster,
                "shop",
                add_channel,
                v1::AddChannelRequest {
                    url: url.into(),
                    ..webhook(6, "ops")
                }
            )
            .is_err()
        );
    }
    refused(ask!(cluster, "hr", add_channel, webhook(6, "ops")), "denied");
    let own = ask!(cluster, "shop", add_channel, webhook(6, "ops")).unwrap();
    assert_eq!(
        ask!(cluster, "shop", list_channels, Default::default())
            .unwrap()
            .channels,
        std::slice::from_ref(&own)
    );

    let remove = |name: &str| v1::RemoveChannelRequest {
        idempotency_key: key(7),
        name: name.into(),
    };
    refused(ask!(cluster, "hr", remove_channel, remove(&own.name)), "missing");
    ask!(cluster, "shop", remove_channel, remove("ops")).unwrap();
    let left = call!(cluster, list_channels, Default::default()).unwrap().channels;
    assert_eq!(Vec::from_iter(left.iter().map(|channel| &channel.name)), ["ops"]);
}
