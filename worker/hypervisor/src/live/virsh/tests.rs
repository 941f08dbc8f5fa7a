#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
use std::sync::Arc;

use super::*;
use crate::live::guard::client::Guards;
use crate::live::guard::lock::Lock;
use crate::live::secrets::SecretFolders;
use crate::live::{Bitmaps, LiveConfig, MachineConfig, bitmaps, discover, janitor};

const WEB: &str = "4dea22b3-1d52-d8f3-2516-782e98ab3fa0";
const LIMIT: Duration = Duration::from_secs(60);

/// A script in the place of `virsh`. `$*` is the command with its options, and `$said` a file for what was asked.
struct Played {
    folder: tempfile::TempDir,
    virsh: Virsh,
}

impl Played {
    fn new(script: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("virsh");
        let said = folder.path().join("said");
        // With `-q` before it `virsh` leaves out numbers that we need.
        let begin = "[ \"$1\" = -c ] || exit 9\nshift 2\necho \"$*\" >>\"$said\"";
        let script = format!("said={}\n{begin}\n{script}", said.display());
        tool::install(&path, &script);
        let virsh = Virsh {
            program: path.into_os_string().into_string().unwrap().leak(),
            ..Virsh::new("test:///default")
        };
        Self { folder, virsh }
    }

    fn said(&self) -> Vec<String> {
        let said = std::fs::read_to_string(self.folder.path().join("said")).unwrap_or_default();
        said.lines().map(str::to_owned).collect()
    }
}

fn web() -> MachineId {
    WEB.parse().unwrap()
}

#[test]
fn states_and_jobs_are_read_as_virsh_prints_them() {
    for (text, known) in [
        ("running (booted)\n\n", VmRunState::Running),
        ("paused (I/O error)\n", VmRunState::Paused(PauseReason::IoError)),
        (
            "paused (user)\n",
            VmRunState::Paused(PauseReason::Other(String::from("user"))),
        ),
        ("shut off (destroyed)\n", VmRunState::Off),
        (
            "in shutdown (user)\n",
            VmRunState::Other(String::from("in shutdown (user)")),
        ),
    ] {
        assert_eq!(state(text), known);
    }
    let backup = "Job type:         Unbounded   \nOperation:        Backup      \nTime elapsed:     1092         ms\n";
    assert_eq!(operation(backup).as_deref(), Some("Backup"));
    assert_eq!(operation("Job type:         None        \n"), None);
    let job = " type=pull\n bandwidth=0\n cur=655360\n end=1073741824\n\n";
    assert_eq!((pulled(job), pulled("\n")), (Some(655_360), None));
    let table = " Target   Capacity      Allocation    Physical\n------------------\n vda      10737418240   200704        196616\n sda      -             -             -\n";
    assert_eq!(sizes(table), BTreeMap::from([(String::from("vda"), 10 << 30)]));
}

#[tokio::test]
async fn whether_a_host_can_is_asked_and_not_computed() {
    for (supported, can) in [("yes", true), ("no", false)] {
        let played = Played::new(&format!(
            "echo \"<domainCapabilities><features><backup supported='{supported}'/></features></domainCapabilities>\""
        ));
        assert_eq!(played.virsh.can_back_up().await.unwrap(), can);
    }
    let old = Played::new("echo '<domainCapabilities><features/></domainCapabilities>'");
    assert!(!old.virsh.can_back_up().await.unwrap());
}

#[tokio::test]
async fn only_the_named_mounts_are_frozen_and_their_number_is_told() {
    let played = Played::new("echo 'Froze 2 filesystem(s)'");
    let mounts = ["/srv", "/var/lib/db"].map(str::to_owned);
    assert_eq!(played.virsh.freeze(web(), &mounts, LIMIT).await.unwrap(), 2);
    assert_eq!(played.said(), [format!("domfsfreeze {WEB} /srv /var/lib/db")]);
    let mute = Played::new("echo done");
    assert!(
        mute.virsh.freeze(web(), &[], LIMIT).await.is_err(),
        "nobody said how many"
    );
}

