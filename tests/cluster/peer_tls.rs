//! Who gets a connection to a member: certificates, addresses and versions, with real processes.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use crate::member;
use crate::member::certificates::{Authority, pem};
use crate::member::{Folder, Member, Ports, READY, STOP_LIMIT};
use prost::Message as _;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, KeyPair};
use ringbolt::peers::{Hello, Preamble};

const NAMES: [&str; 2] = ["a", "b"];
const REJECTED: &str = "rejected connection on peer endpoint";
const UNREACHED: &str = "cannot reach a member";
const REFUSED: &str = "a member refuses this one";
const BAD: &str = "remote error: tls: bad certificate";
const CA: &str = "--peer-trusted-ca-file=ca";

/// Two members in one folder. They serve only if they get a connection.
struct Two {
    folder: Folder,
    authority: Authority,
    ports: [Ports; 2],
    urls: [String; 2],
}

impl Two {
    fn new() -> Two {
        let ports = [Ports::free(), Ports::free()];
        let urls = ports.each_ref().map(|ports| format!("https://{}", ports.peer));
        let (folder, authority) = (Folder::new("peer-tls"), Authority::new("members"));
        let two = Two { folder, authority, ports, urls };
        two.write("ca", two.authority.cert());
        for name in NAMES {
            let hosts = ["127.0.0.1", "::1", "localhost", &format!("{name}.test")];
            two.certify(name, &hosts, &[ServerAuth, ClientAuth]);
        }
        two
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.folder.path.join(name), bytes).expect("a file");
    }

    /// Writes a certificate with its key. The name is its serial number too, in hexadecimal.
    fn certify(&self, name: &str, hosts: &[&str], usages: &[ExtendedKeyUsagePurpose]) {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts).expect("names");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(u64::from_str_radix(name, 16).expect("a number").into());
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().expect("a key");
        let cert = params.signed_by(&key, &self.authority.issuer).expect("a certificate");
        self.write(
            name,
            pem("CERTIFICATE", cert.der()) + &pem("PRIVATE KEY", key.serialized_der()),
        );
    }

    fn launch(&self, at: usize, more: &str) -> Member {
        let (name, url, [a, b]) = (NAMES[at], &self.urls[at], &self.urls);
        let flags = format!(
            "--name={name} --data-dir=data-{name} --initial-cluster=a={a},b={b} \
             --listen-peer-urls={url} --initial-advertise-peer-urls={url} \
             --peer-cert-file={name} --peer-key-file={name} \
             --heartbeat-interval=30 --election-timeout=300 {more}"
        );
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let (mut command, log) = member::command(&self.folder.path, &self.ports[at], &flags);
        command.current_dir(&self.folder.path).env("SSL_CERT_FILE", "ca").env("SSL_CERT_DIR", "no");
        let child = command.spawn().expect("the binary runs");
        Member { child, ports: self.ports[at].clone(), log }
    }

    fn form(&self, more: &str) -> [Member; 2] {
        let members = [0, 1].map(|at| self.launch(at, more));
        members.iter().for_each(|member| member.wait_logged(READY));
        members
    }
}

