//! Answers that clients do not take: what they hold, which calls wait, and how it ends.

use super::*;
use crate::base::answers::Reservation;
use crate::base::limits::{ANSWER_IDLE_MS, ANSWER_PIECE_BYTES, ANSWERS_BYTES_MAX};
use crate::base::reject::Reject;
use crate::frontend::methods;
use crate::wire::etcdserverpb as pb;

const RANGE: &str = "/etcdserverpb.KV/Range";
const VALUE_BYTES: usize = 1_000;

/// A store of so many keys, `k00000` and on, that answers a Range as a node does.
fn store(keys: usize) -> impl Fn(&Request) -> Option<Reply> {
    move |request| {
        let Request::Range(range) = request else { return None };
        let from = match range.key.get(1..6) {
            Some(number) => std::str::from_utf8(number).unwrap().parse::<usize>().unwrap() + 1,
            None => 0,
        };
        let limit = if range.limit == 0 { keys } else { range.limit as usize };
        let until = (from + limit).min(keys);
        let records = (from..until).map(|at| record(&format!("k{at:05}"), VALUE_BYTES)).collect();
        let (more, count) = (until < keys, (keys - from) as u64);
        let revision = Revision(8);
        Some(Ok(Answer::Range(RangeAnswer {
            revision,
            records,
            more,
            count,
            ..RangeAnswer::default()
        })))
    }
}

fn list(limit: i64) -> pb::RangeRequest {
    let (key, range_end) = (Bytes::from_static(b"k"), Bytes::from_static(b"l"));
    pb::RangeRequest { key, range_end, limit, ..Default::default() }
}

/// Other connections hold so many bytes.
fn held_by_others(rig: &Rig, bytes: usize) -> Reservation {
    let mut held = Reservation::new(&rig.port.shared.answers);
    held.set(bytes);
    held
}

#[test]
fn a_list_in_pieces_is_the_same_message() {
    run(async {
        for limit in [0, 10, 700, 1_999, 2_000] {
            let rig = Rig::new(store(2_000));
            let mut client = rig.connect().await;
            let whole = client.call::<pb::RangeResponse>(RANGE, &list(limit)).await;
            assert_eq!((rig.calls().len(), &whole.1), (1, &ended(0, "")));
            let others = held_by_others(&rig, ANSWERS_BYTES_MAX / 2);
            let pieces = client.call::<pb::RangeResponse>(RANGE, &list(limit)).await;
            assert!(pieces == whole, "limit {limit}");
            assert!(limit == 10 || rig.calls().len() > 4, "{} calls", rig.calls().len());
            let sent = &rig.ctx.meters.methods[methods::RANGE].sent;
            assert_eq!(sent.value(), 2, "pieces are one message");
            drop(others);
            client.close().await;
            rig.assert_settled();
        }
    });
}

#[test]
fn a_list_that_the_node_finds_too_large_is_answered_in_pieces() {
    run(async {
        let find = store(2_000);
        let rig = Rig::new(move |request| match request {
            Request::Range(range) if range.limit == 0 || range.limit > 300 => {
                Some(Err(Reject::NoRoom))
            }
            _ => find(request),
        });
        let mut client = rig.connect().await;
        let (answers, end) = client.call::<pb::RangeResponse>(RANGE, &list(0)).await;
        assert_eq!((answers[0].kvs.len(), answers[0].count, end), (2_000, 2_000, ended(0, "")));
        // What cannot be read by pages is refused.
        let sorted = pb::RangeRequest { sort_target: 4, sort_order: 1, ..list(0) };
        let (_, end) = client.call::<pb::RangeResponse>(RANGE, &sorted).await;
        assert_eq!(end.code, 8, "{end:?}");
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn a_client_that_does_not_read_holds_one_piece() {
    run(async {
        let rig = Rig::new(store(3_000));
        let half = ANSWERS_BYTES_MAX / 2;
        let others = held_by_others(&rig, half);
        let mut client = rig.connect().await;
        let (response, mut send) = client.start(RANGE);
        send.send_data(framed(&list(0)), true).expect("sent");
        for _ in 0..20 {
            settle().await;
            let held = rig.port.shared.answers.held() - half;
            assert!(held <= 2 * ANSWER_PIECE_BYTES, "{held} B");
        }
        let (answers, end) = answer::<pb::RangeResponse>(response).await;
        assert_eq!((answers[0].kvs.len(), end), (3_000, ended(0, "")));
        drop(others);
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn a_client_that_takes_nothing_for_long_loses_the_stream_and_no_more() {
    run(async {
        let rig = Rig::new(store(20_000));
        let mut client = rig.connect().await;
        let (response, mut send) = client.start(RANGE);
        send.send_data(framed(&list(0)), true).expect("sent");
        settle().await;
        let all = 20_000 * VALUE_BYTES;
        assert!(rig.port.shared.answers.held() > all - (1 << 20));
        rig.advance(ANSWER_IDLE_MS - 1_000);
        settle().await;
        assert!(rig.port.shared.answers.held() > all - (1 << 20));
        rig.advance(1_500);
        settle().await;
        assert_eq!(rig.port.shared.answers.held(), 0);
        let mut body = response.await.expect("a response").into_body();
        let error = loop {
            match body.data().await.expect("no end of the message") {
                Ok(data) => drop(body.flow_control().release_capacity(data.len())),
                Err(error) => break error,
            }
        };
        assert_eq!(error.reason(), Some(h2::Reason::INTERNAL_ERROR));
        let (answers, end) = client.call::<pb::RangeResponse>(RANGE, &list(10)).await;
        assert_eq!((answers[0].kvs.len(), end), (10, ended(0, "")));
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn a_client_that_leaves_much_unread_waits_for_more_while_memory_is_short() {
    run(async {
        let rig = Rig::new(store(20_000));
        // The first list uses its stream's window up, and leaves the connection's to others.
        let mut builder = client::Builder::new();
        builder.initial_connection_window_size(64 << 20);
        let mut client = rig.connect_with(&builder).await;
        let (first, mut send) = client.start(RANGE);
        send.send_data(framed(&list(0)), true).expect("sent");
        settle().await;
        let others = held_by_others(&rig, ANSWERS_BYTES_MAX / 2);
        let (second, mut send) = client.start(RANGE);
        send.send_data(framed(&list(0)), true).expect("sent");
        settle().await;
        assert_eq!(rig.calls().len(), 1, "no piece of the second list is read yet");
        let one = pb::RangeRequest { range_end: Bytes::new(), limit: 1, ..list(0) };
        let (answers, end) = client.call::<pb::RangeResponse>(RANGE, &one).await;
        assert_eq!((answers[0].kvs.len(), end), (1, ended(0, "")));
        let all_others = held_by_others(&rig, ANSWERS_BYTES_MAX / 2);
        let (third, mut send) = client.start(RANGE);
        send.send_data(framed(&one), true).expect("sent");
        settle().await;
        assert_eq!(rig.calls().len(), 2, "now a value waits as well");
        let mut beside = rig.connect().await;
        let (answers, end) = beside.call::<pb::RangeResponse>(RANGE, &list(0)).await;
        assert_eq!((answers[0].kvs.len(), end), (20_000, ended(0, "")), "who reads is served");
        for (response, keys) in [(first, 20_000), (second, 20_000), (third, 1)] {
            let (answers, end) = answer::<pb::RangeResponse>(response).await;
            assert_eq!((answers[0].kvs.len(), end), (keys, ended(0, "")));
        }
        drop((others, all_others));
        beside.close().await;
        client.close().await;
        rig.assert_settled();
    });
}
