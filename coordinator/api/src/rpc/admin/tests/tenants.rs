//! Limited callers, and reused idempotency keys.

use tresor_coordinator_state::access::Scope;
use tresor_vocabulary::ids::VaultId;

use super::*;

#[tokio::test]
async fn a_tenant_sees_and_overwrites_only_its_own() {
    let (mut cluster, other) = (Cluster::start(), VaultId([9; 16]));
    cluster.node.makes_vault(other, "hidden", cluster.worker);
    for (name, vault) in [("web", MAIN), ("hidden-db", other)] {
        let item = cluster.node.protects(name, vault, None);
        cluster.node.makes_point(item, vault, cluster.worker);
    }
    let scope = Scope {
        vaults: [MAIN].into(),
        own_disks_only: true,
        ..Scope::default()
    };
    let tenant = Caller {
        role: "operator".into(),
        scope,
        ..alice()
    };
    macro_rules! ask {
        ($method:ident, $message:expr) => {
            cluster
                .service
                .$method(by(tenant.clone(), $message))
                .await
                .map(tonic::Response::into_inner)
        };
    }
    macro_rules! lists {
        ($($method:ident)*) => {$(
            let (whole, own) = (call!(cluster, $method, Default::default()).unwrap(), ask!($method, Default::default()).unwrap());
            assert!(format!("{whole:?}").contains("\"hidden"));
            assert!(!format!("{own:?}").contains("\"hidden") && format!("{own:?}").contains("\"main"), "{own:?}");
        )*};
    }
    lists!(list_items list_points list_jobs list_vaults get_status);
    refused(
        ask!(
            get_point,
            v1::GetPointRequest {
                name: "hidden-db".into()
            }
        ),
        "missing",
    );
    refused(ask!(get_config, Default::default()), "denied");
    let hold = |number| v1::HoldPointRequest {
        idempotency_key: key(number),
        name: "web".into(),
        reason: "legal case 17".into(),
    };
    call!(cluster, hold_point, hold(2)).unwrap();
    refused(ask!(hold_point, hold(3)), "denied");
    let release = v1::ReleasePointRequest {
        idempotency_key: key(4),
        name: "web".into(),
    };
    refused(ask!(release_point, release), "denied");
    let foreign = v1::StartRestoreRequest {
        idempotency_key: key(1),
        point: "web".into(),
        host: "w1".into(),
        path: "/vm/foreign.img".into(),
        overwrite: true,
        ..Default::default()
    };
    refused(ask!(start_restore, foreign.clone()), "denied");
    let id = call!(cluster, start_restore, foreign).unwrap().id;
    refused(ask!(get_job, v1::GetJobRequest { id }), "missing");
}

#[tokio::test]
async fn a_key_serves_one_request() {
    let mut cluster = Cluster::start();
    for name in ["web", "db"] {
        cluster.node.protects(name, MAIN, None);
    }
    let backup = |item: &str| v1::StartBackupRequest {
        idempotency_key: key(1),
        item: item.into(),
        ..Default::default()
    };
    let first = call!(cluster, start_backup, backup("web")).unwrap();
    assert_eq!(call!(cluster, start_backup, backup("web")).unwrap().id, first.id);
    refused(call!(cluster, start_backup, backup("db")), "fenced");
}
