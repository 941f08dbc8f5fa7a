//! What a store answers, or does not, becomes the right error after the right number of requests.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tresor_storage::backend::{BackendError, OpenStore, RetryPolicy, Secret, StoreConfig, open};
use tresor_testkit::tier::Tier;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::pauses::BackoffBounds;

/// What the server does with a request.
#[derive(Clone)]
pub(crate) enum Reply {
    /// Status, headers, body.
    Say(u16, String, Vec<u8>),
    /// Announces more than it sends, then closes.
    Break(u16, String, Vec<u8>, usize),
    /// Closes without an answer.
    Close,
    /// Says nothing.
    Hang,
}

pub(crate) fn code(status: u16, code: &str) -> Reply {
    Reply::Say(
        status,
        String::new(),
        format!("<Error><Code>{code}</Code><Message>as told</Message></Error>").into_bytes(),
    )
}

pub(crate) fn object(bytes: &[u8]) -> Reply {
    Reply::Say(
        200,
        "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n".into(),
        bytes.to_vec(),
    )
}

pub(crate) struct Server {
    address: SocketAddr,
    pub(crate) requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// Gives the replies one by one, then the last one for ever.
    pub(crate) async fn start(replies: Vec<Reply>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let replies = Arc::new(Mutex::new(VecDeque::from(replies)));
        let log = requests.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serve(stream, replies.clone(), log.clone()));
            }
        });
        Self { address, requests }
    }

    pub(crate) fn config(&self, attempts_max: u32) -> StoreConfig {
        StoreConfig {
            endpoint: Some(format!("http://{}", self.address)),
            allow_http: true,
            region: Some("us-east-1".into()),
            access_key_id: Some("id".into()),
            secret_access_key: Some(Secret::new("hunter2")),
            retry: RetryPolicy {
                attempts_max,
                pauses: BackoffBounds {
                    first: Duration::from_millis(1),
                    longest: Duration::from_secs(30),
                },
                ..RetryPolicy::default()
            },
            ..StoreConfig::default()
        }
    }

    fn store(&self, attempts_max: u32) -> OpenStore {
        open("s3://bucket/prefix", &self.config(attempts_max)).unwrap()
    }

    pub(crate) fn count(&self) -> usize {
        self.requests.lock().unwrap().len()
    }
}

async fn serve(
    mut stream: TcpStream,
    replies: Arc<Mutex<VecDeque<Reply>>>,
    log: Arc<Mutex<Vec<String>>>,
) -> Option<()> {
    let mut buffer = Vec::new();
    loop {
        let head = loop {
            if let Some(at) = buffer.windows(4).position(|four| four == b"\r\n\r\n") {
                break at + 4;
            }
            if stream.read_buf(&mut buffer).await.ok()? == 0 {
                return None;
            }
        };
        let text = String::from_utf8_lossy(&buffer[..head]).into_owned();
        let length = text.to_ascii_lowercase();
        let length = length
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok())
            .unwrap_or(0);
        while buffer.len() < head + length {
            if stream.read_buf(&mut buffer).await.ok()? == 0 {
                return None;
            }
        }
        buffer.drain(..head + length);
        let is_head = text.starts_with("HEAD");
        log.lock().unwrap().push(text);
        let reply = {
            let mut replies = replies.lock().unwrap();
            if replies.len() > 1 {
                replies.pop_front()?
            } else {
                replies.front()?.clone()
            }
        };
        let (status, headers, body, length) = match reply {
            Reply::Say(status, headers, body) => (
                status,
                headers,
                if is_head { Vec::new() } else { body.clone() },
                body.len(),
            ),
            Reply::Break(status, headers, body, length) => (status, headers, body, length),
            Reply::Close => return None,
            Reply::Hang => std::future::pending().await,
        };
        let head = format!("HTTP/1.1 {status} Told\r\nContent-Length: {length}\r\n{headers}\r\n");
        stream.write_all(head.as_bytes()).await.ok()?;
        stream.write_all(&body).await.ok()?;
        if !is_head && body.len() < length {
            return None;
        }
    }
}

