//! `top`: the load by resource, namespace, key or client.

use std::time::Duration;

use serde_json::json;

use super::sampler::{Row, Sampler, TopSample};
use super::{columns, escaped, positive, shorten, wants_json};
use crate::base::load::{LoadFigure, TopBy, TopQuery};
use crate::cli::ctl::endpoint::CLUSTER;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::cli::flag::flag;
use crate::cli::units;
use crate::runtime::client::screen::{Gesture, Screen};
use crate::runtime::clock::{Clock, pause};

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "top",
    words: "",
    about: "Shows who loads the store. In a terminal it is a live view; in a pipe it prints one \
            table, or one line of JSON, for each interval. Of an etcd it shows only writes, by a \
            watch.",
    flags: &[
        CLUSTER,
        flag("by", "resource", "what a row is: resource, namespace, key or client"),
        flag(
            "sort",
            "load",
            "load (bytes, and 1 KiB for each call), writes, written, conflicts, reads, read, \
             watched or refused",
        ),
        flag("prefix", "", "only calls whose first key begins so"),
        flag("once", "false", "print one interval, and end"),
        flag("interval", "2s", "time between two views; the first comes after a second at most"),
        flag("limit", "20", "rows that are printed; a live view fills the terminal"),
    ],
    run,
};

const BY: [&str; 4] = ["resource", "namespace", "key", "client"];
/// The figures that are shown: the word for `--sort`, and whether they are bytes.
const SHOWN: [(&str, bool); 7] = [
    ("writes", false),
    ("written", true),
    ("conflicts", false),
    ("reads", false),
    ("read", true),
    ("watched", true),
    ("refused", false),
];
/// The columns of figures in the order in which a narrow terminal loses them. The last one is MEAN.
const DISPENSABLE: [usize; 8] = [2, 7, 5, 6, 4, 1, 3, 0];
/// Columns that names keep before figures go.
const NAMES_WIDTH_MIN: usize = 24;
const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const INTERVALS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(300);
const KEYS: &str = "q quit  s sort  by: r resource  n namespace  k key  c client";

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("top accepts no arguments; a prefix follows --prefix")?;
    let (query, limit, is_json) = (query_of(ctl)?, positive(ctl, "limit")?, wants_json(ctl)?);
    let (interval, is_once) = (ctl.args.time("interval")?, ctl.args.is_on("once"));
    if !INTERVALS.contains(&interval) {
        return Err(CtlError::new(BAD_ARGS, "--interval has to be between 100ms and 5m"));
    }
    let is_exact = is_once && ctl.args.is_given("interval");
    let first = if is_exact { interval } else { interval.min(FIRST_INTERVAL) };
    if Screen::is_there() && !is_once && !is_json {
        let screen = Screen::open().map_err(of_terminal)?;
        let mut sampler = Sampler::begin(&ctl.args, query, first.max(interval))?;
        let ended = show_live(&screen, &mut sampler, (first, interval));
        drop(screen);
        sampler.end();
        return ended;
    }
    let mut sampler = Sampler::begin(&ctl.args, query, interval)?;
    for wait in [first].into_iter().chain(std::iter::repeat(interval)) {
        pause(wait);
        let mut sample = sampler.take(is_once)?;
        sample.rows.truncate(limit);
        sample.failures.iter().for_each(|why| ctl.warn(&escaped(why.as_bytes())));
        ctl.say(match is_json {
            true => format!("{}\n", json_of(&sample)),
            false => table(&sample, sampler.query(), usize::MAX).join("\n") + "\n",
        })?;
        if is_once {
            return if sample.failures.is_empty() { Ok(()) } else { Err(CtlError::new(ERROR, "")) };
        }
        ctl.say(if is_json { "" } else { "\n" })?;
    }
    Ok(())
}

