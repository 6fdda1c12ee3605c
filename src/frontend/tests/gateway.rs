//! Calls in JSON, by either version of HTTP.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::*;
use crate::base::MemberId;
use crate::base::limits::JSON_REQUESTS_MAX;
use crate::base::memory::MemoryBudget;
use crate::frontend::budget::BufferBudget;
use crate::frontend::http::websocket::{self, Opcode};
use crate::frontend::http::{GatewayAccess, Scope, Site, conn};
use crate::frontend::http_call::HttpHandler;
use crate::wire::call::{WatchBody, WatchMessage};
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::{Event, KeyValue};

fn site() -> Rc<dyn HttpHandler> {
    let scope = Scope::Client {
        cors: None,
        callers: GatewayAccess::Programs,
        host_whitelist: None,
        is_secure: false,
    };
    Rc::new(Site::new(scope, Rc::new(http1::Still), Arc::default()))
}

pub(super) fn rig(policy: impl Fn(&Request) -> Option<Reply> + 'static) -> Rig {
    let settings =
        FrontendSettings { cluster_id: 1, member_id: MemberId(2), ..FrontendSettings::default() };
    Rig::with_http(settings, policy, Some(site()))
}

fn connect(rig: &Rig) -> (DuplexStream, tokio::task::JoinHandle<()>) {
    let (near, far) = tokio::io::duplex(2 << 10);
    let slot = rig.next_slot.replace(rig.next_slot.get() + 1);
    let task = tokio::task::spawn_local(conn::serve(far, Rc::clone(&rig.ctx), slot, site()));
    (near, task)
}

fn post(path: &str, body: &str) -> String {
    let bytes = body.len();
    format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {bytes}\r\n\r\n{body}")
}

/// Reads until `end` has come.
async fn read_until(pipe: &mut DuplexStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut bytes = [0; 4096];
        let read = pipe.read(&mut bytes).await.expect("bytes");
        assert!(read > 0, "it ends too early: {text}");
        text.push_str(std::str::from_utf8(&bytes[..read]).expect("text"));
    }
    text
}

const HEADER: &str =
    r#""header":{"cluster_id":"1","member_id":"2","revision":"8","raft_term":"3"}"#;

