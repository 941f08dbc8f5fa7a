//! Pages of a large cluster are small and quick.

use std::collections::BTreeMap;
use std::process::Command;

use futures::{StreamExt as _, stream};
use tonic::Request;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_proto::v1::{AdminDisk, ItemSpec, ProtectItemRequest};
use tresor_vocabulary::ids::random_bytes;

use super::team::{console, token};

use crate::processes::cluster::{Cluster, Pace};
use crate::processes::program::{optimised, start_from_now_on};

const ITEMS: usize = 100_000;
/// Calls that are under way at once.
const AT_ONCE: usize = 128;
/// What a page may take, seconds, and its largest size, bytes.
const SECONDS: f64 = 0.3;
const SIZE: usize = 100_000;
/// Each page is asked for so often, and the best answer counts: this machine does other things, too.
const TRIES: usize = 5;

fn protect(cluster: &Cluster) {
    let client = AdminClient::new(cluster.channel(&["c1"]));
    let request = |number: usize| {
        let name = format!("machine-{number:06}");
        let spec = ItemSpec {
            disks: vec![AdminDisk {
                name: String::from("vda"),
                path: format!("/var/lib/libvirt/images/{name}.raw"),
                ..Default::default()
            }],
            labels: BTreeMap::from([(String::from("rack"), format!("{}", number % 50))]),
            // No worker looks at their disks.
            worker_labels: BTreeMap::from([(String::from("rack"), String::from("none"))]),
            name,
            ..Default::default()
        };
        let mut request = Request::new(ProtectItemRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            spec: Some(spec),
            ..Default::default()
        });
        cluster.token().attach(request.metadata_mut());
        request
    };
    let protecting = stream::iter(0..ITEMS)
        .map(|number| {
            let (mut client, request) = (client.clone(), request(number));
            async move { client.protect_item(request).await.unwrap() }
        })
        .buffer_unordered(AT_ONCE)
        .for_each(|_| async {});
    cluster.runtime().block_on(protecting);
}

/// Seconds and bytes of a page.
fn fetched(address: &str, cookie: &str) -> (f64, usize) {
    let args = [
        "--silent",
        "--output",
        "/dev/null",
        "--write-out",
        "%{http_code} %{time_total} %{size_download}",
        "--cookie",
        cookie,
        address,
    ];
    let ran = Command::new("curl").args(args).output().unwrap();
    let said = String::from_utf8(ran.stdout).unwrap();
    let [code, seconds, size]: [&str; 3] = said.split(' ').collect::<Vec<_>>().try_into().unwrap();
    assert_eq!(code, "200", "{address}");
    (seconds.parse().unwrap(), size.parse().unwrap())
}

/// Includes the start of the program, and its TLS handshake.
fn status_seconds(cluster: &Cluster) -> f64 {
    // Real time: this benchmark runs in the suite `deadlines`.
    let begun = std::time::Instant::now();
    cluster.verb(&["status"]);
    begun.elapsed().as_secs_f64()
}

#[test]
#[ignore = "long tier"]
fn long_pages_of_100_000_items_are_small_and_quick() {
    start_from_now_on(Some(&optimised()));
    let mut cluster = Cluster::start_paced(1, Pace::Real);
    cluster.add_worker("w1");
    cluster.make_vault();
    let second = format!("file://{}", cluster.text("second"));
    cluster.verb(&["vault", "store", "add", "main", &second, "--region", "far", "--yes"]);
    protect(&cluster);
    let console = console(&cluster, &["--behind-proxy"]);
    // The console takes a token for its session, too.
    let cookie = format!("__Host-tresor={}", token(&cluster, "admin"));
    let pages = [
        "/",
        "/items",
        "/items?q=099&order=age",
        "/items?state=not+safe&from=5000",
        "/item?name=machine-050000",
        "/find?q=machine-0777",
        "/jobs",
        "/protect",
        "/plans",
        "/policies",
        "/vaults",
        "/cluster",
        "/audit",
        "/restore-many?all=1&q=machine-0001",
    ];
    let for_admins = [
        "/channels?guided=1",
        "/item/drills?item=machine-050000",
        "/plan/edit?vault=main",
        "/plan/new",
        "/policy?guided=1",
        "/protect?guided=1",
        "/rules",
        "/standby",
        "/stores",
        "/tenants",
        "/tokens",
        "/vault?name=main",
        "/vault/kit?name=main&guided=1",
        "/vault/settings?name=main",
        "/vaults/new?guided=1",
    ];
    // The first tenant has every item, and the second has one in fifty.
    let tenants = [["--only-vault", "main"], ["--only-label", "rack=0"]].map(|scope| {
        let create = [
            "cluster",
            "api-token",
            "create",
            "--name",
            "tenant",
            "--role",
            "operator",
        ];
        let made = cluster.verb(&[&create[..], &scope].concat());
        format!("__Host-tresor={}", made["token"].as_str().unwrap())
    });
    let is_open = |page: &&str| {
        !["/protect", "/plans", "/cluster", "/audit"].contains(page) && !page.starts_with("/restore-many")
    };
    let limited = tenants
        .iter()
        .flat_map(|cookie| pages.into_iter().filter(is_open).map(move |page| (page, cookie)));
    let mut slow = Vec::new();
    let seconds = (0..TRIES).map(|_| status_seconds(&cluster)).fold(f64::MAX, f64::min);
    eprintln!("tresor status: {seconds} s");
    if seconds > SECONDS {
        slow.push(format!("tresor status: {seconds} s"));
    }
    for (page, cookie) in pages
        .into_iter()
        .chain(for_admins)
        .map(|page| (page, &cookie))
        .chain(limited)
    {
        let address = console.at(page).replace("https://", "http://");
        let all = (0..TRIES).map(|_| fetched(&address, cookie));
        let (seconds, size) = all.min_by(|one, other| one.0.total_cmp(&other.0)).unwrap();
        eprintln!("{page}: {seconds} s");
        if seconds > SECONDS || size > SIZE {
            slow.push(format!("{page}: {seconds} s, {size} bytes"));
        }
    }
    assert!(slow.is_empty(), "{}", slow.join("\n"));
}

#[test]
#[ignore = "long tier"]
fn long_a_file_of_10_000_items_is_applied_quickly() {
    start_from_now_on(Some(&optimised()));
    crate::processes::providers::run_case("teams/config.py", "long_benchmark");
}

#[test]
#[ignore = "long tier"]
fn long_oversized_input_is_refused_quickly_and_in_little_memory() {
    start_from_now_on(Some(&optimised()));
    crate::processes::providers::run_case("teams/oversized.py", "long_refusals");
}
