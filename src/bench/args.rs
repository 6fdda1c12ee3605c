//! The flags of a scenario: their tables, their values, and the help.

use std::fmt::Write as _;
use std::sync::Arc;

use rustls::ClientConfig;

use super::endpoint::Endpoint;
use super::engine::{LoadSource, Pace, Phase};
use super::login::{self, SECRET};
use super::recorder::SeriesId;
use super::schedule::{Arrivals, Schedule, Share};
use crate::client::UserCredentials;
use crate::config::go;
use crate::console::args::Flags;
use crate::console::flag::wrap;
pub use crate::console::flag::{ToolFlag, flag};
use crate::runtime::net::tls::client::Files;
use crate::runtime::process::signals::random_seed;

/// Flags of all scenarios.
pub const COMMON: [ToolFlag; 25] = [
    flag("endpoints", "127.0.0.1:2379", "servers, separated by commas; connections take turns"),
    flag("connections", "1", "connections in all"),
    flag("streams", "1", "concurrent calls on each connection"),
    flag("threads", "1", "threads of the generator, which share the connections"),
    flag(
        "rate",
        "0",
        "operations per second; 0: each client sends its next request after the last answer",
    ),
    flag("arrivals", "constant", "spacing of the operations: constant or poisson"),
    flag("warmup", "2s", "time before the measurement; none with --total"),
    flag("duration", "20s", "time of the measurement"),
    flag("total", "0", "number of operations, instead of a time; 0: by time"),
    flag("timeout", "10s", "time limit for an answer; later ones count as failed"),
    flag("seed", "1", "seed of the random numbers"),
    flag("label", "", "name of this run in the report"),
    flag(
        "server-pid",
        "",
        "process ID of a server on this machine, once for each endpoint; by default it is found",
    ),
    flag("json", "", "file for the result as JSON; - for standard output"),
    flag("hdr", "", "file for the histograms as a HdrHistogram log"),
    flag("report", "", "file for the result as an HTML page"),
    flag("short", "false", "a smaller load that ends within 30 seconds"),
    flag("quiet", "false", "do not print progress"),
    flag("cacert", "", "file with the authorities of the servers' certificates"),
    flag("cert", "", "file with the client certificate"),
    flag("key", "", "file with its key"),
    flag("insecure-skip-tls-verify", "false", "accept any server certificate"),
    flag("user", "", "name of a user, or name:password"),
    flag("password", "", "the user's password"),
    flag("auth-jwt-token", "", "a token to use instead of a user and a password"),
];

/// The default port of a server.
const PORT: u16 = 2379;

/// The flags of a scenario, with its defaults.
#[derive(Clone, Debug)]
pub struct BenchArgs(Flags);

/// Pairs of a flag and its value.
pub type Defaults = [(&'static str, &'static str)];

impl BenchArgs {
    /// Flags that were read, with the defaults of a scenario and of its short form.
    #[must_use]
    pub fn new(mut flags: Flags, (defaults, short): (&Defaults, &Defaults)) -> BenchArgs {
        flags.set_defaults(defaults);
        if flags.is_on("short") {
            flags.set_defaults(short);
        }
        BenchArgs(flags)
    }

