//! The turns that a core's client connections take.
//!
//! A write passes a core several times, and each time it waits for one round of the core's tasks.
//! So the connections share a budget in each round. When it is spent they wait for later rounds,
//! and those whose turns are short go first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::base::Tick;

/// Time of one round that connections may take. The last turn may pass it.
const ROUND_NS: u64 = 1_500_000;

/// The connections of one core that wait for a turn.
#[derive(Default)]
pub(super) struct TurnQueue {
    spent_ns: Cell<u64>,
    /// By the time at which each is due, and a number.
    waiting: RefCell<BTreeMap<(Tick, u64), WaitingTurn>>,
    queued: Cell<u64>,
}

type WaitingTurn = (Rc<TurnPlace>, Waker);

/// What the queue knows of one connection.
#[derive(Default)]
struct TurnPlace {
    state: Cell<TurnState>,
    last_turn_ns: Cell<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum TurnState {
    #[default]
    Idle,
    Waiting,
    Granted,
}

impl TurnQueue {
    /// Begins a round, and wakes the connections whose turn it is. False if none waits.
    pub(super) fn begin_round(&self) -> bool {
        self.spent_ns.set(0);
        let (mut waiting, mut granted_ns) = (self.waiting.borrow_mut(), 0);
        let has_work = !waiting.is_empty();
        while granted_ns < ROUND_NS
            && let Some((_, (place, task))) = waiting.pop_first()
        {
            granted_ns += place.last_turn_ns.get();
            place.state.set(TurnState::Granted);
            task.wake();
        }
        has_work
    }

    /// Does a connection's work. Each poll of it is a turn, whose time goes to `charge`.
    pub(super) async fn run<T>(
        &self,
        now: impl Fn() -> Tick,
        work: impl Future<Output = T>,
        charge: impl Fn(u64),
    ) -> T {
        let (mut work, place) = (pin!(work), Rc::<TurnPlace>::default());
        poll_fn(|cx| {
            match place.state.get() {
                TurnState::Waiting => return Poll::Pending,
                TurnState::Idle if self.spent_ns.get() >= ROUND_NS => {
                    self.enqueue(&place, cx.waker(), now());
                    return Poll::Pending;
                }
                TurnState::Idle | TurnState::Granted => place.state.set(TurnState::Idle),
            }
            let begun = now();
            let polled = work.as_mut().poll(cx);
            place.last_turn_ns.set(now().since(begun));
            self.spent_ns.set(self.spent_ns.get() + place.last_turn_ns.get());
            charge(place.last_turn_ns.get());
            polled
        })
        .await
    }

    /// A turn is due when it would end if all that wait shared half of the core evenly. If
    /// they are overdue, its time counts from the first of them, or it could pass none.
    fn enqueue(&self, place: &Rc<TurnPlace>, task: &Waker, now: Tick) {
        let mut waiting = self.waiting.borrow_mut();
        let shared_ns = place.last_turn_ns.get().min(ROUND_NS) * 2 * waiting.len() as u64;
        let number = self.queued.replace(self.queued.get() + 1);
        let from = waiting.first_key_value().map_or(now, |((due, _), _)| now.min(*due));
        waiting.insert((from.plus_ns(shared_ns), number), (Rc::clone(place), task.clone()));
        place.state.set(TurnState::Waiting);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use super::*;

    /// Connections that always have work, with turns of these lengths. Returns the time that each
    /// round took, and the longest time between two turns of each connection.
    fn serve(turns_ns: &[u64]) -> (Vec<u64>, Vec<u64>) {
        let (queue, clock) = (TurnQueue::default(), Cell::new(Tick(0)));
        let gaps = Vec::from_iter(turns_ns.iter().map(|_| Cell::new((Tick(0), 0))));
        let (clock, warm) = (&clock, Tick(0).plus_ms(100));
        let mut tasks = Vec::from_iter(turns_ns.iter().zip(&gaps).map(|(turn_ns, gap)| {
            let work = poll_fn(move |_| {
                let (last, longest) = gap.get();
                let waited = if last > warm { clock.get().since(last) } else { 0 };
                clock.set(clock.get().plus_ns(*turn_ns));
                gap.set((clock.get(), waited.max(longest)));
                Poll::<()>::Pending
            });
            Box::pin(queue.run(|| clock.get(), work, drop))
        }));
        let mut rounds = Vec::new();
        while clock.get() < Tick(0).plus_ms(1_000) {
            let begun = clock.get();
            queue.begin_round();
            for task in &mut tasks {
                assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
            rounds.extend((begun > warm).then(|| clock.get().since(begun)));
        }
        assert!(gaps.iter().all(|gap| gap.get().0 > Tick(0).plus_ms(900)), "a connection starves");
        (rounds, gaps.iter().map(|gap| gap.get().1).collect())
    }

    #[test]
    fn rounds_stay_short_and_a_short_turn_passes_the_long_ones() {
        let (rounds, gaps) = serve(&[[500_000; 40].as_slice(), &[10_000]].concat());
        assert!(rounds.iter().all(|round| *round <= 3 * ROUND_NS), "{rounds:?}");
        assert!(2 * gaps[40] < gaps[39], "{gaps:?}");
    }

    #[test]
    fn a_short_turn_also_passes_long_ones_that_are_overdue() {
        let (_, gaps) = serve(&[[4_000_000; 10].as_slice(), &[10_000]].concat());
        assert!(2 * gaps[10] < gaps[9], "{gaps:?}");
    }

    #[test]
    fn below_the_budget_no_connection_waits() {
        let (_, gaps) = serve(&[10_000; 100]);
        assert!(gaps.iter().all(|gap| *gap == 990_000), "{gaps:?}");
    }
}
