//! Clients that keep to flow control are slowed down, and lose neither a call nor the connection.

use super::*;
use crate::base::limits::{REQUEST_REST_MS, WATCH_REQUESTS_WAITING_MAX};
use crate::base::reject::Reject;
use crate::frontend::budget::PIPELINED_RENEWALS_MAX;
use crate::wire::call::{WatchBody, WatchMessage};
use crate::wire::etcdserverpb as pb;

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

fn renewal(id: i64) -> Bytes {
    framed(&pb::LeaseKeepAliveRequest { id })
}

fn renewing_node(request: &Request) -> Option<Reply> {
    let Request::LeaseKeepAlive(id) = request else { return plain_node(request) };
    Some(Ok(Answer::LeaseKeepAlive { revision: Revision(8), id: *id, ttl_s: 60 }))
}

/// The node answers the renewals that wait, and all further ones at once.
fn begin_renewing(rig: &Rig) {
    *rig.port.policy.borrow_mut() = Box::new(renewing_node);
    for (call, request) in rig.port.submitted.take() {
        rig.deliver(Delivery::Reply(call, renewing_node(&request).expect("a reply")));
    }
}

/// A client that takes any number of small answers, as Go's does.
async fn connect(rig: &Rig) -> Client {
    let mut builder = client::Builder::new();
    builder.data_frame_budget(usize::MAX).initial_connection_window_size(1 << 30);
    rig.connect_with(&builder).await
}

async fn put(client: &mut Client) -> Ended {
    let put = pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
    client.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put).await.1
}

async fn renewed(response: ResponseFuture) -> Vec<i64> {
    let (answers, end) = answer::<pb::LeaseKeepAliveResponse>(response).await;
    assert_eq!(end, ended(0, ""));
    answers.iter().map(|answer| answer.id).collect()
}

#[test]
fn renewals_on_many_streams_wait_for_the_node_and_are_all_answered() {
    run(async {
        let rig = Rig::new(plain_node);
        let mut client = connect(&rig).await;
        let mut streams = Vec::new();
        for _ in 0..12 {
            let (response, mut send) = client.start(KEEP_ALIVE);
            (1..=3_000).for_each(|id| send.send_data(renewal(id), id == 3_000).expect("sent"));
            streams.push((response, send));
        }
        settle().await;
        assert!((12..=PIPELINED_RENEWALS_MAX + 12).contains(&rig.calls().len()));
        assert_eq!(put(&mut client).await, ended(0, ""));
        begin_renewing(&rig);
        for (response, _send) in streams {
            assert!(renewed(response).await.into_iter().eq(1..=3_000));
        }
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn streams_that_are_not_read_do_not_stop_the_other_calls() {
    run(async {
        let rig = Rig::new(plain_node);
        let mut client = connect(&rig).await;
        let many = Bytes::from(renewal(7).repeat(300_000));
        let mut streams: Vec<_> = (0..8).map(|_| client.start(KEEP_ALIVE)).collect();
        streams.iter_mut().for_each(|(_, send)| send.send_data(many.clone(), false).expect("sent"));
        for _ in 0..12 {
            settle().await;
            rig.advance(500);
        }
        assert_eq!(put(&mut client).await, ended(0, ""));
        drop(streams);
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn a_renewal_that_finds_the_queues_full_is_repeated_after_a_pause() {
    run(async {
        let rig = Rig::new(|_| Some(Err(Reject::TooManyRequests)));
        let mut client = connect(&rig).await;
        let (response, mut send) = client.start(KEEP_ALIVE);
        (1..=2).for_each(|id| send.send_data(renewal(id), id == 2).expect("sent"));
        settle().await;
        assert_eq!(rig.calls().len(), 2);
        *rig.port.policy.borrow_mut() = Box::new(renewing_node);
        rig.advance(500);
        assert_eq!(renewed(response).await, [1, 2]);
        drop(send);
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn the_time_for_the_rest_of_a_request_begins_anew_with_each_message() {
    run(async {
        let rig = Rig::new(renewing_node);
        let mut client = connect(&rig).await;
        let (response, mut send) = client.start(KEEP_ALIVE);
        // Each frame but the last ends within a message.
        let mut all = Bytes::from((1..=4).flat_map(renewal).collect::<Vec<u8>>());
        for length in [6, 7, 7, 7, 1] {
            send.send_data(all.split_to(length), all.is_empty()).expect("sent");
            settle().await;
            rig.advance(REQUEST_REST_MS / 2);
            settle().await;
        }
        assert_eq!(renewed(response).await, [1, 2, 3, 4]);
        drop(send);
        client.close().await;
    });
}

#[test]
fn watch_requests_wait_until_the_hub_has_served_the_earlier_ones() {
    run(async {
        let rig = Rig::new(silent_node);
        let mut client = connect(&rig).await;
        let (_response, mut send) = client.start("/etcdserverpb.Watch/Watch");
        let progress = pb::watch_request::RequestUnion::ProgressRequest(Default::default());
        let progress = framed(&pb::WatchRequest { request_union: Some(progress) });
        // The client's own empty request must not count as the end of a batch.
        send.send_data(framed(&pb::WatchRequest::default()), false).expect("sent");
        (0..20_000).for_each(|_| send.send_data(progress.clone(), false).expect("sent"));
        let mut served = 0;
        while served < 20_000 {
            settle().await;
            let is_empty = |(_, request): &(CallId, Request)| {
                matches!(request, Request::Watch(pb::WatchRequest { request_union: None }))
            };
            let (ends, requests): (Vec<_>, Vec<_>) =
                rig.port.submitted.take().into_iter().partition(is_empty);
            assert_eq!(requests.len(), WATCH_REQUESTS_WAITING_MAX.min(20_000 - served));
            served += requests.len();
            for (call, _) in ends {
                let body = WatchBody::Served;
                let message = WatchMessage { watch_id: -1, revision: Revision(9), body };
                rig.deliver(Delivery::Watch(call, message));
            }
        }
        drop(send);
        client.close().await;
        rig.assert_settled();
    });
}
