//! Real processes that find each other through a discovery service and through DNS.
//!
//! The name server is the test's own, in namespaces that reach no network. That takes root; without
//! it the test says so and passes.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use crate::member;
use crate::member::certificates::Authority;
use crate::member::{Folder, Member, Ports, READY, STOP_LIMIT};

const SIZE: &str = "/_etcd/registry/t/_config/size";
const WAITING: &str = "waiting for other members to register";

/// What a member keeps from one start to the next.
struct Place {
    name: &'static str,
    folder: Folder,
    ports: Ports,
}

impl Place {
    fn new(name: &'static str) -> Place {
        Place { name, folder: Folder::new("discovery"), ports: Ports::free() }
    }

    /// A member without `--initial-cluster`, which runs in its folder.
    fn launch(&self, flags: &str) -> Member {
        let flags = format!("--cores=1 --name={} --initial-cluster= {flags}", self.name);
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let (mut command, log) = member::command(&self.folder.path, &self.ports, &flags);
        command.current_dir(&self.folder.path).env("SSL_CERT_FILE", "ca");
        Member { child: command.spawn().expect("the binary runs"), ports: self.ports.clone(), log }
    }

    fn serve_alone(&self, flags: &str) -> Member {
        let own = format!("--initial-cluster={}=http://{}", self.name, self.ports.peer);
        let member = self.launch(&format!("{own} {flags}"));
        member.wait_logged(READY);
        member
    }

    #[track_caller]
    fn is_refused(&self, flags: &str, expect: &str) {
        let mut member = self.launch(flags);
        assert_eq!(member.wait(STOP_LIMIT).code(), Some(1));
        assert!(member.fatal_line().contains(expect), "{}", member.log_text());
        assert!(!member.has_logged("sesame"), "a password is in the log");
        assert!(!self.folder.path.join("data").exists());
    }

    /// What a command prints, or its error.
    fn ctl(&self, words: &str) -> Result<String, String> {
        let mut command = Command::new(member::binary());
        command.env_clear().current_dir(&self.folder.path);
        command.args(["ctl", "--endpoints", &self.ports.client]).args(words.split_whitespace());
        let output = command.output().expect("the binary runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Writes the files `ca`, `cert` and `key`. The certificate names localhost and 127.0.0.1.
    fn certify(&self, authority: &Authority) {
        let signed = authority.sign(self.name, 1);
        for (name, text) in [("ca", authority.cert()), ("cert", signed.cert), ("key", signed.key)] {
            fs::write(self.folder.path.join(name), text).expect("a file");
        }
    }

    fn client_tls(&self) -> String {
        format!(
            "--listen-client-urls=https://{} --cert-file=cert --key-file=key",
            self.ports.client
        )
    }
}

#[test]
fn members_meet_at_a_service_and_need_it_only_once() {
    let [registry, a, b, c, late] = ["registry", "a", "b", "c", "late"].map(Place::new);
    let mut service = registry.serve_alone("");
    let endpoints = format!("unix://absent,http://{}", registry.ports.client);
    let flags = format!("--discovery-token=t --discovery-endpoints={endpoints}");
    a.is_refused(&flags, "failed to join discovery cluster (discovery: size key not found)");
    registry.ctl(&format!("put {SIZE} 3")).expect("a size");

    let (mut first, second) = (a.launch(&flags), b.launch(&flags));
    first.wait_logged(WAITING);
    second.wait_logged(WAITING);
    late.is_refused(&format!("{flags} --name=a"), "duplicate name");
    first.signal("TERM");
    first.wait(STOP_LIMIT);
    service.kill();
    second.wait_logged("again after a pause");
    service = registry.serve_alone("");
    let mut members = [a.launch(&flags), second, c.launch(&flags)];
    members.iter().for_each(|member| member.wait_logged(READY));

    let keys = registry.ctl("get --prefix /_etcd/registry/t/members/").expect("keys");
    let listed = a.ctl("member list").expect("members");
    assert_eq!(listed.lines().count(), 3);
    for fields in listed.lines().map(|line| line.split(", ").collect::<Vec<_>>()) {
        assert!(keys.contains(&format!("/{}\n{}={}\n", fields[0], fields[2], fields[3])), "{keys}");
    }
    late.is_refused(&flags, "(discovery: cluster is full)");

    a.ctl("put k v").expect("a write");
    service.kill();
    members[2].signal("TERM");
    members[2].wait(STOP_LIMIT);
    assert!(members[2].has_logged("received signal"), "{}", members[2].log_text());
    members[2] = c.launch(&flags);
    members[2].wait_logged(READY);
    assert_eq!(c.ctl("get k").as_deref(), Ok("k\nv\n"));
}

#[test]
fn a_service_may_ask_for_a_certificate_and_a_password() {
    let [registry, a] = ["registry", "a"].map(Place::new);
    let authority = Authority::new("discovery");
    registry.certify(&authority);
    a.certify(&authority);
    let _service = registry.serve_alone(&format!("{} --trusted-ca-file=ca", registry.client_tls()));
    let size = format!("put {SIZE} 1");
    for words in [&size, "user add root:sesame", "user grant-role root root", "auth enable"] {
        registry.ctl(&format!("--cacert=ca --cert=cert --key=key {words}")).expect(words);
    }
    let flags = format!("--discovery-token=t --discovery-endpoints={}", registry.ports.client);
    a.is_refused(&format!("{flags} --discovery-cacert=absent"), "value of --discovery-cacert");
    a.is_refused(&format!("{flags} --discovery-cacert=ca"), "--discovery-cert");
    let flags = format!("{flags} --discovery-cacert=ca --discovery-cert=cert --discovery-key=key");
    a.is_refused(&flags, "--discovery-user");
    let wrong = "--discovery-user=root --discovery-password=not-sesame";
    a.is_refused(&format!("{flags} {wrong}"), "authentication failed");
    let member = a.launch(&format!("{flags} --discovery-user=root:sesame"));
    member.wait_logged(READY);
    assert!(!member.has_logged("sesame"), "a password is in the log");
}

// --- DNS ----------------------------------------------------------------------------------------

/// Whether this process has a network and a resolver of its own. If not, it runs the test in one
/// that has.
fn is_isolated() -> bool {
    const MARK: &str = "RINGBOLT_TEST_IS_ISOLATED";
    const SETUP: &str = "ip link set lo up && mount --bind resolv /etc/resolv.conf && \
                         mount --bind switch /etc/nsswitch.conf && exec \"$@\"";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let folder = Folder::new("resolver");
    fs::write(folder.path.join("resolv"), "nameserver 127.0.0.1\n").expect("a file");
    fs::write(folder.path.join("switch"), "hosts: dns\n").expect("a file");
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount", "sh", "-c", SETUP, "sh"]);
        command.current_dir(&folder.path).env(MARK, "1");
        command
    };
    let tried = isolated().arg("true").output();
    if !tried.as_ref().is_ok_and(|output| output.status.success()) {
        ringbolt::sim::not_checked(format!("there are no namespaces: {tried:?}"));
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the harness names a thread after its test");
    let program = std::env::current_exe().expect("this program");
    let output = isolated().arg(program).args(["--exact", test]).output().expect("it ran before");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
    false
}

/// Serves SRV records, each given as a name and an address. Their target is `host.test`, and every
/// host is at 127.0.0.1.
fn serve_names(records: &[(&str, &String)]) {
    let encode = |(name, address): &(&str, &String)| {
        let label = |label: &str| [&[label.len() as u8], label.as_bytes()].concat();
        let name = name.split('.').flat_map(label).chain([0, 0, 33, 0, 1]).collect();
        let port = address.parse::<std::net::SocketAddr>().expect("an address").port();
        (name, [&[0; 4][..], &port.to_be_bytes(), b"\x04host\x04test\0"].concat())
    };
    let records: Vec<(Vec<u8>, Vec<u8>)> = records.iter().map(encode).collect();
    let socket = UdpSocket::bind("127.0.0.1:53").expect("a network of its own");
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            let (question, kind) = (&query[12..length], query[length - 3]);
            let known = records.iter().filter(|(name, _)| name == question);
            let mut found: Vec<&[u8]> = known.map(|(_, data)| &data[..]).collect();
            if kind == 1 {
                found.push(&[127, 0, 0, 1]);
            }
            let mut answer = query[..length].to_vec();
            answer[2..8].copy_from_slice(&[0x85, 0x80, 0, 1, 0, found.len() as u8]);
            for data in found {
                answer.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 0, 0, data.len() as u8]);
                answer.extend(data);
            }
            socket.send_to(&answer, from).expect("an answer is sent");
        }
    });
}

