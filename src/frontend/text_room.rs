//! Memory for the long messages of streams in JSON and of WebSockets. Watchers share an event, but
//! each needs its own text. So they take turns, and none is turned away.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::budget::BufferBudget;

/// The room for one message and its text. It has to be dropped on the core that gave it, because
/// that wakes the next stream's task.
pub(super) type TextPermit = OwnedSemaphorePermit;

/// The permits of the whole room. Its bytes change with the memory, so each is a share of them.
const PERMITS: u32 = u32::MAX;

/// The room of one core.
pub(super) struct TextRoom {
    permits: Arc<Semaphore>,
    budget: Arc<BufferBudget>,
}

impl TextRoom {
    pub(super) fn new(budget: &Arc<BufferBudget>) -> TextRoom {
        TextRoom { permits: Arc::new(Semaphore::new(PERMITS as usize)), budget: Arc::clone(budget) }
    }

    /// Waits until a message of this size has room. One that is too large gets all of it.
    pub(super) fn enter(&self, message_bytes: usize) -> impl Future<Output = TextPermit> + use<> {
        // The message, its text in base64, and a copy of a part.
        let share = (3 * message_bytes).saturating_mul(PERMITS as usize)
            / self.budget.text_bytes_per_core();
        let wanted = u32::try_from(share).unwrap_or(PERMITS);
        let permit = Arc::clone(&self.permits).acquire_many_owned(wanted);
        async { permit.await.expect("the room is never closed") }
    }
}
