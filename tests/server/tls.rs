//! TLS as clients meet it: real processes, real handshakes, files that change meanwhile.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::member;
use crate::member::certificates::{Authority, Signed, pem};
use crate::member::{Client, Folder, Member, Ports, get, put, run};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use ringbolt::wire::authpb::UserAddOptions;
use ringbolt::wire::etcdserverpb as pb;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{
    ClientConfig, ClientConnection, ConfigBuilder, RootCertStore, StreamOwned,
    SupportedProtocolVersion, WantsVerifier,
};
use serde_json::Value;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// A folder with the files that the flags name, and the flags.
struct Site {
    folder: Folder,
    ports: Ports,
    authority: Authority,
}

impl Site {
    fn new(name: &str) -> Site {
        let site = Site {
            folder: Folder::new(name),
            ports: Ports::free(),
            authority: Authority::new("ca"),
        };
        site.write("ca.crt", site.authority.cert());
        site.show(&site.authority.sign("server", 1));
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path.join(name)
    }

    /// Replaces a file as careful people do: at once.
    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.path("new"), bytes).expect("a file");
        fs::rename(self.path("new"), self.path(name)).expect("a file");
    }

    /// The certificate that the server shows from now on.
    fn show(&self, pair: &Signed) {
        self.write("server.crt", &pair.cert);
        self.write("server.key", &pair.key);
    }

    fn flags(&self, more: &[&str]) -> Vec<String> {
        let url = format!("https://{}", self.ports.client);
        let file = |name: &str| self.path(name).display().to_string();
        let mut flags = vec![
            format!("--listen-client-urls={url}"),
            format!("--advertise-client-urls={url}"),
            format!("--cert-file={}", file("server.crt")),
            format!("--key-file={}", file("server.key")),
        ];
        flags.extend(more.iter().map(|flag| flag.replace('%', &file(""))));
        flags
    }

    #[track_caller]
    fn start(&self, more: &[&str]) -> Member {
        let flags = self.flags(more);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        Member::start(&self.folder.path, &self.ports, &flags)
    }

    /// Why it does not start.
    #[track_caller]
    fn refusal(&self, more: &[&str]) -> String {
        let flags = self.flags(more);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut member = Member::launch(&self.folder.path, &self.ports, &flags);
        assert_eq!(member.wait(member::STOP_LIMIT).code(), Some(1));
        member.fatal_line()
    }

    /// An etcd client, or why it gets no connection that works.
    async fn client(&self, ca: &Authority, pair: Option<&Signed>) -> Result<Client, String> {
        let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca.cert()));
        if let Some(pair) = pair {
            tls = tls.identity(Identity::from_pem(&pair.cert, &pair.key));
        }
        let endpoint = Endpoint::from_shared(format!("https://{}", self.ports.client));
        let endpoint = endpoint.and_then(|endpoint| endpoint.tls_config(tls)).expect("an endpoint");
        let channel = endpoint.connect_timeout(Duration::from_secs(5)).connect().await;
        let client = Client::over(channel.map_err(|error| format!("{error:?}"))?);
        // In TLS 1.3 a client learns after its own handshake that it is refused.
        client.range(get("none")).await.map_err(|status| format!("{status:?}"))?;
        Ok(client)
    }
}

fn builder(
    versions: &[&'static SupportedProtocolVersion],
) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    builder.with_protocol_versions(versions).expect("versions")
}

/// A client's side of TLS by hand.
fn config(ca: &Authority, pair: Option<&Signed>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(ca.issuer.der().clone()).expect("an authority");
    let builder = builder(rustls::DEFAULT_VERSIONS).with_root_certificates(roots);
    match pair {
        None => builder.with_no_client_auth(),
        Some(pair) => {
            let cert = CertificateDer::from_pem_slice(pair.cert.as_bytes()).expect("a certificate");
            let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).expect("a key");
            builder.with_client_auth_cert(vec![cert], key).expect("a pair")
        }
    }
}

/// One HTTP/1 request over TLS.
fn https(stream: impl Read + Write, config: ClientConfig, path: &str) -> io::Result<String> {
    let name = "127.0.0.1".try_into().expect("an address");
    let tls = ClientConnection::new(Arc::new(config), name).expect("a client");
    http(StreamOwned::new(tls, stream), path)
}

