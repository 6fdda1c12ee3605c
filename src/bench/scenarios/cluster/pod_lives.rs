//! Which pod each call is about. A new pod is written six times in a row, and an old one four
//! times before it is gone. Others are not touched.
//!
//! The calls are due at fixed rates, whatever the store does. Each takes the pod that has waited
//! longest for its step. If none waits, it takes a running pod.

use std::collections::VecDeque;

use crate::bench::engine::Io;
use crate::bench::scenarios::objects::Objects;
use crate::bench::values::ValueSource;

/// The steps: the create, the binding, four of the status, the deletion mark, the last status, the
/// end of the grace period, and the delete.
const CREATE: usize = 0;
const MARK: usize = 6;
const DELETE: usize = 9;
/// The bytes that a pod lacks after each step, until it runs.
const MISSING_BYTES: [usize; DELETE + 1] = [2_060, 1_900, 320, 320, 0, 0, 0, 0, 0, 0];
/// The step that follows each get. The kubelet gets a pod whenever it sets its status, and the API
/// server before each deletion.
const GETS: [usize; 9] = [2, 3, 4, 5, MARK, 7, 7, 8, 8];
/// Pods that are drawn in search of a running one.
const DRAWS_MAX: usize = 8;

type PodObjects = Objects<Box<dyn ValueSource>>;

#[derive(Default)]
pub(super) struct PodLives {
    /// The next step of each pod that begins or ends.
    steps: Vec<Option<u8>>,
    waiting: [VecDeque<usize>; DELETE + 1],
    updates: usize,
    gets: usize,
}

impl PodLives {
    pub(super) fn create(&mut self, pods: &mut PodObjects) -> usize {
        let own = pods.add();
        self.set_step(own, Some(CREATE));
        own
    }

    pub(super) fn next_update(&mut self, pods: &mut PodObjects, io: &mut Io) -> Option<usize> {
        let own = self.take(CREATE + 1 + self.updates % (DELETE - 1), pods, io)?;
        self.updates += 1;
        Some(own)
    }

    pub(super) fn next_delete(&mut self, pods: &mut PodObjects, io: &mut Io) -> Option<usize> {
        self.take(DELETE, pods, io)
    }

    /// The first get of a pod that ends also chooses that pod.
    pub(super) fn next_get(&mut self, pods: &mut PodObjects, io: &mut Io) -> Option<usize> {
        let step = GETS[self.gets % GETS.len()];
        let own = match self.waiting[step].front() {
            Some(own) => *own,
            None if step == MARK => {
                let own = self.take(step, pods, io)?;
                self.waiting[step].push_back(own);
                own
            }
            None => pods.any_free(io)?,
        };
        self.gets += 1;
        Some(own)
    }

    pub(super) fn missing_bytes(&self, own: usize) -> usize {
        self.step_of(own).map_or(0, |step| MISSING_BYTES[step])
    }

    /// A write of a pod has ended, perhaps with a failure.
    pub(super) fn written(&mut self, own: usize) {
        let next = self.step_of(own).map(|step| step + 1);
        let next = next.filter(|step| *step != MARK && *step <= DELETE);
        self.set_step(own, next);
        if let Some(step) = next {
            self.waiting[step].push_back(own);
        }
    }

    fn take(&mut self, step: usize, pods: &mut PodObjects, io: &mut Io) -> Option<usize> {
        let own = self.waiting[step].pop_front().or_else(|| {
            let mut drawn = (0..DRAWS_MAX).filter_map(|_| pods.any_free(io));
            drawn.find(|own| self.step_of(*own).is_none())
        })?;
        self.set_step(own, Some(step));
        Some(own)
    }

    fn step_of(&self, own: usize) -> Option<usize> {
        self.steps.get(own).copied().flatten().map(usize::from)
    }

    fn set_step(&mut self, own: usize, step: Option<usize>) {
        if self.steps.len() <= own {
            self.steps.resize(own + 1, None);
        }
        self.steps[own] = step.map(|step| step as u8);
    }
}
