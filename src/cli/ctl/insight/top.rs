//! `top`: the load by resource, namespace, key or client.

use std::cmp::Reverse;
use std::time::Duration;

use serde_json::json;

use super::sampler::{Row, Sampler, TopSample};
use super::{escaped, positive, shorten, wants_json};
use crate::base::load::{LoadFigure, TopBy, TopQuery};
use crate::cli::ctl::endpoint::CLUSTER;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::console::flag::flag;
use crate::console::screen::{Gesture, Screen};
use crate::console::table::columns;
use crate::console::units;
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
            "load (bytes, and 1 KiB for each call and deleted key), writes, written, conflicts, \
             reads, read, watched, refused or deleted",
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
const SHOWN: [(LoadFigure, &str, bool); 8] = [
    (LoadFigure::Writes, "writes", false),
    (LoadFigure::WrittenBytes, "written", true),
    (LoadFigure::Conflicts, "conflicts", false),
    (LoadFigure::Reads, "reads", false),
    (LoadFigure::ReadBytes, "read", true),
    (LoadFigure::WatchedBytes, "watched", true),
    (LoadFigure::Refusals, "refused", false),
    (LoadFigure::Deleted, "deleted", false),
];
/// The figure whose column shows the mean time of a call.
const MEAN: LoadFigure = LoadFigure::Nanoseconds;
/// The figures that a watch of etcd yields.
const WATCHED: [LoadFigure; 3] =
    [LoadFigure::Writes, LoadFigure::WrittenBytes, LoadFigure::Deleted];
/// The columns of figures. Among equally useful ones, a narrow terminal loses them in this order.
const DISPENSABLE: [LoadFigure; 9] = [
    LoadFigure::Conflicts,
    MEAN,
    LoadFigure::Deleted,
    LoadFigure::WatchedBytes,
    LoadFigure::Refusals,
    LoadFigure::ReadBytes,
    LoadFigure::WrittenBytes,
    LoadFigure::Reads,
    LoadFigure::Writes,
];
const TOTAL: &str = "(total)";
/// Columns that names keep before figures other than zeros go.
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
    // Scripts may read JSON together with the standard error.
    let mut may_hint = !is_json;
    for wait in [first].into_iter().chain(std::iter::repeat(interval)) {
        pause(wait);
        let mut sample = sampler.take(is_once)?;
        sample.rows.truncate(limit);
        sample.failures.iter().for_each(|why| ctl.warn(&escaped(why.as_bytes())));
        if sample.has_unasked && std::mem::take(&mut may_hint) {
            ctl.warn(&format!(
                "Only the calls to {} are shown; add --cluster for all",
                source(&sample)
            ));
        }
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
    let sort = SHOWN.iter().find(|it| it.1 == ctl.args.text("sort")).map(|it| it.0);
    if sort.is_none() && ctl.args.text("sort") != "load" {
        return Err(wrong(
            "--sort is load, writes, written, conflicts, reads, read, watched, refused or deleted",
        ));
    }
    let prefix = ctl.args.text("prefix").into();
    Ok(TopQuery { by: TopBy::ALL[by], sort, prefix })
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
                let now = SHOWN.iter().position(|it| Some(it.0) == query.sort);
                query.sort = SHOWN.get(now.map_or(0, |at| at + 1)).map(|it| it.0);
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
    let sort = SHOWN.iter().find(|it| Some(it.0) == query.sort).map_or("load", |it| it.1);
    let source = match sample {
        None => "counting".to_owned(),
        Some(sample) if sample.has_unasked => format!("{} (--cluster asks all)", source(sample)),
        Some(sample) => source(sample),
    };
    let mut lines = vec![format!("{source}; sorted by {sort}"), KEYS.to_owned()];
    let mut sample = sample.cloned().unwrap_or_default();
    lines.extend(sample.failures.iter().map(|why| escaped(why.as_bytes())));
    let head = lines.len();
    // The head and the total take a line each.
    sample.rows.truncate(height.saturating_sub(head + 2).max(1));
    lines.extend(table(&sample, query, width));
    lines.truncate(height);
    lines.iter_mut().for_each(|line| line.truncate(width));
    (lines, head)
}

/// Where the figures come from.
fn source(sample: &TopSample) -> String {
    match (sample.members, sample.cluster_members) {
        _ if sample.is_watched => "etcd shows only writes".to_owned(),
        (members, all) if members < all => format!("{members} of {all} members"),
        (1, _) => "1 member".to_owned(),
        (members, _) => format!("{members} members"),
    }
}

/// The figure that weighs most in a row, and so has given it its place.
fn ranked_by(row: &Row) -> Option<LoadFigure> {
    LoadFigure::ALL.into_iter().max_by_key(|it| it.weight(row.figures[*it], None))
}

fn is_used(sample: &TopSample, figure: LoadFigure) -> bool {
    sample.rows.iter().any(|row| row.figures[figure] > 0)
}

/// The columns in the order in which a narrow terminal loses them: first those with only zeros,
/// last those that rank a row. The one that ranks the first row always stays.
fn dispensable(sample: &TopSample, query: &TopQuery) -> Vec<LoadFigure> {
    let ranks = |row: &Row| query.sort.or_else(|| ranked_by(row));
    let first = query.sort.or_else(|| sample.rows.first().and_then(ranks));
    let mut order: Vec<_> = DISPENSABLE.into_iter().filter(|it| Some(*it) != first).collect();
    order.sort_by_key(|figure| {
        let ranked = sample.rows.iter().position(|row| ranks(row) == Some(*figure));
        (ranked.map(Reverse), is_used(sample, *figure))
    });
    order
}

