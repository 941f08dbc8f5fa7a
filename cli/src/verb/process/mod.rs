//! Commands that make a cluster and run its processes.

pub(super) mod coordinator;
pub(super) mod guard;
pub(super) mod init;
pub(super) mod lab;
pub(super) mod node;
pub(super) mod serve;
pub(super) mod worker;

use std::os::fd::AsFd as _;
use std::path::Path;

use tokio::net::UnixStream;
use tresor_cli_base::config::read_text;
use tresor_cli_base::embedded::failed;
use tresor_cli_base::error::CliError;
use tresor_proto::token::JoinToken;
use zeroize::Zeroizing;

/// Rejects options that only a joining process needs, if `--join` is missing.
fn check_joining(join: &[String], for_joining: &[(&str, bool)], example: &str) -> Result<(), CliError> {
    match for_joining.iter().find(|(_, is_given)| *is_given) {
        Some((option, _)) if join.is_empty() => Err(CliError::usage_hint(
            format!("{option} is only for joining a cluster, but --join is missing"),
            format!("to join, run `{example}`; later starts need none of these options"),
        )),
        _ => Ok(()),
    }
}

/// Opens standard input as the socket to the parent worker, and detaches this process so that it outlives the worker.
fn socket_of_worker(hint: &'static str) -> Result<UnixStream, CliError> {
    let not_by_hand = || CliError::usage_hint("standard input is not the socket of a worker", hint);
    let stream = std::io::stdin().as_fd().try_clone_to_owned();
    let stream = std::os::unix::net::UnixStream::from(stream.map_err(|_| not_by_hand())?);
    stream.peer_addr().map_err(|_| not_by_hand())?;
    let opened = stream.set_nonblocking(true).and_then(|()| UnixStream::from_std(stream));
    // ◆ Start a new session, so that this process survives the end of the worker's session. The call fails harmlessly for a session leader.
    let _ = rustix::process::setsid();
    opened.map_err(CliError::file("open", "standard input"))
}

/// The placeholder that the systemd units write into the token file if there is no token.
const NO_TOKEN: &str = "none";
/// The extension of a second token file, for tokens that do not come from /etc/credstore.
const OTHER: &str = "other";

/// Reads a join token from a file's first line.
fn read_token(path: &Path) -> Result<JoinToken, CliError> {
    let first = read_line(path)?;
    let other = || read_line(&path.with_added_extension(OTHER)).ok().flatten();
    let Some(line) = first.or_else(other) else {
        let why = "it contains no join token; a systemd service reads the token in /etc/credstore";
        let none = std::io::Error::new(std::io::ErrorKind::NotFound, why);
        return Err(CliError::file("read", path)(none));
    };
    line.parse()
        .map_err(|error| failed("could not read the join token", error))
}

/// The first line of a token file. None if the file says that there is no token.
fn read_line(path: &Path) -> Result<Option<Zeroizing<String>>, CliError> {
    let text = read_text(path)?;
    let line = text.lines().next().unwrap_or_default().trim();
    Ok((!matches!(line, "" | NO_TOKEN)).then(|| Zeroizing::new(line.to_owned())))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_proto::tls::Fingerprint;

    use super::*;

    #[test]
    fn a_file_without_a_token_is_as_one_that_is_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        let missing = read_token(&path).unwrap_err().failure();
        for text in ["none", "none\n", "", "\n"] {
            std::fs::write(&path, text).unwrap();
            let error = read_token(&path).unwrap_err();
            assert_eq!(error.failure(), missing, "{text:?}");
            assert!(error.chain().contains("/etc/credstore"), "{}", error.chain());
        }
    }

    #[test]
    fn what_is_only_for_joining_says_so_without_a_cluster_to_join() {
        let given = [("--name", true), ("--address", false)];
        let error = check_joining(&[], &given, "tresor …").expect_err("there is nothing to join");
        assert_eq!(
            error.to_string(),
            "--name is only for joining a cluster, but --join is missing"
        );
        assert!(check_joining(&[String::from("c1:7420")], &given, "").is_ok());
        assert!(check_joining(&[], &[("--name", false)], "").is_ok());
    }

    #[test]
    fn a_token_from_another_credential_store_is_found_where_the_first_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("tresor.worker.token");
        let token = || JoinToken::random(Fingerprint::of(b"an authority")).unwrap();
        let (first, other) = (token(), token());
        std::fs::write(&path, "none").unwrap();
        std::fs::write(folder.path().join("tresor.worker.token.other"), &*other.reveal()).unwrap();
        assert_eq!(read_token(&path).unwrap().reveal(), other.reveal());
        std::fs::write(&path, &*first.reveal()).unwrap();
        assert_eq!(read_token(&path).unwrap().reveal(), first.reveal());
    }
}