#[test]
fn a_connection_carries_calls_and_other_requests_in_turn() {
    run(async {
        let rig = rig(plain_node);
        let (mut pipe, task) = connect(&rig);
        for _ in 0..3 {
            let put = post("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#);
            pipe.write_all(put.as_bytes()).await.expect("written");
            let answer = read_until(&mut pipe, "}}").await;
            assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
            assert!(answer.contains("content-type: application/json\r\n"), "{answer}");
            assert!(answer.ends_with(&format!("\r\n\r\n{{{HEADER}}}")), "{answer}");
            let no_key = post("/v3/kv/put", "{}") + &post("/v3/none", "{}");
            pipe.write_all(no_key.as_bytes()).await.expect("written");
            let answer = read_until(&mut pipe, "\"Not Found\"}").await;
            let refused = "HTTP/1.1 400 Bad Request\r\n";
            assert!(answer.starts_with(refused), "{answer}");
            let text = r#"{"code":3,"message":"etcdserver: key is not provided"}HTTP/1.1 404"#;
            assert!(answer.contains(text), "{answer}");
            pipe.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").await.expect("written");
            read_until(&mut pipe, "\"3.7.0\"}").await;
        }
        {
            let puts = rig.port.submitted.borrow();
            assert!(matches!(&puts[..], [(_, Request::Put(put)), _, _] if put.key == "a"));
        }
        assert_eq!(rig.ctx.meters.methods[2].started.value(), 6, "the bad ones count");
        drop(pipe);
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

#[test]
fn a_call_as_large_as_one_of_grpc_is_taken_and_a_larger_one_is_not() {
    run(async {
        let rig = rig(plain_node);
        let (mut pipe, task) = connect(&rig);
        let body = |bytes: usize| {
            format!(r#"{{"key":"YQ==","value":"{}"}}"#, STANDARD.encode(vec![7; bytes]))
        };
        let bytes_max = rig.ctx.settings.message_bytes_max();
        let fits = body(rig.ctx.settings.request_bytes_max - 100);
        let head = post("/v3/kv/put", "").replace(
            "Content-Length: 0",
            &format!("Expect: 100-continue\r\nContent-Length: {}", fits.len()),
        );
        pipe.write_all(head.as_bytes()).await.expect("written");
        assert_eq!(read_until(&mut pipe, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
        pipe.write_all(fits.as_bytes()).await.expect("written");
        assert!(read_until(&mut pipe, "}}").await.contains("200 OK"));
        let large = post("/v3/kv/put", &body(bytes_max));
        pipe.write_all(large.as_bytes()).await.expect("written");
        let answer = read_until(&mut pipe, ")\"}").await;
        assert!(answer.contains("429 Too Many Requests") && answer.contains("larger than max"));
        let huge = format!("{{\"key\":\"{}\"}}", "A".repeat(rig.ctx.settings.json_bytes_max()));
        let head = post("/v3/kv/put", &huge)[..100].to_owned();
        pipe.write_all(head.as_bytes()).await.expect("written");
        let mut answer = String::new();
        pipe.read_to_string(&mut answer).await.expect("text");
        assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

#[test]
fn a_body_may_come_in_chunks() {
    run(async {
        let rig = rig(plain_node);
        let head = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        let (mut pipe, task) = connect(&rig);
        let parts = [head, "6;x=y\r\n{\"key\"\r\n", "8\r", "\n:\"YQ==\"}\r", "\n0\r\n", "\r\n"];
        for text in parts {
            pipe.write_all(text.as_bytes()).await.expect("written");
            settle().await;
        }
        assert!(read_until(&mut pipe, "}}").await.contains("200 OK"));
        let longer = format!("{head}{:x}\r\n", rig.ctx.settings.json_bytes_max() + 1);
        pipe.write_all(longer.as_bytes()).await.expect("written");
        let mut answer = String::new();
        pipe.read_to_string(&mut answer).await.expect("text");
        assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
        task.await.expect("no panic");
        for trailers in ["", "A: b\r\n", "A: b\r\nChecksum: 1\r\n"] {
            let (mut pipe, task) = connect(&rig);
            let text = format!("{head}c\r\n{{\"key\":\"YQ\"}}\r\n0\r\n{trailers}\r\n");
            for part in
                [&text[..text.len() - 3], &text[text.len() - 3..], &post("/v3/kv/put", "{}")]
            {
                pipe.write_all(part.as_bytes()).await.expect("written");
                settle().await;
            }
            let answer = read_until(&mut pipe, "not provided\"}").await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{trailers:?}: {answer}");
            drop(pipe);
            task.await.expect("no panic");
        }
        for wrong in ["x\r\n", "1\r\nabc\r\n", "0\r\nno header\r\n\r\n", "fffffffffffffffff\r\n"] {
            let (mut pipe, task) = connect(&rig);
            pipe.write_all(format!("{head}{wrong}").as_bytes()).await.expect("written");
            let mut answer = String::new();
            pipe.read_to_string(&mut answer).await.expect("text");
            assert!(answer.starts_with("HTTP/1.1 400 "), "{wrong}: {answer}");
            task.await.expect("no panic");
        }
        rig.assert_settled();
    });
}

#[test]
fn a_stream_comes_line_by_line_until_the_client_goes() {
    run(async {
        let rig = rig(silent_node);
        let (mut pipe, task) = connect(&rig);
        let watch = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
        pipe.write_all(watch.as_bytes()).await.expect("written");
        settle().await;
        let call = rig.calls()[0];
        let say = |body| {
            let message = WatchMessage { watch_id: 0, revision: Revision(8), body };
            rig.deliver(Delivery::Watch(call, message));
        };
        say(WatchBody::Created);
        let answer = read_until(&mut pipe, "}}\n\r\n").await;
        let line = format!("{{\"result\":{{{HEADER},\"created\":true}}}}\n");
        assert!(answer.contains("\r\ntransfer-encoding: chunked\r\n"), "{answer}");
        assert!(answer.ends_with(&format!("\r\n\r\n{:x}\r\n{line}\r\n", line.len())), "{answer}");
        say(WatchBody::Progress);
        read_until(&mut pipe, "}}}\n\r\n").await;
        drop(pipe);
        // It may have closed only its sending side.
        settle().await;
        rig.advance(1_000);
        task.await.expect("no panic");
        assert_eq!(*rig.port.gone.borrow(), [call]);
        rig.assert_settled();
    });
}

#[test]
fn a_slow_client_gets_all_lines_of_a_stream() {
    run(async {
        let rig = rig(silent_node);
        let (mut pipe, task) = connect(&rig);
        let watch = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
        pipe.write_all(watch.as_bytes()).await.expect("written");
        settle().await;
        let call = rig.calls()[0];
        for body in std::iter::repeat_n(WatchBody::Progress, 1_000).chain([WatchBody::Canceled]) {
            let message = WatchMessage { watch_id: 0, revision: Revision(8), body };
            rig.deliver(Delivery::Watch(call, message));
            // Each line leaves in a frame of its own.
            settle().await;
        }
        let answer = read_until(&mut pipe, "\"canceled\":true}}\n\r\n").await;
        assert_eq!(answer.matches("result").count(), 1_001);
        drop(pipe);
        settle().await;
        rig.advance(1_000);
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

/// A watch message whose JSON is converted off the core.
fn long_events() -> WatchMessage {
    let kv = KeyValue { key: "a".into(), value: vec![0; 33_000].into(), ..Default::default() };
    let events = vec![Event { kv: Some(kv), ..Default::default() }];
    let fields = pb::WatchResponse { events, ..Default::default() }.encode_to_vec();
    let body = WatchBody::Events { events: vec![fields.into()], fragment: false };
    WatchMessage { watch_id: 0, revision: Revision(8), body }
}

#[test]
fn long_lines_of_a_stream_are_converted_off_the_core_and_keep_their_place() {
    run(async {
        let rig = rig(silent_node);
        rig.port.held_jobs.replace(Some(Vec::new()));
        let (mut pipe, task) = connect(&rig);
        let watch = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
        pipe.write_all(watch.as_bytes()).await.expect("written");
        settle().await;
        let short = |body| WatchMessage { watch_id: 0, revision: Revision(8), body };
        let (first, third) = (short(WatchBody::Created), short(WatchBody::Progress));
        for message in [first, long_events(), third, long_events()] {
            rig.deliver(Delivery::Watch(rig.calls()[0], message));
        }
        settle().await;
        // The call ends while its lines still wait.
        rig.ctx.stop();
        errands::finish_jobs(&rig, 1).await;
        errands::finish_jobs(&rig, 1).await;
        let mut answer = String::new();
        pipe.read_to_string(&mut answer).await.expect("text");
        let lines = answer.lines().filter(|line| line.starts_with('{'));
        let kind = |line: &str| ["created", "events", "error"].map(|word| line.contains(word));
        let kinds = Vec::from_iter(lines.map(|line| kind(line).iter().position(|is| *is)));
        assert_eq!(kinds, [Some(0), Some(1), None, Some(1), Some(2)]);
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

#[test]
fn long_messages_of_a_websocket_are_converted_off_the_core() {
    run(async {
        let rig = rig(silent_node);
        rig.port.held_jobs.replace(Some(Vec::new()));
        let (mut pipe, _task) = connect(&rig);
        pipe.write_all(upgrade("/v3/watch", "").as_bytes()).await.expect("written");
        read_until(&mut pipe, "\r\n\r\n").await;
        let request = format!(r#"{{"create_request":{{"key":"YQ=="}}{}}}"#, " ".repeat(40_000));
        pipe.write_all(&masked(Opcode::Text, &request)).await.expect("written");
        errands::finish_jobs(&rig, 1).await;
        settle().await;
        rig.deliver(Delivery::Watch(rig.calls()[0], long_events()));
        errands::finish_jobs(&rig, 1).await;
        assert!(read_frame(&mut pipe).await.1.contains("\"events\""));
    });
}

#[test]
fn watchers_take_turns_with_a_long_event_and_hold_nothing_afterwards() {
    run(async {
        // So many cores leave each with room for one such event.
        let budget = Arc::new(BufferBudget::new(4_096, MemoryBudget::AMPLE));
        let settings = FrontendSettings { budget, ..FrontendSettings::default() };
        let rig = Rig::with_http(settings, silent_node, Some(site()));
        rig.port.held_jobs.replace(Some(Vec::new()));
        let (request, mut pipes) = (r#"{"create_request":{"key":"YQ=="}}"#, Vec::new());
        for is_socket in [true, false, true] {
            let (mut pipe, _task) = connect(&rig);
            let mut words = post("/v3/watch", request).into_bytes();
            if is_socket {
                pipe.write_all(upgrade("/v3/watch", "").as_bytes()).await.expect("written");
                read_until(&mut pipe, "\r\n\r\n").await;
                words = masked(Opcode::Text, request);
            }
            pipe.write_all(&words).await.expect("written");
            settle().await;
            pipes.push((is_socket, pipe));
        }
        for call in rig.calls() {
            rig.deliver(Delivery::Watch(call, long_events()));
            settle().await;
        }
        for (is_socket, pipe) in &mut pipes {
            errands::finish_jobs(&rig, 1).await;
            let text = match is_socket {
                true => read_frame(pipe).await.1,
                false => read_until(pipe, "}\n\r\n").await,
            };
            assert!(text.contains("\"events\""), "{text}");
        }
        let all = rig.ctx.settings.core_request_bytes_max();
        assert!(rig.ctx.hold_request_bytes(&mut 0, all), "idle watchers hold memory");
    });
}

#[test]
fn the_members_stop_ends_a_stream_with_an_error_on_its_last_line() {
    run(async {
        let rig = rig(silent_node);
        let (mut pipe, task) = connect(&rig);
        let watch = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
        pipe.write_all(watch.as_bytes()).await.expect("written");
        settle().await;
        rig.ctx.stop();
        let mut answer = String::new();
        pipe.read_to_string(&mut answer).await.expect("text");
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        let text = "{\"error\":{\"code\":14,\"message\":\"etcdserver: server stopped\"}}\n";
        assert!(answer.ends_with(text), "{answer}");
        task.await.expect("no panic");
        rig.assert_settled();
    });
}

#[test]
fn http2_carries_the_same_calls() {
    run(async {
        let rig = rig(plain_node);
        let mut client = rig.connect().await;
        let many = "{}".repeat(JSON_REQUESTS_MAX + 1);
        let cases = [
            ("/v3/kv/put", r#"{"key":"YQ=="}"#, 200, format!("{{{HEADER}}}")),
            ("/v3beta/kv/put", "", 400, "etcdserver: key is not provided".to_owned()),
            ("/v3/kv/put", "no", 400, "the request's body is not the JSON".to_owned()),
            ("/v3/lease/keepalive", "", 200, String::new()),
            ("/v3/lease/keepalive", &many, 400, "128 messages at most".to_owned()),
            (
                "/v3/kv/range",
                r#"{"key":"YQ==","limit":20000}"#,
                200,
                "\"count\":\"20000\"".to_owned(),
            ),
            ("/v3/kv/range", r#"{"key":"YQ==","limit":900}"#, 200, "\"count\":\"900\"".to_owned()),
        ];
        for (path, body, status, part) in cases {
            let request = HttpRequest::post(format!("http://localhost{path}"));
            let request = request.header("content-type", "application/json").body(()).unwrap();
            let (response, mut send) = client.open(request);
            send.send_data(Bytes::copy_from_slice(body.as_bytes()), true).expect("sent");
            let response = response.await.expect("a response");
            assert_eq!(response.status(), status, "{path} {body}");
            let mut recv = response.into_body();
            let mut text = Vec::new();
            while let Some(data) = recv.data().await {
                let data = data.expect("data");
                let _ = recv.flow_control().release_capacity(data.len());
                text.extend_from_slice(&data);
            }
            let text = String::from_utf8(text).expect("text");
            assert!(text.contains(&part), "{path} {body}: {}", &text[..text.len().min(200)]);
        }
        client.close().await;
        rig.assert_settled();
    });
}

/// A frame as a client sends it, with a mask that changes nothing.
fn masked(opcode: Opcode, payload: &str) -> Vec<u8> {
    let mut frame = websocket::frame(opcode, payload.as_bytes()).to_vec();
    let head = frame.len() - payload.len();
    frame[1] |= 0x80;
    frame.splice(head..head, [0; 4]);
    frame
}

fn upgrade(path: &str, more: &str) -> String {
    format!(
        "GET {path} HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{more}\r\n"
    )
}

/// Reads a frame of the server.
async fn read_frame(pipe: &mut DuplexStream) -> (u8, String) {
    let first = pipe.read_u8().await.expect("a frame");
    let length = match pipe.read_u8().await.expect("a length") {
        126 => usize::from(pipe.read_u16().await.expect("a length")),
        length => usize::from(length),
    };
    let mut payload = vec![0; length];
    pipe.read_exact(&mut payload).await.expect("a payload");
    (first, String::from_utf8_lossy(&payload).into_owned())
}

#[test]
fn a_websocket_carries_a_stream_both_ways() {
    run(async {
        let rig = rig(silent_node);
        let (mut pipe, task) = connect(&rig);
        let mut sent = upgrade("/v3/watch", "").into_bytes();
        // A client may go on before it is answered.
        sent.extend(masked(Opcode::Text, r#"{"create_request":{"key":"YQ=="}}"#));
        pipe.write_all(&sent).await.expect("written");
        let head = read_until(&mut pipe, "\r\n\r\n").await;
        assert!(head.starts_with("HTTP/1.1 101 Switching Protocols\r\n"), "{head}");
        assert!(head.contains("sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"), "{head}");
        settle().await;
        let call = rig.calls()[0];
        let created = WatchMessage { watch_id: 0, revision: Revision(8), body: WatchBody::Created };
        rig.deliver(Delivery::Watch(call, created));
        let text = format!("{{\"result\":{{{HEADER},\"created\":true}}}}");
        assert_eq!(read_frame(&mut pipe).await, (0x81, text));
        pipe.write_all(&masked(Opcode::Ping, "here?")).await.expect("written");
        assert_eq!(read_frame(&mut pipe).await, (0x8a, "here?".to_owned()));
        let more = r#"{"progress_request":{}}{"cancel_request":{"watch_id":"0"}}"#;
        pipe.write_all(&masked(Opcode::Text, more)).await.expect("written");
        settle().await;
        assert_eq!(rig.calls(), [call; 3], "all are said to the same watch");
        pipe.write_all(&masked(Opcode::Close, "")).await.expect("written");
        assert_eq!(read_frame(&mut pipe).await.0, 0x88);
        task.await.expect("no panic");
        assert_eq!(*rig.port.gone.borrow(), [call]);
        rig.assert_settled();
    });
}

#[test]
fn a_websocket_ends_with_its_call_and_says_why() {
    run(async {
        let rig = rig(plain_node);
        let put = r#"{"key":"YQ=="}"#;
        let cases = [
            ("/v3/kv/put", put, Some(format!("{{{HEADER}}}")), 1000),
            ("/v3/kv/put", "{}", Some(r#"{"code":3,"message":"etcdserver: key is"#.into()), 1000),
            ("/v3/watch", "no", Some(r#"{"error":{"code":3,"message":"the request"#.into()), 1000),
            ("/v3/kv/put", "too long", None, 1009),
        ];
        for (path, text, answer, code) in cases {
            let (mut pipe, task) = connect(&rig);
            pipe.write_all(upgrade(path, "").as_bytes()).await.expect("written");
            read_until(&mut pipe, "\r\n\r\n").await;
            let mut message = masked(Opcode::Text, text);
            if code == 1009 {
                message.splice(1..2, [0xff, 0, 0, 0, 0, 1, 0, 0, 0]);
            }
            pipe.write_all(&message).await.expect("written");
            if let Some(answer) = answer {
                let (first, said) = read_frame(&mut pipe).await;
                assert!(first == 0x81 && said.starts_with(&answer), "{path} {text}: {said}");
            }
            assert_eq!(pipe.read_u16().await.expect("a frame"), 0x8802);
            assert_eq!(pipe.read_u16().await.expect("a code"), code, "{path} {text}");
            drop(pipe);
            task.await.expect("no panic");
        }
        rig.assert_settled();
    });
}

#[test]
fn a_websocket_follows_the_rules_of_calls_in_json() {
    run(async {
        let rig = rig(silent_node);
        let old = upgrade("/v3/watch", "").replace("Version: 13", "Version: 8");
        let no_key = upgrade("/v3/watch", "").replace("Sec-WebSocket-Key", "X");
        let cases = [
            (upgrade("/v3/watch", "Origin: http://page.example\r\n"), 403),
            (upgrade("/v3/nothing", ""), 404),
            (upgrade("/version", ""), 200),
            (old, 400),
            (no_key, 400),
        ];
        for (text, status) in cases {
            let (mut pipe, task) = connect(&rig);
            pipe.write_all(text.as_bytes()).await.expect("written");
            let mut answer = [0; 12];
            pipe.read_exact(&mut answer).await.expect("an answer");
            let answer = String::from_utf8_lossy(&answer);
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{text}: {answer}");
            drop(pipe);
            task.await.expect("no panic");
        }
    });
}
