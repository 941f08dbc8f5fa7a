//! Key managers: programs that wrap a key slot's secret with a key that the customer holds.
//!
//! Tresor runs `DIRECTORY/NAME wrap|unwrap KEY VAULT_ID`, with the bytes on standard input and output. Each call blocks.
//! A wrapped secret is the secret's id, followed by the program's output. The id reveals a wrong answer.

use std::fmt;
use std::io::{self, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use zeroize::Zeroizing;

use crate::ids::{VaultId, hex};
use crate::rule::{Rule, holds};

/// The name of the key slot that a primary site makes for its standby. Further ones add a number, as in `standby-2`.
pub const STANDBY_SLOT: &str = "standby";

/// Whether a key slot has the name of a standby site's.
pub fn is_standby_slot(name: &str) -> bool {
    let number = |rest: &str| {
        rest.strip_prefix('-')
            .is_some_and(|number| number.parse::<u32>().is_ok())
    };
    name.strip_prefix(STANDBY_SLOT)
        .is_some_and(|rest| rest.is_empty() || number(rest))
}

/// The default directory of the programs.
pub const DIRECTORY: &str = "/etc/tresor/key-managers";
/// The longest wrapped secret. RSA-4096 needs about 800 bytes as text, with its key's URL.
pub const WRAPPED_MAX: usize = 4096;
/// The longest `NAME:KEY`.
pub const LABEL_MAX: usize = 400;
const POLL: Duration = Duration::from_millis(5);

/// The secret of a key slot.
pub type Secret = Zeroizing<[u8; 32]>;
/// Identifies a secret, and reveals nothing about it.
pub type SecretId = [u8; 16];

/// The id of a vault's secret.
pub fn secret_id(vault: VaultId, secret: &[u8; 32]) -> SecretId {
    let (mut hasher, mut id) = (blake3::Hasher::new_derive_key("tresor v1 id of a slot secret"), [0; 16]);
    hasher.update(secret).update(&vault.0).finalize_xof().fill(&mut id);
    id
}

/// `NAME:KEY`: a program, and the key that it uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagedKey {
    program: String,
    key: String,
}

impl FromStr for ManagedKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (program, key) = text.split_once(':').unwrap_or_default();
        // Programs pass KEY on as an argument or in a URL, so it must not look like an option or leave its path.
        let is_plain = |part: &str, more: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
        };
        if !is_plain(program, "-_") || !is_plain(key, "-_./:@=") || key.contains("..") || text.len() > LABEL_MAX {
            return Err(String::from(
                "must be NAME:KEY, such as transit:backups; KEY has letters, digits and -_./:@=",
            ));
        }
        Ok(Self {
            program: program.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for ManagedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.program, self.key)
    }
}

/// The key managers of this host. Errors are messages for the operator.
#[derive(Debug, Clone)]
pub struct KeyManagers {
    /// Where the programs are.
    pub directory: PathBuf,
    /// The time limit of one call.
    pub timeout: Duration,
}

impl Default for KeyManagers {
    fn default() -> Self {
        Self {
            directory: DIRECTORY.into(),
            timeout: Duration::from_secs(20),
        }
    }
}

impl KeyManagers {
    /// Wraps a secret. ◆ It also unwraps the result, because a role that may only wrap would lock everybody out.
    pub fn wrap(&self, key: &ManagedKey, vault: VaultId, secret: &[u8; 32]) -> Result<Vec<u8>, String> {
        let output = self.run("wrap", key, vault, secret)?;
        let wrapped = [&secret_id(vault, secret)[..], &output].concat();
        if output.is_empty() || wrapped.len() > WRAPPED_MAX || reveals(&output, secret) {
            return Err(format!(
                "key manager {key} answered wrap with something that is not a wrapped secret"
            ));
        }
        if holds(Rule::Unwrap) {
            self.unwrap(key, vault, &wrapped)?;
        }
        Ok(wrapped)
    }

