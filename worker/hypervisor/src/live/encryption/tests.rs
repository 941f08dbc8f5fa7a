#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use tresor_worker_disk::qemu::{Access, Node, QemuExport};
use tresor_worker_disk::source::SourceSpec;
use tresor_worker_disk::{qemu, source};

use super::*;
use crate::live::instant_restore::overlay::{self, Luks};

#[tokio::test]
async fn an_encrypted_overlay_holds_no_plain_text_and_opens_only_with_its_secret() {
    let (folder, secret) = (tempfile::tempdir().unwrap(), Secret::random().unwrap());
    let [base, image, copy] = ["base.raw", "top.qcow2", "copy.qcow2"].map(|name| folder.path().join(name));
    std::fs::write(&base, vec![1; 1 << 20]).unwrap();
    let luks = Luks::new(secret.clone()).await.unwrap();
    overlay::write(&std::fs::File::create(&image).unwrap(), 1 << 20, "", &[], Some(&luks)).unwrap();
    let node = Node::file(&image, DiskFormat::Qcow2).with_secret(Some(&secret));
    let export = QemuExport::open(&node, Access::Write).await.unwrap();
    export.client.write(0, vec![vec![7; 1 << 16].into()]).await.unwrap();
    export.close().await.unwrap();
    qemu::stand_on(&image, base.to_str().unwrap(), Some(&secret))
        .await
        .unwrap();
    qemu::flatten(&image, &copy, Some(&secret)).await.unwrap();

    for path in [image, copy] {
        assert!(
            std::fs::read(&path)
                .unwrap()
                .chunks(512)
                .all(|sector| sector != [7; 512])
        );
        let spec = SourceSpec::new(path);
        for wrong in [None, Secret::random().ok()] {
            assert!(source::open_encrypted(&spec, vec![wrong]).await.is_err());
        }
        let disk = source::open_encrypted(&spec, vec![Some(secret.clone())]).await.unwrap();
        assert_eq!(disk.read((1 << 16) - 1, source::buffer(2)).await.unwrap()[..], [7, 1]);
    }
}