#[test]
fn members_and_clients_follow_srv_records() {
    if !is_isolated() {
        return;
    }
    let [a, b, c, stranger] = ["a", "b", "c", "stranger"].map(Place::new);
    let mut records =
        [&a, &b, &c].map(|one| ("_etcd-server-x._tcp.test", &one.ports.peer)).to_vec();
    records.push(("_etcd-client-x._tcp.test", &b.ports.client));
    serve_names(&records);
    let flags = "--discovery-srv=test --discovery-srv-name=x";
    a.is_refused("--discovery-srv=test", "initial cluster: error querying DNS SRV records for _");
    stranger.is_refused(flags, "cannot find local etcd member");
    let mut members = [&a, &b, &c].map(|one| one.launch(flags));
    members.iter().for_each(|member| member.wait_logged(READY));
    stranger.ctl(&format!("{flags} put k v")).expect("a write");
    let listed = a.ctl("member list").expect("members");
    for name in ["a", "b", "c"] {
        assert!(listed.contains(&format!(", {name}, http://host.test:")), "{listed}");
    }
    let clear = stranger.ctl(&format!("{flags} --insecure-discovery=false get k"));
    assert!(clear.expect_err("no TLS").contains("no server with TLS"));
    members[2].kill();
    members[2] = c.launch("--discovery-srv=gone.test");
    members[2].wait_logged(READY);
    assert_eq!(c.ctl("get k").as_deref(), Ok("k\nv\n"));
}

#[test]
fn certificates_of_public_authorities_must_name_the_domain() {
    if !is_isolated() {
        return;
    }
    // The certificates name the domain localhost, and not the host of the records.
    let [a, b] = ["a", "b"].map(Place::new);
    serve_names(&[
        ("_etcd-server-ssl._tcp.localhost", &a.ports.peer),
        ("_etcd-server-ssl._tcp.localhost", &b.ports.peer),
        ("_etcd-client-ssl._tcp.localhost", &a.ports.client),
        ("_etcd-client-ssl._tcp.test", &a.ports.client),
    ]);
    let authority = Authority::new("public");
    let members = [&a, &b].map(|one| {
        one.certify(&authority);
        one.launch(&format!(
            "--discovery-srv=localhost {} --peer-cert-file=cert --peer-key-file=key \
             --listen-peer-urls=https://{peer} --initial-advertise-peer-urls=https://{peer}",
            one.client_tls(),
            peer = one.ports.peer
        ))
    });
    members.iter().for_each(|member| member.wait_logged(READY));
    a.ctl("--cacert=ca --insecure-discovery=false -d localhost get k").expect("its domain");
    for flags in ["--insecure-discovery=false -d test", "-d localhost"] {
        let why = a.ctl(&format!("--cacert=ca {flags} get k")).expect_err(flags);
        assert!(why.contains("no TLS with host.test"), "{why}");
    }
}
