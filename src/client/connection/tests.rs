//! The client against the h2 crate as its server, over a socket.

use std::net::TcpListener;

use super::*;
use crate::runtime::clock::pause;

const UNIMPLEMENTED: u32 = 12;

/// Refuses each call as soon as its head has come, as gRPC in Go does with an unknown service.
async fn refuse_all(socket: TcpStream) {
    socket.set_nonblocking(true).expect("a socket");
    let socket = tokio::net::TcpStream::from_std(socket).expect("a socket");
    let mut connection = h2::server::handshake(socket).await.expect("a client");
    while let Some(Ok((_, mut respond))) = connection.accept().await {
        let head = http::Response::builder().header("content-type", "application/grpc");
        let head = head.header("grpc-status", UNIMPLEMENTED).body(()).expect("a head");
        respond.send_response(head, true).expect("an open call");
    }
}

#[test]
fn a_call_that_is_refused_before_its_message_ends_with_the_status_of_the_server() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let server = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        runtime.expect("a runtime").block_on(refuse_all(listener.accept().expect("a client").0));
    });
    let time = Duration::from_secs(30);
    let endpoint = Endpoint::parse(&address, None).expect("an endpoint");
    let patience = Patience { dial: time, silence: time, ping: time };
    let client = Client::connect(&endpoint, None, patience).expect("a connection");

    let call = client.open("/unknown/Call", &[]).expect("a call");
    // The connection's thread sends the head whenever it has something to acknowledge.
    client.0.flush(&mut client.0.lock());
    while !client.0.lock().calls.is_empty() {
        pause(Duration::from_millis(1));
    }
    let answer = call.send(b"late", true).and_then(|()| call.next(Some(time)));
    assert_eq!(answer.map_err(|status| status.code), Err(UNIMPLEMENTED));

    drop(call);
    client.close();
    server.join().expect("a server");
}