#[tokio::test]
async fn a_machine_that_is_not_here_is_told_from_a_call_that_failed() {
    let other = Played::new("case $1 in list) echo 00000000-0000-4000-8000-000000000000 ;; *) exit 1 ;; esac");
    assert!(matches!(
        other.virsh.job(web()).await,
        Err(HypervisorError::Gone { .. })
    ));
    assert_eq!(other.virsh.state(web()).await.unwrap(), VmRunState::Off);
    let here = Played::new(&format!(
        "case $1 in list) echo {WEB} ;; *) echo 'error: first' >&2; echo 'error: cannot acquire state change lock' >&2; exit 1 ;; esac"
    ));
    let error = here.virsh.job(web()).await.unwrap_err();
    assert!(
        error.to_string().ends_with(": cannot acquire state change lock"),
        "{error}"
    );
}

#[tokio::test]
async fn a_call_that_takes_too_long_is_given_up_by_name() {
    let played = Played::new("exec sleep 60");
    let error = played
        .virsh
        .freeze(web(), &[], Duration::from_millis(200))
        .await
        .unwrap_err();
    assert!(matches!(error, HypervisorError::Silent { .. }), "{error:?}");
    assert!(
        error.to_string().starts_with("could not freeze the file systems"),
        "{error}"
    );
}

#[tokio::test]
async fn a_job_is_known_by_the_socket_of_its_export() {
    let played = Played::new(
        "case $1 in
domjobinfo) printf 'Job type:         Unbounded   \\nOperation:        Backup      \\n' ;;
backup-dumpxml) echo \"<domainbackup mode='pull'><server transport='unix' socket='/d/tresor-01'/></domainbackup>\" ;;
esac",
    );
    let job = played.virsh.job(web()).await.unwrap();
    let socket = Some(String::from("/d/tresor-01"));
    assert_eq!(job, Job::Backup { socket });
}

#[tokio::test]
async fn a_backup_begins_without_a_checkpoint() {
    let played = Played::new("cat \"$4\" >>\"$said\"");
    played.virsh.begin(web(), &Element::new("domainbackup")).await.unwrap();
    let said = played.said();
    assert!(
        said[0].starts_with(&format!("backup-begin {WEB} --backupxml ")),
        "{said:?}"
    );
    assert!(!said[0].contains("checkpoint"), "{said:?}");
    assert_eq!(said[1], "<domainbackup/>");
}

