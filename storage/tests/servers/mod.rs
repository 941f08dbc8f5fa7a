//! Stand-ins of cloud stores, started by the test that needs them and ended with it.
//!
//! `scripts/test-servers.sh` installs them; `TRESOR_TEST_SERVERS` names another folder than its own.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tresor_storage::backend::{Secret, StoreConfig};
use tresor_testkit::wait::Wait;

/// How long a server may take to start on a machine that is busy with other tests.
const START_TIME_MAX: Duration = Duration::from_secs(120);

/// A running server; ended when dropped, also by a panic.
pub(crate) struct Server {
    child: Child,
    pub(crate) address: SocketAddr,
}

impl Server {
    /// How the stand-in of S3 is asked.
    pub(crate) fn as_s3(&self) -> StoreConfig {
        StoreConfig {
            endpoint: Some(format!("http://{}", self.address)),
            allow_http: true,
            region: Some("us-east-1".into()),
            access_key_id: Some("id".into()),
            secret_access_key: Some(Secret::new("secret")),
            ..StoreConfig::default()
        }
    }

    /// How the stand-in of Azure is asked.
    pub(crate) fn as_azure(&self) -> StoreConfig {
        StoreConfig {
            endpoint: Some(format!("http://{}/{AZURITE_ACCOUNT}", self.address)),
            allow_http: true,
            access_key_id: Some(AZURITE_ACCOUNT.into()),
            secret_access_key: Some(Secret::new(AZURITE_KEY)),
            ..StoreConfig::default()
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn folder() -> PathBuf {
    if let Some(folder) = std::env::var_os("TRESOR_TEST_SERVERS") {
        return folder.into();
    }
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(|| {
        let home = PathBuf::from(std::env::var_os("HOME")?);
        Some(home.join(".cache"))
    });
    cache.unwrap_or_default().join("tresor/servers")
}

/// The program, or `None` after having said by name what is skipped.
fn find(store: &str, program: &str) -> Option<PathBuf> {
    tresor_testkit::tier::assert_long(program);
    let path = folder().join(program);
    if path.is_file() {
        return Some(path);
    }
    tresor_testkit::needs::missing(format_args!(
        "a server for {store}, which scripts/test-servers.sh installs"
    ));
    None
}

fn start(command: impl Fn(u16) -> Command) -> Server {
    // Between learning of a free port and using it somebody else may take it; then the server ends at once.
    for _ in 0..5 {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut command = command(port);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut server = Server {
            child: command.spawn().unwrap(),
            address,
        };
        let wait = Wait::within(START_TIME_MAX).every(Duration::from_millis(50));
        while server.child.try_wait().unwrap().is_none() {
            if TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok() {
                return server;
            }
            wait.block(format!("{command:?} does not listen"));
        }
    }
    panic!("the server ends again and again");
}

/// Runs moto so that it answers one request for an object at a time, once it has the body. Else several creators of one object may win, or get an error 500.
const MOTO: &str = "
import threading, moto.server
from moto.s3.responses import S3Response
answer, lock = S3Response._key_response, threading.Lock()
def alone(*arguments):
    with lock:
        return answer(*arguments)
S3Response._key_response = alone
moto.server.main()
";

/// S3, without checking signatures, and with a bucket `bucket`.
pub(crate) fn moto() -> Option<Server> {
    let program = find("s3", "python/bin/moto_server")?.with_file_name("python");
    let server = start(|port| {
        let mut command = Command::new(&program);
        command.args(["-c", MOTO, "-H", "127.0.0.1", "-p", &port.to_string()]);
        command
    });
    let mut stream = TcpStream::connect(server.address).unwrap();
    write!(
        stream,
        "PUT /bucket HTTP/1.1\r\nHost: {}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
        server.address
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Some(server)
}

/// The account and the key that every azurite has: published, and no secret.
const AZURITE_ACCOUNT: &str = "devstoreaccount1";
const AZURITE_KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// Makes a container: the one request that object_store has no word for.
const MAKE_CONTAINER: &str = r#"
const [port, account, key, container] = process.argv.slice(1);
const date = new Date().toUTCString(), version = "2021-10-04", path = `/${account}/${container}`;
const toSign = ["PUT", ...Array(11).fill(""), `x-ms-date:${date}`, `x-ms-version:${version}`, `/${account}${path}`, "restype:container"].join("\n");
const signature = require("crypto").createHmac("sha256", Buffer.from(key, "base64")).update(toSign, "utf8").digest("base64");
const headers = { "x-ms-date": date, "x-ms-version": version, "content-length": 0, authorization: `SharedKey ${account}:${signature}` };
const request = { host: "127.0.0.1", port, path: path + "?restype=container", method: "PUT", headers };
require("http").request(request, (answer) => process.exit(answer.statusCode === 201 ? 0 : 1)).end();
"#;

/// Azure blobs, with a container `container`.
pub(crate) fn azurite() -> Option<Server> {
    let program = find("azure", "node_modules/.bin/azurite-blob")?;
    let server = start(|port| {
        let mut command = Command::new(&program);
        command.args([
            "--inMemoryPersistence",
            "--skipApiVersionCheck",
            "--silent",
            "--disableTelemetry",
            "--blobHost",
            "127.0.0.1",
        ]);
        command.args(["--blobPort", &port.to_string()]);
        command
    });
    let port = server.address.port().to_string();
    let made = Command::new("node")
        .args([
            "-e",
            MAKE_CONTAINER,
            "--",
            &port,
            AZURITE_ACCOUNT,
            AZURITE_KEY,
            "container",
        ])
        .status()
        .unwrap();
    assert!(made.success(), "the container was not made");
    Some(server)
}
