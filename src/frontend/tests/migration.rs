//! A connection moves from one frontend to another in the middle of its calls.

use super::*;
use crate::base::CoreId;
use crate::frontend::grpc::task::{ClientInfo, Http2Connection};
use crate::wire::{etcdserverpb as pb, v3lockpb};

const PUT: &str = "/etcdserverpb.KV/Put";

/// A client whose connection moves with its first turn after the flag is set.
async fn connect(old: &Rig, new: &Rig) -> (Client, Rc<Cell<bool>>) {
    let (near, far) = tokio::io::duplex(32 << 10);
    let client = ClientInfo { common_name: None, pings: Pings::Limited };
    let mut connection = Http2Connection::open(far, Rc::clone(&old.ctx), 0, client, None);
    let moves = Rc::new(Cell::new(false));
    let (flag, ctx) = (Rc::clone(&moves), Rc::clone(&new.ctx));
    let server = tokio::task::spawn_local(async move {
        if let Some(core) = connection.run(|_, _| flag.get().then_some(CoreId(1))).await {
            connection.detach(core, |_| {}).attach(ctx, None).run(|_, _| None).await;
        }
    });
    let (send, link) = client::handshake(near).await.expect("a handshake");
    let driver = tokio::task::spawn_local(async move { drop(link.await) });
    (Client { send, driver, server }, moves)
}

fn put() -> pb::PutRequest {
    pb::PutRequest { key: "k".into(), value: vec![1; 5_000].into(), ..Default::default() }
}

#[test]
fn half_a_request_and_half_an_answer_move_along() {
    run(async {
        let (old, new) = (Rig::new(plain_node), Rig::new(plain_node));
        let (mut client, moves) = connect(&old, &new).await;
        let list = pb::RangeRequest { key: "k".into(), limit: 500, ..Default::default() };
        let (listed, mut send) = client.start("/etcdserverpb.KV/Range");
        send.send_data(framed(&list), true).unwrap();
        settle().await;
        moves.set(true);
        let (written, mut send) = client.start(PUT);
        let mut request = framed(&put());
        send.send_data(request.split_to(2_000), false).unwrap();
        settle().await;
        assert_eq!(old.ctx.moved_to(0), Some(CoreId(1)));
        send.send_data(request, true).unwrap();
        assert_eq!(answer::<pb::RangeResponse>(listed).await.0[0].kvs.len(), 500);
        assert_eq!(answer::<pb::PutResponse>(written).await.1, ended(0, ""));
        assert!(old.calls()[0] < new.calls()[0], "calls are numbered on");
        client.close().await;
        old.assert_settled();
        new.assert_settled();
    });
}

#[test]
fn a_call_under_way_keeps_its_time_limit() {
    run(async {
        let (old, new) = (Rig::new(silent_node), Rig::new(silent_node));
        let (mut client, moves) = connect(&old, &new).await;
        settle().await;
        moves.set(true);
        let (read, mut send) = client.start("/etcdserverpb.KV/Range");
        let get = pb::RangeRequest { key: "k".into(), ..Default::default() };
        send.send_data(framed(&get), true).unwrap();
        settle().await;
        assert_eq!((old.calls().len(), new.ctx.connections()), (1, 1));
        assert!(old.port.gone.borrow().is_empty(), "a move cancels nothing");
        new.advance(new.ctx.settings.request_timeout_ms + 1_000);
        let (_, end) = answer::<pb::RangeResponse>(read).await;
        assert_eq!(end, ended(14, "etcdserver: request timed out"));
    });
}

/// If the client gave up on another core, the deletion of its key could overtake the creation.
#[test]
fn a_connection_that_waits_for_a_lock_stays() {
    run(async {
        let (old, new) = (Rig::new(silent_node), Rig::new(silent_node));
        let (mut client, moves) = connect(&old, &new).await;
        settle().await;
        moves.set(true);
        let (_locked, mut send) = client.start("/v3lockpb.Lock/Lock");
        let lock = v3lockpb::LockRequest { name: "l".into(), lease: 5 };
        send.send_data(framed(&lock), true).unwrap();
        settle().await;
        assert_eq!((old.calls().len(), new.ctx.connections()), (1, 0));
        old.advance(200);
        send.send_reset(h2::Reason::CANCEL);
        settle().await;
        assert_eq!(new.ctx.connections(), 1);
    });
}
