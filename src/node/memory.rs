//! A core's part of the member's memory: new sizes for its caches and buffers, and their metrics.

use std::sync::Arc;

use super::{Core, Outbox};
use crate::base::memory::MemorySizes;

impl Core {
    /// What is above its new size shrinks as soon as it can.
    pub(super) fn resize(&mut self, sizes: MemorySizes, out: &mut Outbox) {
        Arc::make_mut(&mut self.ctx.config).resize(sizes);
        self.hub.resize(self.ctx.config.watch_stream_bytes, sizes.buffers.kept_windows_bytes());
        for shard in &mut self.shards {
            shard.resize(&mut self.ctx, out);
        }
        if let Some(replica) = &mut self.replica {
            self.ctx.shared.answers.set_bytes_max(sizes.answers_bytes);
            self.ctx.shared.ring.set_bytes_max(sizes.buffers.ring_bytes() as u64);
            replica.resize(&self.ctx.config);
        }
    }
}
