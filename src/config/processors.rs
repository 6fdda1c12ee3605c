//! `--processors`: the processors that the cores are pinned to.

use super::CoreCount;

/// Linux's sets of processors hold so many by default.
const PROCESSORS_MAX: usize = 1_024;

/// The number of cores and their processors, from `--cores` and the items of `--processors`.
pub(super) fn cores(cores: CoreCount, items: &[String]) -> Result<(CoreCount, Vec<usize>), String> {
    let mut named = Vec::new();
    for item in items.iter().filter(|item| !item.is_empty()) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let span = first.trim().parse::<usize>().ok().zip(last.trim().parse().ok());
        let Some((first, last)) =
            span.filter(|(first, last)| first <= last && *last < PROCESSORS_MAX)
        else {
            return Err(format!("--processors has {item:?}: name them as in 2,4-7"));
        };
        if let Some(twice) = named.iter().find(|known| (first..=last).contains(*known)) {
            return Err(format!("--processors names {twice} twice: each core needs its own"));
        }
        named.extend(first..=last);
    }
    let count = u16::try_from(named.len()).ok().filter(|count| *count > 0);
    match (cores, count) {
        (CoreCount::Exactly(cores), Some(count)) if cores != count => {
            Err(format!("--cores is {cores}, but --processors names {count}: leave --cores out"))
        }
        _ => Ok((count.map_or(cores, CoreCount::Exactly), named)),
    }
}

#[cfg(test)]
mod tests {
    use super::CoreCount::{Auto, Exactly};
    use super::*;

    #[test]
    fn the_list_says_how_many_cores_there_are() {
        let read = |count, list: &str| {
            cores(count, &list.split(',').map(str::to_owned).collect::<Vec<_>>())
        };
        assert_eq!(read(Auto, "7,2-4"), Ok((Exactly(4), vec![7, 2, 3, 4])));
        assert_eq!(read(Exactly(3), ""), Ok((Exactly(3), Vec::new())));
        for wrong in ["x", "4-2", "1,0-3", "0-9999", "-1", "0,1"] {
            assert!(read(Exactly(1), wrong).expect_err(wrong).contains("--processors"));
        }
    }
}
