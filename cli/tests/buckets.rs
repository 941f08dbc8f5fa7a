//! The life of a vault in a bucket. The tests use moto, MinIO, SeaweedFS, Garage and rclone, which `scripts/install-deps.sh` installs.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use crate::common::node::{points, until};
use crate::common::{Site, noise, servers};
use crate::stores::{assert_restores, back_up};

/// Garage takes only keys of this form.
const ID: &str = "GK0123456789abcdef01234567";
const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const STORE: &str = "s3://vaults/main";
const CREATE: [&str; 5] = ["vault", "create", "main", "--store", STORE];
const SWEEP: [&str; 5] = ["vault", "sweep", "main", "--now", "--yes"];
const CHECK: [&str; 2] = ["status", "--check"];
/// The exit code for a full store.
const FULL: i32 = 8;

/// A server on the loopback address with the bucket `vaults`, and a home that reaches it.
struct Server {
    process: Child,
    port: u16,
    region: &'static str,
    site: Site,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Ports that are free now.
fn ports<const N: usize>() -> [u16; N] {
    let listeners = [(); N].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    listeners.map(|listener| listener.local_addr().unwrap().port())
}

/// A program of `scripts/install-deps.sh`, with arguments that are separated by spaces.
fn real(site: &Site, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(servers().join("conda/bin").join(words.next().unwrap()));
    command
        .args(words)
        .current_dir(site.path(""))
        .env("HOME", site.path(""));
    command
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let ran = command.output().unwrap();
    assert!(
        ran.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&ran.stderr)
    );
    String::from_utf8(ran.stdout).unwrap()
}

impl Server {
    fn start(site: Site, command: &mut Command, port: u16, region: &'static str) -> Self {
        let secret = site.file("secret", SECRET);
        std::fs::set_permissions(&secret, std::fs::Permissions::from_mode(0o600)).unwrap();
        let settings = format!(
            "[stores.\"s3://vaults\"]\nendpoint = \"http://127.0.0.1:{port}\"\nregion = \"{region}\"\nallow_http = true\n\
             access_key_id = \"{ID}\"\nsecret_access_key_file = \"{secret}\"\n"
        );
        for home in ["home", "other"] {
            site.file(&format!("{home}/config.toml"), &settings);
        }
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut server = Self {
            process,
            port,
            region,
            site,
        };
        until("the server listens", || {
            assert!(server.process.try_wait().unwrap().is_none(), "{command:?} has ended");
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()
        });
        server
    }

    /// None after having said what is skipped.
    fn moto() -> Option<Self> {
        let program = servers().join("python/bin/moto_server");
        if !program.exists() {
            tresor_testkit::needs::missing("moto, which scripts/test-servers.sh installs");
            return None;
        }
        let [port] = ports();
        let mut command = Command::new(program);
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        let server = Self::start(Site::new(), &mut command, port, "us-east-1");
        server.curl("", &["-X", "PUT"]);
        Some(server)
    }