#[tokio::test]
async fn each_status_becomes_its_kind_and_only_some_are_asked_again() {
    for (reply, kind, tries, told) in [
        (
            code(403, "AccessDenied"),
            Kind::Denied,
            1,
            "the store gives no permission to put a: 403 AccessDenied: as told",
        ),
        (code(401, "Whatever"), Kind::Denied, 1, "401 Whatever"),
        (code(400, "ExpiredToken"), Kind::Denied, 1, "ExpiredToken"),
        (
            code(400, "MalformedXML"),
            Kind::Invalid,
            1,
            "refused to put a: 400 MalformedXML",
        ),
        (
            code(404, "NoSuchBucket"),
            Kind::Invalid,
            1,
            "refused to put a: 404 NoSuchBucket",
        ),
        (code(412, "PreconditionFailed"), Kind::Invalid, 1, "object a exists"),
        (
            code(409, "ConditionalRequestConflict"),
            Kind::Retry,
            3,
            "409 ConditionalRequestConflict",
        ),
        (code(429, "TooManyRequests"), Kind::Retry, 3, "429"),
        (
            code(500, "InternalError"),
            Kind::Retry,
            3,
            "the store failed to put a: 500 InternalError",
        ),
        (code(503, "SlowDown"), Kind::Retry, 3, "503 SlowDown"),
        (code(501, "NotImplemented"), Kind::Invalid, 1, "501 NotImplemented"),
        (
            code(507, "XMinioStorageFull"),
            Kind::Full,
            1,
            "the store is full: could not put a: 507 XMinioStorageFull",
        ),
        (Reply::Close, Kind::Retry, 3, "no complete answer from 127.0.0.1"),
        (Reply::Hang, Kind::Retry, 3, "no answer within 3 s"),
        (Reply::Say(301, String::new(), Vec::new()), Kind::Invalid, 1, "refused"),
    ] {
        let hangs = matches!(reply, Reply::Hang);
        let server = Server::start(vec![reply]).await;
        let mut config = server.config(3);
        if hangs {
            // Other answers may come later than this on a busy machine.
            config.bounds.deadline = Duration::from_secs(3);
        }
        let store = open("s3://bucket/prefix", &config).unwrap();
        let error = store
            .backend
            .create("a", &[Bytes::from_static(b"xyz")])
            .await
            .unwrap_err();
        let text = chain(&error);
        assert_eq!(error.kind(), kind, "{text}");
        assert!(text.contains(told), "{told:?} is not in {text:?}");
        assert!(!text.contains("hunter2"), "{text}");
        // A request may reach its deadline before a busy machine has sent it.
        if !hangs || Tier::current() == Tier::Deadlines {
            assert_eq!(server.count(), tries, "{text}");
        }
        let traffic = store.counters.snapshot();
        assert_eq!(
            (traffic.puts, traffic.retries),
            (tries as u64, tries as u64 - 1),
            "{text}"
        );
    }
}

#[tokio::test]
async fn a_server_that_is_not_there_is_unavailable() {
    // This socket keeps the port, and refuses connections.
    let gone = tokio::net::TcpSocket::new_v4().unwrap();
    gone.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let server = Server {
        address: gone.local_addr().unwrap(),
        requests: Arc::default(),
    };
    let store = server.store(2);
    let error = store.backend.length("a").await.unwrap_err();
    assert_eq!(error.kind(), Kind::Retry);
    assert!(chain(&error).contains("Connection refused"), "{}", chain(&error));
    assert_eq!(store.counters.snapshot().heads, 2);
}

