//! Clients that do too much, too little, or nothing at all.

use super::authority::{DATA, frame, head_frame, request};
use super::*;
use crate::frontend::sniff::PREFACE;
use crate::wire::etcdserverpb as pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SETTINGS_FRAME: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const RST_STREAM: u8 = 3;
const PING_FRAME: [u8; 17] = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];

/// Says `bytes` after the preface and returns everything the server says until it hangs up.
async fn say(rig: &Rig, bytes: Vec<u8>) -> Vec<u8> {
    let (mut pipe, task) = rig.connect_raw();
    pipe.write_all(PREFACE).await.expect("written");
    pipe.write_all(&SETTINGS_FRAME).await.expect("written");
    // The server may hang up in the middle of it.
    let _ = pipe.write_all(&bytes).await;
    let mut said = Vec::new();
    let _ = pipe.read_to_end(&mut said).await;
    task.await.expect("no panic");
    said
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|window| window == text)
}

#[test]
fn too_many_pings_are_told_so_in_a_goaway() {
    run(async {
        let rig = Rig::new(silent_node);
        let said = say(&rig, PING_FRAME.repeat(4)).await;
        assert!(contains(&said, b"\0\0\0\x0btoo_many_pings"), "ENHANCE_YOUR_CALM and why");
        assert_eq!(rig.ctx.meters.floods.value(), 1);
        rig.assert_settled();
    });
}

#[test]
fn pings_between_calls_are_fine() {
    run(async {
        let rig = Rig::new(plain_node);
        let (pipe, _server) = rig.connect_raw();
        let (mut send, mut connection) = client::handshake(pipe).await.expect("a handshake");
        let mut pings = connection.ping_pong().expect("once");
        tokio::task::spawn_local(async move {
            let _ = connection.await;
        });
        for _ in 0..50 {
            pings.ping(h2::Ping::opaque()).await.expect("a pong");
            let request = grpc_request("/etcdserverpb.KV/Put").body(()).unwrap();
            let (response, mut stream) = send.send_request(request, false).expect("a stream");
            let put = pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
            stream.send_data(framed(&put), true).expect("sent");
            let (_, end) = answer::<pb::PutResponse>(response).await;
            assert_eq!(end, ended(0, ""));
        }
        assert_eq!(rig.ctx.meters.floods.value(), 0);
    });
}

