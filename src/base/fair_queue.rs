//! A queue whose flows take turns, so that each gets the same share by the cost of its items.
//!
//! Each waiting flow has a tag: the virtual time at which its first item would be done. The flow
//! with the lowest tag comes next (self-clocked fair queueing: Golestani, INFOCOM 1994).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Waiting items, by flow.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    flows: BTreeMap<K, WaitingFlow<T>>,
    /// Tags, each with a number that keeps equal ones in the order of their arrival.
    turns: BTreeMap<(u64, u64), K>,
    /// The cost of all that each flow has waiting, and its newest arrival.
    lengths: BTreeSet<(u64, u64, K)>,
    /// The tag of the last item that was taken.
    now: u64,
    numbers: u64,
    len: usize,
    cost: u64,
}

#[derive(Debug)]
struct WaitingFlow<T> {
    items: VecDeque<(u64, T)>,
    turn: (u64, u64),
    cost: u64,
    arrival: u64,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> FairQueue<K, T> {
        let (flows, turns, lengths) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        FairQueue { flows, turns, lengths, now: 0, numbers: 0, len: 0, cost: 0 }
    }
}

impl<K: Copy + Ord, T> FairQueue<K, T> {
    /// How many items wait.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether none does.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The cost of all of them.
    #[must_use]
    pub fn cost(&self) -> u64 {
        self.cost
    }

    /// The cost of what the longest flow has waiting.
    #[must_use]
    pub fn longest(&self) -> u64 {
        self.lengths.last().map_or(0, |(cost, ..)| *cost)
    }

    /// Adds an item at the end of its flow.
    pub fn push(&mut self, key: K, cost: u64, item: T) {
        self.insert(key, usize::MAX, cost, item);
    }

    /// Adds an item after at most so many others of its flow.
    pub fn insert(&mut self, key: K, after: usize, cost: u64, item: T) {
        self.numbers += 1;
        let (turn, arrival) = ((self.now + cost, self.numbers), self.numbers);
        let flow = self.flows.entry(key).or_insert_with(|| {
            self.turns.insert(turn, key);
            WaitingFlow { items: VecDeque::new(), turn, cost: 0, arrival }
        });
        self.lengths.remove(&(flow.cost, flow.arrival, key));
        flow.items.insert(after.min(flow.items.len()), (cost, item));
        (flow.cost, flow.arrival) = (flow.cost + cost, arrival);
        self.lengths.insert((flow.cost, arrival, key));
        (self.len, self.cost) = (self.len + 1, self.cost + cost);
    }

    /// Takes the item whose turn it is, with its cost.
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let ((tag, _), key) = self.turns.pop_first()?;
        self.now = tag;
        let taken = self.take(key, VecDeque::pop_front);
        if let Some(flow) = self.flows.get_mut(&key) {
            self.numbers += 1;
            flow.turn = (tag + flow.items[0].0, self.numbers);
            self.turns.insert(flow.turn, key);
        }
        taken
    }

    /// Takes the newest item of the longest flow; among equal flows, of the one that came last.
    pub fn pop_longest(&mut self) -> Option<(u64, T)> {
        let (.., key) = *self.lengths.last()?;
        self.take(key, VecDeque::pop_back)
    }

    fn take(
        &mut self,
        key: K,
        end: impl FnOnce(&mut VecDeque<(u64, T)>) -> Option<(u64, T)>,
    ) -> Option<(u64, T)> {
        let flow = self.flows.get_mut(&key)?;
        let (cost, item) = end(&mut flow.items)?;
        self.lengths.remove(&(flow.cost, flow.arrival, key));
        flow.cost -= cost;
        if flow.items.is_empty() {
            self.turns.remove(&flow.turn);
            self.flows.remove(&key);
        } else {
            self.lengths.insert((flow.cost, flow.arrival, key));
        }
        (self.len, self.cost) = (self.len - 1, self.cost - cost);
        Some((cost, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flow_takes_all_places() {
        let mut queue = FairQueue::default();
        let mut enter = |flow, item| {
            queue.push(flow, 1, item);
            (queue.len() > 4).then(|| queue.pop_longest().expect("a full queue").1)
        };
        assert_eq!([0, 1, 2, 3].map(|item| enter("greedy", item)), [None; 4]);
        assert_eq!(enter("greedy", 4), Some(4), "the longest flow is refused");
        assert_eq!(enter("modest", 10), Some(3), "or gives way");
        assert_eq!(enter("modest", 11), Some(2));
        assert_eq!(enter("modest", 12), Some(12), "equals do not push each other out");
        assert_eq!(enter("third", 20), Some(11));
        let served: Vec<i32> = std::iter::from_fn(|| Some(queue.pop()?.1)).collect();
        assert_eq!(served, [0, 10, 20, 1]);
        assert_eq!(
            (queue.cost, queue.flows.len(), queue.turns.len(), queue.longest()),
            (0, 0, 0, 0)
        );
    }

    #[test]
    fn flows_share_by_cost_and_new_flows_starve_none() {
        let mut queue = FairQueue::default();
        for _ in 0..1_000 {
            queue.push(0, 1_000, "large");
            queue.push(1, 10, "small");
        }
        let mut served = BTreeMap::<&str, u64>::new();
        queue.push(2, 10, "new");
        for flow in 3..1_000 {
            let (cost, kind) = queue.pop().expect("an item");
            *served.entry(kind).or_default() += cost;
            if kind == "new" {
                queue.push(flow, 10, "new");
            }
        }
        assert!(served.values().all(|cost| (4_000..=5_000).contains(cost)), "{served:?}");
    }
}
