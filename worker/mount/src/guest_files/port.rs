//! Sends requests to the image over its virtio-serial ports, one at a time on each port.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tresor_vocabulary::escaped::escaped;
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker_host::blocking::lock;
use tresor_worker_nbd::server::Exported;
use zeroize::Zeroizing;

use super::error::FilesError;
use super::image::Image;
use super::vm::{Memory, PORTS, QemuAccelerator, Vm};
use super::wire::{End, Piece, ProtocolError, Reply, TEXT_MAX, word};

/// Timeout for output from the image. It may search millions of files before it finds a match.
const SILENT_MAX: Duration = Duration::from_secs(15 * 60);
/// Timeout for cancelling an abandoned request.
const STOP_MAX: Duration = Duration::from_secs(60);
/// Interval at which the cancellation is repeated. The first one may arrive before the request has started.
const STOP_AGAIN: Duration = Duration::from_secs(1);
/// Bytes read from a port at once.
const PIECE: usize = 64 << 10;

/// A request: a verb of `files-image/answer`, and its arguments.
#[derive(Debug)]
pub(super) struct ImageRequest {
    verb: &'static str,
    /// One of them may be a passphrase.
    words: Vec<Zeroizing<String>>,
}

impl ImageRequest {
    pub(super) fn new(verb: &'static str) -> Self {
        Self {
            verb,
            words: Vec::new(),
        }
    }

    /// Adds an argument: any bytes but NUL.
    pub(super) fn with(mut self, argument: impl AsRef<[u8]>) -> Self {
        self.words.push(Zeroizing::new(word(argument.as_ref())));
        self
    }
}

struct Port {
    name: String,
    stream: UnixStream,
}

impl Port {
    async fn ask(&mut self, question: &ImageRequest) -> Result<Reply, FilesError> {
        // The end marker is random, so that no file of the point can contain it.
        let token = hex(&random_bytes::<16>());
        let length = question.words.iter().map(|word| word.len() + 1).sum::<usize>();
        let mut line = Zeroizing::new(String::with_capacity(token.len() + question.verb.len() + length + 2));
        for word in [token.as_str(), " ", question.verb] {
            line.push_str(word);
        }
        for word in &question.words {
            line.push(' ');
            line.push_str(word);
        }
        line.push('\n');
        self.stream.write_all(line.as_bytes()).await?;
        Ok(Reply::new(token))
    }

    /// Reads more of an answer. False: the image has closed the port.
    async fn read(&mut self, reply: &mut Reply) -> std::io::Result<bool> {
        let mut piece = vec![0; PIECE];
        let length = self.stream.read(&mut piece).await?;
        reply.feed(&piece[..length]);
        Ok(length > 0)
    }
}

/// The helper VM and its pool of ports.
pub(super) struct Ports {
    vm: Vm,
    free: Mutex<mpsc::Receiver<Port>>,
    back: mpsc::Sender<Port>,
    /// The port reserved for cancelling requests on other ports.
    stops: Mutex<Port>,
    /// Ports with stuck requests. They stay connected, because the image powers off when the host disconnects.
    lost: std::sync::Mutex<Vec<Port>>,
}

impl Ports {
    /// Boots the image, and waits until it answers. Falls back to emulation if the boot fails with KVM.
    pub(super) async fn begin(
        image: &Image,
        disks: &[Arc<dyn Exported>],
        memory: Memory,
    ) -> Result<Arc<Self>, FilesError> {
        let runner = tresor_worker_host::blocking::blocking(QemuAccelerator::next).await;
        match Self::boot(image, disks, (memory, runner)).await {
            Err(error @ (FilesError::Ended(_) | FilesError::Silent)) if runner == QemuAccelerator::Processor => {
                tracing::warn!(%error, "trying again without KVM");
                let ports = Self::boot(image, disks, (memory, QemuAccelerator::Qemu)).await?;
                QemuAccelerator::note_failure();
                Ok(ports)
            }
            booted => booted,
        }
    }

