//! The requests for versions and locks in the three dialects, against a scripted server.

use bytes::Bytes;
use tresor_storage::backend::{History, Lock, Secret, StoreConfig, Version, open};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

use super::answers::{Reply, Server, code};

/// The settings for the provider that `url` names.
pub(super) fn config_for(url: &str, server: &Server) -> StoreConfig {
    let is_google = url.starts_with("gs");
    let key = if is_google {
        r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#
    } else {
        "a2V5"
    };
    StoreConfig {
        secret_access_key: Some(Secret::new(key)),
        ..server.config(1)
    }
}

/// Lists two pages, puts a pack, and extends, reads and deletes a lock. Each of `expected` must be in one of the requests.
async fn speaks(url: &str, pages: [String; 2], lock: &str, expected: &[&str]) {
    let head = format!("ETag: \"1\"\r\nDate: Tue, 01 Jan 2030 00:00:00 GMT\r\n{lock}");
    let bodies = pages.into_iter().chain(vec![String::new(); 5]);
    let server = Server::start(bodies.map(|body| Reply::Say(200, head.clone(), body.into())).collect()).await;
    let config = config_for(url, &server);
    let policy = LockPolicy {
        period: 86_400,
        is_governance: false,
    };
    let store = open(url, &config).unwrap().locked(policy);
    let versions = store.versions().unwrap();
    let history = History::of(&*versions, "packs/a").await.unwrap();
    assert_eq!(Vec::from_iter(history.versions().map(|version| version.length)), [1, 2]);
    assert_eq!(history.current(), history.entries.last());
    store
        .backend
        .create("packs/b", &[Bytes::from_static(b"b")])
        .await
        .unwrap();
    assert_eq!(server.count(), 3, "a locked put is one request");
    let (oldest, lock) = (
        &history.entries[0],
        Lock {
            until: StoreTime::parse("2031-01-01T00:00:00Z").unwrap(),
            is_governance: false,
        },
    );
    versions.set_lock(oldest, lock).await.unwrap();
    assert_eq!(versions.lock_of(oldest).await.unwrap(), Some(lock));
    versions.delete_version(oldest).await.unwrap();
    let sent = server.requests.lock().unwrap().join("\n").to_lowercase();
    for text in expected {
        assert!(sent.contains(text), "{text} is not in {sent}");
    }
    assert_eq!(sent.matches("authorization:").count(), server.count(), "{sent}");
}

fn s3_pages() -> [String; 2] {
    [(2, true), (1, false)].map(|(id, is_first)| {
        format!(
            "<ListVersionsResult><IsTruncated>{is_first}</IsTruncated><NextKeyMarker>v/a&amp; b</NextKeyMarker>\
             <NextVersionIdMarker>{id}</NextVersionIdMarker><Version><Key>v/packs/a</Key><VersionId>{id}</VersionId><Size>{id}</Size>\
             <IsLatest>{is_first}</IsLatest><LastModified>2029-01-01T00:00:00.000Z</LastModified></Version></ListVersionsResult>"
        )
    })
}

#[tokio::test]
async fn s3_locks_by_its_own_clock() {
    let lock =
        "x-amz-object-lock-mode: COMPLIANCE\r\nx-amz-object-lock-retain-until-date: 2031-01-01T00:00:00.000Z\r\n";
    let expected = [
        "key-marker=v%2fa%26%20b&version-id-marker=2",
        "retain-until-date: 2030-01-10t00",
        ";x-amz-object-lock-mode;",
        "put /bucket/v/packs/a?versionid=1&retention=",
        "delete /bucket/v/packs/a?versionid=1",
    ];
    speaks("s3://bucket/v", s3_pages(), lock, &expected).await;
}

#[tokio::test]
async fn google_locks_generations() {
    let lock = "x-goog-object-lock-mode: COMPLIANCE\r\nx-goog-object-lock-retain-until-date: 2031-01-01T00:00:00Z\r\n";
    let expected = [
        "list-objects-format: enabled",
        "x-goog-object-lock-retain-until-date: 2030-01-10t00",
        "put /bucket/v/packs/a?generation=1&retention=",
    ];
    speaks("gs://bucket/v", s3_pages(), lock, &expected).await;
}

#[tokio::test]
async fn azure_sets_immutability_policies() {
    let pages = [(1, "", "<NextMarker>m</NextMarker>"), (2, "<IsCurrentVersion>true</IsCurrentVersion>", "<NextMarker />")].map(|(day, current, next)| {
        format!(
            "<EnumerationResults><Blobs><Blob><Name>v/packs/a</Name><VersionId>2029-01-0{day}T00:00:00.1234567Z</VersionId>{current}\
             <Properties><Content-Length>{day}</Content-Length></Properties></Blob></Blobs>{next}</EnumerationResults>"
        )
    });
    let lock = "x-ms-immutability-policy-mode: locked\r\nx-ms-immutability-policy-until-date: Wed, 01 Jan 2031 00:00:00 GMT\r\n";
    speaks(
        "az://bucket/v",
        pages,
        lock,
        &[
            "marker=m",
            "until-date: thu, 10 jan 2030 00",
            "z&comp=immutabilitypolicies",
        ],
    )
    .await;
}

#[tokio::test]
async fn google_turns_governance_into_compliance_with_a_bypass_and_keeps_the_later_date() {
    let present =
        "x-goog-object-lock-mode: GOVERNANCE\r\nx-goog-object-lock-retain-until-date: 2032-01-01T00:00:00Z\r\n";
    let server = Server::start(vec![
        code(403, "AccessDenied"),
        Reply::Say(200, present.into(), Vec::new()),
    ])
    .await;
    let store = open("gs://bucket/v", &config_for("gs", &server)).unwrap();
    let until = StoreTime::parse("2031-01-01T00:00:00Z").unwrap();
    let version = Version {
        name: "packs/a".into(),
        id: "1".into(),
        created: until,
        length: 1,
        is_current: true,
        is_marker: false,
    };
    let versions = store.versions().unwrap();
    versions
        .set_lock(
            &version,
            Lock {
                until,
                is_governance: false,
            },
        )
        .await
        .unwrap();
    versions
        .set_lock(
            &version,
            Lock {
                until: StoreTime::parse("2032-01-01T00:00:00Z").unwrap(),
                is_governance: false,
            },
        )
        .await
        .unwrap();

    let sent = server.requests.lock().unwrap();
    let bypasses = sent
        .iter()
        .map(|request| request.contains("x-goog-bypass-governance-retention: true"));
    assert_eq!(Vec::from_iter(bypasses), [false, false, true, false]);
    let body_hash = |number: usize| {
        sent[number]
            .lines()
            .find(|line| line.starts_with("content-md5"))
            .unwrap()
    };
    assert_eq!(body_hash(2), body_hash(3));
}