fn http(mut stream: impl Read + Write, path: &str) -> io::Result<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn clients_with_a_certificate_are_served_and_strangers_are_not() {
    let site = Site::new("tls-mutual");
    let metrics = Ports::free().client;
    let listen = format!("--listen-metrics-urls=https://{metrics}");
    let flags = ["--client-cert-auth", "--trusted-ca-file=%ca.crt", &listen];
    let member = site.start(&flags);
    let friend = site.authority.sign("kube-apiserver-etcd-client", 2);
    let stranger = Authority::new("another");
    run(async {
        let client = site.client(&site.authority, Some(&friend)).await.expect("a friend");
        // More than a record and more than one read bring.
        let large = "x".repeat(1 << 20);
        client.put(put("a", &large)).await.expect("a put");
        let found = client.range(get("a")).await.expect("a range");
        assert_eq!(found.kvs[0].value.len(), large.len());

        site.client(&site.authority, None).await.expect_err("no certificate");
        member.wait_logged("the client gave no certificate");
        let forged = stranger.sign("root", 3);
        site.client(&site.authority, Some(&forged)).await.expect_err("a stranger");
        member.wait_logged("certificate signed by unknown authority");
        site.client(&stranger, Some(&friend)).await.expect_err("another server");
        let plain = Client::connect(&site.ports.client).await;
        let plain = match plain {
            Ok(client) => client.range(get("a")).await.map_err(|status| status.to_string()).err(),
            Err(error) => Some(error.to_string()),
        };
        assert!(plain.is_some(), "nothing is served in the clear");
        client.put(put("b", "")).await.expect("the friend goes on");
    });
    assert!(member.has_logged("the client speaks no TLS"), "{}", member.log_text());
    assert!(member.has_logged("rejected connection on client endpoint"));

    let call = |pair| {
        let stream = TcpStream::connect(&metrics).expect("the metrics port");
        https(stream, config(&site.authority, pair), "/health")
    };
    assert!(call(Some(&friend)).expect("an answer").contains("{\"health\":\"true\""));
    assert!(call(None).is_err(), "the metrics port asks for a certificate, too");
}

