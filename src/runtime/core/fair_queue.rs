//! A bounded queue that no client can fill alone: a client that has many places
//! gives way to a client that comes with few, and all have their turns one after the other.

use std::collections::{BTreeMap, VecDeque};

/// Waiting items, by client.
#[derive(Debug)]
pub(in crate::runtime) struct FairQueue<K, T> {
    places: usize,
    taken: usize,
    waiting: BTreeMap<K, VecDeque<T>>,
    /// All clients that have something waiting, in the order of their turns.
    turns: VecDeque<K>,
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    pub(in crate::runtime) fn new(places: usize) -> FairQueue<K, T> {
        FairQueue { places, taken: 0, waiting: BTreeMap::new(), turns: VecDeque::new() }
    }

    /// Takes a place. What has to leave for it comes back: the newest of the client that has most,
    /// which may be this very one.
    pub(in crate::runtime) fn enter(&mut self, who: K, what: T) -> Option<T> {
        let own = self.waiting.entry(who).or_default();
        if own.is_empty() {
            self.turns.push_back(who);
        }
        own.push_back(what);
        self.taken += 1;
        if self.taken <= self.places {
            return None;
        }
        // Among equals the client that came last.
        let count = |(key, waiting): &(&K, &VecDeque<T>)| (waiting.len(), **key == who);
        let most = self.waiting.iter().max_by_key(count).map(|(key, _)| *key)?;
        self.take(most, VecDeque::pop_back)
    }

    /// The next one whose turn it is.
    pub(in crate::runtime) fn next(&mut self) -> Option<T> {
        let who = *self.turns.front()?;
        self.turns.rotate_left(1);
        self.take(who, VecDeque::pop_front)
    }

    fn take(&mut self, who: K, end: fn(&mut VecDeque<T>) -> Option<T>) -> Option<T> {
        let waiting = self.waiting.get_mut(&who)?;
        let taken = end(waiting);
        if waiting.is_empty() {
            self.waiting.remove(&who);
            self.turns.retain(|other| *other != who);
        }
        self.taken -= 1;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_takes_all_places() {
        let mut line = FairQueue::new(4);
        for number in 0..4 {
            assert_eq!(line.enter("greedy", number), None);
        }
        assert_eq!(line.enter("greedy", 4), Some(4), "who has most is refused");
        assert_eq!(line.enter("modest", 10), Some(3), "or gives way");
        assert_eq!(line.enter("modest", 11), Some(2));
        assert_eq!(line.enter("modest", 12), Some(12), "equals do not push each other out");
        assert_eq!(line.enter("third", 20), Some(11));
        let served: Vec<i32> = std::iter::from_fn(|| line.next()).collect();
        assert_eq!(served, [0, 10, 20, 1]);
        assert_eq!((line.taken, line.waiting.len(), line.turns.len()), (0, 0, 0));
    }
}
