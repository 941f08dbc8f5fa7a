//! The storage class in the requests of the three providers, against a scripted server.

use tresor_storage::backend::open;
use tresor_vocabulary::storage_class::{PACK_BYTES_MIN, StorageClass};

use super::answers::{Reply, Server};
use super::versions::config_for;

#[tokio::test]
async fn only_large_packs_get_the_storage_class() {
    let objects = [
        ("packs/a", PACK_BYTES_MIN),
        ("packs/b", PACK_BYTES_MIN - 1),
        ("index/c", PACK_BYTES_MIN),
    ];
    for (url, class, header) in [
        (
            "s3://bucket/v",
            StorageClass::S3GlacierIr,
            "x-amz-storage-class: GLACIER_IR",
        ),
        ("az://bucket/v", StorageClass::AzureCold, "x-ms-access-tier: Cold"),
        (
            "gs://bucket/v",
            StorageClass::GoogleColdline,
            "x-goog-storage-class: COLDLINE",
        ),
    ] {
        let replies = objects.map(|_| Reply::Say(200, "ETag: \"1\"\r\n".into(), Default::default()));
        let server = Server::start(replies.into()).await;
        let store = open(url, &config_for(url, &server)).unwrap().with_pack_class(class);
        for (name, size) in objects {
            store.backend.create(name, &[vec![b'x'; size].into()]).await.unwrap();
        }
        let requests = server.requests.lock().unwrap();
        assert_eq!(
            Vec::from_iter(requests.iter().map(|request| request.contains(header))),
            [true, false, false],
            "{url}"
        );
    }
}