/// Who comes with a certificate and without a token is the user that it names.
#[test]
fn the_common_name_of_a_certificate_is_a_user() {
    let site = Site::new("tls-users");
    let _member = site.start(&["--client-cert-auth", "--trusted-ca-file=%ca.crt"]);
    let of = |name: &str, serial| site.authority.sign(name, serial);
    run(async {
        let root = site.client(&site.authority, Some(&of("root", 2))).await.expect("a client");
        let name = || "root".to_owned();
        let options = Some(UserAddOptions { no_password: true });
        let add = pb::AuthUserAddRequest { name: name(), options, ..Default::default() };
        let added = root.unary::<_, pb::AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", add);
        added.await.expect("a user");
        let grant = pb::AuthUserGrantRoleRequest { user: name(), role: name() };
        let path = "/etcdserverpb.Auth/UserGrantRole";
        let granted = root.unary::<_, pb::AuthUserGrantRoleResponse>(path, grant);
        granted.await.expect("a grant");
        let (path, enable) = ("/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {});
        let enabled = root.unary::<_, pb::AuthEnableResponse>(path, enable);
        enabled.await.expect("it is on");
        root.put(put("a", "1")).await.expect("root may");
        let why = site.client(&site.authority, Some(&of("ada", 3))).await.expect_err("no user");
        assert!(why.contains("etcdserver: permission denied"), "{why}");
    });
}

#[test]
fn files_that_change_count_for_the_next_connection() {
    let site = Site::new("tls-rotation");
    site.write("crl", site.authority.revoke(&[]));
    let member = site.start(&["--trusted-ca-file=%ca.crt", "--client-crl-file=%crl"]);
    let (one, two) = (site.authority.sign("one", 0x1234), site.authority.sign("two", 5));
    run(async {
        let first = site.client(&site.authority, Some(&one)).await.expect("not revoked");
        site.write("crl", site.authority.revoke(&[7, 0x1234]));
        site.client(&site.authority, Some(&one)).await.expect_err("revoked");
        member.wait_logged("certificate was revoked");
        site.client(&site.authority, Some(&two)).await.expect("another one");
        first.range(get("a")).await.expect("a connection that is open stays");
        site.write("crl", "damaged");
        site.client(&site.authority, Some(&one)).await.expect_err("still revoked");
        assert!(member.has_logged("held before goes on counting"), "{}", member.log_text());
        site.write("crl", pem("X509 CRL", &site.authority.revoke(&[])));
        site.client(&site.authority, Some(&one)).await.expect("no more revoked");

        // A new certificate of another authority, one file after the other.
        let next = Authority::new("next");
        site.show(&next.sign("server", 9));
        site.client(&next, Some(&two)).await.expect("the new certificate is shown");
        site.client(&site.authority, Some(&two)).await.expect_err("and the old one is not");
        site.write("ca.crt", next.cert());
        site.client(&next, Some(&two)).await.expect_err("its authority is not trusted any more");
        let fresh = next.sign("fresh", 10);
        site.client(&next, Some(&fresh)).await.expect("the new authority is");
    });
}

#[test]
fn a_revoked_certificate_opens_no_port() {
    let site = Site::new("tls-revoked");
    site.write("crl", site.authority.revoke(&[2]));
    let (plain, metrics) = (Ports::free().client, Ports::free().client);
    let flags = [
        "--trusted-ca-file=%ca.crt",
        "--client-crl-file=%crl",
        &format!("--listen-client-http-urls=https://{plain}"),
        &format!("--listen-metrics-urls=https://{metrics}"),
    ];
    let _member = site.start(&flags);
    let (revoked, good) = (site.authority.sign("one", 2), site.authority.sign("two", 3));
    run(async {
        site.client(&site.authority, Some(&good)).await.expect("gRPC");
        site.client(&site.authority, Some(&revoked)).await.expect_err("gRPC");
    });
    for address in [&plain, &metrics] {
        let call = |pair| {
            let stream = TcpStream::connect(address).expect("the port");
            https(stream, config(&site.authority, Some(pair)), "/health")
        };
        assert!(call(&good).expect("an answer").contains("{\"health\":\"true\""));
        call(&revoked).expect_err("revoked");
    }
}

#[test]
fn versions_and_names_are_kept_to() {
    let site = Site::new("tls-versions");
    let flags = [
        "--tls-min-version=TLS1.3",
        "--trusted-ca-file=%ca.crt",
        "--client-cert-allowed-hostname=localhost,example.org",
    ];
    let _member = site.start(&flags);
    let friend = site.authority.sign("a", 2);
    let call = |config| {
        let stream = TcpStream::connect(&site.ports.client).expect("the port");
        https(stream, config, "/version")
    };
    assert!(call(config(&site.authority, Some(&friend))).expect("TLS 1.3").contains("etcdserver"));
    let mut roots = RootCertStore::empty();
    roots.add(site.authority.issuer.der().clone()).expect("an authority");
    let old = builder(&[&rustls::version::TLS12]);
    let old = old.with_root_certificates(roots).with_no_client_auth();
    call(old).expect_err("TLS 1.2");
}

#[test]
fn clients_that_do_not_shake_hands_delay_no_other() {
    let site = Site::new("tls-hanging");
    let _member = site.start(&["--cores=1"]);
    let silent: Vec<TcpStream> = (0..300)
        .map(|number| {
            let mut stream = TcpStream::connect(&site.ports.client).expect("the port");
            if number % 2 == 0 {
                // The head of a ClientHello that never ends.
                stream.write_all(&[22, 3, 1, 2, 0, 1, 0]).expect("a few bytes");
            }
            stream
        })
        .collect();
    let begin = Instant::now();
    run(async {
        let client = site.client(&site.authority, None).await.expect("a client that gets on");
        client.put(put("a", "b")).await.expect("a put");
    });
    assert!(begin.elapsed() < Duration::from_secs(2), "{:?}", begin.elapsed());
    // Above the bound the oldest gave way at once.
    let ended = |mut stream: &TcpStream, limit_ms| {
        stream.set_read_timeout(Some(Duration::from_millis(limit_ms))).expect("a timeout");
        !matches!(stream.read(&mut [0; 1]), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    };
    assert!(silent[..40].iter().all(|stream| ended(stream, 1_000)), "the oldest");
    assert!(!ended(&silent[299], 100), "the newest waits");
    assert!(ended(&silent[299], 5_000), "who says nothing has three seconds");
}

#[test]
fn one_port_and_unix_sockets_serve_what_their_urls_say() {
    let site = Site::new("tls-mixed");
    let scratch = tempfile::tempdir().expect("a folder");
    let path = scratch.path().join("plain.sock");
    let secure = path.with_extension("tls");
    let (http_port, address) = (Ports::free().client, &site.ports.client);
    let listen = format!(
        "--listen-client-urls=https://{address},http://{address},unix://{},unixs://{}",
        path.display(),
        secure.display()
    );
    let split = format!("--listen-client-http-urls=http://{http_port}");
    let both = |path: &Path, is_secure| {
        let stream = UnixStream::connect(path).expect("a socket");
        let config = config(&site.authority, None);
        if is_secure { https(stream, config, "/version") } else { http(stream, "/version") }
    };
    {
        let _member = site.start(&[&listen]);
        run(async {
            let secure = site.client(&site.authority, None).await.expect("TLS");
            secure.put(put("a", "b")).await.expect("a put");
            let plain = Client::connect(address).await.expect("the same port in the clear");
            assert_eq!(plain.range(get("a")).await.expect("a range").kvs.len(), 1);
        });
        assert!(both(&path, false).expect("an answer").contains("etcdserver"));
        assert!(both(&secure, true).expect("an answer").contains("etcdserver"));
    }
    // A socket's file that a killed process left does not prevent a start.
    assert!(path.exists());
    let mut member = site.start(&[&listen, &split]);
    let plain = |address: &str| http(TcpStream::connect(address).expect("the port"), "/version");
    assert!(plain(&http_port).expect("HTTP has a port of its own").contains("etcdserver"));
    assert!(plain(address).unwrap_or_default().is_empty(), "and no other");
    member.signal("TERM");
    member.wait(member::STOP_LIMIT);
    assert!(!path.exists(), "a stopped member takes its socket's file with it");
}

#[test]
fn a_certificate_is_made_where_none_is_given() {
    let site = Site::new("tls-auto");
    let url = format!("https://{}", site.ports.client);
    let (listen, advertise) =
        (format!("--listen-client-urls={url}"), format!("--advertise-client-urls={url}"));
    let _member =
        Member::start(&site.folder.path, &site.ports, &["--auto-tls", &listen, &advertise]);
    let made = site.path("data/fixtures/client/cert.pem");
    let made = CertificateDer::from_pem_file(made).expect("the certificate that was made");
    let mut roots = RootCertStore::empty();
    roots.add(made).expect("a certificate");
    let config = builder(rustls::DEFAULT_VERSIONS);
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(&site.ports.client).expect("the port");
    assert!(https(stream, config, "/version").expect("an answer").contains("etcdserver"));
}

#[test]
fn the_load_generator_comes_with_a_certificate() {
    let site = Site::new("tls-bench");
    let _member = site.start(&["--client-cert-auth", "--trusted-ca-file=%ca.crt"]);
    let own = site.authority.sign("bench", 2);
    site.write("own.crt", &own.cert);
    site.write("own.key", &own.key);
    let url = format!("https://{}", site.ports.client);
    let bench = |files: &[(&str, &str)]| {
        let mut command = Command::new(member::binary());
        command.args(["bench", "put", "--total=500", "--connections=4", "--streams=4"]);
        command.args(["--quiet", "--json=-", "--endpoints", &url]);
        for (flag, file) in files {
            command.arg(flag).arg(site.path(file));
        }
        command.output().expect("the binary runs")
    };
    let ca = ("--cacert", "ca.crt");
    let run = bench(&[ca, ("--cert", "own.crt"), ("--key", "own.key")]);
    let text = String::from_utf8_lossy(&run.stderr).into_owned();
    assert!(run.status.success(), "{text}");
    let document: Value = serde_json::from_slice(&run.stdout).expect("JSON");
    assert_eq!(document["runs"][0]["series"][0]["done"], 500);
    for files in [&[ca][..], &[]] {
        assert_eq!(bench(files).status.code(), Some(1), "{files:?}");
    }
}

/// A certificate that signs itself and may sign others, as `openssl req -x509` makes it.
fn signs_itself() -> Signed {
    let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let mut params = CertificateParams::new(hosts).expect("names");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    let cert = params.self_signed(&key).expect("a certificate");
    Signed { cert: pem("CERTIFICATE", cert.der()), key: pem("PRIVATE KEY", key.serialized_der()) }
}

#[test]
fn the_tools_say_why_there_is_no_tls() {
    let site = Site::new("tls-told");
    site.show(&signs_itself());
    let old = Authority::until("old", 2020);
    site.write("trusted.crt", site.authority.cert() + &old.cert());
    let member = site.start(&["--client-cert-auth", "--trusted-ca-file=%trusted.crt"]);
    let own = [
        ("good", site.authority.sign("a", 2)),
        ("old", old.sign("a", 3)),
        ("strange", Authority::new("other").sign("a", 4)),
    ];
    for (name, pair) in own {
        site.write(&format!("{name}.crt"), &pair.cert);
        site.write(&format!("{name}.key"), &pair.key);
    }
    let url = format!("https://{}", site.ports.client);
    let run = |line: &str| {
        let folder = site.path("").display().to_string();
        let line = line.replace('%', &folder).replace('@', &site.ports.client);
        let mut command = Command::new(member::binary());
        command.args(["ctl", "--endpoints", &url]).args(line.split(' '));
        let run = command.output().expect("the binary runs");
        (run.status.code(), String::from_utf8_lossy(&run.stderr).into_owned())
    };
    assert_eq!(
        run("get a --cacert %server.crt --cert %good.crt --key %good.key"),
        (Some(0), String::new())
    );
    for (line, expect) in [
        ("get a --cacert %server.crt", "the server demands a client certificate; give --cert and"),
        (
            "watch a --cacert %server.crt",
            "the server demands a client certificate; give --cert and",
        ),
        ("get a --cacert %ca.crt", "certificate signed by unknown authority"),
        ("get a", "certificate signed by unknown authority"),
        (
            "get a --cacert %server.crt --cert %old.crt --key %old.key",
            "the server refuses the client certificate: it, or an authority of it, is not valid",
        ),
        (
            "get a --cacert %server.crt --cert %strange.crt --key %strange.key",
            "the server refuses the client certificate: signed by unknown authority",
        ),
        ("endpoint health --cacert %server.crt", "the server demands a client certificate"),
        ("get a --endpoints http://@", "it may want TLS"),
    ] {
        let (code, said) = run(line);
        assert_eq!(code, Some(1), "{line}: {said}");
        assert!(said.contains(expect), "{line}: {said}");
    }
    member.wait_logged("an authority of the certificate has expired");
    assert!(member.has_logged("a certificate has expired: it, and all that it signed"));
    member.wait_logged("the client does not trust this server's certificate");
}

#[test]
fn files_of_no_use_are_refused_with_a_sentence() {
    let site = Site::new("tls-refused");
    site.write("other.key", &site.authority.sign("x", 3).key);
    site.write("empty", "");
    let cases = [
        (vec!["--cert-file=%none"], "none, the value of --cert-file: No such file"),
        (vec!["--key-file=%other.key"], "does not belong to the certificate"),
        (vec!["--key-file=%empty"], "holds no key in PEM"),
        (vec!["--trusted-ca-file=%empty"], "holds no certificate in PEM"),
        (vec!["--trusted-ca-file=%ca.crt", "--client-crl-file=%ca.crt"], "is no list of revoked"),
        (vec!["--cipher-suites=x"], "unexpected TLS cipher suite"),
        (vec!["--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"], "names none that is served"),
        (vec!["--peer-cert-file=%none", "--peer-key-file=%none"], "the value of --peer-cert-file"),
    ];
    for (flags, expect) in cases {
        let why = site.refusal(&flags);
        assert!(why.contains(expect), "{flags:?}: {why}");
    }
}

fn metric(address: &str, name: &str) -> u64 {
    let page = http(TcpStream::connect(address).expect("a port"), "/metrics").expect("a page");
    page.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).expect("the metric")
}

/// Work that keeps the server's cores busy, and costs a client little.
async fn keep_busy(client: Client, stop: Arc<AtomicBool>) {
    let sorted = pb::RangeRequest {
        limit: 1,
        sort_target: pb::range_request::SortTarget::Value.into(),
        // Without an order the limit would apply first, and little would be sorted.
        sort_order: pb::range_request::SortOrder::Descend.into(),
        ..member::list("load/", "load0")
    };
    while !stop.load(Ordering::Relaxed) {
        client.range(sorted.clone()).await.expect("a list");
    }
}

#[test]
fn connections_move_between_cores_with_their_sessions_calls_and_watches() {
    let site = Site::new("tls-moves");
    let metrics = Ports::free().client;
    let listen = format!("--listen-metrics-urls=http://{metrics}");
    let _member = site.start(&["--cores=3", "--shards=2", &listen]);
    let moves = || metric(&metrics, "ringbolt_client_connection_moves_total ");
    let spread = || metric(&metrics, "ringbolt_client_connections_spread ");
    run(async {
        let (mut clients, mut watches) = (Vec::new(), Vec::new());
        for _ in 0..5 {
            let client = site.client(&site.authority, None).await.expect("a connection");
            let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
            let mut watch = client.watch(create).await.expect("a stream");
            assert!(watch.next().await.created);
            clients.push(client);
            watches.push(watch);
        }
        let puts = (0..1_000).map(|key| clients[0].put(put(&format!("load/{key}"), "v")));
        futures_util::future::try_join_all(puts).await.expect("puts");
        // The core of the log is home to one of the five, so four move with each change.
        // Other programs can make an idle core look busy. So a phase waits for the place of the
        // connections, which may have gone there early.
        for (phase, is_busy) in (1..).zip([false, true, false, true, false]) {
            let began = Instant::now();
            let is_placed = || if is_busy { spread() >= 4 } else { spread() == 0 };
            let have_moved = || is_placed() && moves() >= 4 * phase;
            let busy = clients.iter().cycle().take(if is_busy { 20 } else { 0 });
            let stop = Arc::new(AtomicBool::new(false));
            let load =
                busy.map(|client| tokio::spawn(keep_busy(client.clone(), Arc::clone(&stop))));
            let load: Vec<_> = load.collect();
            for client in clients.iter().cycle().take_while(|_| !have_moved()) {
                assert!(began.elapsed().as_secs() < 60, "nothing moves; busy: {is_busy}");
                let written = client.put(put("k", "v")).await.expect("a put");
                for watch in &mut watches {
                    let events = watch.next().await.events.into_iter();
                    let seen: Vec<_> =
                        events.filter_map(|one| Some(one.kv?.mod_revision)).collect();
                    assert_eq!(seen, [member::revision(written.header.as_ref())]);
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            stop.store(true, Ordering::Relaxed);
            futures_util::future::try_join_all(load).await.expect("every call is answered");
        }
    });
}

#[test]
fn an_idle_core_takes_over_the_tls_of_a_very_busy_connection_and_gives_it_back() {
    let site = Site::new("tls-offload");
    let metrics = Ports::free().client;
    let listen = format!("--listen-metrics-urls=http://{metrics}");
    let mut member = site.start(&["--cores=8", "--shards=1", &listen]);
    run(async {
        let client = site.client(&site.authority, None).await.expect("a connection");
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let mut watch = client.watch(create).await.expect("a stream");
        assert!(watch.next().await.created);
        for number in 0..2_000 {
            client.put(put(&format!("load/{number}"), "v")).await.expect("a put");
        }
        let (began, mut number) = (Instant::now(), 0);
        let mut write = async |bytes: usize| {
            assert!(began.elapsed() < 9 * member::STOP_LIMIT, "the connection stays where it is");
            number += 1;
            let value = format!("{number:08}").repeat(bytes / 8);
            client.put(put("k", &value)).await.expect("a put");
            let event = watch.next().await.events.remove(0);
            assert!(event.kv.expect("a key").value == value, "event {number} differs");
            let reads = [(); 8].map(|()| client.range(get("k")));
            for read in futures_util::future::join_all(reads).await {
                assert!(read.expect("a range").kvs[0].value == value, "value {number} differs");
            }
        };
        let offloads = || metric(&metrics, "ringbolt_client_tls_offloads_total ");
        for _ in 0..2 {
            while metric(&metrics, "ringbolt_client_connections_spread ") > 0 {
                write(8).await;
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            let (stop, before) = (Arc::new(AtomicBool::new(false)), offloads());
            let load = [(); 4].map(|()| tokio::spawn(keep_busy(client.clone(), Arc::clone(&stop))));
            let (since, mut carried_mib) = (Instant::now(), 0);
            while offloads() == before {
                write(1 << 20).await;
                carried_mib += 10;
                if since.elapsed().as_secs() >= 30 {
                    assert!(carried_mib < 30 * 20, "no core takes over");
                    return ringbolt::sim::not_checked("the machine carries less than 20 MiB/s");
                }
            }
            write(1 << 20).await;
            stop.store(true, Ordering::Relaxed);
            for task in load {
                task.await.expect("no list fails");
            }
        }
    });
    member.signal("TERM");
    member.wait(member::STOP_LIMIT);
}
