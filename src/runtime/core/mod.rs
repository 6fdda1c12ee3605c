//! One executor per core: its reactor, event loop, timers and mail, and its processor.
//!
//! Invariants:
//! - Input that arrives while an event loop falls asleep wakes it.
//!
//! Tests: in its files.

pub(in crate::runtime) mod backend;
pub(in crate::runtime) mod bell;
mod cpu_layout;
pub(in crate::runtime) mod event_loop;
pub(crate) mod executor;
pub(in crate::runtime) mod mailbox;
mod notices;
pub(in crate::runtime) mod orderer_io;
pub(in crate::runtime) mod placement;
pub(in crate::runtime) mod processors;
pub(crate) mod reactor;
pub(in crate::runtime) mod supervisor;
pub(in crate::runtime) mod tasks;
pub(crate) mod timerfd;
pub(in crate::runtime) mod timers;
mod turns;
pub(in crate::runtime) mod watchdog;
mod workers;