    async fn boot(
        image: &Image,
        disks: &[Arc<dyn Exported>],
        (memory, runner): (Memory, QemuAccelerator),
    ) -> Result<Arc<Self>, FilesError> {
        let (vm, streams) = Vm::start(image, disks.to_vec(), (memory, runner)).await?;
        let ports = Arc::new(Self::new(vm, streams));
        let answering = ports.done(ImageRequest::new("stat").with("/"));
        match timeout(runner.boot_max(), answering).await {
            Ok(answered) => answered.map(|_| ports),
            Err(_) => {
                tracing::warn!(console = ports.vm.last_words(), "the image does not answer in time");
                ports.vm.end();
                Err(FilesError::Silent)
            }
        }
    }

    fn new(vm: Vm, streams: Vec<UnixStream>) -> Self {
        let named = streams.into_iter().enumerate();
        let mut ports = named.map(|(number, stream)| Port {
            name: format!("tresor.{number}"),
            stream,
        });
        let stops = ports.next().expect("the image has several ports");
        let ports: Vec<Port> = ports.collect();
        let (back, free) = mpsc::channel(ports.len());
        for port in ports {
            // The channel has capacity for every port.
            let _ = back.try_send(port);
        }
        Self {
            vm,
            free: Mutex::new(free),
            back,
            stops: Mutex::new(stops),
            lost: std::sync::Mutex::default(),
        }
    }

    /// Call once the VM has answered.
    pub(super) fn has_begun(&self) {
        self.vm.has_begun();
    }

    /// Whether the VM has exited, or all ports are stuck.
    pub(super) async fn has_ended(&self) -> bool {
        let are_lost = lock(&self.lost).len() >= PORTS - 1;
        are_lost || self.vm.has_ended().await
    }

    /// Sends a request as soon as a port is free.
    pub(super) async fn ask(self: &Arc<Self>, question: ImageRequest) -> Result<ImageResponse, FilesError> {
        let waiting = async { self.free.lock().await.recv().await };
        let port = timeout(SILENT_MAX, waiting).await.map_err(|_| FilesError::Silent)?;
        let mut port = port.expect("we have a sender ourselves");
        let reply = match port.ask(&question).await {
            Ok(reply) => reply,
            Err(_) => return Err(self.vm.why().await),
        };
        Ok(ImageResponse {
            ports: Arc::clone(self),
            at: Some((port, reply)),
            end: None,
        })
    }

    /// Sends a request, and collects the whole answer. Fails if the answer is longer than `most`.
    pub(super) async fn text(
        self: &Arc<Self>,
        question: ImageRequest,
        most: usize,
    ) -> Result<(Vec<u8>, End), FilesError> {
        let mut answer = self.ask(question).await?;
        let mut text = Vec::new();
        while let Some(piece) = answer.next().await? {
            text.extend_from_slice(&piece);
            if text.len() > most {
                return Err(ProtocolError("an answer is too long").into());
            }
        }
        Ok((text, answer.end()))
    }

    /// Like [`Self::text`], but a nonzero exit status is an error.
    pub(super) async fn done(self: &Arc<Self>, question: ImageRequest) -> Result<Vec<u8>, FilesError> {
        let (text, end) = self.text(question, TEXT_MAX).await?;
        match end.status {
            0 => Ok(text),
            _ => Err(FilesError::Incomplete(said(&end))),
        }
    }

    /// Cancels an abandoned request, and frees its port.
    async fn recover(self: Arc<Self>, mut port: Port, mut reply: Reply) {
        let question = ImageRequest::new("stop").with(&port.name);
        let ending = async {
            loop {
                // Read both ports: the request may be blocked on writing to its own.
                let drained = timeout(STOP_AGAIN, drain(&mut port, &mut reply));
                // ◆ Free the port only after the stop was answered. A late stop would cancel the next request on it.
                let (stopped, drained) = tokio::join!(self.stop(&question), drained);
                stopped?;
                if let Ok(drained) = drained {
                    break drained;
                }
            }
        };
        match timeout(STOP_MAX, ending).await {
            // The receiver lives as long as `self`.
            Ok(Ok(())) => drop(self.back.try_send(port)),
            _ => {
                tracing::debug!("a question to the image does not end, so one port is lost");
                lock(&self.lost).push(port);
            }
        }
    }

