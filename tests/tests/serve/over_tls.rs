//! A point is served over a network. libnbd reads it there, as QEMU would: it checks the name of the host, and shows a certificate of the cluster.

use std::net::TcpStream;

use tresor_testkit::wait::limit;
use tresor_worker::agent::Membership;

use super::*;

/// The worker's name. Its first certificate has no other one.
const NAME: &str = "w1";
/// Its host. The cluster hears of that when the worker has joined, so only a renewed certificate has this name.
const HOST: &str = "localhost";
/// More than a process has places for clients.
const SILENT: usize = 40;
/// Between two looks whether the renewed certificate is served.
const LOOK: Duration = Duration::from_millis(300);

/// What NBD clients of others show, made of a worker's identity as `docs/guides/serve.md` says it.
fn credentials(identity: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for (file, name) in [
        ("node.key", "client-key.pem"),
        ("node.crt", "client-cert.pem"),
        ("ca.crt", "ca-cert.pem"),
    ] {
        std::fs::copy(identity.join(file), to.join(name)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_point_is_served_over_tls_with_the_newest_certificate_whoever_else_connects() {
    if ran(&["nbdinfo", "--version"]).is_none() {
        return;
    }
    let (cluster, servers) = (Cluster::found().await, Servers::start());
    let (folder, token) = (cluster.path(HOST), cluster.join_token().await);
    let joined = Membership::join(&folder, vec![cluster.address.clone()], &token, NAME).await;
    let membership = joined.unwrap();
    let worker = cluster.start_with(&folder, HOST, &membership, (None, Some(servers.apart())));
    cluster.make_vault().await;
    let file = cluster.path("web.img");
    let bytes = Random::seeded(6).bytes(3 * SEGMENT as usize);
    std::fs::write(&file, &bytes).unwrap();
    cluster.back_up(NAME, &file).await;
    let shown = cluster.path("shown");
    credentials(&folder.join("identity"), &shown);
    let found = served(&cluster, serve_at(&cluster, "web", "tls").await, 0).await;
    let uri = format!("{}?tls-certificates={}", found.address, shown.display());
    let place = found.address.strip_prefix("nbds://").unwrap();
    let place = place.strip_suffix("/vda").unwrap();

    let refused = ran(&["nbdinfo", "--size", &format!("nbd://{place}/vda")]).unwrap();
    assert!(!refused.status.success(), "nobody reads it without TLS: {refused:?}");
    let first = ran(&["nbdinfo", "--size", &uri]).unwrap();
    let said = String::from_utf8_lossy(&first.stderr);
    assert!(said.contains("certificate verification"), "{first:?}");
    membership.renew(&folder).await.unwrap();
    let begun = Instant::now();
    loop {
        let renewed = ran(&["nbdinfo", "--size", &uri]).unwrap();
        if renewed.status.success() {
            break;
        }
        assert!(begun.elapsed() < limit(PATIENCE), "{renewed:?}");
        tokio::time::sleep(LOOK).await;
    }

    let connect = |_| TcpStream::connect(place).unwrap();
    let silent: Vec<TcpStream> = (0..SILENT).map(connect).collect();
    let copy = cluster.path("copy.img");
    let copied = ran(&["nbdcopy", &uri, copy.to_str().unwrap()]).unwrap();
    assert!(copied.status.success(), "{copied:?}");
    assert!(std::fs::read(&copy).unwrap() == bytes, "the copy is another disk");
    drop(silent);
    worker.stop().await;
    cluster.stop().await;
}
