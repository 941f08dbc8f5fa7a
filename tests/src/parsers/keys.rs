//! What opens a vault: revisions of its keys, key files and recovery kits.

use bytes::Bytes;
use tresor_storage::keys::{
    Key, KeyFile, NewKeySlot, RecoveryKit, RevisionObject, Stamp, Unlock, first_revision, open_revisions,
};
use tresor_storage::vault::names;

use super::{KEYRING, VAULT, WRITER};
use crate::random::Random;

pub(super) fn key_revision(bytes: &[u8]) {
    let object = RevisionObject {
        name: names::key_revision(1, WRITER),
        bytes: Bytes::copy_from_slice(bytes),
    };
    let _ = open_revisions(VAULT, None, &[object], &Unlock::File(Key::from_bytes([6; 32])));
}

pub(super) fn revision_sample(_: &mut Random) -> Vec<u8> {
    let stamp = Stamp {
        writer: WRITER,
        claim: 1,
        now: String::from("2026-01-01T00:00:00Z"),
    };
    let slot = NewKeySlot::full("platform", Unlock::File(Key::from_bytes([6; 32])));
    first_revision(VAULT, [0; 32], &stamp, KEYRING.clone(), &[slot])
        .unwrap()
        .object
        .bytes
        .to_vec()
}

pub(super) fn key_file(bytes: &[u8]) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), bytes).unwrap();
    let _ = KeyFile::load(file.path(), Some(VAULT));
}

pub(super) fn key_file_sample(_: &mut Random) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("key");
    KeyFile::create(&path, VAULT, &Key::from_bytes([6; 32])).unwrap();
    std::fs::read(path).unwrap()
}

pub(super) fn recovery_kit(bytes: &[u8]) {
    if let Ok(kit) = RecoveryKit::from_text(&String::from_utf8_lossy(bytes)) {
        assert_eq!(RecoveryKit::from_text(&kit.to_text()).unwrap().secret, kit.secret);
    }
}

pub(super) fn kit_sample(_: &mut Random) -> Vec<u8> {
    let kit = RecoveryKit {
        endpoints: Vec::new(),
        vault: VAULT,
        vault_name: String::from("main"),
        slot: String::from("kit"),
        header_hash: Some([8; 32]),
        stores: vec![String::from("memory://x")],
        made_at: String::from("2026-01-01T00:00:00Z"),
        secret: Key::from_bytes([6; 32]),
    };
    kit.to_text().as_bytes().to_vec()
}