    /// A flag's value.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.0.text(name)
    }

    /// A flag's value if it has one.
    #[must_use]
    pub fn file(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// A flag's value as a number.
    ///
    /// # Errors
    /// A sentence.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<T, String> {
        let text = self.text(name);
        // Whole numbers have the same syntax as the server's flags.
        let plain = go::parse_int(text).map_or_else(|_| text.to_owned(), |whole| whole.to_string());
        plain.parse().map_err(|_| format!("--{name} is no number that fits: {text:?}"))
    }

    /// A flag's value as a number from 1 on.
    ///
    /// # Errors
    /// A sentence.
    pub fn count(&self, name: &str) -> Result<usize, String> {
        let count = self.number(name)?;
        if count == 0 { Err(format!("--{name} must be at least 1")) } else { Ok(count) }
    }

    /// A switch.
    ///
    /// # Errors
    /// A sentence.
    pub fn is_on(&self, name: &str) -> Result<bool, String> {
        let text = self.text(name);
        go::parse_bool(text).ok_or_else(|| format!("--{name} is true or false, not {text:?}"))
    }

    /// A size in bytes.
    ///
    /// # Errors
    /// A sentence.
    pub fn bytes(&self, name: &str) -> Result<usize, String> {
        let text = self.text(name);
        let bytes = go::parse_size(text).and_then(|bytes| usize::try_from(bytes).ok());
        bytes.ok_or_else(|| format!("--{name}={text}: {}", go::SIZE_FORM))
    }

    /// A time in milliseconds: `500ms`, `2s`, `5m`; a bare number is seconds.
    ///
    /// # Errors
    /// A sentence.
    pub fn ms(&self, name: &str) -> Result<u64, String> {
        let text = self.text(name);
        let ns = parse_ns(text)
            .ok_or_else(|| format!("--{name} is a time such as 500ms, 2s or 5m, not {text:?}"))?;
        Ok(ns.div_ceil(1_000_000))
    }

    /// The flags and their values, for the result.
    #[must_use]
    pub fn parameters(&self) -> Vec<(&'static str, &str)> {
        const OTHER: [&str; 8] =
            ["json", "hdr", "report", "quiet", "label", "cacert", "cert", "key"];
        let is_told = |name: &str| !OTHER.contains(&name) && !SECRET.contains(&name);
        let mut told: Vec<_> = self.0.values().filter(|(name, _)| is_told(name)).collect();
        told.sort_unstable();
        told
    }

    /// The flags that were given, without what is secret.
    pub fn given(&self) -> impl Iterator<Item = String> {
        let told = self.0.values().filter(|(name, _)| !SECRET.contains(name));
        told.flat_map(|(name, _)| {
            self.0.all(name).iter().map(move |value| format!("--{name}={value}"))
        })
    }

    /// A copy with another value of one flag.
    #[must_use]
    pub fn with(&self, name: &'static str, value: String) -> BenchArgs {
        let mut args = self.clone();
        args.0.set(name, value);
        args
    }
}

/// Reads a time as nanoseconds: a Go duration, or a number of seconds.
#[must_use]
pub fn parse_ns(text: &str) -> Option<u64> {
    if let Some(ns) = go::parse_duration(text) {
        return u64::try_from(ns).ok();
    }
    let ns = text.parse::<f64>().ok()? * 1e9;
    (0.0..1e18).contains(&ns).then_some(ns.round() as u64)
}

/// What all scenarios take.
#[derive(Clone, Debug)]
pub struct Common {
    /// The servers.
    pub endpoints: Vec<Endpoint>,
    /// How connections to them are encrypted, if they are.
    pub tls: Option<Arc<ClientConfig>>,
    /// The user whose calls these are.
    pub login: UserCredentials,
    /// Connections in all.
    pub connections: usize,
    /// Calls under way on each.
    pub streams: usize,
    /// Threads.
    pub threads: usize,
    /// Per second, 0 for a closed loop.
    pub rate: f64,
    /// Spacing of an open loop.
    pub arrivals: Arrivals,
    /// Before anything counts.
    pub warmup_ms: u64,
    /// What counts.
    pub duration_ms: u64,
    /// Operations instead.
    pub total: Option<u64>,
    /// For an answer.
    pub timeout_ms: u64,
    /// For chance.
    pub seed: u64,
    /// Processes of the servers.
    pub pids: Vec<u32>,
    /// What the stamps of this run carry: times are of one process.
    pub run: u64,
}

