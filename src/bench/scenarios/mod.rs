//! Scenarios of the load generator: one file for each, and the parts they share.
//!
//! A scenario turns flags into a plan: phases, series, and a load for each thread.
//!
//! Invariants:
//! - The help of a scenario says which part of a real cluster it stands for.
//! - Where a watcher measures latency, each value carries the time at which its write was due.
//!
//! Tests: here (makes every plan), tests/server/bench.rs (runs the real process).

mod cache_init;
mod cluster;
mod compaction;
mod fairness;
mod flood;
mod idle;
mod keepalive;
mod leases;
mod lists;
mod mixed;
mod names;
mod objects;
mod parts;
mod pods;
mod put;
mod range;
mod read_tail;
mod resources;
mod steady;
mod txn;
mod watch_latency;
mod watch_scale;
mod watched_writes;
mod watchers;

use super::args::{BenchArgs, COMMON, Common, Defaults, ToolFlag};
use super::engine::link::LinkRoute;
use super::engine::{Load, Phase};
use super::result::{BenchRun, Figure};
use super::schedule::Share;
use crate::console::args::{Args, Invocation};
use crate::console::login;
use crate::console::program::{Program, Verb};

/// A kind of load that can be asked for by name.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// What it is, in a few words.
    pub summary: &'static str,
    /// Which load it represents, in two to four sentences.
    pub about: &'static str,
    /// Its own flags.
    pub flags: &'static [ToolFlag],
    /// Its defaults for the flags of all scenarios.
    pub defaults: &'static Defaults,
    /// Values of the short form.
    pub short: &'static Defaults,
    /// Makes the plan.
    pub plan: fn(&BenchArgs, &Common) -> Result<BenchPlan, String>,
}

impl Scenario {
    /// The scenario as a command of a group, with further flags.
    pub fn verb(&self, group: &'static str, further: &'static [ToolFlag]) -> Verb {
        let flags = [self.flags, &COMMON, further];
        Verb { group, name: self.name, words: "", about: self.about, flags }
    }

    /// Adds the scenario's defaults to a command line.
    pub fn args(&self, mut line: Args) -> Result<BenchArgs, String> {
        if let Some(word) = line.words.first() {
            let word = String::from_utf8_lossy(word);
            return Err(format!("{word:?} is no flag; flags begin with --"));
        }
        login::ask_password(&mut line.flags)?;
        Ok(BenchArgs::new(line.flags, (self.defaults, self.short)))
    }

    /// Reads flags that do not come from the command line of `bench`.
    pub fn parse(&self, flags: &[String]) -> Result<BenchArgs, String> {
        let chapters = vec![("", vec![self.verb("", &[])])];
        let program =
            Program { name: "ringbolt bench", about: "", chapters, common: &[], moved: &[] };
        let words = [self.name.to_owned()].into_iter().chain(flags.iter().cloned());
        match program.parse(words.map(String::into_bytes))? {
            Invocation::Run(_, line) => self.args(line),
            Invocation::Help(..) => Err("--help is asked for elsewhere".to_owned()),
        }
    }

    /// Finds everything that can be wrong with the flags.
    pub fn read(&self, args: &BenchArgs) -> Result<(Common, BenchPlan), String> {
        let common = Common::read(args)?;
        let plan = (self.plan)(args, &common)?;
        Ok((common, plan))
    }
}

/// Makes a thread's load.
pub type MakeLoad = Box<dyn Fn(Share) -> Box<dyn Load>>;
/// Says where each connection of a thread leads.
pub type MakeRoutes = Box<dyn Fn(&Common, Share) -> Vec<LinkRoute>>;
/// Adds what only this scenario knows to the result.
pub type Figures = Box<dyn Fn(&BenchRun) -> Vec<Figure>>;

