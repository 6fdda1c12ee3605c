//! Whether runs held their objective, in words and tables.

use super::result::{BenchRun, ObjectiveCondition, RunStall};
use super::table::Grid;
use super::{units, verdict};

/// The verdict of a run that has an objective.
pub(super) fn sentence(run: &BenchRun) -> Option<String> {
    let objective = run.objective.as_ref()?;
    if objective.held {
        return Some("The objective held.".to_owned());
    }
    if let Some(gone) = verdict::gone(run) {
        return Some(format!("The objective was missed. {gone}"));
    }
    let missed = objective.conditions.iter().filter(|condition| !condition.held);
    let missed: Vec<_> = missed.map(|one| format!("{}: {}", one.name, found(one))).collect();
    if missed.is_empty() {
        return Some("All conditions held until the run was interrupted.".to_owned());
    }
    Some(format!("The objective was missed ({}).", missed.join("; ")))
}

/// What happened, the worst stalls, and the conditions.
pub(super) fn grids(runs: &[BenchRun]) -> Vec<Grid> {
    let mut marks = Grid::new("During the run", &["run", "what", "at", "for"], 2);
    let head = ["run", "what", "at", "UTC", "waited", "generator late"];
    let mut stalls = Grid::new("Worst stalls", &head, 2);
    let mut conditions =
        Grid::new("Objective", &["run", "condition", "found", "allowed", "held"], 2);
    for (at, run) in runs.iter().enumerate() {
        for mark in &run.marks {
            let row = vec![mark.name.clone(), seconds(mark.at_ms), seconds(mark.length_ms)];
            marks.rows.push((at, row));
        }
        let Some(objective) = &run.objective else { continue };
        stalls.rows.extend(objective.stalls.iter().map(|stall| (at, stall_row(stall))));
        conditions.rows.extend(objective.conditions.iter().map(|one| (at, condition_row(one))));
    }
    [marks, stalls, conditions].into_iter().filter(|grid| !grid.rows.is_empty()).collect()
}

fn seconds(ms: u64) -> String {
    format!("{:.2} s", ms as f64 / 1e3)
}

fn stall_row(stall: &RunStall) -> Vec<String> {
    let (second, ms) = (stall.unix_ms / 1_000, stall.unix_ms % 1_000);
    vec![
        stall.name.clone(),
        seconds(stall.at_ms),
        format!("{:02}:{:02}:{:02}.{ms:03}", second / 3_600 % 24, second / 60 % 60, second % 60),
        units::time(stall.length_ns as f64),
        units::time(stall.unsent_ns as f64),
    ]
}

fn condition_row(condition: &ObjectiveCondition) -> Vec<String> {
    let below = |ns: u64| format!("below {}", units::time(ns as f64));
    let allowed = condition.limit_ns.map_or_else(|| "0".to_owned(), below);
    let held = if condition.held { "yes" } else { "NO" };
    vec![condition.name.clone(), found(condition), allowed, held.to_owned()]
}

fn found(condition: &ObjectiveCondition) -> String {
    match condition.limit_ns {
        Some(_) => units::time(condition.value as f64),
        None => units::count(condition.value),
    }
}
