//! Work that waits for its turn. The classes share by their weights, and the flows of a class take
//! turns.

use crate::base::fair_queue::FairQueue;
use crate::base::kube_key::{Class, KeyFlow};

/// One fair queue for each class.
#[derive(Debug)]
pub(in crate::node) struct ClassQueues<T> {
    queues: [FairQueue<u64, T>; 3],
    /// The cost of what each class has had, divided by its weight.
    served: [u64; 3],
    /// That of the last class that had its turn. A class saves nothing up while it has no work.
    now: u64,
}

impl<T> Default for ClassQueues<T> {
    fn default() -> ClassQueues<T> {
        ClassQueues { queues: Default::default(), served: [0; 3], now: 0 }
    }
}

impl<T> ClassQueues<T> {
    pub(in crate::node) fn len(&self) -> usize {
        self.queues.iter().map(FairQueue::len).sum()
    }

    pub(in crate::node) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::node) fn cost(&self) -> u64 {
        self.queues.iter().map(FairQueue::cost).sum()
    }

    /// Adds an item after at most so many others of its flow.
    pub(in crate::node) fn insert(&mut self, flow: KeyFlow, after: usize, cost: u64, item: T) {
        let class = flow.class as usize;
        if self.queues[class].is_empty() {
            self.served[class] = self.served[class].max(self.now);
        }
        self.queues[class].insert(flow.id, after, cost, item);
    }

    /// Takes the item whose turn it is, among the classes up to `least`.
    pub(in crate::node) fn pop(&mut self, least: Class) -> Option<T> {
        let has_work = |class: &Class| *class <= least && !self.queue(*class).is_empty();
        let class = Class::ALL.into_iter().filter(has_work);
        let class = class.min_by_key(|class| self.served[*class as usize])?;
        let (cost, item) = self.queues[class as usize].pop()?;
        self.now = self.served[class as usize];
        self.served[class as usize] += cost.div_ceil(class.weight());
        Some(item)
    }

    /// Takes the newest item of the longest flow. It is a critical one only if these are most.
    pub(in crate::node) fn pop_longest(&mut self) -> Option<T> {
        let critical = self.queue(Class::Critical);
        let is_most = 2 * critical.len() > self.len() || 2 * critical.cost() > self.cost();
        let classes = Class::ALL.into_iter().skip(usize::from(!is_most));
        let class = classes.max_by_key(|class| self.queue(*class).longest())?;
        Some(self.queues[class as usize].pop_longest()?.1)
    }

    fn queue(&self, class: Class) -> &FairQueue<u64, T> {
        &self.queues[class as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(queues: &mut ClassQueues<Class>, class: Class, flows: impl Iterator<Item = u64>) {
        flows.for_each(|id| queues.insert(KeyFlow { class, id }, usize::MAX, 800, class));
    }

    #[test]
    fn classes_share_by_weight_and_save_nothing_up() {
        let mut queues = ClassQueues::default();
        add(&mut queues, Class::Background, 0..2_000);
        assert_eq!(queues.pop(Class::Critical), None);
        assert!((0..1_000).all(|_| queues.pop(Class::Background).is_some()));
        add(&mut queues, Class::Normal, 0..1_000);
        add(&mut queues, Class::Critical, 0..1_000);
        let mut served = [0_i32; 3];
        (0..130).for_each(|_| served[queues.pop(Class::Background).expect("work") as usize] += 1);
        assert!(served.iter().zip([80, 40, 10]).all(|(n, due)| (n - due).abs() <= 1), "{served:?}");
    }

    #[test]
    fn a_critical_item_is_refused_only_if_its_class_holds_most() {
        let mut queues = ClassQueues::default();
        add(&mut queues, Class::Critical, [7; 10].into_iter());
        add(&mut queues, Class::Normal, 0..10);
        let refused = [(); 3].map(|()| queues.pop_longest().expect("work"));
        assert_eq!(refused, [Class::Normal, Class::Critical, Class::Normal]);
    }
}