#[tokio::test]
async fn tls_to_a_server_without_it_is_refused_at_once() {
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = plain.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = plain.accept().await {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    let config = StoreConfig {
        endpoint: Some(format!("https://{address}")),
        access_key_id: Some("id".into()),
        secret_access_key: Some(Secret::new("secret")),
        ..StoreConfig::default()
    };
    let store = open("s3://bucket", &config).unwrap();
    let error = store.backend.length("a").await.unwrap_err();
    assert_eq!(error.kind(), Kind::Invalid, "{}", chain(&error));
    assert_eq!(store.counters.snapshot().retries, 0);
}

/// Where the child below finds its store; credentials come from the same server.
const CHILD: &str = "TRESOR_TEST_CREDENTIALS_SERVER";

#[tokio::test]
async fn without_credentials_the_answer_is_denied_and_not_missing() {
    if let Ok(address) = std::env::var(CHILD) {
        let mut config = StoreConfig {
            endpoint: Some(format!("http://{address}")),
            allow_http: true,
            ..StoreConfig::default()
        };
        config.retry.attempts_max = 2;
        let error = open("s3://bucket", &config)
            .unwrap()
            .backend
            .read("a", 1)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), Kind::Denied, "{}", chain(&error));
        assert!(chain(&error).contains("no credentials from"), "{}", chain(&error));
        return;
    }
    let server = Server::start(vec![code(404, "NoSuchThing")]).await;
    let token = tempfile::NamedTempFile::new().unwrap();
    let child = tokio::process::Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "answers::without_credentials_the_answer_is_denied_and_not_missing",
        ])
        .env(CHILD, server.address.to_string())
        .env(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            format!("http://{}/credentials", server.address),
        )
        .env("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token.path())
        .env_remove("AWS_ACCESS_KEY_ID")
        .output()
        .await
        .unwrap();
    assert!(child.status.success(), "{}", String::from_utf8_lossy(&child.stdout));
    assert_eq!(server.count(), 1, "only the credentials were asked for, once");
}

#[tokio::test]
async fn a_put_whose_answer_was_lost_is_compared_and_taken() {
    let stored = || object(b"xyz");
    // Put without an answer; put again: taken; its length; its bytes.
    let range = Reply::Say(
        206,
        "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\nContent-Range: bytes 0-2/3\r\n".into(),
        b"xyz".to_vec(),
    );
    let server = Server::start(vec![Reply::Close, code(412, "PreconditionFailed"), stored(), range]).await;
    let store = server.store(3);
    store
        .backend
        .create("points/a", &[Bytes::from_static(b"x"), Bytes::from_static(b"yz")])
        .await
        .unwrap();
    assert_eq!(server.count(), 4);
    let requests = server.requests.lock().unwrap().clone();
    assert!(
        requests[0].starts_with("PUT /bucket/prefix/points/a "),
        "{}",
        requests[0]
    );
    assert!(
        requests[0].to_ascii_lowercase().contains("if-none-match: *"),
        "a put is create-only"
    );
    assert!(
        requests[0].contains("3608bca1e44ea6c4d268eb6db02260269892c0b42b86bbf1e77a6fa16c3c9282"),
        "the body's SHA-256 goes with it"
    );
}

#[tokio::test]
async fn only_a_store_that_overwrites_is_not_asked_to_keep_what_is_there() {
    for overwrites in [false, true] {
        let server = Server::start(vec![object(b"")]).await;
        let config = StoreConfig {
            overwrites,
            ..server.config(1)
        };
        let store = open("s3://bucket/prefix", &config).unwrap();
        store.backend.create("a", &[Bytes::from_static(b"xyz")]).await.unwrap();
        let request = server.requests.lock().unwrap()[0].to_ascii_lowercase();
        assert_eq!(request.contains("if-none-match: *"), !overwrites, "{request}");
    }
}

