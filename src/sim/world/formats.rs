//! Storage formats: a member is founded in either one, and an operator may upgrade it at any time.

use super::World;
use crate::base::CoreId;
use crate::base::prng::Prng;
use crate::node::Input;
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Request};

/// Calls of that operator are of this connection.
pub(super) const CONNECTION: u32 = 3_000_000;
const UPGRADE_SALT: u64 = 0xf_0000_0000;

/// After how many answers the operator asks, by draws of their own.
pub(super) fn upgrade_after(seed: u64) -> Option<usize> {
    let mut prng = Prng::new(seed ^ UPGRADE_SALT);
    prng.percent(60).then(|| prng.below(150) as usize)
}

impl World {
    /// The operator asks for the newest format, if the time has come.
    pub(super) fn upgrade(&mut self) {
        if self.upgrade_after.take_if(|after| *after <= self.answered).is_some() {
            let call = CallId { connection: CONNECTION, call: 0 };
            let input = Input::Call(call, Caller::Anonymous, Request::UpgradeFormat);
            self.machine.give(CoreId(0), input);
            self.wake_soon(CoreId(0));
        }
    }
}