fn query_of(ctl: &Ctl<'_>) -> Result<TopQuery, CtlError> {
    let wrong = |text: &str| CtlError::new(BAD_ARGS, text);
    let by = BY.iter().position(|word| *word == ctl.args.text("by"));
    let by = by.ok_or_else(|| wrong("--by is resource, namespace, key or client"))?;
    let sort = SHOWN.iter().position(|(word, _)| *word == ctl.args.text("sort"));
    if sort.is_none() && ctl.args.text("sort") != "load" {
        return Err(wrong(
            "--sort is load, writes, written, conflicts, reads, read, watched or refused",
        ));
    }
    let prefix = ctl.args.text("prefix").into();
    Ok(TopQuery { by: TopBy::ALL[by], sort: sort.map(|at| LoadFigure::ALL[at]), prefix })
}

fn of_terminal(why: std::io::Error) -> CtlError {
    CtlError::new(ERROR, format!("cannot use the terminal: {why}; try --once"))
}

fn show_live(
    screen: &Screen,
    sampler: &mut Sampler,
    (first, interval): (Duration, Duration),
) -> Result<(), CtlError> {
    let clock = Clock::new();
    let elapsed = || Duration::from_nanos(clock.now().0);
    let (mut sample, mut due) = (None, first);
    loop {
        let (lines, head) = view(sample.as_ref(), sampler.query(), screen.size());
        screen.draw(&lines, head).map_err(of_terminal)?;
        let mut query = sampler.query().clone();
        match screen.gesture(due.saturating_sub(elapsed())).map_err(of_terminal)? {
            None => (sample, due) = (Some(sampler.take(false)?), elapsed() + interval),
            Some(Gesture::Leave | Gesture::Letter('q')) => return Ok(()),
            Some(Gesture::Letter('s')) => {
                let next = query.sort.map_or(0, |figure| figure as usize + 1);
                query.sort = LoadFigure::ALL[..SHOWN.len()].get(next).copied();
            }
            Some(Gesture::Letter('c')) if sampler.is_watched() => {}
            Some(Gesture::Letter(letter)) => {
                let by = BY.iter().position(|word| word.starts_with(letter));
                query.by = by.map_or(query.by, |at| TopBy::ALL[at]);
            }
            Some(Gesture::Other) => {}
        }
        if query != *sampler.query() {
            sampler.change(query)?;
            (sample, due) = (None, elapsed() + first);
        }
    }
}

/// The lines of the live view, and the place of the table's head.
fn view(
    sample: Option<&TopSample>,
    query: &TopQuery,
    (width, height): (usize, usize),
) -> (Vec<String>, usize) {
    let sort = query.sort.map_or("load", |figure| SHOWN[figure as usize].0);
    let source = match sample {
        None => "counting".to_owned(),
        Some(sample) if sample.is_watched => "etcd shows only writes".to_owned(),
        Some(TopSample { members: 1, .. }) => "1 member".to_owned(),
        Some(sample) => format!("{} members", sample.members),
    };
    let mut lines = vec![format!("{source}; sorted by {sort}"), KEYS.to_owned()];
    let mut sample = sample.cloned().unwrap_or_default();
    lines.extend(sample.failures.iter().map(|why| escaped(why.as_bytes())));
    let head = lines.len();
    sample.rows.truncate(height.saturating_sub(head + 1));
    lines.extend(table(&sample, query, width));
    lines.truncate(height);
    lines.iter_mut().for_each(|line| line.truncate(width));
    (lines, head)
}

