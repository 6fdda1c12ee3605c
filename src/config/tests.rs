//! The whole way from arguments, environment and file to a configuration or a refusal.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use serde_json::Value as Json;

use super::*;
use crate::base::MemberId;

fn load_with(
    args: &[&str],
    env: &[(&str, &str)],
    file: Option<&str>,
) -> Result<(Config, Vec<Warning>), Exit> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let read =
        |_: &str| file.map(|text| text.as_bytes().to_vec()).ok_or(io::ErrorKind::NotFound.into());
    load(&args, env, &read)
}

fn config(args: &[&str]) -> Config {
    load_with(args, &[], None).unwrap_or_else(|exit| panic!("{args:?}: {exit:?}")).0
}

fn refusal(args: &[&str]) -> String {
    match load_with(args, &[], None) {
        Err(Exit::Refuse { message, .. }) => message,
        other => panic!("{args:?}: {other:?}"),
    }
}

fn printed(args: &[&str]) -> (i32, StdStream, String) {
    match load_with(args, &[], None) {
        Err(Exit::Print { code, stream, text }) => (code, stream, text),
        other => panic!("{args:?}: {other:?}"),
    }
}

#[test]
fn the_table_holds_each_name_once_and_defaults_that_read() {
    let mut names = BTreeSet::new();
    for (_, flags) in table::GROUPS {
        for flag in flags {
            assert!(names.insert(flag.name), "--{} stands twice", flag.name);
            flag.default_value();
        }
    }
    for (_, gate) in table::EXPERIMENTAL_GATES {
        assert!(gates::GATES.iter().any(|(known, _)| *known == gate), "{gate}");
    }
}

#[test]
fn nothing_said_gives_etcds_defaults() {
    let (config, warnings) = load_with(&[], &[], None).expect("defaults");
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!((config.heartbeat_ms, config.election_ms), (100, 1000));
    assert_eq!(config.quota_bytes, Some(2 << 30));
    assert_eq!((config.max_txn_ops, config.max_request_bytes), (128, 1_572_864));
    assert_eq!(config.keepalive_min_time_ms, 5_000);
    assert_eq!(config.wal_segment_bytes, crate::base::limits::SEGMENT_BYTES);
    assert_eq!(config.watch_progress_interval_ms, 600_000);
    assert_eq!(config.cors, None);
    assert_eq!(config.log, LogConfig::default());
    assert_eq!(config.listen_client[0].as_str(), "http://localhost:2379");
    assert_eq!(
        config.group.ids(&|_| None),
        Ok((MemberId(0x8e9e_05c5_2164_694d), 0xcdf8_1819_4e3a_8c32))
    );
    assert_eq!(warnings.len(), 2, "{warnings:?}");
}

#[test]
fn a_password_costs_what_bcrypt_allows() {
    let cost = |value: &str| {
        let given = format!("--bcrypt-cost={value}");
        load_with(&[&given], &[], None).map(|(config, _)| config.bcrypt_cost)
    };
    assert_eq!((cost("4"), cost("16")), (Ok(4), Ok(16)));
    assert_eq!((cost("0"), cost("32")), (Ok(10), Ok(10)), "as in etcd");
    assert_eq!((cost("17"), cost("31")), (Ok(17), Ok(31)));
}

#[test]
fn a_negative_duration_turns_off_what_it_times() {
    let config = config(&["--grpc-keepalive-interval=-1s", "--corrupt-check-time=-1s"]);
    assert_eq!((config.keepalive_interval_ms, config.corrupt_check_ms), (0, 0));
}

#[test]
fn the_delay_of_writes_is_bounded() {
    assert_eq!(config(&[]).write_delay_ns, 16_000_000);
    assert_eq!(config(&["--max-write-delay=0"]).write_delay_ns, 0);
    assert_eq!(config(&["--max-write-delay=100ms"]).write_delay_ns, 100_000_000);
    for flag in ["--max-write-delay=101ms", "--max-write-delay=-1ms"] {
        assert!(refusal(&[flag]).contains("--max-write-delay must be between 0 and 100ms"));
    }
}