    /// Unwraps the result of [`Self::wrap`].
    pub fn unwrap(&self, key: &ManagedKey, vault: VaultId, wrapped: &[u8]) -> Result<Secret, String> {
        let parts = wrapped.split_first_chunk().filter(|_| wrapped.len() <= WRAPPED_MAX);
        let (id, input) = parts.ok_or("the wrapped secret is damaged")?;
        let secret = <[u8; 32]>::try_from(self.run("unwrap", key, vault, input)?.as_slice()).map(Zeroizing::new);
        let secret = secret.ok().filter(|secret| secret_id(vault, secret) == *id);
        secret.ok_or_else(|| format!("key manager {key} answered unwrap with something that is not the secret"))
    }

    fn run(&self, verb: &str, key: &ManagedKey, vault: VaultId, input: &[u8]) -> Result<Zeroizing<Vec<u8>>, String> {
        let mut command = Command::new(crate::trusted_program::find(
            "key manager",
            &self.directory,
            &key.program,
        )?);
        // The program inherits the environment, because cloud clients find their credentials there.
        command
            .args([verb, &key.key, &vault.to_string()])
            .current_dir("/")
            .process_group(0);
        let failed = |why: &dyn fmt::Display| format!("key manager {key} could not {verb}: {why}");
        let child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = child.map_err(|error| failed(&error))?;
        let [mut output, mut errors] = [(); 2].map(|()| Zeroizing::new(Vec::with_capacity(2 * WRAPPED_MAX)));
        match self.wait(&mut child, input, &mut output, &mut errors) {
            Ok(status) if status.success() => Ok(output),
            Ok(status) if errors.trim_ascii().is_empty() || verb == "wrap" && reveals(&errors, input) => {
                Err(failed(&status))
            }
            Ok(_) => {
                let text =
                    String::from_utf8_lossy(&errors[errors.len().saturating_sub(300)..]).replace(char::is_control, " ");
                Err(failed(&Vec::from_iter(text.split_whitespace()).join(" ")))
            }
            Err(error) => {
                let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
                let _ = child.wait();
                Err(failed(&error))
            }
        }
    }

    /// Waits for the exit, not for EOF, because the program may leave an agent that holds its pipes.
    fn wait(
        &self,
        child: &mut Child,
        input: &[u8],
        output: &mut Vec<u8>,
        errors: &mut Vec<u8>,
    ) -> io::Result<ExitStatus> {
        // The input fits into a pipe. A program that reads none of it reports its own error.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
        let (mut stdout, mut stderr) = child
            .stdout
            .take()
            .zip(child.stderr.take())
            .ok_or(io::ErrorKind::BrokenPipe)?;
        rustix::io::ioctl_fionbio(&stdout, true)?;
        rustix::io::ioctl_fionbio(&stderr, true)?;
        let deadline = Instant::now() + self.timeout;
        loop {
            let status = child.try_wait()?;
            read_tail(&mut stdout, output);
            read_tail(&mut stderr, errors);
            match status {
                Some(status) => return Ok(status),
                None if Instant::now() < deadline => std::thread::sleep(POLL),
                None => return Err(io::Error::other(format!("it gave no answer within {:?}", self.timeout))),
            }
        }
    }
}

/// Reads what a pipe has now, and keeps the last [`WRAPPED_MAX`] bytes.
fn read_tail(pipe: &mut impl Read, kept: &mut Vec<u8>) {
    // An empty pipe ends the read with an error.
    let _ = pipe.take(1 << 16).read_to_end(kept);
    kept.drain(..kept.len().saturating_sub(WRAPPED_MAX));
}

fn reveals(output: &[u8], secret: &[u8]) -> bool {
    let text = Zeroizing::new(hex(secret));
    [secret, text.as_bytes()]
        .iter()
        .any(|form| output.windows(form.len()).any(|part| part == *form))
}