#[test]
fn pings_are_not_counted_where_etcd_does_not_count_them() {
    run(async {
        let rig = Rig::new(silent_node);
        let (mut pipe, task) = rig.connect_as(Pings::Unlimited);
        pipe.write_all(PREFACE).await.expect("written");
        pipe.write_all(&SETTINGS_FRAME).await.expect("written");
        for _ in 0..20 {
            pipe.write_all(&PING_FRAME).await.expect("written");
            settle().await;
        }
        pipe.shutdown().await.expect("shut");
        let mut said = Vec::new();
        pipe.read_to_end(&mut said).await.expect("read");
        let pong = [&[0, 0, 8, 6, 1, 0, 0, 0, 0], &PING_FRAME[9..]].concat();
        let pongs = said.windows(pong.len()).filter(|window| *window == pong).count();
        assert_eq!((pongs, contains(&said, b"too_many_pings")), (20, false));
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

#[test]
fn calls_that_were_cancelled_while_the_server_stood_still_end_no_connection() {
    run(async {
        let rig = Rig::new(plain_node);
        let (mut pipe, task) = rig.connect_raw();
        pipe.write_all(PREFACE).await.expect("written");
        pipe.write_all(&SETTINGS_FRAME).await.expect("written");
        let cancelled = |stream| {
            let reset = frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]);
            [request(stream, b"\x01\x01a"), reset].concat()
        };
        let mut bytes: Vec<u8> = (0..200).flat_map(|index| cancelled(2 * index + 1)).collect();
        bytes.extend(request(999, b"\x01\x01a"));
        assert!(bytes.len() < 32 << 10, "the server finds all of it at once");
        pipe.write_all(&bytes).await.expect("written");
        settle().await;
        pipe.shutdown().await.expect("shut");
        let mut said = Vec::new();
        pipe.read_to_end(&mut said).await.expect("read");
        task.await.expect("no panic");
        assert!(!contains(&said, b"too_many_resets"));
        assert!(!rig.port.submitted.borrow().is_empty(), "the last call is served");
        rig.assert_settled();
    });
}

#[test]
fn a_call_does_not_wait_for_the_whole_burst_of_another_connection() {
    run(async {
        let rig = Rig::new(plain_node);
        let mut pipes = [rig.connect_raw().0, rig.connect_raw().0];
        for pipe in &mut pipes {
            pipe.write_all(&[PREFACE, &SETTINGS_FRAME[..]].concat()).await.expect("written");
        }
        settle().await;
        let burst: Vec<u8> = (0..300).flat_map(|at| request(2 * at + 1, b"\x01\x01a")).collect();
        assert!(burst.len() < 32 << 10, "the server finds all of it at once");
        pipes[0].write_all(&burst).await.expect("written");
        pipes[1].write_all(&request(1, b"\x01\x01a")).await.expect("written");
        settle().await;
        let submitted = rig.port.submitted.borrow();
        let place = submitted.iter().position(|(call, _)| call.connection == 1);
        assert!(submitted.len() == 301 && place < Some(300), "{place:?} of {}", submitted.len());
    });
}

#[test]
fn uploads_that_are_refused_while_they_come_end_no_connection() {
    run(async {
        let rig = Rig::new(plain_node);
        let (pipe, task) = rig.connect_raw();
        let (mut read, mut write) = tokio::io::split(pipe);
        let reader = tokio::task::spawn_local(async move {
            let mut said = Vec::new();
            read.read_to_end(&mut said).await.expect("read");
            said
        });
        write.write_all(PREFACE).await.expect("written");
        write.write_all(&SETTINGS_FRAME).await.expect("written");
        let mut parts = Vec::new();
        for round in 0..3 {
            let streams = (round * 5_000..(round + 1) * 5_000).map(|index| 2 * index + 1);
            // A message of 16 MiB begins, and goes on when it is refused already.
            let begin = |stream| {
                [head_frame(stream), frame(DATA, 0, stream, &[0, 1, 0, 0, 0, 1, 2, 3])].concat()
            };
            parts.push(streams.clone().flat_map(begin).collect());
            parts.push(streams.flat_map(|stream| frame(DATA, 0, stream, &[9; 50])).collect());
        }
        parts.push(request(99_999, b"\x01\x01a"));
        for part in parts {
            // The server may hang up, and then says why.
            let _ = write.write_all(&part).await;
            settle().await;
        }
        let _ = write.shutdown().await;
        let said = reader.await.expect("no panic");
        task.await.expect("no panic");
        let end = String::from_utf8_lossy(&said[said.len().saturating_sub(100)..]).into_owned();
        assert!(!end.contains("too_many"), "{end:?}");
        assert_eq!(rig.port.submitted.borrow().len(), 1, "the last call is served");
        rig.assert_settled();
    });
}

#[test]
fn a_flood_of_empty_frames_ends_the_connection() {
    run(async {
        let rig = Rig::new(silent_node);
        let said = say(&rig, [head_frame(1), frame(DATA, 0, 1, &[]).repeat(200)].concat()).await;
        assert!(contains(&said, b"too_many_data_frames"));
        rig.assert_settled();
    });
}

#[test]
fn too_many_settings_end_the_connection() {
    run(async {
        let rig = Rig::new(silent_node);
        let said = say(&rig, SETTINGS_FRAME.repeat(200)).await;
        assert!(contains(&said, b"too_many_settings"));
        rig.assert_settled();
    });
}

#[test]
fn a_client_that_says_nothing_is_not_waited_for() {
    run(async {
        let rig = Rig::new(silent_node);
        for first in [&b""[..], &PREFACE[..10], PREFACE] {
            let (mut pipe, task) = rig.connect_raw();
            pipe.write_all(first).await.expect("written");
            settle().await;
            rig.advance(4_900);
            settle().await;
            assert!(!task.is_finished(), "{first:?}");
            rig.advance(200);
            task.await.expect("no panic");
        }
        rig.assert_settled();
    });
}

#[test]
fn a_silent_client_is_pinged_and_one_that_stays_silent_is_dropped() {
    run(async {
        let rig = Rig::new(silent_node);
        let client = rig.connect().await;
        settle().await;
        for _ in 0..3 {
            rig.advance(2 * 60 * 60 * 1_000);
            settle().await;
            rig.advance(21_000);
            settle().await;
            assert!(!client.server.is_finished(), "a client answers pings by itself");
        }
        let (mut pipe, task) = rig.connect_raw();
        pipe.write_all(PREFACE).await.expect("written");
        pipe.write_all(&SETTINGS_FRAME).await.expect("written");
        settle().await;
        rig.advance(2 * 60 * 60 * 1_000);
        settle().await;
        assert!(!task.is_finished());
        rig.advance(21_000);
        task.await.expect("no panic");
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn rapid_resets_end_the_connection_and_leave_nothing_behind() {
    run(async {
        let rig = Rig::new(silent_node);
        let mut client = rig.connect().await;
        let put = pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
        for _ in 0..5_000 {
            if poll_fn(|cx| client.send.poll_ready(cx)).await.is_err() {
                break;
            }
            let request = grpc_request("/etcdserverpb.KV/Put").body(()).unwrap();
            let Ok((_, mut stream)) = client.send.send_request(request, false) else {
                break;
            };
            let _ = stream.send_data(framed(&put), true);
            stream.send_reset(h2::Reason::CANCEL);
            tokio::task::yield_now().await;
        }
        let under_way = rig.port.submitted.borrow().len() - rig.port.gone.borrow().len();
        assert!(under_way <= 1, "what is reset is given up: {under_way}");
        client.close().await;
        rig.assert_settled();
    });
}

#[test]
fn garbage_is_hung_up_on() {
    run(async {
        let rig = Rig::new(silent_node);
        let mut prng = crate::base::prng::Prng::new(99);
        for round in 0..200 {
            let (mut pipe, task) = rig.connect_raw();
            let len = prng.below(400) as usize;
            let bytes: Vec<u8> = (0..len).map(|_| prng.below(256) as u8).collect();
            if round % 4 != 0 {
                let _ = pipe.write_all(PREFACE).await;
            }
            if round % 2 == 0 {
                let _ = pipe.write_all(&SETTINGS_FRAME).await;
            }
            let _ = pipe.write_all(&bytes).await;
            let _ = pipe.shutdown().await;
            let mut said = Vec::new();
            let _ = pipe.read_to_end(&mut said).await;
            task.await.expect("no panic");
        }
        rig.assert_settled();
    });
}

#[test]
fn a_client_that_reads_nothing_holds_little() {
    run(async {
        let rig = Rig::new(plain_node);
        let mut builder = client::Builder::new();
        builder.initial_connection_window_size(1 << 30).initial_window_size(1 << 30);
        let mut client = rig.connect_with(&builder).await;
        // The client stops reading: the pipe fills and stays full.
        let range =
            pb::RangeRequest { key: Bytes::from_static(b"k"), limit: 50, ..Default::default() };
        let mut streams = Vec::new();
        for _ in 0..100 {
            let (response, mut send) = client.start("/etcdserverpb.KV/Range");
            send.send_data(framed(&range), true).expect("sent");
            streams.push((response, send));
        }
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        client.driver.abort();
        settle().await;
        assert!(rig.ctx.unsent_bytes().get() <= crate::base::limits::CONNECTION_UNSENT_BYTES_MAX);
        drop(streams);
        client.server.await.expect("no panic");
        rig.assert_settled();
    });
}