#[test]
fn a_log_level_has_the_spellings_that_etcd_takes() {
    for level in ["--log-level=WARN", "--log-level=warning"] {
        assert_eq!(config(&[level]).log.level, LogLevel::Warn);
    }
}

#[test]
fn limits_that_etcd_does_not_have_can_be_lifted() {
    let usual = config(&[]).limits;
    assert_eq!((usual.connections, usual.streams, usual.snapshots), (20_000, 10_000, 2));
    let zero = ["max-connections", "max-concurrent-streams", "max-concurrent-snapshots"];
    let zero = zero.map(|name| format!("--{name}=0"));
    let lifted = config(&zero.each_ref().map(String::as_str)).limits;
    assert_eq!((lifted.connections, lifted.streams), (usize::MAX, u32::MAX));
    assert_eq!(lifted.snapshots, usize::MAX);
    assert_eq!(config(&["--max-concurrent-streams=50000"]).limits.streams, 50_000);
    assert!(load_with(&["--answer-buffer-bytes=1MiB"], &[], None).is_err());
}

#[test]
fn any_request_size_starts_and_one_that_is_not_honoured_warns() {
    for (given, taken) in [(50 << 20, 50 << 20), (64 << 20, 64 << 20), (u64::MAX, 64 << 20)] {
        let flag = format!("--max-request-bytes={given}");
        let (config, warnings) = load_with(&[&flag], &[], None).expect("it starts");
        assert_eq!(config.max_request_bytes as u64, taken);
        assert_eq!(warnings.iter().any(|one| one.message.starts_with(&flag)), given > taken);
    }
}

#[test]
fn tokens_are_simple_or_signed() {
    assert_eq!(config(&["--auth-token-ttl=0"]).tokens, TokenConfig::Simple { ttl_s: 300 });
    assert_eq!(config(&["--auth-token-ttl=7"]).tokens, TokenConfig::Simple { ttl_s: 7 });
    let signed = |method: &str, public: Option<&str>, private: Option<&str>, ttl_s| {
        let (public_key, private_key) = (public.map(PathBuf::from), private.map(PathBuf::from));
        TokenConfig::Signed(token::SignedTokens {
            method: method.to_owned(),
            public_key,
            private_key,
            ttl_s,
        })
    };
    let all = "--auth-token=jwt,pub-key=a,priv-key=b,sign-method=RS256,ttl=10m";
    assert_eq!(config(&[all]).tokens, signed("RS256", Some("a"), Some("b"), 600));
    let some = ["--auth-token=jwt,sign-method=HS256,priv-key=b,pub-key=", "--auth-token-ttl=7"];
    assert_eq!(config(&some).tokens, signed("HS256", None, Some("b"), 300));
    let (_, warnings) = load_with(&["--auth-token=jwt,x=y"], &[], None).expect("as in etcd");
    assert!(warnings.iter().any(|warning| format!("{warning:?}").contains("\"x\"")));
    let cases = [
        ("", "there is no kind \"\""),
        ("paseto", "there is no kind \"paseto\""),
        ("jwt,ttl", "\"ttl\" is no option"),
        ("jwt,pub-key=a=b", "\"pub-key=a=b\" is no option"),
        ("jwt,ttl=1m,ttl=2m", "ttl is given twice"),
        ("jwt,ttl=ten", "ttl=ten is no time"),
        ("jwt,ttl=-1m", "ttl=-1m is no time"),
        ("jwt,ttl=10ms", "ttl=10ms is no time"),
    ];
    for (given, expect) in cases {
        let text = refusal(&[&format!("--auth-token={given}")]);
        assert!(text.starts_with("--auth-token: ") && text.contains(expect), "{given}: {text}");
    }
}

