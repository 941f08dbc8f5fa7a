//! Restores the chunks of a read on a source worker, which gets chunks from a gateway and never their frames.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use tresor_storage::ids::ChunkId;
use tresor_worker_host::progress::Stage;

use super::Job;
use crate::error::WorkerError;
use crate::restore::pending::Decoded;
use crate::restore::plan::{FrameRead, PackRead, WantedChunk};

/// The frames of one request to a gateway. Their chunks have at most 8 MiB.
const FRAMES: usize = 8;

impl Job {
    pub(super) async fn fetch_remote(&self, read: PackRead) -> Result<(), WorkerError> {
        for frames in read.frames.chunks(FRAMES) {
            let turn = self.window.enter().await;
            // A frame has at most a MiB, and a permit stands for a KiB.
            let room = Arc::clone(&self.flight).acquire_many_owned((frames.len() << 10) as u32);
            let _room = room.await.expect("never closed");
            let frames = Vec::from_iter(frames.iter().filter_map(|frame| self.pending.claim(frame.clone())));
            let wants = frames.iter().flat_map(|frame| &frame.wants);
            let wanted = Vec::from_iter(wants.map(|want| (want.part.id, want.part.hint)));
            let fetching = self.request.progress.time(Stage::Fetch);
            let chunks = turn.time(self.reader.remote_chunks(wanted)).await?;
            drop(fetching);
            // The gateway reads these frames from the store.
            let length = frames.iter().map(|frame| u64::from(frame.at.frame_length)).sum();
            self.count(|outcome| {
                outcome.bytes_fetched += length;
                outcome.requests += u64::from(!frames.is_empty());
            });
            self.request.progress.add_stored(length);
            self.write_decoded(frames.into_iter().map(|frame| writes_of(frame, &chunks)).collect())
                .await?;
        }
        Ok(())
    }
}

/// The data for each wanted chunk of a frame, or the frame if any is missing.
fn writes_of(frame: FrameRead, chunks: &HashMap<ChunkId, Bytes>) -> Decoded {
    let write = |want: &WantedChunk| {
        let chunk = chunks.get(&want.part.id)?;
        Some((want.offset, chunk.slice(want.part.within(chunk.len()).ok()?)))
    };
    let writes = frame.wants.iter().map(write).collect::<Option<_>>();
    writes.ok_or(frame)
}