/// A scenario with its flags read.
pub struct BenchPlan {
    /// Which load this is, if the scenario has several.
    pub model: String,
    /// What follows what.
    pub phases: Vec<Phase>,
    /// What is counted apart.
    pub series: Vec<&'static str>,
    /// Those of the series that are no operations of their own.
    pub derived: &'static [&'static str],
    /// The load.
    pub load: MakeLoad,
    /// Figures of its own.
    pub figures: Figures,
    /// Where each connection of a thread leads.
    pub routes: MakeRoutes,
    /// Says how far the run is, in place of the figures of every series.
    pub progress: Option<Box<dyn Fn() -> String>>,
    /// Adds to the result whether the objective held.
    pub judge: Box<dyn Fn(&mut BenchRun)>,
}

impl BenchPlan {
    /// A plan without figures of its own.
    fn new(phases: Vec<Phase>, series: Vec<&'static str>, load: MakeLoad) -> BenchPlan {
        BenchPlan {
            model: String::new(),
            phases,
            series,
            derived: &[],
            load,
            figures: Box::new(|_| Vec::new()),
            routes: Box::new(in_turns),
            progress: None,
            judge: Box::new(|_| ()),
        }
    }

    fn derived(mut self, names: &'static [&'static str]) -> BenchPlan {
        self.derived = names;
        self
    }

    fn figures(mut self, figures: impl Fn(&BenchRun) -> Vec<Figure> + 'static) -> BenchPlan {
        self.figures = Box::new(figures);
        self
    }
}

/// A thread's connections: every `workers`th of all, each to the endpoint whose turn it is.
fn in_turns(common: &Common, share: Share) -> Vec<LinkRoute> {
    let own = (share.worker..common.connections).step_by(share.workers);
    own.map(|number| vec![number % common.endpoints.len()]).collect()
}

/// All of them.
pub const ALL: [&Scenario; 17] = [
    &put::SCENARIO,
    &range::SCENARIO,
    &txn::SCENARIO,
    &keepalive::SCENARIO,
    &watch_latency::SCENARIO,
    &leases::SCENARIO,
    &pods::SCENARIO,
    &watched_writes::SCENARIO,
    &cache_init::SCENARIO,
    &fairness::SCENARIO,
    &flood::SCENARIO,
    &watch_scale::SCENARIO,
    &compaction::SCENARIO,
    &steady::SCENARIO,
    &cluster::SCENARIO,
    &read_tail::SCENARIO,
    &idle::SCENARIO,
];

/// The scenario of this name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Scenario> {
    ALL.iter().copied().find(|scenario| scenario.name == name)
}

/// A figure of a scenario.
fn figure(name: impl Into<String>, value: f64, unit: &str) -> Figure {
    Figure { name: name.into(), value, unit: unit.to_owned() }
}

/// The series of this name, which is one of the plan.
fn series<'r>(run: &'r BenchRun, name: &str) -> Option<&'r super::result::Series> {
    run.series.iter().find(|series| series.name == name)
}

/// The end of the range of all keys that begin with `prefix`.
fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    // All keys from the prefix on.
    vec![0]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_has_a_plan_and_says_whom_it_concerns() {
        for scenario in ALL {
            for words in [vec![], vec!["--short".to_owned()]] {
                let args = scenario.parse(&words).expect(scenario.name);
                let common = Common::read(&args).expect(scenario.name);
                let plan = (scenario.plan)(&args, &common).map_err(|error| (scenario.name, error));
                let plan = plan.expect("a plan");
                assert!(plan.phases.iter().any(|phase| phase.is_measured), "{}", scenario.name);
                assert!(!plan.series.is_empty());
                let _ = (plan.load)(Share { worker: 0, workers: 1 });
            }
            let sentences = scenario.about.matches(['.', '?']).count();
            assert!((2..=4).contains(&sentences), "{}: {}", scenario.name, scenario.about);
            let is_known =
                |name: &str| COMMON.iter().chain(scenario.flags).any(|flag| flag.name == name);
            let named = scenario.defaults.iter().chain(scenario.short);
            assert!(named.map(|(name, _)| *name).all(is_known), "{}", scenario.name);
        }
    }

    #[test]
    fn prefixes_end_after_their_last_key() {
        assert_eq!(prefix_end(b"/a/"), b"/a0");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff"), b"\0");
    }
}