#[test]
fn flags_come_in_all_of_gos_shapes_and_the_last_one_counts() {
    let cases: [(&[&str], &str); 6] = [
        (&["--name=a"], "a"),
        (&["--name", "b"], "b"),
        (&["-name", "c"], "c"),
        (&["-name=d=e"], "d=e"),
        (&["--name", "x", "--name", "f"], "f"),
        (&["--name", "--pre-vote"], "--pre-vote"),
    ];
    for (args, expect) in cases {
        assert_eq!(config(args).name, expect, "{args:?}");
    }
    let cases: [(&[&str], bool); 4] = [
        (&["--pre-vote"], true),
        (&["--pre-vote=false"], false),
        (&["-pre-vote=F"], false),
        (&["--pre-vote=false", "--pre-vote=true"], true),
    ];
    for (args, expect) in cases {
        assert_eq!(config(args).pre_vote, expect, "{args:?}");
    }
    assert_eq!(config(&["--snapshot", "-v", "--config=x", "--name", "g"]).name, "g");
}

#[test]
fn mistakes_on_the_command_line_end_with_two_and_etcds_line() {
    let cases: [(&[&str], &str); 11] = [
        (&["--nosuch"], "flag provided but not defined: -nosuch"),
        (&["--experimental-nosuch=1"], "flag provided but not defined: -experimental-nosuch"),
        (&["--discovery=x"], "flag provided but not defined: -discovery"),
        (&["--name"], "flag needs an argument: -name"),
        (&["---x"], "bad flag syntax: ---x"),
        (&["-="], "bad flag syntax: -="),
        (
            &["--heartbeat-interval=abc"],
            "invalid value \"abc\" for flag -heartbeat-interval: parse error",
        ),
        (&["--pre-vote=x"], "invalid boolean value \"x\" for -pre-vote: parse error"),
        (
            &["--initial-cluster-state=foo"],
            "invalid value \"foo\" for flag -initial-cluster-state: invalid value",
        ),
        (
            &["--v2-deprecation=not-yet"],
            "invalid value \"not-yet\" for flag -v2-deprecation: invalid value \"not-yet\"",
        ),
        (
            &["--listen-client-urls=foo"],
            "invalid value \"foo\" for flag -listen-client-urls: URL scheme must be http, https, \
             unix, or unixs: foo",
        ),
    ];
    for (args, expect) in cases {
        let (code, stream, text) = printed(args);
        assert_eq!((code, stream, text.lines().next()), (2, StdStream::Err, Some(expect)));
        assert!(text.contains("Usage:"));
    }
}

#[test]
fn help_and_version_go_to_standard_output() {
    let (code, stream, text) = printed(&["--help"]);
    assert_eq!((code, stream), (0, StdStream::Out));
    assert!(text.contains("--listen-client-urls 'http://localhost:2379'"));
    assert!(text.contains("(accepted, changes nothing)"));
    assert!(!text.contains("wal-segment-bytes"));
    let (code, stream, text) = printed(&["--version"]);
    assert_eq!((code, stream), (0, StdStream::Out));
    assert!(text.starts_with(&format!("etcd Version: 3.7.3\nRingbolt Version: {VERSION}\n")));
    assert!(text.ends_with(&format!("\nGit SHA: {COMMIT}\n")));
}

#[test]
fn the_public_command_line_has_no_passwords() {
    for (typed, public) in [
        ("--discovery-password=a=b --name=m", "--discovery-password=(hidden) --name=m"),
        ("-discovery-password a=b --name m", "-discovery-password (hidden) --name m"),
        ("--discovery-user=u:p:q", "--discovery-user=u:(hidden)"),
        ("--discovery-user u:p", "--discovery-user u:(hidden)"),
        ("--discovery-user u --name=a:b", "--discovery-user u --name=a:b"),
    ] {
        assert_eq!(without_passwords(typed.split(' ').map(str::to_owned)).join(" "), public);
    }
}