#[tokio::test]
async fn a_guest_agent_tells_of_windows_and_of_a_freeze() {
    let status = |status: &str| format!(r#"[ $1 != guestinfo ] || exit 1; echo '{{"return":"{status}"}}'"#);
    for (script, is_frozen, is_windows, calls) in [
        (String::from("echo 'os.id               : mswindows'"), false, true, 1),
        (String::from("echo 'os.id               : debian'"), false, false, 1),
        (status("frozen"), true, false, 2),
        (status("thawed"), false, false, 2),
        (String::from("exit 1"), false, false, 2),
    ] {
        let played = Played::new(&script);
        assert_eq!(
            played.virsh.guest(web()).await,
            Guest { is_frozen, is_windows },
            "{script}"
        );
        assert_eq!(played.said().len(), calls, "{script}");
    }
}

#[tokio::test]
async fn a_volume_is_found_by_its_pool() {
    let played = Played::new("echo /var/lib/libvirt/images/web.qcow2; echo");
    let path = played.virsh.volume("default", "web.qcow2").await.unwrap();
    assert_eq!(path, PathBuf::from("/var/lib/libvirt/images/web.qcow2"));
    assert_eq!(played.said(), ["vol-path --pool default --vol web.qcow2"]);
}

/// QEMU's own end of the move forgets what is below before its tables are written.
#[tokio::test]
async fn qemu_waits_with_all_data_moved_and_libvirt_lets_go_afterwards() {
    let image = "/vm/vda.qcow2";
    let played = Played::new(&format!(
        r#"case "$*" in
*query-block-jobs*) echo '{{"return":[{{"device":"tresor-pull-libvirt-1-format","status":"pending","offset":9,"len":9}}],"id":"libvirt-9"}}' ;;
*query-named-block-nodes*) echo '{{"return":[{{"node-name":"libvirt-CoR-vda"}},{{"node-name":"libvirt-1-format"}}]}}' ;;
dumpxml*) echo "<domain><name>web</name><uuid>{WEB}</uuid><devices><disk><source file='{image}' index='1'/><target dev='vda'/></disk></devices></domain>" ;;
*block-job-cancel*) [ ! -e "$said.gone" ] || {{ echo '{{"id":"libvirt-7","error":{{"class":"DeviceNotActive","desc":"there is no such job"}}}}'; exit 0; }}
touch "$said.gone"; echo '{{"return":{{}}}}' ;;
*qemu-monitor-command*) echo '{{"return":{{}}}}' ;;
esac"#
    ));
    played.virsh.pull(web(), image).await.unwrap();
    assert_eq!(
        played.virsh.pulled(web(), image).await.unwrap(),
        Some(StreamProgress::All)
    );
    played.virsh.let_go(web(), image).await.unwrap();
    let said = played.said();
    let is_said = |word: &str| said.iter().position(|said| said.contains(word)).unwrap();
    assert!(
        said[is_said("block-stream")].contains(r#""auto-finalize":false"#),
        "{said:?}"
    );
    assert!(!said.concat().contains("query-named-block-nodes"), "{said:?}");
    assert!(is_said("block-job-cancel") < is_said("blockpull"), "{said:?}");

    let refused = played.virsh.let_go(web(), image).await.unwrap_err();
    assert!(refused.to_string().ends_with("there is no such job"), "{refused}");
}

/// A listing in that time crashes QEMU.
#[tokio::test]
async fn no_block_nodes_are_listed_until_libvirt_has_dismissed_its_pull() {
    // The second poll meets a busy libvirt. At the fourth one the job is gone, or the VM is.
    for end in ["true", r#"touch "$said.off"; false"#] {
        let played = Played::new(&format!(
            r#"case $1 in
dumpxml) echo "<domain><name>web</name><uuid>{WEB}</uuid><devices><disk><source file='/vda' index='1'/><target dev='vda'/></disk></devices></domain>" ;;
domstate) [ -e "$said.off" ] && echo 'shut off (destroyed)' || echo 'running (booted)' ;;
blockjob) case $(grep -c ^blockjob "$said") in 1|3) printf ' cur=8\n end=9\n' ;; 2) false ;; *) {end} ;; esac ;;
qemu-monitor-command) echo '{{"return":[]}}' ;;
esac"#
        ));
        let listing = async {
            while !played.said().concat().contains("blockpull") {
                tokio::task::yield_now().await;
            }
            tokio::try_join!(played.virsh.sizes(web()), bitmaps::nodes(&played.virsh, web()))
        };
        tokio::try_join!(played.virsh.let_go(web(), "/vda"), listing).unwrap();
        let said = played.said();
        let before = said
            .iter()
            .take_while(|line| !line.contains("domblkinfo") && !line.contains("block-nodes"));
        assert_eq!(
            before.filter(|line| line.starts_with("blockjob")).count(),
            4,
            "{said:?}"
        );
    }
}

#[tokio::test]
async fn a_full_folder_is_told_from_other_errors() {
    for (said, is_full) in [
        ("vda: unspecified error\\nvdb: no space", true),
        ("vda: unspecified error", false),
        ("No errors found", false),
    ] {
        let played = Played::new(&format!("printf '{said}\\n'"));
        assert_eq!(played.virsh.lacks_room(web()).await.unwrap(), is_full, "{said}");
    }
}

#[tokio::test]
async fn a_machine_that_is_off_has_no_job() {
    let played = Played::new(&format!(
        "case $1 in
list) echo {WEB} ;;
domstate) echo 'shut off (destroyed)' ;;
*) echo 'error: Requested operation is not valid: domain is not running' >&2; exit 1 ;;
esac"
    ));
    assert_eq!(played.virsh.job(web()).await.unwrap(), Job::None);
}

