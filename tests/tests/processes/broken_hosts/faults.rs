//! The means to break a host: a disk that hangs or fills, a mount that vanishes, and a bucket that checks credentials.

use std::fs::{File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::super::host::said;
use super::super::program::{Process, until_for_good};

/// An ext4 file system on a loop device. It is unmounted on drop.
pub(super) struct LoopDisk(PathBuf);

impl LoopDisk {
    pub(super) fn mount(folder: PathBuf) -> Self {
        let image = folder.with_extension("ext4");
        File::create(&image).unwrap().set_len(256 << 20).unwrap();
        std::fs::create_dir_all(&folder).unwrap();
        said(
            Command::new("mke2fs")
                .args(["-q", "-t", "ext4", "-b", "4096"])
                .arg(&image),
        );
        said(Command::new("mount").args(["-o", "loop"]).args([&image, &folder]));
        std::fs::remove_dir(folder.join("lost+found")).unwrap();
        std::fs::set_permissions(&folder, Permissions::from_mode(0o700)).unwrap();
        Self(folder)
    }

    /// Makes every write hang.
    pub(super) fn freeze(&self) {
        said(Command::new("fsfreeze").arg("--freeze").arg(&self.0));
    }

    /// Leaves no free block.
    pub(super) fn fill(&self) {
        let mut file = File::create(self.0.join("filler")).unwrap();
        for length in [1 << 20, 4096] {
            let block = vec![1; length];
            let error = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err);
            assert_eq!(error.unwrap().kind(), ErrorKind::StorageFull);
            // The file system reserves too much for delayed writes, and returns that now.
            file.sync_all().unwrap();
        }
    }
}

impl Drop for LoopDisk {
    /// A process that waits for a frozen disk cannot be killed. So drop the disk before the cluster.
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0).output();
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

/// Hides a directory from one process. `ip netns exec` has given it a mount namespace of its own.
pub(super) fn hide_from(process: u32, folder: &Path) {
    let inside = ["--target", &process.to_string(), "--mount"];
    said(
        Command::new("nsenter")
            .args(inside)
            .args(["mount", "-t", "tmpfs", "tmpfs"])
            .arg(folder),
    );
}

const ENDPOINT: &str = "10.77.0.254:9000";
const ACCESS_KEY: &str = "tresor-test";
pub(super) const SECRET: &str = "the-right-secret";

/// Starts MinIO at the network's switch, with the bucket `vaults`.
pub(super) fn start_minio(folder: &Path) -> Process {
    let named = |name| std::env::var_os(name).map(PathBuf::from);
    let cache = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")));
    let servers = named("TRESOR_TEST_SERVERS").unwrap_or_else(|| cache.unwrap().join("tresor/servers"));
    std::fs::create_dir_all(folder).unwrap();
    let program = |name: &str| {
        let mut command = Command::new(servers.join("conda/bin").join(name));
        command.current_dir(folder).env_clear().env("HOME", folder);
        command.env("PATH", "/usr/bin:/bin");
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE", "MC_UPDATE"].map(|name| (name, "off")));
        command
    };
    let mut minio = program("minio");
    minio.args(["server", "--address", ENDPOINT, "data"]);
    minio.envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET)]);
    let server = Process::start(minio, &folder.join("log"));
    until_for_good("the bucket is made", || {
        let mut mc = program("mc");
        mc.env("MC_HOST_m", format!("http://{ACCESS_KEY}:{SECRET}@{ENDPOINT}"));
        let made = mc.args(["mb", "--ignore-existing", "m/vaults"]).output().unwrap();
        made.status.success().then_some(())
    });
    server
}

/// Writes the settings for that bucket into a home.
pub(super) fn set_credentials(home: &Path, secret: &str) {
    std::fs::create_dir_all(home).unwrap();
    let file = home.join("secret");
    std::fs::write(&file, secret).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let settings = format!(
        "[stores.\"s3://vaults\"]\nendpoint = \"http://{ENDPOINT}\"\nregion = \"us-east-1\"\nallow_http = true\n\
         access_key_id = \"{ACCESS_KEY}\"\nsecret_access_key_file = \"{}\"\n",
        file.display()
    );
    std::fs::write(home.join("config.toml"), settings).unwrap();
}