#[test]
fn what_does_not_fit_is_refused_in_etcds_words() {
    let cases: [(&[&str], &str); 21] = [
        (&["foo"], "\"foo\" is not a valid flag"),
        (&["--name", "a", "--", "--b"], "\"--b\" is not a valid flag"),
        (&["--pre-vote", "false"], "\"false\" is not a valid flag"),
        (
            &["--listen-client-urls=http://foo:2379"],
            "expected IP in URL for binding (http://foo:2379)",
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--initial-advertise-peer-urls=http://:1"],
            "--initial-advertise-peer-urls \"http://:1\" must be \"host:port\" (unexpected empty \
             host (http://:1))",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (
            &["--election-timeout=300"],
            "--election-timeout[300ms] should be at least as 5 times as \
             --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--auto-compaction-mode=foo"], "unknown auto-compaction-mode \"foo\""),
        (&["--compact-hash-check-time=0s"], "--compact-hash-check-time must be >0 (set to 0s)"),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate \
             LeaseCheckpoint",
        ),
        (&["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (&["--log-level=foo"], "unrecognized level: \"foo\""),
        (&["--log-format=foo"], "unknown log format: foo, supported values json, console"),
        (&["--log-outputs=default,stdout"], "multi logoutput for \"default\" is not supported yet"),
        (
            &["--discovery-fallback=proxy"],
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        (
            &["--enable-log-rotation"],
            "--enable-log-rotation needs exactly one file in --log-outputs",
        ),
        (&["--wal-depth=0"], "--wal-depth must be 1 to 16"),
        (&["--shards=17"], "--shards must be 0 to 16"),
        (
            &["--wal-segment-bytes=100"],
            "--wal-segment-bytes must be a multiple of 4096 between 8388608 and 1073741824",
        ),
    ];
    for (args, expect) in cases {
        assert_eq!(refusal(args), expect, "{args:?}");
    }
}

#[test]
fn what_etcd_starts_with_is_accepted() {
    let unread = config(&["--initial-cluster=foo", "--unsafe-no-fsync"]).unread_members;
    assert_eq!(unread.as_deref(), Some("empty URL given for \"foo\""));
    let outputs = config(&["--log-outputs=systemd/journal,stderr"]).log.outputs;
    assert_eq!(outputs, [LogOutput::Stderr]);
    // A default that is spelled out asks for nothing.
    config(&["--auto-tls=false", "--client-cert-auth=false", "--auto-compaction-retention=0"]);
}

#[test]
fn harmless_flags_are_accepted_with_a_warning() {
    let args = [
        "--name=a",
        "--data-dir=d",
        "--snapshot-count=5",
        "--backend-batch-interval=1s",
        "--peer-auto-tls",
        "--peer-skip-client-san-verification",
        "--experimental-watch-progress-notify-interval=5s",
        "--experimental-initial-corrupt-check",
    ];
    let (config, warnings) = load_with(&args, &[], None).expect("harmless flags");
    assert_eq!(config.watch_progress_interval_ms, 5_000);
    assert!(config.gates.is_on("InitialCorruptCheck"));
    let texts: Vec<String> = warnings.iter().map(|w| format!("{w:?}")).collect();
    let expect = [
        "experimental-watch-progress-notify-interval",
        "experimental-initial-corrupt-check",
        "--backend-batch-interval",
        "--snapshot-count",
    ];
    assert_eq!(texts.len(), expect.len(), "{texts:?}");
    for (text, expect) in texts.iter().zip(expect) {
        assert!(text.contains(expect), "{text} {expect}");
    }
}

#[test]
fn members_are_found_in_one_way() {
    let [listed, dns, service, token] = [
        "--initial-cluster=default=http://localhost:2380",
        "--discovery-srv=test",
        "--discovery-endpoints=a:1",
        "--discovery-token=t",
    ];
    for two in [[listed, dns], [listed, service], [dns, service]] {
        assert!(refusal(&two).starts_with("multiple discovery or bootstrap flags are set"));
    }
    assert!(refusal(&[token]).starts_with("both --discovery-token and --discovery-endpoints"));
    let file = "initial-cluster: default=http://localhost:2380\ndiscovery-srv: test";
    assert!(load_with(&["--config-file=c"], &[], Some(file)).is_ok());
    for wrong in ["--discovery-user=a", "--initial-cluster-state=existing"] {
        assert!(config(&[service, token, wrong]).discovery().is_err(), "{wrong}");
    }
}

#[test]
fn the_audit_and_the_watchdog_are_on_unless_turned_off() {
    assert_eq!(
        (config(&[]).audit_interval_ms, config(&[]).core_stall_timeout_ms),
        (60_000, 30_000)
    );
    let off = config(&["--audit-interval=0", "--core-stall-timeout=0"]);
    assert_eq!((off.audit_interval_ms, off.core_stall_timeout_ms), (0, 0));
}

#[test]
fn comparisons_with_other_members_are_off_unless_asked_for() {
    let times = |args: &[&str]| {
        let config = config(args);
        (config.corrupt_check_ms, config.compact_hash_check_ms)
    };
    assert_eq!(times(&["--compact-hash-check-time=1s"]), (0, 0));
    assert_eq!(times(&["--corrupt-check-time=2s"]), (2_000, 0));
    assert_eq!(times(&["--feature-gates=CompactHashCheck=true"]), (0, 60_000));
}

#[test]
fn the_environment_fills_in_what_flags_left_open() {
    let env = [
        ("ETCD_NAME", "e"),
        ("ETCD_PRE_VOTE", "false"),
        ("ETCD_UNSUPPORTED_ARCH", "arm"),
        ("ETCD_ENABLE_V2", "false"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "2"),
        ("HOME", "/"),
    ];
    let (config, warnings) = load_with(&["--data-dir=d"], &env, None).expect("environment");
    assert_eq!((config.name.as_str(), config.pre_vote), ("e", false));
    let texts: Vec<String> = warnings.iter().map(|w| format!("{w:?}")).collect();
    assert_eq!(texts.len(), 2, "{texts:?}");
    assert!(texts[0].contains("ETCD_ENABLE_V2") && texts[1].contains("MAX_LEARNERS"));
    assert_eq!(config.membership.learners_max, 2);

    let exit = load_with(&[], &[("ETCD_HEARTBEAT_INTERVAL", "x")], None).expect_err("bad value");
    let expect = "invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error";
    assert_eq!(exit, Exit::refuse(expect));
}

#[test]
fn a_flag_and_its_variable_together_are_fatal() {
    for value in ["e", ""] {
        let exit = load_with(&["--name=a"], &[("ETCD_NAME", value)], None).expect_err("conflict");
        let Exit::Refuse { message, fields } = exit else { panic!("{exit:?}") };
        assert!(message.starts_with("conflicting environment variable is shadowed by"));
        assert_eq!(fields, [("environment-variable", "ETCD_NAME".to_owned())]);
    }
}

#[test]
fn a_file_counts_alone() {
    let file = "
name: f
data-dir: /d
listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:0
grpc-keepalive-min-time: 7000000000
watch-progress-notify-interval: 5000000000
max-txn-ops: 9
pre-vote: false
log-outputs: [stdout]
member-name-prefix: unknown keys are passed over
experimental-initial-corrupt-check: true
socket-options: {reuse-port: true}
client-transport-security: {cert-file: '', client-cert-auth: false}
peer-transport-security: {auto-tls: true}
";
    let args = ["--config-file=c.yml", "--name=a", "--max-txn-ops=7"];
    let env = [("ETCD_NAME", "e"), ("ETCD_X", "1")];
    let (config, warnings) = load_with(&args, &env, Some(file)).expect("file");
    assert_eq!((config.name.as_str(), config.max_txn_ops), ("f", 9));
    assert_eq!(config.listen_client.len(), 2);
    assert_eq!(config.advertise_client[0].as_str(), "http://localhost:2379");
    assert_eq!((config.keepalive_min_time_ms, config.watch_progress_interval_ms), (7_000, 5_000));
    assert_eq!(config.log.outputs, [LogOutput::Stdout]);
    assert!(!config.pre_vote && config.socket_reuse_port);
    assert!(config.gates.is_on("InitialCorruptCheck"));
    let texts: Vec<String> = warnings.iter().map(|warning| format!("{warning:?}")).collect();
    assert_eq!(texts.len(), 3, "{texts:?}");
    assert!(texts[0].contains("--max-txn-ops --name") && texts[0].contains("ETCD_NAME"));
    assert!(texts[2].contains("member-name-prefix"), "{texts:?}");

    let by_env = load_with(&[], &[("ETCD_CONFIG_FILE", "c.yml")], Some("name: v")).expect("file");
    assert_eq!(by_env.0.name, "v");
}

/// A setting that is lost silently could be the one that protects the server.
#[test]
fn no_setting_of_a_file_is_passed_over_in_silence() {
    let pair = "cert-file: c, key-file: k";
    let cases = [
        (format!("client-transport-security: {{<<: {{client-cert-auth: yes}}, {pair}}}"), None),
        (format!("x: &x {{client-cert-auth: on, {pair}}}\nclient-transport-security: *x"), None),
        (format!("Client-Transport-Security: {{CLIENT-CERT-AUTH: true, {pair}}}"), None),
        (
            format!("client-cert-auth: true\nclient-transport-security: {{{pair}}}"),
            Some("client-transport-security.client-cert-auth"),
        ),
    ];
    for (text, told) in cases {
        let text = format!("x-common: 1\n{text}\ntrusted-ca-file: t");
        let (config, warnings) = load_with(&["--config-file=c"], &[], Some(&text)).expect(&text);
        assert!(config.client_tls.is_some_and(|tls| tls.names_users), "{text}");
        let warnings = format!("{warnings:?}");
        assert!(told.is_none_or(|told| warnings.contains(told)), "{text}: {warnings}");
        assert!(!warnings.contains("x-common"), "{warnings}");
    }
    let text = "client-transport-security: {cient-cert-auth: true}\nname: a\nname: b\n---\na: 1";
    let (_, warnings) = load_with(&["--config-file=c"], &[], Some(text)).expect(text);
    let warnings = format!("{warnings:?}");
    for told in ["client-transport-security.cient-cert-auth", "name (line 3)", "several documents"]
    {
        assert!(warnings.contains(told), "{told}: {warnings}");
    }
}

#[test]
fn bad_files_are_refused() {
    let cases = [
        (None, "open c.yml: "),
        (Some("a: [1"), "the configuration file is no YAML"),
        (Some("just text"), "the configuration file holds no keys"),
        (Some("heartbeat-interval: soon"), "cannot take the value of \"heartbeat-interval\""),
        (Some("grpc-keepalive-min-time: 5s"), "files hold integer nanoseconds"),
        (Some("initial-cluster-state: New"), "\"New\" is not one of new, existing"),
        (Some("pre-vote: 'no'"), "write true or false, without quotes"),
        (Some("page-cache-bytes: 64M"), "a size is a number of bytes, or has a unit: 64MiB"),
        (
            Some("cert-file: a\nclient-transport-security: {cert-file: b}"),
            "cert-file and client-transport-security.cert-file give different values",
        ),
        (Some("listen-peer-urls: foo"), "unexpected error setting up listen-peer-urls: URL scheme"),
        (Some("peer-transport-security: 1"), "invalid peer-transport-security"),
        (Some("client-transport-security: {cert-file: x}"), "--cert-file needs --key-file"),
        (Some("discovery-config: {client: {endpoints: ['http://a:1']}}"), "both --discovery-token"),
        (Some("name: \"\u{0}"), "the configuration file is no YAML"),
    ];
    for (file, expect) in cases {
        match load_with(&["--config-file=c.yml"], &[], file) {
            Err(Exit::Refuse { message, .. }) => assert!(message.contains(expect), "{message}"),
            other => panic!("{file:?}: {other:?}"),
        }
    }
}

#[test]
fn zero_cores_are_all_processors_and_not_the_default() {
    assert_eq!(config(&[]).cores, CoreCount::Auto);
    assert_eq!(config(&["--cores=0", "--processors=1-3"]).cores, CoreCount::Exactly(3));
    for (text, expected) in
        [("auto", CoreCount::Auto), ("0", CoreCount::All), ("64", CoreCount::Exactly(64))]
    {
        assert_eq!(config(&["--cores", text]).cores, expected);
        assert_eq!(load_with(&[], &[("ETCD_CORES", text)], None).unwrap().0.cores, expected);
        let file = format!("cores: {text}");
        assert_eq!(load_with(&["--config-file=f"], &[], Some(&file)).unwrap().0.cores, expected);
    }
    assert_eq!(printed(&["--cores=many"]).0, 2);
}

#[test]
fn shards_follow_the_cores() {
    let cases = [(1, 1), (2, 1), (4, 1), (7, 1), (8, 2), (16, 4), (64, 16), (256, 16)];
    for (cores, expect) in cases {
        assert_eq!(shards_by_rule(cores), expect);
    }
}

#[test]
fn quotas_and_retentions_read_as_in_etcd() {
    let quota = |text: &str| config(&[&format!("--quota-backend-bytes={text}")]).quota_bytes;
    assert_eq!((quota("0"), quota("-1"), quota("7")), (Some(2 << 30), None, Some(7)));
    let cases = [
        ("periodic", "0", AutoCompaction::Off),
        ("periodic", "2", AutoCompaction::PeriodMs(7_200_000)),
        ("periodic", "30m", AutoCompaction::PeriodMs(1_800_000)),
        ("periodic", "-1h", AutoCompaction::Off),
        ("revision", "1000", AutoCompaction::Revisions(1_000)),
        ("revision", "0", AutoCompaction::Off),
    ];
    for (mode, retention, expect) in cases {
        let mode = format!("--auto-compaction-mode={mode}");
        let retention = format!("--auto-compaction-retention={retention}");
        assert_eq!(config(&[&mode, &retention]).auto_compaction, expect, "{mode} {retention}");
    }
    let why = refusal(&["--auto-compaction-retention=soon"]);
    assert!(why.starts_with("error parsing CompactionRetention: "), "{why}");
}

/// Runs a row of the table that the Go tests run against real servers: exit code and configuration.
fn judged(row: &Json) -> (i64, BTreeMap<&'static str, Json>) {
    let text = |value: &Json| {
        let text = value.as_str().expect("a text");
        text.replace("{client}", "1").replace("{peer}", "2")
    };
    let base = [
        ("name", "default"),
        ("data-dir", "d"),
        ("listen-client-urls", "http://127.0.0.1:1"),
        ("advertise-client-urls", "http://127.0.0.1:1"),
        ("listen-peer-urls", "http://127.0.0.1:2"),
        ("initial-advertise-peer-urls", "http://127.0.0.1:2"),
        ("initial-cluster", "default=http://127.0.0.1:2"),
    ];
    let mut args: Vec<String> = vec!["--config-file=f".to_owned()];
    let mut file = Vec::new();
    if row["file"].is_null() {
        args = base.map(|(name, value)| format!("--{name}={value}")).to_vec();
    } else {
        let keys: String = base.iter().map(|(key, value)| format!("{key}: {value}\n")).collect();
        file = encoded(&(keys + &text(&row["file"])), row["encoding"].as_str());
    }
    args.extend(row["args"].as_array().into_iter().flatten().map(text));
    let env = row["env"].as_object().into_iter().flatten();
    let env = env.map(|(name, value)| (name.clone(), text(value)));
    let loaded = load(&args, env, &|_| Ok(file.clone()));
    let config = match loaded {
        Ok((config, _)) if config.group.ids(&|_| None).is_ok() => config,
        Err(Exit::Print { code, .. }) => return (code.into(), BTreeMap::new()),
        _ => return (1, BTreeMap::new()),
    };
    let value = |shown| -> Json {
        match shown {
            DescribedValue::Text(text) => text.into(),
            DescribedValue::Texts(texts) => texts.into(),
            DescribedValue::Uint(number) => number.into(),
            DescribedValue::Int(number) => number.into(),
            DescribedValue::Bool(truth) => truth.into(),
        }
    };
    (0, config.describe().into_iter().map(|(name, shown)| (name, value(shown))).collect())
}

fn encoded(text: &str, encoding: Option<&str>) -> Vec<u8> {
    let units = |bytes: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
    };
    match encoding {
        None => text.into(),
        Some("bom") => format!("\u{feff}{text}").into(),
        Some("crlf") => text.replace('\n', "\r\n").into(),
        Some("utf-16le") => units(u16::to_le_bytes),
        Some("utf-16be") => units(u16::to_be_bytes),
        Some("latin1") => {
            text.chars().map(|c| u8::try_from(c).expect("of the code page")).collect()
        }
        Some(other) => panic!("no encoding is called {other}"),
    }
}