    fn minio() -> Self {
        let (site, [port]) = (Site::new(), ports());
        let mut command = real(&site, &format!("minio server --address 127.0.0.1:{port} data"));
        command.envs([
            ("MINIO_ROOT_USER", ID),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_SCANNER_SPEED", "fastest"),
        ]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        Self::start(site, &mut command, port, "us-east-1").with_bucket()
    }

    fn with_bucket(self) -> Self {
        until("the bucket is made", || {
            self.mc_command("mb --ignore-existing m/vaults")
                .output()
                .unwrap()
                .status
                .success()
        });
        self
    }

    fn mc_command(&self, line: &str) -> Command {
        let mut command = real(&self.site, &format!("mc {line}"));
        command
            .env("MC_HOST_m", format!("http://{ID}:{SECRET}@127.0.0.1:{}", self.port))
            .env("MC_UPDATE", "off");
        command
    }

    #[track_caller]
    fn mc(&self, line: &str) -> String {
        output(&mut self.mc_command(line))
    }

    /// A request to the bucket.
    #[track_caller]
    fn curl(&self, path: &str, options: &[&str]) -> String {
        let mut command = Command::new("curl");
        command.args([
            "-fsS",
            "--noproxy",
            "*",
            "--aws-sigv4",
            &format!("aws:amz:{}:s3", self.region),
            "-u",
            &format!("{ID}:{SECRET}"),
        ]);
        output(
            command
                .args(options)
                .arg(format!("http://127.0.0.1:{}/vaults{path}", self.port)),
        )
    }
}

fn forget(site: &Site, point: &str) {
    site.json(&["point", "remove", point, "--forget", "--yes"]);
}

/// Backs up, frees space, verifies, restores with the kit alone, and moves the vault into a folder.
fn life(server: &Server) {
    let site = &server.site;
    let made = site.says(&CREATE, 0, &[]);
    assert!(
        !made.stderr.contains("versions") && !made.stderr.contains("expiry"),
        "{made}"
    );
    let (old, kept) = (back_up(site, 1), back_up(site, 2));
    forget(site, &old.0);
    site.says(&SWEEP, 0, &["freed"]);
    site.says(&["vault", "verify", "main", "--level", "all"], 0, &["no damage"]);
    site.says(&CHECK, 0, &["your item is safe"]);
    let kit = site.text("kit");
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    server.curl(
        "/main/points/.DS_Store",
        &["-X", "PUT", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-d", "x"],
    );
    assert_restores(
        site,
        &kept,
        &["--home", &site.text("other"), "--store", STORE, "--recovery-kit", &kit],
    );

    site.json(&["vault", "store", "add", "main", &site.url("folder"), "--yes"]);
    std::fs::remove_dir_all(site.path("folder/packs")).unwrap();
    let delete = ["vault", "store", "remove", "main", "0", "--delete-data", "--yes"];
    site.says(&delete, 6, &["nothing was changed"]);
    site.says(&delete, 0, &["its data are deleted"]);
    assert_restores(site, &kept, &[]);
}

/// In a bucket that keeps versions, no text says that anything was freed.
fn versions_are_named(server: &Server) {
    let site = &server.site;
    site.says(&CREATE, 0, &["keeps old versions", "noncurrent versions"]);
    let (old, _) = back_up(site, 1);
    back_up(site, 2);
    forget(site, &old);
    for command in [&SWEEP[..], &["vault", "show", "main"], &["audit", "list"]] {
        let ran = site.says(command, 0, &["as deleted"]);
        assert!(!ran.stdout.contains("freed"), "{ran}");
    }
    let kit = site.text("kit");
    site.json(&["vault", "recovery-kit", "main", "--out", &kit]);
    let endpoint = format!("at http://127.0.0.1:{} in region us-east-1", server.port);
    assert!(std::fs::read_to_string(kit).unwrap().contains(&endpoint));
    site.says(&["vault", "key", "remove", "recovery-kit-1"], 0, &["old versions stay"]);
    site.says(
        &["vault", "remove", "main", "--delete-data", "--yes", "main"],
        0,
        &["old versions stay"],
    );
}

/// Fills a bucket with 18 MiB, and frees it after `limit` has set a quota below that.
fn a_full_bucket_is_freed(server: &Server, limit: impl FnOnce()) {
    let site = &server.site;
    site.json(&CREATE);
    let bytes = |seed| noise(seed, 6 << 20);
    let backup = |seed| site.run(&["backup", &site.file("web.img", bytes(seed))]);
    for seed in 1..=3 {
        assert_eq!(backup(seed).code, 0);
    }
    limit();
    let mut seed = 3;
    until("the quota counts", || {
        seed += 1;
        let ran = backup(seed);
        assert!(
            ran.code == 0 || ran.code == FULL && ran.stderr.contains("raise the quota"),
            "{ran}"
        );
        ran.code == FULL
    });
    let mut points = points(site)
        .into_iter()
        .map(|point| point["point"].as_str().unwrap().to_owned());
    let first = points.next_back().unwrap();
    points.for_each(|point| forget(site, &point));
    site.says(&SWEEP, 0, &["freed"]);
    assert_restores(site, &(first, bytes(1)), &[]);
    site.says(&["vault", "verify", "main", "--level", "all"], 0, &["no damage"]);
    assert_restores(site, &back_up(site, 0), &[]);
    site.says(&CHECK, 0, &[]);
}

#[test]
#[ignore = "long tier"]
fn long_nothing_is_called_freed_while_its_versions_stay() {
    let Some(server) = Server::moto() else { return };
    let enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    server.curl(
        "?versioning=",
        &["-X", "PUT", "-H", "Content-Type: application/xml", "-d", enabled],
    );
    versions_are_named(&server);
}

#[test]
#[ignore = "long tier"]
fn long_no_backup_relies_on_an_archived_pack_and_the_verdict_names_the_older_point() {
    let Some(server) = Server::moto() else { return };
    let site = &server.site;
    site.json(&CREATE);
    let (old, _) = back_up(site, 1);
    let listed = server.curl("?list-type=2&prefix=main%2Fpacks", &[]);
    let pack = listed.split_once("<Key>").unwrap().1.split_once('<').unwrap().0;
    let source = format!("x-amz-copy-source: /vaults/{pack}");
    server.curl(
        &format!("/{pack}"),
        &["-X", "PUT", "-H", &source, "-H", "x-amz-storage-class: GLACIER"],
    );

    let restore = site.says(
        &["restore", &old, "--to", "old.img"],
        5,
        &["restore the archived objects"],
    );
    assert!(!restore.stderr.contains("credentials"), "{restore}");
    assert_restores(site, &back_up(site, 1), &[]);
    site.says(&CHECK, 3, &["1 recovery point is damaged"]);
    site.says(
        &["vault", "verify", "main", "--level", "names"],
        3,
        &["archive", &pack["main/".len()..]],
    );
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_lives_on_minio() {
    life(&Server::minio());
}

#[test]
#[ignore = "long tier"]
fn long_minio_keeps_versions() {
    let server = Server::minio();
    server.mc("version enable m/vaults");
    versions_are_named(&server);
    assert!(server.mc("ls --recursive --versions m/vaults").contains("main/packs/"));
}

#[test]
#[ignore = "long tier"]
fn long_minio_is_freed_above_its_quota() {
    let server = Server::minio();
    a_full_bucket_is_freed(&server, || drop(server.mc("quota set m/vaults --size 15MiB")));
}

#[test]
#[ignore = "long tier"]
fn long_an_expiry_rule_of_minio_is_noticed_and_costs_no_last_copy() {
    let server = Server::minio();
    let site = &server.site;
    server.mc("ilm rule add --expire-days 30 m/vaults");
    site.says(&CREATE, 0, &["has an expiry rule"]);
    let point = back_up(site, 1);
    site.says(&CHECK, 1, &["has an expiry rule"]);
    server.mc("ilm rule rm --all --force m/vaults");
    site.json(&["vault", "verify", "main", "--level", "names"]);
    site.says(&CHECK, 0, &[]);

    site.json(&["vault", "store", "add", "main", &site.url("folder"), "--yes"]);
    let rule = r#"{"Rules":[{"ID":"past","Status":"Enabled","Expiration":{"Date":"2020-01-01T00:00:00Z"}}]}"#;
    let rule = std::fs::File::open(site.file("rule.json", rule)).unwrap();
    output(server.mc_command("ilm rule import m/vaults").stdin(rule));
    until("the rule has emptied the bucket", || {
        server.mc("ls --recursive m/vaults").is_empty()
    });
    site.says(
        &["vault", "store", "remove", "main", "1", "--delete-data", "--yes"],
        6,
        &["could not take store 1 out"],
    );
    site.says(&CHECK, 1, &[]);
    assert_restores(site, &point, &[]);
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_lives_on_seaweedfs() {
    let site = Site::new();
    let keys = format!(r#"[{{"accessKey":"{ID}","secretKey":"{SECRET}"}}]"#);
    site.file(
        "ids.json",
        format!(r#"{{"identities":[{{"name":"t","credentials":{keys},"actions":["Admin"]}}]}}"#),
    );
    site.file("data/.keep", "");
    let ports: [u16; 8] = ports();
    let parts = ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2));
    let parts = parts.map(|(part, ports)| format!("-{part}.port={} -{part}.port.grpc={}", ports[0], ports[1]));
    let line = format!(
        "weed server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
         -master.volumeSizeLimitMB=64 -volume.max=60 -filer -s3 -s3.port.iceberg=0 -s3.config=ids.json {}",
        parts.collect::<Vec<_>>().join(" ")
    );
    let mut command = real(&site, &line);
    life(&Server::start(site, &mut command, ports[0], "us-east-1").with_bucket());
}

fn garage() -> Server {
    let (site, [port, rpc]) = (Site::new(), ports());
    let settings = format!(
        "metadata_dir = \"meta\"\ndata_dir = \"data\"\nreplication_factor = 1\nrpc_bind_addr = \"127.0.0.1:{rpc}\"\n\
         rpc_public_addr = \"127.0.0.1:{rpc}\"\nrpc_secret = \"{SECRET}\"\n\
         [s3_api]\ns3_region = \"garage\"\napi_bind_addr = \"127.0.0.1:{port}\"\n"
    );
    site.file("garage.toml", settings);
    let mut command = real(&site, "garage -c garage.toml server");
    let server = Server::start(site, &mut command, port, "garage");
    let node = garage_does(&server, "node id -q");
    for line in [
        format!("layout assign -z here -c 1G {}", &node[..16]),
        String::from("layout apply --version 1"),
        format!("key import --yes {ID} {SECRET}"),
        String::from("bucket create vaults"),
        format!("bucket allow --read --write vaults --key {ID}"),
    ] {
        garage_does(&server, &line);
    }
    server
}

fn garage_does(server: &Server, line: &str) -> String {
    output(&mut real(&server.site, &format!("garage -c garage.toml {line}")))
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_lives_on_garage() {
    life(&garage());
}

#[test]
#[ignore = "long tier"]
fn long_garage_is_freed_above_its_quota() {
    let server = garage();
    a_full_bucket_is_freed(&server, || {
        drop(garage_does(&server, "bucket set-quotas vaults --max-size 15MiB"));
    });
}

#[test]
#[ignore = "long tier"]
fn long_a_vault_lives_behind_rclone() {
    let (site, [port]) = (Site::new(), ports());
    std::fs::create_dir_all(site.path("data/vaults")).unwrap();
    let mut command = real(
        &site,
        &format!("rclone serve s3 --addr 127.0.0.1:{port} --auth-key {ID},{SECRET} data"),
    );
    life(&Server::start(site, &mut command, port, "us-east-1"));
}
