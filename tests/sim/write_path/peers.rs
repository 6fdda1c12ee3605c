//! Inputs of other members that meet in one step.

use std::collections::VecDeque;
use std::sync::Arc;

use ringbolt::base::shared::Shared;
use ringbolt::base::{MemberId, Tick};
use ringbolt::node::{
    Boot, Core, ForwardedCall, Greeting, Input, Outbox, PeerMessage, Replica, Topology, Warrant,
};
use ringbolt::router::Router;
use ringbolt::sim::disk::SimLogDisk;
use ringbolt::sim::machine::MachinePlan;
use ringbolt::sim::page_disk::SimPageDisk;
use ringbolt::wire::call::Request;

const OTHER: MemberId = MemberId(77);

/// What a member says to others in its first step, before it leads.
fn first_step(mut inputs: VecDeque<Input>) -> Vec<(MemberId, PeerMessage)> {
    let (plan, mut out) = (MachinePlan::new(1, 1, 1), Outbox::default());
    let (disk, pages) = (SimLogDisk::default(), SimPageDisk::new(1));
    let boot = Boot::recover(&disk, &pages, &plan.whose(false), plan.layout).expect("a start");
    let (starts, node) = (boot.starts.clone(), Arc::new(plan.node));
    let (topology, shared) = (Arc::new(Topology::new(1, Router::new(1, 1))), Shared::new(1, 1));
    let log = Replica::boot(boot, &node, &topology, Tick(1), &mut out).expect("an empty log");
    let mut core = Core::new(Topology::ORDERER, topology, shared.into(), node, &starts, Some(log));
    core.step(Tick(1), &mut inputs, &mut out);
    out.peers
}

fn greeting(life: u64) -> Input {
    Input::Greeted(Greeting { member: OTHER, life, ..Greeting::default() })
}

/// The new start numbers its calls from the beginning. It would send a write again that is being
/// executed.
#[test]
fn a_call_is_not_returned_to_a_later_start_of_its_member() {
    for (life, is_returned) in [(1, true), (2, false)] {
        let request = Request::Put(Default::default());
        let write = ForwardedCall::received(1, 0, Warrant::None, request);
        let call = Input::Peer(OTHER, PeerMessage::Call(write));
        let said = first_step([greeting(1), call, greeting(life)].into());
        let returns = |one: &(MemberId, PeerMessage)| {
            matches!(one, (OTHER, PeerMessage::Unevaluated { call: 1 }))
        };
        assert_eq!(said.iter().any(returns), is_returned, "life {life}");
    }
}