#[test]
fn configurations_mean_what_they_mean_to_etcd() {
    let rows = include_str!("../../tests/go/testdata/config.json");
    let rows: Vec<Json> = serde_json::from_str(rows).expect("rows");
    for row in rows.iter().filter(|row| row["only"] != "etcd") {
        let (exit, fields) = judged(row);
        assert_eq!(exit, row["exit"].as_i64().unwrap_or(0), "{row}");
        for (name, want) in row["log"].as_object().into_iter().flatten() {
            let want = want.to_string().replace("{client}", "1").replace("{peer}", "2");
            assert_eq!(fields[&name[..]].to_string(), want, "{row}");
        }
    }
}

#[test]
fn etcd_gets_all_but_our_own_flags_and_variables() {
    let line = "--name --shards -shards 2 --first-start --pre-vote --move-from=a \
                --experimental-initial-corrupt-check --experimental-max-learners 3";
    let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let kept: Vec<&str> = args_of_etcd(&args).into_iter().map(String::as_str).collect();
    let expected = "--name --shards --pre-vote --experimental-initial-corrupt-check \
                    --experimental-max-learners 3";
    assert_eq!(kept.join(" "), expected);
    assert_eq!(
        ["ETCD_MOVE_FROM", "ETCD_NAME", "SHARDS"].map(is_own_variable),
        [true, false, false]
    );
}