impl Common {
    /// Reads and checks them.
    ///
    /// # Errors
    /// A sentence.
    pub fn read(args: &BenchArgs) -> Result<Common, String> {
        let endpoints = args.text("endpoints").split(',');
        let endpoints = endpoints.map(|text| Endpoint::parse(text, Some(PORT)));
        let endpoints = endpoints.collect::<Result<Vec<Endpoint>, String>>()?;
        let tls = tls(args, &endpoints)?;
        let arrivals = match args.text("arrivals") {
            "constant" => Arrivals::Constant,
            "poisson" => Arrivals::Poisson,
            other => return Err(format!("--arrivals is constant or poisson, not {other:?}")),
        };
        let total: u64 = args.number("total")?;
        let total = (total > 0).then_some(total);
        let rate: f64 = args.number("rate")?;
        if !(0.0..=1e8).contains(&rate) {
            return Err("--rate is from 0 to 100,000,000 per second".to_owned());
        }
        let pids =
            args.0.all("server-pid").iter().map(|pid| {
                pid.parse().map_err(|_| format!("--server-pid {pid} is no process number"))
            });
        let common = Common {
            endpoints,
            tls,
            login: login::credentials(&args.0),
            connections: args.count("connections")?,
            streams: args.count("streams")?,
            threads: args.count("threads")?,
            rate,
            arrivals,
            warmup_ms: if total.is_some() { 0 } else { args.ms("warmup")? },
            duration_ms: args.ms("duration")?,
            total,
            timeout_ms: args.ms("timeout")?.max(1),
            seed: args.number("seed")?,
            pids: pids.collect::<Result<Vec<u32>, String>>()?,
            run: random_seed() | 1,
        };
        if common.threads > common.connections {
            let (threads, connections) = (common.threads, common.connections);
            return Err(format!("{threads} threads need as many connections, not {connections}"));
        }
        if common.duration_ms == 0 {
            return Err("--duration must be above 0".to_owned());
        }
        Ok(common)
    }

    /// The whole of a thread's load as one source: its share of rate, clients and total.
    pub fn source(&self, share: Share, series: SeriesId) -> LoadSource {
        let total = self.total.map(|total| share.of(total));
        LoadSource { pace: self.pace(share), total, series }
    }

    /// The pace of a thread's main source.
    #[must_use]
    pub fn pace(&self, share: Share) -> Pace {
        if self.rate > 0.0 {
            self.open(self.rate, share)
        } else {
            Pace::Closed(self.clients(share))
        }
    }

    /// An open loop of this rate over all threads.
    #[must_use]
    pub fn open(&self, rate: f64, share: Share) -> Pace {
        Pace::Open(Schedule::new(rate, self.arrivals, self.seed, share))
    }

    /// A thread's clients of a closed loop.
    #[must_use]
    pub fn clients(&self, share: Share) -> usize {
        share.of(self.connections as u64) as usize * self.streams
    }

    /// The phase that counts.
    #[must_use]
    pub fn measured(&self, name: &'static str) -> Phase {
        Phase { name, is_measured: true, is_timed: self.total.is_none() }
    }
}

/// TLS, if an endpoint asks for it or a flag speaks of certificates.
fn tls(args: &BenchArgs, endpoints: &[Endpoint]) -> Result<Option<Arc<ClientConfig>>, String> {
    let is_unverified = args.is_on("insecure-skip-tls-verify")?;
    let has_file = ["cacert", "cert", "key"].into_iter().any(|name| !args.text(name).is_empty());
    let some = |is_secure| endpoints.iter().any(|one| one.is_secure() == Some(is_secure));
    if !(is_unverified || has_file || some(true)) {
        return Ok(None);
    }
    if some(false) {
        return Err(
            "--endpoints are all https:// or all http://; the files of TLS go with https://"
                .to_owned(),
        );
    }
    let (cacert, cert, key) = (args.text("cacert"), args.text("cert"), args.text("key"));
    Files { cacert, cert, key, is_unverified }.load().map(Some)
}

/// The help of a scenario.
#[must_use]
pub fn help(name: &str, about: &str, flags: &[ToolFlag], defaults: &Defaults) -> String {
    let mut out = format!("Usage: ringbolt bench {name} [flags]\n\n");
    wrap(&mut out, "", about);
    let mut section = |title: &str, flags: &[ToolFlag]| {
        if flags.is_empty() {
            return;
        }
        let _ = write!(out, "\n{title}:\n");
        for flag in flags {
            let own = defaults.iter().find(|(name, _)| *name == flag.name);
            let default = own.map_or(flag.default, |(_, value)| *value);
            let shown = match default {
                "" | "false" => String::new(),
                default => format!(" (default {default})"),
            };
            let text = format!("{}{shown}", flag.about);
            wrap(&mut out, &format!("  --{:<18} ", flag.name), &text);
        }
    };
    section("Flags of this scenario", flags);
    section("Flags of all scenarios", &COMMON);
    out
}

#[cfg(test)]
mod tests {
    use super::super::scenarios;
    use super::*;
    use crate::console::flag::HELP_COLUMNS;

