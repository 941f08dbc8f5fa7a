//! Key slots and key managers in real clusters.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tresor_testkit::key_manager::TestKeyManager;
use tresor_testkit::wait::{Wait, until};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::key_manager::KeyManagers;

use super::cluster::{Cluster, Pace, Place};
use super::program::{Ran, command, program};

struct Keyed {
    cluster: Cluster,
    manager: Option<TestKeyManager>,
}

impl Keyed {
    fn start(coordinators: usize) -> Option<Self> {
        Self::with(Cluster::start_paced(coordinators, Pace::Endless), "w1")
    }

    fn with(mut cluster: Cluster, worker: &str) -> Option<Self> {
        cluster.add_worker(worker);
        Some(Self {
            manager: Some(TestKeyManager::install(&cluster.path("key-managers"))?),
            cluster,
        })
    }

    /// This needs no root.
    fn without_manager() -> Self {
        let mut cluster = Cluster::start_paced(1, Pace::Endless);
        cluster.add_worker("w1");
        Self { cluster, manager: None }
    }

    fn manager(&self) -> &TestKeyManager {
        self.manager.as_ref().unwrap()
    }

    /// Runs a command line, in which `@` is the test's directory. `alone` or `home` at its start leaves the cluster out.
    fn run(&self, line: &str) -> Ran {
        let line = line
            .replace("alone", "home --store file://@store")
            .replace('@', &self.cluster.text(""));
        match &Vec::from_iter(line.split(' '))[..] {
            ["home", words @ ..] => Ran::new(
                words,
                command(&self.cluster.path("other"), None, words).output().unwrap(),
            ),
            words => self.cluster.run(words, &[]),
        }
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        // The leader learns the version of a new coordinator only in its next pass.
        let ran = Wait::begin().poll("all hosts have reported", || {
            Some(self.run(line)).filter(|ran| !ran.stderr.contains("have not reported yet"))
        });
        assert_eq!(ran.code, 0, "{ran}");
        ran.stdout
    }

    #[track_caller]
    fn fails(&self, line: &str, why: &str) {
        let ran = self.run(line);
        assert!(
            ran.code != 0 && (ran.stdout.contains(why) || ran.stderr.contains(why)),
            "{ran}"
        );
    }

    fn sh(&self, script: &str) {
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(self.cluster.path(""))
                .status()
                .unwrap()
                .success(),
            "{script}"
        );
    }
}

#[test]
fn a_managed_vault_needs_a_second_key_and_a_faulty_manager_changes_none() {
    let Some(mut it) = Keyed::start(2) else { return };
    it.ok("vault create main --store file://@store --key-manager test:first");
    let bytes = it.cluster.fill("web", 1, 1 << 16);
    it.fails("backup --item web", "second key");
    it.ok("vault recovery-kit main --out @kit");
    it.ok("backup --item web");
    assert_eq!(
        it.ok("vault key check").matches("\"OK\"").count(),
        2,
        "both coordinators unwrap"
    );

    it.ok("vault verify main");
    it.sh("cp -r store before");
    for (fault, why) in [
        (
            "[ $1 = wrap ] || { echo denied >&2; exit 1; }",
            "could not unwrap: denied",
        ),
        ("head -c 32 /dev/zero; exit", "not the secret"),
        ("exec cat", "not a wrapped secret"),
    ] {
        it.manager().set_fault(fault);
        it.fails("vault key rotate", why);
        it.sh("diff -r before/keys store/keys");
    }
    it.fails("vault key check", "WARNING");
    it.cluster.assert_restores("web", "w1", &bytes);
    it.manager().set_fault("");
    it.ok("vault key rotate --key-manager test:second");
    it.sh("diff -r before/packs store/packs; rm -r key-managers/first");
    it.ok("alone point list --key-manager test:second");

    // The store names the right key, but only the command may choose one.
    it.cluster.kill("c1");
    it.cluster.kill("c2");
    let calls = it.manager().calls().len();
    it.fails("alone point list --key-manager test:other", "test:other");
    it.fails("alone point list", "key");
    assert!(!it.manager().calls()[calls..].contains("second"));
    it.fails(
        "home cluster vault-key --store file://@store --cluster-key @c1/cluster.key @platform.key",
        "key",
    );
    it.ok("alone restore web --recovery-kit @kit --to @back.raw");
    assert!(std::fs::read(it.cluster.path("back.raw")).unwrap() == bytes);
}

#[test]
fn the_removed_platform_key_and_the_old_revision_open_no_later_backup() {
    let Some(it) = Keyed::start(1) else { return };
    it.cluster.make_vault();
    let bytes = it.cluster.fill("old", 1, 1 << 16);
    it.ok("backup --item old");
    it.fails("vault key remove cluster", "key");
    it.ok("vault key rotate");
    it.ok("home cluster vault-key --store file://@store --cluster-key @c1/cluster.key @platform.key");
    it.ok("vault key add mine --key-manager test:first");
    it.fails("vault key remove cluster", "only full key");
    it.ok("vault key confirm-single");
    it.sh("cp -r store before");
    it.ok("vault key remove cluster");
    it.sh("diff -r before/packs store/packs");
    it.fails("vault export-key main @exported.key", "key manager");
    it.cluster.assert_restores("old", "w1", &bytes);
    let bytes = it.cluster.fill("new", 2, 1 << 16);
    it.ok("backup --item new");
    it.cluster.assert_restores("new", "w1", &bytes);

    it.fails("alone point list --key-file @platform.key", "key");
    it.sh("rm -r store/keys; cp -r before/keys store");
    assert!(
        it.run("alone point list --key-file @platform.key")
            .stdout
            .contains("old")
    );
    it.fails("alone restore new --key-file @platform.key --to @new.raw", "");
}