/// docs/flags.md as the table has it.
fn flags_page() -> String {
    let all = || table::GROUPS.iter().flat_map(|(_, flags)| flags.iter());
    // On one line, and nothing that reads as a tag.
    let text = |text: &str| text.replace('\n', " ").replace('<', "&lt;");
    let rows = |reason: fn(&flag::Flag) -> Option<&'static str>| {
        let rows = all()
            .filter_map(|flag| Some(format!("| `--{}` | {} |\n", flag.name, text(reason(flag)?))));
        format!("| flag | why |\n|---|---|\n{}", rows.collect::<String>())
    };
    let ignored = rows(|flag| match flag.support {
        flag::Support::Ignored(why) => Some(why),
        _ => None,
    });
    let own = rows(|flag| (flag.support == flag::Support::Own).then_some(flag.help));
    include_str!("flags_page.md").replace("{ignored}\n", &ignored).replace("{own}\n", &own)
}

#[test]
fn the_page_of_flags_is_that_of_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/flags.md");
    if std::env::var_os("RENEW_DOCS").is_some() {
        std::fs::write(path, flags_page()).expect("the page can be written");
    }
    let page = std::fs::read_to_string(path).expect("the page is there");
    assert!(
        page == flags_page(),
        "docs/flags.md is not what the table says: renew it with \
         RENEW_DOCS=1 cargo test --lib the_page_of_flags"
    );
}
