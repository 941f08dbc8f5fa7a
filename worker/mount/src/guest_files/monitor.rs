//! Watches QEMU's monitor for a paused VM. Nothing resumes that VM, so its readers would otherwise wait in vain.

use serde_json::{Value, json};
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tresor_worker_lease::detached::lines;

/// Why QEMU paused the VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Halt {
    /// The host has no space for the VM's disk writes.
    Full,
    /// KVM cannot continue to run the VM. This happens with some nested virtualization.
    GaveUp,
}

/// Waits until QEMU pauses the VM. None: QEMU has exited.
pub(super) async fn halted(monitor: UnixStream) -> Option<Halt> {
    let (reader, mut writer) = monitor.into_split();
    let mut reader = BufReader::new(reader);
    // QEMU sends no events before this command.
    let begin = json!({ "execute": "qmp_capabilities" });
    lines::write(&mut writer, &begin).await.ok()?;
    let mut halt = Halt::GaveUp;
    loop {
        let said = lines::read::<Value>(&mut reader).await.ok()??;
        match said["event"].as_str() {
            Some("STOP") => return Some(halt),
            // This event precedes `STOP`. QEMU also sends it when the guest gets the error and continues.
            Some("BLOCK_IO_ERROR") if said["data"]["action"] == "stop" => halt = Halt::Full,
            _ => {}
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_machine_that_stands_still_is_told_from_one_that_reads_damage() {
        let failed = |action: &str| json!({ "event": "BLOCK_IO_ERROR", "data": { "action": action } });
        let (greeting, stop) = (json!({ "QMP": {} }), json!({ "event": "STOP" }));
        for (said, halt) in [
            (vec![failed("report")], None),
            (vec![failed("report"), stop.clone()], Some(Halt::GaveUp)),
            (vec![failed("stop"), stop.clone()], Some(Halt::Full)),
        ] {
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            let lines: String = [&greeting]
                .into_iter()
                .chain(&said)
                .map(|line| format!("{line}\r\n"))
                .collect();
            theirs.write_all(lines.as_bytes()).await.unwrap();
            theirs.shutdown().await.unwrap();
            assert_eq!(halted(ours).await, halt, "{said:?}");
        }
    }
}