    /// Tells the image to cancel the request on a port. The image answers even if none is running.
    async fn stop(&self, question: &ImageRequest) -> Result<(), FilesError> {
        let mut stops = self.stops.lock().await;
        let mut stopped = stops.ask(question).await?;
        drain(&mut stops, &mut stopped).await
    }
}

/// Reads an answer to its end.
async fn drain(port: &mut Port, reply: &mut Reply) -> Result<(), FilesError> {
    loop {
        while let Some(piece) = reply.take()? {
            if let Piece::End(_) = piece {
                return Ok(());
            }
        }
        if !port.read(reply).await? {
            return Err(FilesError::Silent);
        }
    }
}

/// The tools' error output, in one line.
pub(super) fn said(end: &End) -> String {
    let text = escaped(&end.complaints);
    let text = text.replace(r"\x0a", "; ");
    match text.trim_end_matches("; ") {
        "" => format!("the tool ended with {}", end.status),
        text => text.chars().take(2000).collect(),
    }
}

/// Error messages for a file that exists but cannot be read.
const UNREADABLE: [&str; 3] = ["Input/output error", "Structure needs cleaning", "Bad message"];

/// The error lines about files that exist but cannot be read. None if there are no such lines.
pub(super) fn unreadable(end: &End) -> Option<String> {
    let text = String::from_utf8_lossy(&end.complaints);
    let is_meant = |line: &&str| UNREADABLE.iter().any(|error| line.ends_with(error));
    let lines: Vec<&str> = text.lines().filter(is_meant).collect();
    let complaints = lines.join("\n").into_bytes();
    (!lines.is_empty()).then(|| said(&End { complaints, ..*end }))
}

/// A streamed answer. Dropping it cancels the request.
pub(super) struct ImageResponse {
    ports: Arc<Ports>,
    at: Option<(Port, Reply)>,
    end: Option<End>,
}

impl ImageResponse {
    /// The next bytes; none at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, FilesError> {
        while let Some((port, reply)) = &mut self.at {
            match reply.take()? {
                Some(Piece::Body(bytes)) => return Ok(Some(bytes)),
                Some(Piece::End(end)) => {
                    self.end = Some(end);
                    if let Some((port, _)) = self.at.take() {
                        // The channel has capacity for every port.
                        let _ = self.ports.back.try_send(port);
                    }
                }
                None => match timeout(SILENT_MAX, port.read(reply)).await {
                    Ok(Ok(true)) => {}
                    Ok(_) => {
                        self.at = None;
                        return Err(self.ports.vm.why().await);
                    }
                    Err(_) => return Err(FilesError::Silent),
                },
            }
        }
        Ok(None)
    }

    /// The exit status and error output. Panics if the answer was not read to its end.
    pub(super) fn end(mut self) -> End {
        self.end.take().expect("whoever asks has read to the end")
    }
}

impl Drop for ImageResponse {
    fn drop(&mut self) {
        if let Some((port, reply)) = self.at.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(Arc::clone(&self.ports).recover(port, reply));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_read_is_not_taken_for_missing() {
        let end = |complaints: &str| End {
            status: 1,
            complaints: complaints.as_bytes().to_vec(),
        };
        let missing = "find: '/m/x': No such file or directory\n";
        assert_eq!(unreadable(&end(missing)), None);
        let damaged = "find: '/m/etc': Input/output error";
        let both = format!("{missing}{damaged}\n");
        assert_eq!(unreadable(&end(&both)).as_deref(), Some(damaged));
    }
}
