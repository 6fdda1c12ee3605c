//! Memory of answers that no client has taken yet: one account for the whole process.
//!
//! A read holds what it has gathered, a connection what it has queued. Small answers come and go
//! without a word here. Large ones are looked at before they grow further.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::limits::ANSWERS_BYTES_MAX;

/// The account.
#[derive(Debug)]
pub struct AnswerBudget {
    held: AtomicUsize,
    bytes_max: AtomicUsize,
}

/// Bytes that the account holds until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    answers: Arc<AnswerBudget>,
    bytes: usize,
}

impl Default for AnswerBudget {
    fn default() -> AnswerBudget {
        AnswerBudget::new(ANSWERS_BYTES_MAX)
    }
}

impl AnswerBudget {
    /// An empty account with room for so many bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> AnswerBudget {
        AnswerBudget { held: AtomicUsize::new(0), bytes_max: AtomicUsize::new(bytes_max) }
    }

    /// Changes the room. What is held beyond it stays.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Bytes held.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Whether half of the room is taken. From then on no large list is gathered as a whole: it is
    /// read in pieces, each when its client has taken the one before.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        self.held() >= self.bytes_max.load(Ordering::Relaxed) / 2
    }

    /// Whether all of the room is taken. From then on a large answer is refused that cannot be read
    /// in pieces, as that of a transaction.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.held() >= self.bytes_max.load(Ordering::Relaxed)
    }
}

impl Reservation {
    /// A share of the account that holds nothing yet.
    #[must_use]
    pub fn new(answers: &Arc<AnswerBudget>) -> Reservation {
        Reservation { answers: Arc::clone(answers), bytes: 0 }
    }

    /// Bytes of this share.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes this share, unless the whole account would then hold more than `limit`.
    #[must_use]
    pub fn try_set(&mut self, bytes: usize, limit: usize) -> bool {
        let fits = self.answers.held() + bytes <= limit + self.bytes;
        if fits {
            self.set(bytes);
        }
        fits
    }

    /// Changes this share.
    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes > before {
            self.answers.held.fetch_add(bytes - before, Ordering::Relaxed);
        } else {
            self.answers.held.fetch_sub(before - bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_counts_until_it_is_dropped() {
        let answers = Arc::new(AnswerBudget::default());
        let mut first = Reservation::new(&answers);
        let mut second = Reservation::new(&answers);
        first.set(ANSWERS_BYTES_MAX / 2);
        assert!(answers.is_tight() && !answers.is_full());
        second.set(ANSWERS_BYTES_MAX / 2);
        assert!(answers.is_full());
        first.set(7);
        drop(second);
        assert_eq!((answers.held(), answers.is_tight()), (7, false));
    }
}
