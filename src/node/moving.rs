//! What a connection takes along when it moves to another core: its watch streams. Its other calls
//! stay, so that they keep their order.

use std::collections::VecDeque;

use super::{Core, Input};
use crate::base::Tick;
use crate::watch::DetachedWatches;
use crate::wire::call::Request;

/// The watch streams of a connection, between two cores.
#[derive(Debug)]
pub struct MovingWatches {
    watches: DetachedWatches,
    /// Their input that the old core has not stepped over yet.
    inputs: VecDeque<Input>,
}

impl Core {
    /// Takes out the watch streams of a connection, and their part of the next step's `inputs`.
    /// That step has to follow.
    pub fn detach_watches(
        &mut self,
        connection: u32,
        inputs: &mut VecDeque<Input>,
    ) -> MovingWatches {
        let (own, others) = inputs.drain(..).partition(|input| match input {
            Input::Call(call, _, Request::Watch(_))
            | Input::Gone(call)
            | Input::Drained(call, _) => call.connection == connection,
            _ => false,
        });
        *inputs = others;
        let watches =
            self.hub.detach(self.ctx.now, connection, &self.ctx.shared, &mut self.hub_out);
        MovingWatches { watches, inputs: own }
    }

    /// Goes on with the watch streams of a connection that has moved here. A step over `inputs` has
    /// to follow.
    pub fn attach_watches(
        &mut self,
        now: Tick,
        moving: MovingWatches,
        inputs: &mut VecDeque<Input>,
    ) {
        self.hub.attach(now, moving.watches, &self.ctx.shared, &mut self.hub_out);
        inputs.extend(moving.inputs);
    }
}
