//! A recovery plan for stories that only look at one.

use tresor_proto::v1;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_vocabulary::ids::MachineId;

use super::cluster::Cluster;

const PLAN: &str = r#"name = "shop"
vault = "main"
sites = ["here", "far"]

[[step]]
start = ["shop-db"]
"#;

/// Gives vault `main` a store at another site, and the plan `shop`. No host has the plan's VM.
pub(super) fn apply_plan(cluster: &Cluster) {
    let url = format!("file://{}", cluster.text("far-store"));
    cluster.verb(&[
        "vault", "store", "add", "main", &url, "--region", "far", "--detach", "--yes",
    ]);
    // The command line protects only VMs that a worker sees.
    let mut request = tonic::Request::new(v1::ProtectItemRequest {
        idempotency_key: vec![14; 16].into(),
        spec: Some(v1::ItemSpec {
            name: String::from("shop-db"),
            vault: String::from("main"),
            machine: Some(v1::MachineSpec {
                uuid: MachineId([14; 16]).to_string(),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    });
    cluster.token().attach(request.metadata_mut());
    let mut client = AdminClient::new(cluster.channel(&[cluster.leader().as_str()]));
    cluster.runtime().block_on(client.protect_item(request)).unwrap();
    std::fs::write(cluster.path("shop.toml"), PLAN).unwrap();
    cluster.verb(&["recovery", "apply", &cluster.text("shop.toml"), "--yes"]);
}
