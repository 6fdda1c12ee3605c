//! A merge sort that can pause.

use std::cmp::Ordering;
use std::collections::VecDeque;

/// Sorts more items than one step of a core may look at. Equal items may change their order.
#[derive(Debug)]
pub struct SlicedSort<T> {
    unsorted: Vec<Vec<T>>,
    /// Sorted runs. The first two are being merged.
    runs: VecDeque<VecDeque<T>>,
    merged: Vec<T>,
}

impl<T> SlicedSort<T> {
    /// Begins to merge lists of which each is sorted.
    #[must_use]
    pub fn of_sorted(lists: impl Iterator<Item = Vec<T>>) -> SlicedSort<T> {
        let runs = lists.filter(|list| !list.is_empty()).map(VecDeque::from).collect();
        SlicedSort { unsorted: Vec::new(), runs, merged: Vec::new() }
    }

    /// Begins to sort the items of some lists.
    #[must_use]
    pub fn of_unsorted(lists: impl Iterator<Item = Vec<T>>) -> SlicedSort<T> {
        let unsorted = lists.filter(|list| !list.is_empty()).collect();
        SlicedSort { unsorted, runs: VecDeque::new(), merged: Vec::new() }
    }

    /// Sorts `slice` more items, or merges eight times as many, which takes about as long. Returns
    /// all items in order when it is done.
    pub fn step(&mut self, slice: usize, order: impl Fn(&T, &T) -> Ordering) -> Option<Vec<T>> {
        if let Some(list) = self.unsorted.last_mut() {
            let mut run = list.split_off(list.len().saturating_sub(slice));
            run.sort_unstable_by(&order);
            self.runs.push_back(run.into());
            self.unsorted.pop_if(|list| list.is_empty());
            return None;
        }
        let Some((mut left, mut right)) = self.take_two() else {
            return Some(self.runs.pop_front().map(Vec::from).unwrap_or_default());
        };
        self.merged.reserve(left.len() + right.len());
        for _ in 0..8 * slice {
            let next = match (left.front(), right.front()) {
                (Some(one), Some(other)) if order(other, one).is_lt() => right.pop_front(),
                _ => left.pop_front().or_else(|| right.pop_front()),
            };
            let Some(next) = next else {
                self.runs.push_back(std::mem::take(&mut self.merged).into());
                return None;
            };
            self.merged.push(next);
        }
        self.runs.push_front(right);
        self.runs.push_front(left);
        None
    }

    fn take_two(&mut self) -> Option<(VecDeque<T>, VecDeque<T>)> {
        if self.runs.len() < 2 { None } else { self.runs.pop_front().zip(self.runs.pop_front()) }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn it_sorts_with_few_comparisons_in_each_step() {
        for seed in 0..40 {
            let mut prng = Prng::new(seed);
            let mut list = || (0..prng.below(300)).map(|_| prng.below(100)).collect::<Vec<u64>>();
            let mut lists: Vec<Vec<u64>> = (0..seed % 5).map(|_| list()).collect();
            let mut expected = lists.concat();
            expected.sort_unstable();
            let mut sort = if seed % 2 == 0 {
                SlicedSort::of_unsorted(lists.into_iter())
            } else {
                lists.iter_mut().for_each(|list| list.sort_unstable());
                SlicedSort::of_sorted(lists.into_iter())
            };
            let sorted = loop {
                let compared = Cell::new(0);
                let done = sort.step(4, |a, b| {
                    compared.set(compared.get() + 1);
                    a.cmp(b)
                });
                assert!(compared.get() <= 32, "seed {seed}");
                if let Some(sorted) = done {
                    break sorted;
                }
            };
            assert_eq!(sorted, expected, "seed {seed}");
        }
    }
}
