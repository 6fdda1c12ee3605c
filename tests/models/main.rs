//! Model checks of the protocols between threads. Loom runs each model in every interleaving up to
//! a bound on preemptions, and lets loads return the stale values that weak memory ordering allows.
//!
//! The code under test is the server's own: its source files are compiled into this program, under
//! their usual module paths. Only `base::sync` is replaced, and the codec is a mock.
//!
//! `LOOM_MAX_PREEMPTIONS=3 cargo test --test models` searches deeper.

#![allow(dead_code, unused_imports, reason = "the models use only a part of the server's files")]

mod compaction;
mod lease;
mod ring;
#[path = "codec.rs"]
mod runtime;
mod semaphore;
mod sleep;
mod sync;

#[path = "../../src/base"]
mod base {
    pub mod batch;
    pub mod shared;

    pub(crate) use crate::sync;
    pub use ringbolt::base::*;
}

mod shard {
    pub(crate) use crate::runtime as pages;
}

use std::panic::catch_unwind;

use loom::thread::JoinHandle;
use ringbolt::base::canary::{Canary, plant};

/// Enough for all planted bugs. Each further preemption takes about ten times as long.
const PREEMPTIONS: usize = 2;

/// Runs a model in all of its interleavings.
fn check(model: fn()) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(PREEMPTIONS);
    builder.max_branches = 10_000;
    builder.check(move || spawn(model).join().expect("the model passes"));
}

/// Starts a thread of a model. Loom's default stack is too small for the shared state.
fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    loom::thread::Builder::new().stack_size(1 << 15).spawn(run).expect("a thread")
}

/// Checks that a model fails with this message if the bug is planted.
#[track_caller]
fn finds(canary: Canary, model: fn(), expected: &str) {
    plant(Some(canary));
    let failure = catch_unwind(|| check(model));
    plant(None);
    let failure = failure.expect_err("the planted bug was not found");
    let message = failure.downcast_ref::<String>().map(String::as_str);
    let message = message.or(failure.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(message.contains(expected), "{canary:?} fails in another way: {message}");
}