/// The head, the rows and their total, within so many columns.
fn table(sample: &TopSample, query: &TopQuery, width: usize) -> Vec<String> {
    let head: &[usize] = match query.by {
        TopBy::Namespace => &[0, 1],
        by => &[by as usize],
    };
    let count = head.len();
    let mut rows = vec![head.iter().map(|at| BY[*at].to_uppercase()).collect::<Vec<_>>()];
    rows.extend(sample.rows.iter().map(|row| names(row, query.by)));
    let total = (!sample.rows.is_empty()).then_some(&sample.total);
    rows.extend(total.map(|_| [TOTAL, "-"][..count].iter().map(ToString::to_string).collect()));
    let column = |figure| {
        let word = SHOWN.iter().find(|it| it.0 == figure).map(|it| it.1.to_uppercase() + "/s");
        let cells = sample.rows.iter().chain(total).map(|row| cell(row, figure));
        (figure, [word.unwrap_or("MEAN".to_owned())].into_iter().chain(cells).collect())
    };
    // Scripts count columns from the left, so new ones go at the end.
    let shown = LoadFigure::ALL.into_iter().filter(|it| DISPENSABLE.contains(it));
    let mut figures: Vec<(LoadFigure, Vec<String>)> =
        shown.filter(|it| !sample.is_watched || WATCHED.contains(it)).map(column).collect();
    let width_of = |at: usize| rows.iter().map(|it| it[at].len()).max().unwrap_or(0) + 2;
    let (first, wanted) = (width_of(0), (0..count).map(width_of).sum::<usize>());
    let taken = |figures: &[(LoadFigure, Vec<String>)]| -> usize {
        figures.iter().map(|it| it.1.iter().map(String::len).max().unwrap_or(0) + 2).sum()
    };
    for figure in dispensable(sample, query) {
        let names = if is_used(sample, figure) { wanted.min(NAMES_WIDTH_MIN) } else { wanted };
        if figures.len() > 1 && taken(&figures) + names - 2 > width {
            figures.retain(|it| it.0 != figure);
        }
    }
    let room = width.saturating_sub(taken(&figures)).saturating_add(2);
    let first = first.min(if count == 1 || wanted <= room { room } else { room / 2 });
    for (at, row) in rows.iter_mut().enumerate() {
        row.iter_mut()
            .zip([first, room - first])
            .for_each(|(name, room)| shorten(name, room.saturating_sub(2)));
        row.extend(figures.iter().map(|(_, cells)| cells[at].clone()));
    }
    columns(&rows, &|at| at < count)
}

fn names(row: &Row, by: TopBy) -> Vec<String> {
    let name = |bytes: &[u8]| if bytes.is_empty() { "-".to_owned() } else { escaped(bytes) };
    match by {
        TopBy::Resource => vec![name(&row.resource)],
        TopBy::Namespace => vec![name(&row.resource), name(&row.name)],
        TopBy::Key | TopBy::Client => vec![name(&row.name)],
    }
}

fn cell(row: &Row, figure: LoadFigure) -> String {
    let Some((_, _, is_bytes)) = SHOWN.iter().find(|it| it.0 == figure) else {
        return mean_ns(row).map_or("-".to_owned(), |ns| units::time(ns as f64));
    };
    let mark = if row.is_estimate { "~" } else { "" };
    match (is_bytes, row.rates[figure as usize]) {
        (_, 0.0) => "0".to_owned(),
        (true, rate) => format!("{mark}{}", units::bytes(rate.round())),
        (false, rate) => format!("{mark}{}", units::rate(rate)),
    }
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
        for (figure, word, is_bytes) in SHOWN {
            let name = format!("{word}{}", if is_bytes { "_bytes" } else { "" });
            object[name] = row.figures[figure].into();
        }
        object
    };
    json!({
        "seconds": sample.seconds,
        "members": sample.members,
        "cluster_members": Some(sample.cluster_members).filter(|members| *members > 0),
        "total": row(&sample.total),
        "only_writes": sample.is_watched,
        "rows": sample.rows.iter().map(row).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(resource: &str, amounts: &[(LoadFigure, u64)]) -> Row {
        let name = b"production-shop".to_vec();
        let mut row = Row { resource: resource.into(), name, ..Row::default() };
        for (figure, amount) in amounts {
            (row.figures[*figure], row.rates[*figure as usize]) = (*amount, *amount as f64);
        }
        row
    }

    #[test]
    fn a_narrow_view_keeps_the_figures_that_rank_the_rows() {
        let rows = vec![
            row("events", &[(LoadFigure::Writes, 1), (LoadFigure::Deleted, 40_000)]),
            row("configmaps", &[(LoadFigure::Reads, 3), (LoadFigure::ReadBytes, 3 << 20)]),
            row("pods", &[(LoadFigure::WatchedBytes, 1 << 20), (LoadFigure::WrittenBytes, 9)]),
        ];
        let sample = TopSample { rows, ..TopSample::default() };
        let query = TopQuery { by: TopBy::Namespace, ..TopQuery::default() };
        for width in 20..150 {
            let (lines, head) = view(Some(&sample), &query, (width, 24));
            assert!(lines[head].contains("DELETED/s") && lines[head + 1].contains("40,000"));
            let has_others = lines[head].contains(" READ/s") && lines[head].contains("WATCHED/s");
            assert!(width < 60 || has_others && lines[head + 4].starts_with(TOTAL), "{lines:?}");
        }
    }

    #[test]
    fn the_view_fits_any_terminal_and_holds_no_control_character() {
        let (resource, name) =
            (b"pods".to_vec(), [&b"\x1b[2J\xc3\xa9\n"[..], &[b'n'; 200], b"-end"].concat());
        let row = Row { resource, name, rates: [123_456.0; 10], ..Row::default() };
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