#[tokio::test]
async fn an_unsigned_put_carries_its_checksum() {
    let server = Server::start(vec![object(b"")]).await;
    let config = StoreConfig {
        endpoint: Some(format!("http://{}", server.address)),
        allow_http: true,
        skip_signature: true,
        ..StoreConfig::default()
    };
    open("s3://bucket", &config)
        .unwrap()
        .backend
        .create("a", &[Bytes::from_static(b"xyz")])
        .await
        .unwrap();
    let request = server.requests.lock().unwrap()[0].to_ascii_lowercase();
    assert!(!request.contains("authorization:"), "{request}");
    assert!(
        request.contains("x-amz-checksum-sha256: ngi8oeropstsaottscjgjpiswlqrhrvx53pvoww8koi="),
        "{request}"
    );
}

#[tokio::test]
async fn a_bucket_that_keeps_its_objects_gets_the_checksum_that_it_asks_for() {
    let told =
        "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters";
    let body = format!("<Error><Code>InvalidRequest</Code><Message>{told}</Message></Error>");
    let refusal = Reply::Say(400, String::new(), body.into_bytes());
    let server = Server::start(vec![object(b""), refusal, object(b"")]).await;
    let store = server.store(1);
    for name in ["a", "b", "c"] {
        store.backend.create(name, &[Bytes::from_static(b"xyz")]).await.unwrap();
    }
    let requests = server.requests.lock().unwrap().clone();
    // Stores that know no such header refuse every put that has one, so the first has none; and once it was asked for, it comes with each.
    let digests = requests.iter().map(|request| {
        let lower = request.to_ascii_lowercase();
        assert!(!lower.contains("x-amz-checksum"), "{request}");
        lower.contains("content-md5: 0w+zbwkr+hizjbnhka9wxg==")
    });
    assert_eq!(digests.collect::<Vec<_>>(), [false, false, true, true]);
}

#[tokio::test]
async fn a_missing_bucket_is_told_from_a_missing_object_also_by_head() {
    let server = Server::start(vec![code(404, "NoSuchKey")]).await;
    assert!(matches!(
        server.store(3).backend.length("a").await,
        Err(BackendError::NotFound(..))
    ));
    assert!(matches!(
        server.store(3).backend.read("a", 1).await,
        Err(BackendError::NotFound(..))
    ));
    server.store(3).backend.delete("a").await.unwrap();
    let server = Server::start(vec![code(404, "NoSuchBucket")]).await;
    assert!(matches!(
        server.store(3).backend.length("a").await,
        Err(BackendError::Refused(..))
    ));
    assert!(matches!(
        server.store(3).backend.delete("a").await,
        Err(BackendError::Refused(..))
    ));
}

#[tokio::test]
async fn a_body_that_breaks_off_is_asked_for_again() {
    let headers = "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n".to_owned();
    let broken = Reply::Break(200, headers, b"xy".to_vec(), 3);
    let server = Server::start(vec![broken.clone(), broken, object(b"xyz")]).await;
    let store = server.store(3);
    assert_eq!(store.backend.read("a", 3).await.unwrap(), "xyz");
    assert_eq!(store.counters.snapshot().retries, 2);
}

#[tokio::test]
async fn an_object_that_is_too_large_is_not_read() {
    // Announces a terabyte; reading it would never end.
    let headers = "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n".to_owned();
    let server = Server::start(vec![Reply::Break(200, headers, b"xy".to_vec(), 1 << 40)]).await;
    match server.store(1).backend.read("a", 1000).await {
        Err(BackendError::TooLarge(_, length, max)) => assert_eq!((length, max), (1 << 40, 1000)),
        other => panic!("{other:?}"),
    }
    assert_eq!(server.count(), 1);
}

fn page(names: &[&str], next: Option<&str>) -> Reply {
    let contents: String = names
        .iter()
        .map(|name| format!("<Contents><Key>prefix/{name}</Key><Size>1</Size><LastModified>2024-01-01T00:00:00.000Z</LastModified></Contents>"))
        .collect();
    let more = next
        .map(|token| format!("<NextContinuationToken>{token}</NextContinuationToken>"))
        .unwrap_or_default();
    let body = format!(
        "<ListBucketResult><IsTruncated>{}</IsTruncated>{more}{contents}</ListBucketResult>",
        next.is_some()
    );
    Reply::Say(200, "Content-Type: application/xml\r\n".into(), body.into_bytes())
}

