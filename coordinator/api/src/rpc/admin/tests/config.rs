//! Previews of configuration files. Their requests are sent one by one, and the leader's own expiry is asked after each.

use std::collections::BTreeSet;

use tresor_coordinator_leader::pass::expired_in;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_view::resolve;
use tresor_proto::v1::config_request::Request as Step;
use tresor_vocabulary::ids::{PointId, random_bytes};

use super::*;

/// Two policies with these settings, and the items `one` and `two` with these policies.
/// The first policy has the built-in name, which means more than it says if it has no settings.
fn file(settings: [&str; 2], policies: [&str; 2]) -> String {
    let mut text = String::new();
    for (name, settings) in ["daily", "other"].into_iter().zip(settings) {
        text += &format!("[[policy]]\nname = '{name}'\n{settings}\n");
    }
    for (name, policy) in ["one", "two"].into_iter().zip(policies) {
        text += &format!("[[item]]\nname = '{name}'\npolicy = '{policy}'\n");
        text += &format!("disks = [{{ name = 'vda', path = '/srv/{name}.qcow2' }}]\n");
    }
    text
}

impl Cluster {
    /// Each item has eight points, nine hours apart.
    async fn configured(text: &str) -> Self {
        let mut cluster = Self::start();
        let items = ["one", "two"].map(|name| cluster.node.protects(name, MAIN, None));
        for _ in 0..8 {
            cluster.node.advance(9 * 3600 * 1000);
            for item in items {
                cluster.node.makes_point(item, MAIN, cluster.worker);
            }
        }
        let planned = cluster.previews(text).await.unwrap();
        cluster.applies(planned).await;
        cluster
    }

    async fn previews(&self, text: &str) -> Result<v1::ConfigChanges, Status> {
        let request = v1::PreviewConfigRequest {
            toml: text.to_owned(),
            secrets: [(String::from("../hook"), String::from("https://hook.example/a"))].into(),
            ..Default::default()
        };
        call!(self, preview_config, request)
    }

    /// Returns the points that expiry would have taken after any request.
    async fn applies(&self, planned: v1::ConfigChanges) -> BTreeSet<PointId> {
        macro_rules! send {
            ($method:ident, $request:ident) => {{
                $request.idempotency_key = random_bytes::<16>().to_vec().into();
                call!(self, $method, $request).unwrap();
            }};
        }
        let mut expired = BTreeSet::new();
        for step in planned.changes.into_iter().flat_map(|change| change.requests) {
            match step.request.unwrap() {
                Step::CreatePolicy(mut request) => send!(create_policy, request),
                Step::UpdatePolicy(mut request) => send!(update_policy, request),
                Step::UpdateItem(mut request) => send!(update_item, request),
                other => panic!("{other:?}"),
            }
            expired.extend(self.expiring());
        }
        expired
    }

    fn expiring(&self) -> BTreeSet<PointId> {
        let (mut plans, now) = (Plans::default(), self.node.clock());
        let commands = self.node.read(|state| {
            plans.refresh(state);
            expired_in(state, &plans, MAIN, now)
        });
        BTreeSet::from_iter(commands.into_iter().flat_map(|command| match command {
            Command::HidePoints { points, .. } => points,
            _ => Vec::new(),
        }))
    }
}

#[tokio::test]
async fn no_step_expires_a_point_that_the_old_and_the_new_file_keep() {
    const SETTINGS: [&str; 4] = [
        "retention = 'last 30'",
        "retention = 'last 2'",
        "retention = 'daily 3'",
        "retention = 'hourly 30'\nzone = 'Asia/Tokyo'",
    ];
    let pairs = || SETTINGS.into_iter().flat_map(|one| SETTINGS.map(|other| [one, other]));
    for old in pairs().map(|settings| file(settings, ["daily", "other"])) {
        let cluster = Cluster::configured(&old).await;
        for settings in pairs() {
            // One item moves, or both swap their policies. Then the old file returns.
            for new in [
                file(settings, ["other", "other"]),
                old.clone(),
                file(settings, ["other", "daily"]),
                old.clone(),
            ] {
                let (before, planned) = (cluster.expiring(), cluster.previews(&new).await.unwrap());
                let counted = planned.points_expiring.unwrap() as usize;
                let on_the_way = cluster.applies(planned).await;
                let after = cluster.expiring();
                assert!(on_the_way.is_subset(&(&before | &after)), "{old}\n{settings:?}\n{new}");
                assert!(
                    ((&after - &before).len()..=after.len()).contains(&counted),
                    "{old}\n{new}"
                );
                assert_eq!(cluster.previews(&new).await.unwrap().changes, []);
            }
        }
    }
}

#[tokio::test]
async fn previews_count_the_points_that_will_expire() {
    let (long, short) = ("retention = 'last 30'", "retention = 'last 2'");
    let mut cluster = Cluster::configured(&file([long, long], ["daily", "daily"])).await;
    for (policies, points) in [
        (["daily", "daily"], 12),
        (["daily", "other"], 6),
        (["other", "other"], 0),
    ] {
        let planned = cluster.previews(&file([short, long], policies)).await.unwrap();
        assert_eq!(planned.points_expiring, Some(points));
    }

    // The points of an unprotected item still expire, and a held point does not.
    let item = cluster.node.read(|state| resolve::item(state, "one", "")).unwrap();
    let point = cluster.node.read(|state| state.points_of(item).next_back()).unwrap();
    cluster.node.does(Command::Unprotect { item });
    cluster.node.does(Command::Hold {
        point,
        reason: String::from("wanted"),
    });
    let request = v1::PreviewPolicyRequest {
        name: String::from("daily"),
        spec: Some(v1::PolicySpec {
            name: String::from("renamed"),
            retention: String::from("last 2"),
            ..Default::default()
        }),
        ..Default::default()
    };
    let preview = call!(cluster, preview_policy, request.clone()).unwrap();
    assert_eq!(preview.points_expiring, Some(11));
    assert_eq!(
        preview.words.last().unwrap(),
        "With this change, 11 points will expire."
    );

    let mut tenant = alice();
    tenant.scope.vaults.insert(MAIN);
    let preview = cluster.service.services.preview_policy(&tenant, request).await;
    assert_eq!(preview.unwrap().points_expiring, None);
}

#[tokio::test]
async fn a_deep_or_wide_file_is_refused() {
    let cluster = Cluster::start();
    let deep = format!("{{{}a=", "a.".repeat(69)).repeat(70) + "1" + &"}".repeat(70);
    let wide = format!("[{}]", "{a=1},".repeat(600_000));
    for (value, why) in [(deep, "16 levels"), (wide, "10000 keys and values")] {
        let status = refused(cluster.previews(&format!("[[item]]\nx = {value}")).await, "invalid");
        assert!(status.message().contains(why), "{status:?}");
    }
}

#[tokio::test]
async fn a_preview_names_the_secret_file_of_the_entry() {
    let text = "[[channel]]\nname = 'ops'\nkind = 'webhook'\nurl_file = '../hook'";
    let planned = Cluster::start().previews(text).await.unwrap();
    assert!(
        planned.changes[0]
            .differences
            .contains(&String::from("url_file = \"../hook\"")),
        "{planned:?}"
    );
}