#[test]
fn a_home_opens_its_vault_through_a_key_manager() {
    let Some(it) = Keyed::start(1) else { return };
    it.sh("seq 100000 | head -c 65536 >disk.raw");
    it.ok("home vault create main --store file://@store --key-manager test:first");
    it.fails("home backup @disk.raw --item web", "second key");
    it.ok("home vault recovery-kit --out @kit");
    it.ok("home backup @disk.raw --item web");
    it.ok("home vault key rotate");
    it.manager().set_fault("echo denied >&2; exit 1");
    for line in [
        "home restore web --to @back.raw",
        "home backup @disk.raw --item web",
        "home vault key check",
    ] {
        it.fails(line, "denied");
    }
    it.manager().set_fault("");
    it.ok("home restore web --to @back.raw");
    it.sh("cmp disk.raw back.raw");
}

#[test]
fn a_standby_warns_of_a_rotation_and_imports_only_a_key_that_works() {
    let Some((a, b)) = Keyed::start(1).zip(Keyed::with(
        Cluster::start_at(&[Place::loopback(2)], Pace::Endless),
        "w2",
    )) else {
        return;
    };
    let at_b = |line: &str| line.replace('%', &a.cluster.text(""));
    a.ok("vault create main --store file://@store --region a --key-manager test:first");
    a.ok("vault key add old --new-key-file @old.key");
    a.ok("vault store add main file://@second --region b --yes");
    b.ok(&at_b("vault standby main --store file://%second --key-file %old.key"));
    a.ok("vault key add new --new-key-file @new.key");
    a.ok("vault key remove old");
    until("the standby warns", || {
        b.run("vault key check").stdout.contains("key import")
    });
    b.fails(&at_b("vault key import --key-file %old.key"), "does not open");
    b.ok(&at_b("vault key import --key-file %new.key"));
}

#[test]
fn a_cluster_is_restored_from_a_catalogue_that_is_older_than_a_rotation() {
    let mut it = Keyed::without_manager();
    it.cluster.make_vault();
    it.ok("vault recovery-kit main --out @kit");
    let is_done = |job: &serde_json::Value| job["kind"] == "catalogue" && job["state"] == "done";
    until("the store has a catalogue", || {
        it.run("job list").value()["jobs"]
            .as_array()
            .unwrap()
            .iter()
            .any(is_done)
    });
    it.cluster.pause(&["w1"]);
    it.sh("cp -r store/catalog before; cp c1/cluster.key .");
    it.cluster.resume("w1");
    it.ok("vault key rotate");
    it.cluster.kill("w1");
    it.sh("rm -r store/catalog; mv before store/catalog");
    let (url, key) = (
        format!("file://{}", it.cluster.text("store")),
        it.cluster.text("cluster.key"),
    );
    it.cluster.begin_again(
        &["restore", "--from-store", &url, "--cluster-key", &key, "--yes"],
        "d1",
        2,
    );
    it.cluster.add_worker("w2");
    until("the vault is ready", || {
        it.run("vault show main").value()["state"] == "ready"
    });
}

#[test]
fn a_key_manager_that_hangs_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let Some(manager) = TestKeyManager::install(folder.path()) else {
        return;
    };
    manager.set_fault("exec tail -f /dev/null");
    let programs = KeyManagers {
        directory: folder.path().to_owned(),
        timeout: Duration::ZERO,
    };
    let error = programs
        .wrap(&"test:first".parse().unwrap(), VaultId([1; 16]), &[7; 32])
        .unwrap_err();
    assert!(error.contains("no answer"), "{error}");
}

#[test]
#[ignore = "long tier"]
fn long_a_test_fails_without_each_rule() {
    for (rule, test, cause) in [
        ("Unwrap", "a_managed_vault_needs", "vault key rotate"),
        ("SecondSlot", "a_managed_vault_needs", "backup --item web"),
        ("Generation", "the_removed_platform_key", "restore new"),
    ] {
        let ran = Command::new(std::env::current_exe().unwrap())
            .arg(test)
            .env("TEST_WITHOUT_RULE", rule)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&ran.stdout);
        assert!(!ran.status.success() && said.contains(cause), "{rule}: {said}");
    }
}

fn passes(script: &str, arguments: &[&str]) -> bool {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts").join(script);
    Command::new(script)
        .arg(program())
        .args(arguments)
        .status()
        .unwrap()
        .success()
}

#[test]
#[ignore = "long tier"]
fn long_vault_holds_the_key() {
    assert!(passes("test-key-manager.sh", &["transit"]));
}

#[test]
#[ignore = "long tier"]
fn long_motos_kms_holds_the_key() {
    assert!(passes("test-key-manager.sh", &["aws-kms"]));
}

#[test]
#[ignore = "long tier"]
fn long_softhsm_holds_the_key_and_killed_rotations_lock_nobody_out() {
    assert!(passes("test-key-manager.sh", &["pkcs11"]));
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_with_luks_and_an_encrypted_tpm_boots_on_a_second_libvirt() {
    assert!(passes("test-encrypted-vm.sh", &[]));
}