#[tokio::test]
async fn a_listing_goes_on_after_a_page_that_failed() {
    let pages = vec![
        code(503, "SlowDown"),
        page(&["p/", "p/1", "p/2"], Some("next")),
        code(503, "SlowDown"),
        Reply::Close,
        page(&["p/3", "p/4"], Some("more")),
        code(500, "InternalError"),
        page(&["p/5"], None),
    ];
    let server = Server::start(pages).await;
    let store = server.store(3);
    let names: Vec<_> = store
        .backend
        .list("p/")
        .map_ok(|item| item.name)
        .try_collect()
        .await
        .unwrap();
    assert_eq!(names, ["p/1", "p/2", "p/3", "p/4", "p/5"]);
    let requests = server.requests.lock().unwrap().clone();
    assert!(requests[3].contains("start-after=prefix%2Fp%2F2"), "{}", requests[3]);
    assert_eq!(store.counters.snapshot().retries, 4);
}

#[tokio::test]
async fn a_listing_that_cannot_go_on_says_so() {
    let server = Server::start(vec![page(&["p/1"], Some("next")), code(503, "SlowDown")]).await;
    let listed: Vec<_> = server.store(3).backend.list("p/").collect().await;
    assert_eq!(listed.len(), 2);
    assert_eq!(listed[1].as_ref().unwrap_err().kind(), Kind::Retry);
    // Out of order: what was seen cannot be told by a name.
    let server = Server::start(vec![
        page(&["p/2", "p/1"], Some("next")),
        code(503, "SlowDown"),
        page(&["p/3"], None),
    ])
    .await;
    let listed: Vec<_> = server.store(3).backend.list("p/").collect().await;
    assert!(listed.last().unwrap().is_err());
    // No XML at all.
    let server = Server::start(vec![Reply::Say(200, String::new(), b"<html>welcome".to_vec())]).await;
    let listed: Vec<_> = server.store(3).backend.list("p/").collect().await;
    assert!(
        matches!(listed.as_slice(), [Err(BackendError::Refused(..))]),
        "{listed:?}"
    );
}

fn plain(status: u16, body: &str) -> Reply {
    Reply::Say(status, String::new(), body.into())
}

#[tokio::test]
async fn a_wrong_page_never_ends_a_listing() {
    let truncated = "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
    for (wrong, kind) in [
        (plain(200, truncated), Kind::Retry),
        (page(&["p/2"], Some("")), Kind::Retry),
        (plain(404, "404 page not found"), Kind::Retry),
        (code(404, "NoSuchKey"), Kind::Retry),
        (plain(200, "<html><body>maintenance</body></html>"), Kind::Invalid),
        (code(200, "InternalError"), Kind::Invalid),
    ] {
        let server = Server::start(vec![wrong.clone()]).await;
        let listed: Result<Vec<_>, _> = server.store(2).backend.list("p/").try_collect().await;
        assert_eq!(listed.unwrap_err().kind(), kind);
        if kind == Kind::Retry {
            let server = Server::start(vec![page(&["p/1"], Some("next")), wrong, page(&["p/2", "p/3"], None)]).await;
            let listed: Vec<_> = server.store(2).backend.list("p/").try_collect().await.unwrap();
            assert_eq!(listed.len(), 3);
        }
    }
}

#[tokio::test]
async fn the_404_of_a_proxy_is_an_outage_and_no_missing_object() {
    for body in ["404 page not found", "<html><h1>Not Found</h1></html>", ""] {
        let server = Server::start(vec![plain(404, body), object(b"xyz")]).await;
        assert_eq!(server.store(2).backend.read("a", 9).await.unwrap(), "xyz");

        let server = Server::start(vec![plain(404, body)]).await;
        let store = server.store(2).backend;
        for error in [
            store.read_range("a", 0..1).await.unwrap_err(),
            store.length("a").await.unwrap_err(),
            store.create("a", &[]).await.unwrap_err(),
            store.delete("a").await.unwrap_err(),
        ] {
            assert_eq!(error.kind(), Kind::Retry, "{}", chain(&error));
        }
    }
}