#[tokio::test]
async fn a_job_whose_owner_cannot_be_asked_is_nobody_elses() {
    let job = "printf 'Job type:         Unbounded   \\nOperation:        Backup      \\n'";
    let silent = Played::new(&format!(
        "case $1 in list) echo {WEB} ;; domjobinfo) {job} ;; *) exit 1 ;; esac"
    ));
    assert!(silent.virsh.job(web()).await.is_err());
    // It ends between two questions.
    let ended = Played::new(&format!(
        "case $1 in
list) echo {WEB} ;;
domjobinfo) if [ -e \"$said.asked\" ]; then echo 'Job type:         None'; else {job}; fi ;;
*) touch \"$said.asked\"; exit 1 ;;
esac"
    ));
    assert_eq!(ended.virsh.job(web()).await.unwrap(), Job::None);
}

#[tokio::test]
async fn no_checkpoint_stays_after_a_bitmap_that_could_not_be_removed() {
    let played = Played::new(r#"[ "$1 $#" != "checkpoint-delete 3" ]"#);
    assert!(played.virsh.remove_bitmap(web(), "vda", "tresor-1-2").await.is_err());
    let said = played.said();
    assert!(said[0].ends_with("--redefine"), "{said:?}");
    assert_eq!(said[2], format!("checkpoint-delete {WEB} tresor-1-2 --metadata"));
}

#[tokio::test]
async fn one_disk_without_a_size_hides_no_machine_and_discovery_taints_none() {
    let disks = "<disk type='vhostuser'><source path='/run/spdk'/><target dev='vda'/></disk>
<disk type='file'><source file='/b'/><target dev='vdb'/></disk><disk type='file'><source file='/c'/><target dev='vdc'/></disk>";
    for (state, known) in [
        ("running (booted)", VmRunState::Running),
        ("shut off (shutdown)", VmRunState::Off),
    ] {
        let played = Played::new(&format!(
            r#"case $1 in
list) echo {WEB} ;;
domstate) echo '{state}' ;;
dumpxml) echo "<domain><name>web</name><uuid>{WEB}</uuid><devices>{disks}</devices></domain>" ;;
domblkinfo) [ $3 = vdb ] && printf 'Capacity:       4096\nAllocation:     512\n' ;;
esac"#
        ));
        let (seen, _) = discover::see(&played.virsh, Bitmaps::Memory, web(), &mut None)
            .await
            .unwrap();
        assert_eq!((seen.state, seen.bytes, seen.disks), (known, 4096, 2));
        assert!(!played.said().concat().contains("qemu-monitor-command"));
    }
}

#[derive(Debug)]
struct NoGuards;

#[async_trait]
impl Guards for NoGuards {
    async fn start(&self) -> std::io::Result<tokio::net::UnixStream> {
        Err(std::io::ErrorKind::Unsupported.into())
    }
}

fn config_for_scans(virsh: Virsh, folder: &std::path::Path) -> MachineConfig {
    let host = LiveConfig {
        hypervisor: Some(Arc::new(virsh)),
        guards: Arc::new(NoGuards),
        folders: folder.join("run"),
        scratch: None,
        scratch_free: 0,
        job_max: LIMIT,
        freeze_max: None,
        bitmaps: Bitmaps::Memory,
        secrets: SecretFolders {
            given: folder.join("given"),
            own: folder.join("secrets"),
        },
        shared: folder.join("shared"),
        providers: folder.join("providers"),
        offers: folder.join("offers"),
    };
    host.libvirt().unwrap()
}