/// The head and the rows, within so many columns.
fn table(sample: &TopSample, query: &TopQuery, width: usize) -> Vec<String> {
    let names: &[usize] = match query.by {
        TopBy::Namespace => &[0, 1],
        by => &[by as usize],
    };
    let mut head: Vec<String> = names.iter().map(|at| BY[*at].to_uppercase()).collect();
    head.extend(SHOWN.iter().map(|(word, _)| word.to_uppercase() + "/s").chain(["MEAN".into()]));
    let rows = sample.rows.iter().map(|row| cells(row, query.by));
    let mut rows: Vec<Vec<String>> = [head].into_iter().chain(rows).collect();
    let width_of =
        |rows: &[Vec<String>], at: usize| rows.iter().map(|it| it[at].len()).max().unwrap_or(0) + 2;
    let wanted: usize = (0..names.len()).map(|at| width_of(&rows, at)).sum();
    let mut kept: Vec<usize> = (0..if sample.is_watched { 2 } else { DISPENSABLE.len() }).collect();
    let taken =
        |kept: &[usize]| kept.iter().map(|at| width_of(&rows, names.len() + at)).sum::<usize>();
    for column in
        DISPENSABLE.into_iter().filter(|at| query.sort != LoadFigure::ALL.get(*at).copied())
    {
        if kept.len() > 1 && taken(&kept) + wanted.min(NAMES_WIDTH_MIN) - 2 > width {
            kept.retain(|at| *at != column);
        }
    }
    let room = width.saturating_sub(taken(&kept)).saturating_add(2);
    let first =
        width_of(&rows, 0).min(if names.len() == 1 || wanted <= room { room } else { room / 2 });
    for row in &mut rows {
        let figures = row.split_off(names.len());
        row.iter_mut()
            .zip([first, room - first])
            .for_each(|(name, room)| shorten(name, room.saturating_sub(2)));
        row.extend(kept.iter().map(|at| figures[*at].clone()));
    }
    columns(&rows, &|at| at < names.len())
}

fn cells(row: &Row, by: TopBy) -> Vec<String> {
    let name = |bytes: &[u8]| if bytes.is_empty() { "-".to_owned() } else { escaped(bytes) };
    let mut cells = match by {
        TopBy::Resource => vec![name(&row.resource)],
        TopBy::Namespace => vec![name(&row.resource), name(&row.name)],
        TopBy::Key | TopBy::Client => vec![name(&row.name)],
    };
    for ((_, is_bytes), rate) in SHOWN.iter().zip(row.rates) {
        let mark = if row.is_estimate && rate > 0.0 { "~" } else { "" };
        cells.push(match (is_bytes, rate) {
            (_, 0.0) => "0".to_owned(),
            (true, _) => format!("{mark}{}", units::bytes(rate.round())),
            (false, _) => format!("{mark}{}", units::rate(rate)),
        });
    }
    cells.push(mean_ns(row).map_or("-".to_owned(), |ns| units::time(ns as f64)));
    cells
}

fn mean_ns(row: &Row) -> Option<u64> {
    row.figures[LoadFigure::Nanoseconds].checked_div(row.figures[LoadFigure::Ended])
}

fn json_of(sample: &TopSample) -> serde_json::Value {
    let row = |row: &Row| {
        let mut object = json!({
            "resource": escaped(&row.resource),
            "name": escaped(&row.name),
            "is_estimate": row.is_estimate,
            "mean_seconds": mean_ns(row).map(|ns| ns as f64 / 1e9),
        });
        for ((word, is_bytes), amount) in SHOWN.iter().zip(row.figures.0) {
            object[format!("{word}{}", if *is_bytes { "_bytes" } else { "" })] = amount.into();
        }
        object
    };
    json!({
        "seconds": sample.seconds,
        "members": sample.members,
        "only_writes": sample.is_watched,
        "rows": sample.rows.iter().map(row).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_view_fits_any_terminal_and_holds_no_control_character() {
        let (resource, name) =
            (b"pods".to_vec(), [&b"\x1b[2J\xc3\xa9\n"[..], &[b'n'; 200], b"-end"].concat());
        let row = Row { resource, name, rates: [123_456.0; 9], ..Row::default() };
        let sample = TopSample {
            rows: vec![row; 50],
            failures: vec!["\x07".into()],
            ..TopSample::default()
        };
        for (by, width) in TopBy::ALL.into_iter().flat_map(|by| (0..300).map(move |it| (by, it))) {
            let query = TopQuery { by, sort: Some(LoadFigure::Conflicts), prefix: Vec::new() };
            let (lines, head) = view(Some(&sample), &query, (width, 10));
            assert!(lines.len() == 10 && lines.iter().all(|line| line.len() <= width));
            assert!(lines.concat().bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            if width >= 40 {
                assert!(lines[head].contains("CONFLICTS/s"), "{width}: {}", lines[head]);
                assert!(by == TopBy::Resource || lines[head + 1].contains("-end "), "{lines:?}");
            }
        }
    }
}