    #[test]
    fn help_fits_a_terminal() {
        const LONG: &str = "a long word and a long word and a long word and a long word and a long \
                            word";
        let flags = [flag("a-flag", "17", LONG)];
        let text = help("name", &"about it ".repeat(30), &flags, &[]);
        assert!(text.lines().all(|line| line.len() <= HELP_COLUMNS && !line.ends_with(' ')));
        assert!(text.contains("\n  --a-flag             a long word"), "{text}");
        assert!(text.contains("17)\n"), "{text}");
    }

    fn parse(words: &[&str]) -> Result<BenchArgs, String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let put = scenarios::find("put").expect("a scenario");
        let args = put.parse(&words)?;
        let lists: (&Defaults, &Defaults) =
            (&[("streams", "4")], &[("duration", "3s"), ("rate", "5")]);
        Ok(BenchArgs::new(args.0, lists))
    }

    fn shown(common: &Common) -> Vec<String> {
        common.endpoints.iter().map(Endpoint::to_string).collect()
    }

    #[test]
    fn flags_have_values_defaults_and_a_short_form() {
        let args = parse(&["--val-size=4KiB", "--rate", "100.5", "--short"]).expect("flags");
        assert_eq!((args.bytes("val-size"), args.count("streams")), (Ok(4096), Ok(4)));
        let common = Common::read(&args).expect("checked");
        assert_eq!((common.rate, common.duration_ms), (100.5, 3_000));
        assert_eq!(shown(&common), ["127.0.0.1:2379"]);
        let args = parse(&["--endpoints", "http://a:1/,b", "--total=9"]).expect("flags");
        let common = Common::read(&args).expect("checked");
        assert_eq!(shown(&common), ["a:1", "b:2379"]);
        assert_eq!((common.total, common.warmup_ms, common.duration_ms), (Some(9), 0, 20_000));
    }

    #[test]
    fn secrets_are_in_no_result() {
        let words = ["--user=me:secret", "--password", "secret", "--rate=7", "--server-pid=1"];
        let args = parse(&words).expect("flags");
        assert_eq!(args.given().collect::<Vec<_>>(), ["--rate=7", "--server-pid=1"]);
        assert!(!format!("{args:?}{:?}", args.parameters()).contains("secret"));
        assert!(args.parameters().contains(&("streams", "4")));
    }

    #[test]
    fn what_is_wrong_is_said() {
        let cases: [(&[&str], &str); 9] = [
            (&["--nosuch"], "unknown flag: --nosuch"),
            (&["put"], "\"put\" is no flag; flags begin with --"),
            (&["--rate"], "flag needs an argument: --rate"),
            (&["--rate=fast"], "--rate is no number that fits: \"fast\""),
            (&["--connections=0"], "--connections must be at least 1"),
            (&["--duration=1d"], "--duration is a time such as 500ms, 2s or 5m, not \"1d\""),
            (&["--short=maybe"], "--short is true or false, not \"maybe\""),
            (&["--threads=2"], "2 threads need as many connections, not 1"),
            (
                &["--endpoints=https://a,http://b", "--insecure-skip-tls-verify"],
                "--endpoints are all https:// or all http://; the files of TLS go with https://",
            ),
        ];
        for (words, expect) in cases {
            let error = parse(words).and_then(|args| Common::read(&args)).expect_err("refused");
            assert_eq!(error, expect, "{words:?}");
        }
    }

    #[test]
    fn times_and_sizes_have_units() {
        let cases = [
            ("500ms", Some(500_000_000)),
            ("200us", Some(200_000)),
            ("1.5m", Some(90_000_000_000)),
            ("1h1s", Some(3_601_000_000_000)),
            ("3", Some(3_000_000_000)),
            ("0.5", Some(500_000_000)),
            ("x", None),
            ("-1s", None),
        ];
        for (text, ns) in cases {
            assert_eq!(parse_ns(text), ns, "{text}");
        }
        let args = parse(&["--val-size=2MiB", "--seed=1_000", "--short=T"]).expect("flags");
        assert_eq!((args.bytes("val-size"), args.number("seed")), (Ok(2 << 20), Ok(1_000)));
        assert_eq!(args.is_on("short"), Ok(true));
        assert!(parse(&["--val-size=1G"]).expect("flags").bytes("val-size").is_err());
    }
}
