use super::*;
use crate::testing::{Cluster, html, query_of, redirect};

const FILE: &str = r#"# The shop.
name = "shop"
vault = "main"
sites = ["b", "a"]
every = "7m" # measured
drill = "weekly sun 03:00"
on_remove = "keep"
excluded_disks."gone" = ["vdb"]
of_a_later_version = 3

[[network]]
a = { bridge = "br0", vlan = 10 }
b = { network = "prod", portgroup = "dmz" }
gateway = "10.1.0.1/24"

[[storage]]
a = "/srv"
b = { pool = "ceph" }

# The database comes first.
[[step]]
start = ["x-*", "db"]
hosts = { b = "tier=db" }
replica = true
checks = ["port:5432", "agent", "hook:ping"]

[[step]]
manual = """Ask
the DBA."""

[[step]]
hook = "dns"
timeout = "90s"
"#;

fn network(kind: &str, name: &str) -> v1::HostNetwork {
    v1::HostNetwork {
        kind: kind.to_owned(),
        name: name.to_owned(),
        ..Default::default()
    }
}

fn cluster(other_site: &str) -> Cluster {
    let vault = v1::Vault {
        id: String::from("7"),
        name: String::from("main"),
        region: String::from("a"),
        stores: vec![v1::Store {
            url: String::from("s3://far"),
            region: other_site.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let item = |name: &str| v1::Item {
        protected: true,
        spec: Some(v1::ItemSpec {
            name: name.to_owned(),
            machine: Some(v1::MachineSpec {
                exclude_disks: Vec::from_iter((name == "web").then(|| String::from("vdc"))),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let resources = v1::SiteResources {
        used: Some(v1::HostResources {
            networks: vec![network("network", "lan")],
            directories: vec![String::from("/srv/images")],
            ..Default::default()
        }),
        other_site: Some(v1::HostResources {
            networks: vec![network("bridge", "far0")],
            ..Default::default()
        }),
        ..Default::default()
    };
    let items = v1::ListItemsResponse {
        items: vec![item("db"), item("web")],
        ..Default::default()
    };
    Cluster::new()
        .answers("GetVault", &vault)
        .answers("ListItems", &items)
        .answers("GetSiteResources", &resources)
        .answers("ApplyRecoveryPlan", &v1::ApplyRecoveryPlanResponse::default())
}

fn with_plan(version: u64) -> Cluster {
    let plan = v1::RecoveryPlan {
        version,
        site: String::from("a"),
        other_site: String::from("b"),
        files: [(version, FILE.to_owned())].into(),
        ..Default::default()
    };
    cluster("b").answers("GetRecoveryPlan", &plan)
}

fn without_plan(other_site: &str) -> Cluster {
    cluster(other_site).refuses("GetRecoveryPlan", tresor_vocabulary::failure::Kind::Missing, "no plan")
}

async fn form(cluster: &Cluster, fields: &str) -> String {
    query_of(&html(show(cluster.ask(fields)).await))
}

async fn saved(cluster: &Cluster, fields: &str) -> String {
    redirect(save(cluster.ask(fields)).await);
    let request = cluster
        .asked::<v1::ApplyRecoveryPlanRequest>("ApplyRecoveryPlan")
        .pop()
        .expect("it was sent");
    assert!(!request.dry_run);
    request.toml
}

#[tokio::test]
async fn an_untouched_form_keeps_every_byte_of_the_file() {
    let cluster = with_plan(3);
    assert_eq!(saved(&cluster, &form(&cluster, "vault=main").await).await, FILE);
}

#[tokio::test]
async fn a_change_keeps_comments_and_unknown_keys() {
    let cluster = with_plan(3);
    let fields = form(&cluster, "vault=main").await.replace("every=7m", "every=1m");
    assert_eq!(saved(&cluster, &fields).await, FILE.replace("7m", "1m"));
}

#[tokio::test]
async fn a_used_network_gets_a_row_with_the_networks_of_the_other_site() {
    let cluster = with_plan(3);
    let page = html(show(cluster.ask("vault=main")).await);
    assert!(page.contains("<option value=\"bridge:far0\">"), "{page}");
    assert!(!page.contains("directory /srv/images"), "the mapping of /srv covers it");
    let fields = query_of(&page).replace("network1_there=&", "network1_there=bridge%3Afar0&");
    let added = "gateway = \"10.1.0.1/24\"\n\n[[network]]\na = { network = \"lan\" }\nb = { bridge = \"far0\" }\n";
    assert_eq!(
        saved(&cluster, &fields).await,
        FILE.replace("gateway = \"10.1.0.1/24\"\n", added)
    );
}

#[tokio::test]
async fn a_mapping_that_lacks_this_site_is_refused() {
    let cluster = with_plan(3);
    let fields = form(&cluster, "vault=main")
        .await
        .replace("network2_there=&", "network2_there=bridge%3Afar0&");
    assert!(save(cluster.ask(&fields)).await.is_err());
    assert!(html(show(cluster.ask(&fields)).await).contains("lacks its side at site a"));
}

#[tokio::test]
async fn a_step_moves_with_its_comment_and_can_be_removed() {
    let cluster = with_plan(3);
    let moved = form(&cluster, &(form(&cluster, "vault=main").await + "&move_up=1")).await;
    let file = saved(&cluster, &form(&cluster, &(moved + "&remove_step=2")).await).await;
    let steps = file.split_once("[[step]]").expect("it has steps").1;
    assert!(
        steps.starts_with("\nmanual") && steps.contains("comes first.\n[[step]]\nstart"),
        "{file}"
    );
    assert!(!file.contains("dns"), "{file}");
}

#[tokio::test]
async fn a_stale_form_does_not_undo_another_change() {
    let fields = form(&with_plan(3), "vault=main").await.replace("every=7m", "every=1m");
    let changed = with_plan(4);
    // The form that is drawn again stays stale.
    for fields in [form(&changed, &fields).await, fields] {
        assert!(
            matches!(save(changed.ask(&fields)).await, Err(PageError::Refused { message, .. }) if message.contains("meanwhile"))
        );
    }
    assert_eq!(changed.asked::<v1::ApplyRecoveryPlanRequest>("ApplyRecoveryPlan"), []);
}

#[tokio::test]
async fn a_new_plan_is_built_step_by_step() {
    let cluster = without_plan("b");
    let first = form(&cluster, "vault=main")
        .await
        .replace("step0_start=*", "step0_start=db");
    let page = html(show(cluster.ask(&(first + "&add_step=manual"))).await);
    assert!(page.contains("step 2 lacks its instruction"), "{page}");
    let second = query_of(&page).replace("step1_manual=", "step1_manual=Look");
    let third = form(&cluster, &(second + "&add_step=start&excluded_disks=web")).await;
    let expected = "name = \"main\"\nvault = \"main\"\nsites = [\"a\", \"b\"]\nexcluded_disks = { web = [\"vdc\"] }\n\n\
        [[step]]\nstart = [\"db\"]\n\n[[step]]\nmanual = \"Look\"\n\n[[step]]\nstart = [\"*\"]\n";
    assert_eq!(saved(&cluster, &third).await, expected);
}

#[tokio::test]
async fn a_vault_without_a_second_site_first_gets_a_replica() {
    let to = redirect(show(without_plan("a").ask("vault=main")).await);
    assert_eq!(to, "/vault/store?name=main&then=plan");
}