#[tokio::test]
async fn a_thousand_objects_are_deleted_by_one_request() {
    let done = |inside: &str| {
        let answer = format!("<DeleteResult><Deleted><Key>prefix/0</Key></Deleted>{inside}</DeleteResult>");
        Reply::Say(200, String::new(), answer.into_bytes())
    };
    let names: Vec<String> = (0..1001).map(|name| name.to_string()).collect();
    // The last name goes alone, by a request that every store knows.
    let server = Server::start(vec![done(""), Reply::Say(204, String::new(), Vec::new())]).await;
    let store = server.store(3);
    store.backend.delete_many(&names).await.unwrap();
    assert_eq!(store.counters.snapshot().deletes, 2);
    let requests = server.requests.lock().unwrap().clone();
    assert!(requests[0].starts_with("POST /bucket?delete "), "{requests:?}");
    assert!(requests[1].starts_with("DELETE /bucket/prefix/1000 "), "{requests:?}");

    // One is locked, or the store has no such request at all.
    let locked = "<Error><Key>prefix/1</Key><Code>AccessDenied</Code><Message>locked</Message></Error>";
    for reply in [done(locked), code(404, "NoSuchKey"), code(501, "NotImplemented")] {
        let server = Server::start(vec![reply]).await;
        let refused = server.store(3).backend.delete_many(&names[..2]).await;
        assert!(matches!(refused, Err(BackendError::Refused(..))), "{refused:?}");
        assert_eq!(server.count(), 1);
    }
    // A store that is busy is asked again.
    let server = Server::start(vec![code(503, "SlowDown"), done("")]).await;
    server.store(3).backend.delete_many(&names[..2]).await.unwrap();
    assert_eq!(server.count(), 2);
}

#[tokio::test]
async fn a_range_with_status_200_is_taken_and_headers_show_versions_and_expiry() {
    let Reply::Say(status, headers, body) = object(b"bc") else {
        unreachable!()
    };
    let more = "Content-Range: bytes 1-2/4\r\nx-amz-version-id: 7\r\n\
        x-amz-expiration: expiry-date=\"Tue, 26 Jan 2027 00:00:00 GMT\", rule-id=\"a\"\r\n";
    let store = Server::start(vec![Reply::Say(status, headers + more, body)])
        .await
        .store(1);
    store.backend.create("a", &[Bytes::from_static(b"x")]).await.unwrap();
    assert!(
        !store.counters.take_lifecycle().has_versions,
        "Garage answers puts in this way"
    );
    assert_eq!(store.backend.read_range("a", 1..3).await.unwrap(), &b"bc"[..]);
    let lifecycle = store.counters.take_lifecycle();
    assert!(lifecycle.has_versions);
    assert_eq!(lifecycle.expiry.as_deref(), Some("Tue, 26 Jan 2027 00:00:00 GMT"));
}

#[tokio::test]
async fn the_hint_of_a_refused_put_follows_its_cause() {
    for (reply, hint) in [
        (code(403, "RequestTimeTooSkewed"), "set the clock"),
        (code(403, "QuotaExceeded"), "raise the quota"),
        (code(501, "NotImplemented"), "create_only = false"),
        (Reply::Say(413, String::new(), b"<html>".to_vec()), "64 MiB"),
    ] {
        let store = Server::start(vec![reply]).await.store(1);
        let error = store
            .backend
            .create("a", &[Bytes::from_static(b"x")])
            .await
            .unwrap_err();
        assert!(
            error.reason().is_some_and(|reason| reason.hint().contains(hint)),
            "{}",
            chain(&error)
        );
    }
}
