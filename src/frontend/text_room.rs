//! Memory for the long messages of streams in JSON and of WebSockets. Watchers share an event, but
//! each needs its own text. So they take turns, and none is turned away.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The room for one message and its text. It has to be dropped on the core that gave it, because
/// that wakes the next stream's task.
pub(super) type TextPermit = OwnedSemaphorePermit;

/// The room of one core.
pub(super) struct TextRoom {
    bytes: Arc<Semaphore>,
    bytes_max: u32,
}

impl TextRoom {
    pub(super) fn new(bytes_max: usize) -> TextRoom {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        TextRoom { bytes: Arc::new(Semaphore::new(bytes_max as usize)), bytes_max }
    }

    /// Waits until a message of this size has room. One that is too large gets all of it.
    pub(super) fn enter(&self, message_bytes: usize) -> impl Future<Output = TextPermit> + use<> {
        // The message, its text in base64, and a copy of a part.
        let wanted = u32::try_from(3 * message_bytes).unwrap_or(u32::MAX).min(self.bytes_max);
        let permit = Arc::clone(&self.bytes).acquire_many_owned(wanted);
        async { permit.await.expect("the room is never closed") }
    }
}
