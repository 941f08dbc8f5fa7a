//! What a job says when none of its gateways answers.

use std::net::TcpListener;

use tresor_coordinator::security::Authority;
use tresor_proto::tls::{PeerName, Role, SharedIdentity};
use tresor_proto::v1;
use tresor_worker::agent::{Gateways, TlsDial};

fn dial() -> TlsDial {
    let (cluster, now) = ([9; 16], jiff::Timestamp::now().as_second());
    let name = PeerName {
        cluster,
        role: Role::Worker,
        id: 1,
    };
    let identity = Authority::create(cluster, now).unwrap().identity(name, now).unwrap();
    TlsDial {
        identity: SharedIdentity::new(identity),
        revoked: Default::default(),
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_names_the_gateway_that_the_job_was_using() {
    let never_accepts = TcpListener::bind("127.0.0.1:0").unwrap();
    let gateways = [(2, "in-use"), (3, "long-dead")].map(|(worker, name)| v1::Helper {
        worker,
        name: name.into(),
        serves: never_accepts.local_addr().unwrap().to_string(),
    });
    let route = v1::GatewayRoute {
        access: None,
        gateways: gateways.into(),
    };

    let error = Gateways::new(dial(), &route, None).survey().await.unwrap_err();

    assert!(error.to_string().contains("gateway in-use: "), "{error}");
}