/// Waits for a line that has both texts.
#[track_caller]
fn wait_line(member: &Member, message: &str, error: &str) {
    let began = std::time::Instant::now();
    while !member.log_text().lines().any(|line| line.contains(message) && line.contains(error)) {
        assert!(began.elapsed() < STOP_LIMIT, "no {message}: {error} in:\n{}", member.log_text());
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

#[test]
fn names_and_revocation_are_checked_at_both_ends() {
    let failed = "client certificate authentication failed";
    // With TLS 1.3 a caller is refused after its handshake, with TLS 1.2 during it.
    let cases = [
        (format!("{CA} --peer-cert-allowed-cn=a,c"), failed, REFUSED),
        (
            "--peer-cert-allowed-hostname=a.test --tls-max-version=TLS1.2".to_owned(),
            failed,
            UNREACHED,
        ),
        (format!("{CA} --peer-crl-file=crl"), "certificate serial 0b revoked", REFUSED),
    ];
    for (flags, why, heard) in cases {
        let two = Two::new();
        two.write("crl", two.authority.revoke(&[0xb]));
        let (a, b) = (two.launch(0, &flags), two.launch(1, CA));
        wait_line(&a, REJECTED, why);
        wait_line(&a, UNREACHED, why);
        wait_line(&b, REJECTED, BAD);
        wait_line(&b, heard, BAD);
        assert!(!a.has_logged("established TCP streaming connection"), "{flags}");
    }
}

#[test]
fn no_peer_connects_while_the_list_of_revoked_members_is_gone() {
    let two = Two::new();
    two.write("crl", two.authority.revoke(&[0xc]));
    let a = two.launch(0, &format!("{CA} --peer-crl-file=crl --peer-cert-allowed-cn=a,b"));
    a.wait_logged(UNREACHED);
    fs::remove_file(two.folder.path.join("crl")).expect("the list");
    let b = two.launch(1, CA);
    wait_line(&a, REJECTED, "--peer-crl-file");
    wait_line(&a, UNREACHED, "--peer-crl-file");
    two.write("crl", two.authority.revoke(&[0xc]));
    b.wait_logged(READY);
}

#[test]
fn a_cluster_forms_though_one_certificate_is_not_for_clients() {
    let two = Two::new();
    two.certify("b", &["127.0.0.1"], &[ServerAuth]);
    let [a, b] = two.form(CA);
    wait_line(&a, REJECTED, "incompatible key usage");
    wait_line(&b, REFUSED, BAD);
}

#[test]
fn a_callers_certificate_must_name_its_address() {
    let flags = format!("{CA} --peer-client-cert-file=c --peer-client-key-file=c");
    let calling_as = |hosts: &[&str]| {
        let two = Two::new();
        two.certify("c", hosts, &[ClientAuth]);
        two
    };
    // No case needs a name server.
    for (host, why) in [
        ("127.0.0.9", "x509: certificate is valid for 127.0.0.9, not 127.0.0.1"),
        ("*.members.test", "does not match any of DNSNames"),
    ] {
        let two = calling_as(&[host]);
        for member in &[0, 1].map(|at| two.launch(at, &flags)) {
            wait_line(member, REJECTED, why);
            assert!(!member.has_logged(READY));
        }
    }
    calling_as(&["127.0.0.9"]).form(&format!("{flags} --peer-skip-client-san-verification"));
    calling_as(&["127.0.0.9", "localhost"]).form(&flags);
    calling_as(&[]).form(&flags);
}

#[test]
fn members_meet_at_unix_sockets_and_ipv6_addresses() {
    for urls in [["unix://a:1", "unix://b:1"], ["unixs://localhost:1", "unixs://./socket"]] {
        let two = Two { urls: urls.map(str::to_owned), ..Two::new() };
        assert!(!two.form(CA).iter().any(|member| member.has_logged(REJECTED)));
    }
    if TcpListener::bind("[::1]:0").is_ok() {
        let mut two = Two::new();
        two.urls = two.urls.map(|url| url.replace("127.0.0.1", "[::1]"));
        two.form(CA);
    }
}

#[test]
fn etcd_at_a_peer_url_is_recognised() {
    let etcd = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mut two = Two::new();
    two.urls[1] = format!("http://{}", etcd.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in etcd.incoming().flatten() {
            // Go's server says nothing before a line has ended.
            let _ = BufReader::new(&stream).skip_until(b'\n');
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    two.launch(0, "").wait_logged("etcd and Ringbolt cannot form a cluster");
}

#[test]
fn a_later_release_is_answered_if_a_version_is_shared() {
    let (folder, ports) = (Folder::new("peer-versions"), Ports::free());
    let member = Member::start(&folder.path, &ports, &[]);
    let call = |oldest: u8, newest: u8| {
        let mut hello = Hello { asks_members: true, ..Hello::default() }.encode_to_vec();
        prost::encoding::string::encode(999, &"unknown".to_owned(), &mut hello);
        let head = [oldest, 0, newest, 0, u8::try_from(hello.len()).expect("short"), 0, 0, 0];
        let mut stream = TcpStream::connect(&ports.peer).expect("the peer port");
        stream.set_read_timeout(Some(STOP_LIMIT)).expect("an option");
        stream.write_all(&[&b"RINGPEER"[..], &head, &hello].concat()).expect("a hello");
        let mut head = [0; Preamble::BYTES];
        stream.read_exact(&mut head).ok()?;
        let mut answer = vec![0; Preamble::decode(&head).expect("a preamble").hello_len];
        stream.read_exact(&mut answer).expect("an answer");
        Some(Hello::decode(&answer[..]).expect("a hello"))
    };
    assert_eq!(call(3, 4).expect("an answer").members.len(), 1);
    assert_eq!(call(4, 5), None);
    wait_line(&member, "a member is not let in", "no version of the peer protocol in common");
}
