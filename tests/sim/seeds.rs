//! Runs seeds of a simulation on all processors.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The seeds that the variable SEEDS names, as `1000..2000`, or else a few. The gate names 200.
pub fn chosen(few: Range<u64>) -> Range<u64> {
    let Ok(range) = std::env::var("SEEDS") else { return few };
    let (from, to) = range.split_once("..").expect("SEEDS is a..b");
    from.parse().expect("SEEDS is a..b")..to.parse().expect("SEEDS is a..b")
}

/// The chosen seeds, and those that a file lists at the start of its lines.
pub fn chosen_and_known(few: Range<u64>, known: &str) -> BTreeSet<u64> {
    let known =
        known.lines().filter_map(|line| line.split_whitespace().next()?.parse::<u64>().ok());
    chosen(few).chain(known).collect()
}

/// The beginning of what a panic says.
pub fn first_line(why: &(dyn Any + Send)) -> String {
    let text = why.downcast_ref::<String>().map(String::as_str);
    let text = text.or(why.downcast_ref::<&str>().copied()).unwrap_or("a panic without words");
    text.lines().next().unwrap_or_default().chars().take(100).collect()
}

/// Seconds that this process has used of the processors.
pub fn cpu_s() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    // After the name, which may have spaces: a hundredth of a second each, for itself and for the
    // kernel on its behalf.
    let (_, fields) = stat.rsplit_once(')').expect("a name in brackets");
    let ticks = fields.split_whitespace().skip(11).take(2);
    ticks.map(|field| field.parse::<f64>().expect("a number") / 100.0).sum()
}

/// Runs all seeds on as many threads as the machine has. Those that fail come back, and the reports
/// of the others.
pub fn run_all<R: Send>(
    seeds: impl IntoIterator<Item = u64>,
    run: impl Fn(u64) -> R + Sync,
) -> (Vec<(u64, String)>, Vec<R>) {
    let seeds: Vec<u64> = seeds.into_iter().collect();
    let next = AtomicUsize::new(0);
    let (failed, reports) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match catch_unwind(AssertUnwindSafe(|| run(*seed))) {
                        Ok(report) => reports.lock().expect("no panic").push(report),
                        Err(why) => {
                            failed.lock().expect("no panic").push((*seed, first_line(&*why)))
                        }
                    }
                }
            });
        }
    });
    (failed.into_inner().expect("no panic"), reports.into_inner().expect("no panic"))
}