#[tokio::test]
async fn a_scan_keeps_a_vm_that_is_undefined_and_defined_again() {
    for (undefined_before, is_defined_again) in [("list", true), ("dumpxml", true), ("list", false)] {
        let Played { folder, virsh } = Played::new(&format!(
            r#"cd "$(dirname "$said")"
[ -e "before-$1" ] && mv "before-$1" undefined
[ -e undefined ] && {{ [ "$1" = list ]; exit; }}
case $1 in
list) echo {WEB} ;;
domstate) echo 'shut off (shutdown)' ;;
dumpxml) echo "<domain><name>web</name><uuid>{WEB}</uuid><devices/></domain>" ;;
esac"#
        ));
        let config = config_for_scans(virsh, folder.path());
        let (mut known, mut in_images) = (BTreeMap::new(), BTreeMap::new());
        let grace = async { panic!("the scan waits although no VM is missing") };
        discover::scan(&config, &mut known, &mut in_images, grace)
            .await
            .unwrap();
        assert!(known.contains_key(&web()));

        std::fs::write(folder.path().join(format!("before-{undefined_before}")), "").unwrap();
        let grace = async {
            if is_defined_again {
                std::fs::remove_file(folder.path().join("undefined")).unwrap();
            }
        };
        discover::scan(&config, &mut known, &mut in_images, grace)
            .await
            .unwrap();
        assert_eq!(known.contains_key(&web()), is_defined_again, "{undefined_before}");
    }
}

#[tokio::test]
async fn a_job_of_ours_is_ended_as_soon_as_nobody_guards_it() {
    let machine = MachineId::random();
    // The job runs until somebody ends it.
    let played = Played::new(&format!(
        "case $1 in
list) echo {machine} ;;
domstate) echo 'running (booted)' ;;
domjobinfo) if [ -e \"$said.ended\" ]; then echo 'Job type:         None'; else
printf 'Job type:         Unbounded   \\nOperation:        Backup      \\n'
fi ;;
backup-dumpxml) echo \"<domainbackup mode='pull'><server transport='unix' socket='$(dirname \"$said\")/tresor-01'/></domainbackup>\" ;;
domjobabort) touch \"$said.ended\" ;;
esac"
    ));
    let aborts = || {
        let said = played.said();
        said.iter().filter(|said| said.starts_with("domjobabort")).count()
    };
    let guard = Lock::take(played.folder.path()).unwrap().unwrap();
    janitor::sweep(&played.virsh, machine).await;
    assert_eq!(aborts(), 0, "its guard looks after it");
    drop(guard);
    janitor::sweep(&played.virsh, machine).await;
    assert_eq!(aborts(), 1);
    assert_eq!(played.virsh.job(machine).await.unwrap(), Job::None);
}

#[tokio::test]
async fn a_copy_tells_a_migration_from_a_shutdown() {
    for (state, activity) in [
        ("running (migrated)", Activity::Active),
        ("paused (user)", Activity::Active),
        ("paused (migrating)", Activity::Unspecified),
        ("shut off (migrated)", Activity::Migrated),
        ("shut off (shutdown)", Activity::Stopped),
        ("shut off (failed)", Activity::Defined),
    ] {
        let played = Played::new(&format!(
            r#"case $1 in
domstate) echo '{state}' ;;
dumpxml) echo "<domain><name>web</name><uuid>{WEB}</uuid></domain>" ;;
esac"#
        ));
        let (_, copy) = discover::current_copy(&played.virsh, web()).await.unwrap();
        assert_eq!(copy.activity(), activity, "{state}");
    }
}

/// The clock jumps once the start hangs.
#[tokio::test]
async fn a_start_that_times_out_is_judged_by_the_state_of_the_vm() {
    for (state, has_started) in [("running (booted)", true), ("paused (starting up)", false)] {
        let played = Played::new(&format!("[ $1 != start ] || exec tail -f /dev/null\necho '{state}'"));
        let jump = async {
            while played.said().is_empty() {
                tokio::task::yield_now().await;
            }
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(3600)).await;
            tokio::time::resume();
        };
        let (started, ()) = tokio::join!(played.virsh.start(web()), jump);
        match started {
            Ok(()) => assert!(has_started),
            Err(HypervisorError::Silent { after, .. }) => assert!(!has_started && after.as_secs() > 300),
            Err(error) => panic!("{error}"),
        }
    }
}
