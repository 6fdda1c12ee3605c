//! Memory that a large operation has left behind. Freeing a million allocations takes about a tenth
//! of a second, so each step frees a slice of them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use super::batch::Batch;

/// Items that one step frees. A collection that is no longer than this is freed at once.
const FREED_PER_STEP: usize = 16_384;

/// The collections of one core that wait to be freed.
#[derive(Default)]
pub(crate) struct Garbage {
    /// Each step of an iterator frees one item.
    queue: RefCell<VecDeque<Box<dyn Iterator<Item = ()>>>>,
}

impl std::fmt::Debug for Garbage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Garbage({} collections)", self.queue.borrow().len())
    }
}

impl Garbage {
    /// Takes a collection that is no longer needed.
    pub(crate) fn add(&self, items: impl IntoIterator<IntoIter: ExactSizeIterator> + 'static) {
        let items = items.into_iter();
        self.add_counted(items.len(), items);
    }

    /// The same for about `len` items that do not know their number.
    pub(crate) fn add_counted(&self, len: usize, items: impl IntoIterator + 'static) {
        if len > FREED_PER_STEP {
            self.queue.borrow_mut().push_back(Box::new(items.into_iter().map(drop)));
        }
    }

    /// Takes a batch that has left the ring.
    pub(crate) fn add_batch(&self, batch: Arc<Batch>) {
        if let Some(Batch { effects, .. }) = Arc::into_inner(batch) {
            self.add_counted(effects.len(), effects.into_entries().flatten());
        }
    }

    /// Frees a slice.
    pub(crate) fn free_slice(&mut self) {
        let queue = self.queue.get_mut();
        if queue.front_mut().is_some_and(|items| items.nth(FREED_PER_STEP).is_none()) {
            queue.pop_front();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_collection_is_freed_in_slices_and_a_small_one_at_once() {
        let (mut garbage, item) = (Garbage::default(), Arc::new(()));
        garbage.add(vec![Arc::clone(&item); 10]);
        assert!(garbage.is_empty() && Arc::strong_count(&item) == 1);
        garbage.add(vec![Arc::clone(&item); 3 * FREED_PER_STEP]);
        garbage.free_slice();
        assert_eq!(Arc::strong_count(&item), 2 * FREED_PER_STEP);
        garbage.free_slice();
        garbage.free_slice();
        assert!(garbage.is_empty() && Arc::strong_count(&item) == 1);
    }
}
