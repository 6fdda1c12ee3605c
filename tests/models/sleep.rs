//! A core goes to sleep while other threads give it input.

use std::sync::Arc;

use loom::sync::atomic::{AtomicBool, Ordering::Relaxed};
use loom::thread;
use ringbolt::base::canary::Canary;

use crate::base::shared::SleepState;
use crate::{check, finds};

/// The inputs are relaxed, so only the state orders them.
fn two_senders() {
    let state = Arc::new(SleepState::default());
    let inputs = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
    let senders = [0, 1].map(|at| {
        let (state, inputs) = (Arc::clone(&state), Arc::clone(&inputs));
        thread::spawn(move || {
            inputs[at].store(true, Relaxed);
            state.notify()
        })
    });
    let mut seen = 0;
    let mut run_until_asleep = || loop {
        if state.take_notification() {
            seen = inputs.iter().filter(|input| input.load(Relaxed)).count();
        }
        if state.try_sleep() {
            break;
        }
    };
    run_until_asleep();
    for sender in senders {
        if sender.join().expect("a sender") {
            run_until_asleep();
        }
    }
    assert_eq!(seen, 2, "lost wake-up");
}

#[test]
fn a_core_never_sleeps_through_its_input() {
    check(two_senders);
}

#[test]
fn a_planted_lost_wake_up_is_found() {
    finds(Canary::SleepsThoughNotified, two_senders, "lost wake-up");
}
