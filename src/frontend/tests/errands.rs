//! Large requests and long answers are converted on another thread.

use super::*;
use crate::wire::call::{OpAnswer, TxnAnswer};
use crate::wire::etcdserverpb as pb;

const TXN: &str = "/etcdserverpb.KV/Txn";
const OPS: usize = 10_001;

/// A node that gives each request a long answer. Jobs wait for `finish_jobs`.
fn rig() -> Rig {
    let rig = gateway::rig(|_| {
        let revision = Revision(8);
        let ops = (0..OPS).map(|_| OpAnswer::Put(PutAnswer { revision, previous: None })).collect();
        Some(Ok(Answer::Txn(TxnAnswer { revision, succeeded: true, ops })))
    });
    rig.port.held_jobs.replace(Some(Vec::new()));
    rig
}

async fn wait_until(is_so: impl Fn() -> bool) {
    for _ in 0..1_000 {
        if is_so() {
            return;
        }
        settle().await;
    }
    panic!("it does not happen");
}

fn jobs(rig: &Rig) -> usize {
    rig.port.held_jobs.borrow().as_ref().map_or(0, Vec::len)
}

pub(super) async fn finish_jobs(rig: &Rig, count: usize) {
    wait_until(|| jobs(rig) == count).await;
    rig.port.held_jobs.replace(Some(Vec::new())).into_iter().flatten().for_each(|job| job());
}

fn send_large_txn(client: &mut Client) -> (ResponseFuture, SendStream<Bytes>) {
    let put =
        pb::PutRequest { key: "a".into(), value: vec![0; 300_000].into(), ..Default::default() };
    let success = vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }];
    let (response, mut send) = client.start(TXN);
    send.send_data(framed(&pb::TxnRequest { success, ..Default::default() }), true).expect("sent");
    (response, send)
}

#[test]
fn a_large_transaction_and_its_answer_are_converted_off_the_core() {
    run(async {
        let rig = rig();
        let mut client = rig.connect().await;
        let (response, _send) = send_large_txn(&mut client);
        for calls in [0, 1] {
            finish_jobs(&rig, 1).await;
            assert_eq!(rig.calls().len(), calls);
        }
        let (answers, end) = answer::<pb::TxnResponse>(response).await;
        assert_eq!((answers[0].responses.len(), end.code), (OPS, 0));
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn long_json_is_converted_off_the_core() {
    run(async {
        let rig = rig();
        let mut client = rig.connect().await;
        let head = HttpRequest::post("http://localhost/v3/kv/txn").body(()).expect("a request");
        let (response, mut send) = client.open(head);
        send.send_data(format!("{{{}}}", " ".repeat(40_000)).into(), true).expect("sent");
        for calls in [0, 1, 1] {
            finish_jobs(&rig, 1).await;
            assert_eq!(rig.calls().len(), calls);
        }
        let response = response.await.expect("a response");
        assert!(response.status() == 200 && response.headers().contains_key("content-length"));
    });
}

#[test]
fn a_cancelled_call_leaves_nothing_to_the_next_one_of_its_slot() {
    run(async {
        let rig = rig();
        let mut client = rig.connect().await;
        let (_response, mut send) = send_large_txn(&mut client);
        wait_until(|| jobs(&rig) == 1).await;
        send.send_reset(h2::Reason::CANCEL);
        settle().await;
        let _next = client.start(TXN);
        settle().await;
        finish_jobs(&rig, 1).await;
        settle().await;
        assert_eq!((rig.calls().len(), rig.ctx.converting_bytes.get()), (0, 0));
    });
}

#[test]
fn the_core_converts_by_itself_only_while_its_memory_for_requests_is_full() {
    run(async {
        let rig = rig();
        let mut client = rig.connect().await;
        let _calls = [(); 5].map(|()| send_large_txn(&mut client));
        wait_until(|| jobs(&rig) == 5).await;
        assert_eq!(rig.calls().len(), 0);
        rig.ctx.converting_bytes.set(rig.ctx.settings.core_request_bytes_max());
        let _call = send_large_txn(&mut client);
        wait_until(|| rig.calls().len() == 1).await;
        assert_eq!(jobs(&rig), 5);
    });
}
