//! Listens to QEMU, which says when the machine stands still. Nobody lets it go on then, so whoever waits for its files would wait in vain.

use serde_json::{Value, json};
use tokio::io::BufReader;
use tokio::net::UnixStream;

use crate::detached::lines;

/// Why a machine stands still.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Halt {
    /// There is no room for what it writes to its disks.
    Full,
    /// KVM cannot run its code on. Some hosts that are virtual machines have such a KVM.
    GaveUp,
}

/// Waits until QEMU has stopped the machine. None: QEMU has gone.
pub(super) async fn halted(monitor: UnixStream) -> Option<Halt> {
    let (reader, mut writer) = monitor.into_split();
    let mut reader = BufReader::new(reader);
    // Before this it tells nothing.
    let begin = json!({ "execute": "qmp_capabilities" });
    lines::write(&mut writer, &begin).await.ok()?;
    let mut halt = Halt::GaveUp;
    loop {
        let said = lines::read::<Value>(&mut reader).await.ok()??;
        match said["event"].as_str() {
            Some("STOP") => return Some(halt),
            // It comes first, also where the machine hears of the error and goes on.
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
