//! The heaviest of any number of rows, in bounded memory.
//!
//! This is Space-Saving, with rows that leave in batches. A new row starts at the weight of the
//! heaviest one that has left. So a row that really weighs more than that is in the table.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::subject::{LoadFigure, LoadFigures, Subject};

/// Rows that stay when a table has twice as many.
const ROWS_KEPT: usize = 1_024;
/// The same for the tables of all cores together.
const MEMBER_ROWS_KEPT: usize = 8 * ROWS_KEPT;

/// What a row stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TopBy {
    /// A resource.
    #[default]
    Resource,
    /// A resource in one namespace.
    Namespace,
    /// A key, or the ranges that begin there.
    Key,
    /// A user or certificate, and an address.
    Client,
}

impl TopBy {
    /// In the order of `TopRequest.By` in proto/insight.proto.
    pub const ALL: [TopBy; 4] = [TopBy::Resource, TopBy::Namespace, TopBy::Key, TopBy::Client];
}

/// What a table counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopQuery {
    /// Its rows.
    pub by: TopBy,
    /// `None`: by the load as a whole.
    pub sort: Option<LoadFigure>,
    /// Only calls whose first key begins so.
    pub prefix: Vec<u8>,
}

/// One row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopRow {
    /// Empty for keys and clients.
    pub resource: Vec<u8>,
    /// The namespace, the key or the client.
    pub name: Vec<u8>,
    /// What was counted while the row was in the table.
    pub figures: LoadFigures,
    /// It may have been counted and dropped before.
    pub is_estimate: bool,
}

/// What was counted in one interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopCounts {
    /// The heaviest first.
    pub rows: Vec<TopRow>,
    /// Of all rows, also of those that were dropped.
    pub total: LoadFigures,
}

#[derive(Clone, Copy, Debug, Default)]
struct Counted {
    figures: LoadFigures,
    weight: u64,
    is_estimate: bool,
}

/// The rows of one core in one interval.
#[derive(Debug)]
pub struct TopTable {
    query: TopQuery,
    /// By the resource's length in two bytes, the resource, and the name.
    rows: BTreeMap<Vec<u8>, Counted>,
    /// The weight of the heaviest row that has left, if any has.
    floor: Option<u64>,
    total: LoadFigures,
    id: Vec<u8>,
    rows_kept: usize,
}

impl TopTable {
    /// An empty one.
    #[must_use]
    pub fn new(query: TopQuery) -> TopTable {
        TopTable::for_core(query, 1)
    }

    /// An empty table for one of `cores` cores.
    pub(super) fn for_core(query: TopQuery, cores: usize) -> TopTable {
        let rows_kept = (MEMBER_ROWS_KEPT / cores).clamp(1, ROWS_KEPT);
        let (rows, total, id) = Default::default();
        TopTable { query, rows, floor: None, total, id, rows_kept }
    }

    /// Counts. `client` is called only if rows are clients.
    pub fn count(
        &mut self,
        subject: &Subject,
        amounts: &[(LoadFigure, u64)],
        client: &mut dyn FnMut() -> Arc<str>,
    ) {
        if !subject.key().starts_with(&self.query.prefix) {
            return;
        }
        amounts.iter().for_each(|(figure, amount)| self.total[*figure] += amount);
        let client = (self.query.by == TopBy::Client).then(client).unwrap_or_default();
        let [resource, name, mark]: [&[u8]; 3] = match self.query.by {
            TopBy::Resource => [subject.resource(), b"", b""],
            TopBy::Namespace => [subject.resource(), subject.namespace(), b""],
            TopBy::Key => [b"", subject.key(), if subject.is_range() { b"*" } else { b"" }],
            TopBy::Client => [b"", client.as_bytes(), b""],
        };
        self.id.clear();
        for part in [&(resource.len() as u16).to_be_bytes()[..], resource, name, mark] {
            self.id.extend_from_slice(part);
        }
        let sort = self.query.sort;
        let add = |row: &mut Counted| {
            for (figure, amount) in amounts {
                row.figures[*figure] += amount;
                row.weight += figure.weight(*amount, sort);
            }
        };
        if let Some(row) = self.rows.get_mut(&self.id) {
            return add(row);
        }
        if self.rows.len() == 2 * self.rows_kept {
            self.drop_light_rows();
        }
        let (weight, is_estimate) = (self.floor.unwrap_or(0), self.floor.is_some());
        let new = Counted { figures: LoadFigures::default(), weight, is_estimate };
        add(self.rows.entry(self.id.clone()).or_insert(new));
    }

    fn drop_light_rows(&mut self) {
        let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
        let (_, first_gone, _) =
            rows.select_nth_unstable_by_key(self.rows_kept, |it| Reverse(it.1.weight));
        self.floor = Some(first_gone.1.weight);
        self.rows = rows.into_iter().take(self.rows_kept).collect();
    }

    /// The heaviest rows of several tables together.
    pub fn sum(tables: impl Iterator<Item = TopTable>, query: &TopQuery) -> TopCounts {
        let (mut sums, mut cut_tables) = (BTreeMap::<Vec<u8>, (LoadFigures, usize)>::new(), 0);
        let mut total = LoadFigures::default();
        for table in tables {
            total.add(&table.total.0);
            cut_tables += usize::from(table.floor.is_some());
            for (id, row) in table.rows {
                let (figures, exact_in_cut) = sums.entry(id).or_default();
                figures.add(&row.figures.0);
                *exact_in_cut += usize::from(table.floor.is_some() && !row.is_estimate);
            }
        }
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_cached_key(|(_, (figures, _))| Reverse(figures.weight(query.sort)));
        let row = |(id, (figures, exact_in_cut)): (Vec<u8>, (LoadFigures, usize))| {
            let (resource, name) =
                id[2..].split_at(usize::from(u16::from_be_bytes([id[0], id[1]])));
            let is_estimate = exact_in_cut < cut_tables;
            TopRow { resource: resource.to_vec(), name: name.to_vec(), figures, is_estimate }
        };
        TopCounts { rows: sums.into_iter().take(ROWS_KEPT).map(row).collect(), total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_cores_divide_the_rows_among_them() {
        let mut table = TopTable::for_core(TopQuery { by: TopBy::Key, ..TopQuery::default() }, 64);
        for number in 0..5_000_u32 {
            let subject = Subject::new("/registry", &number.to_be_bytes(), false, |_| 0);
            table.count(&subject, &[(LoadFigure::Writes, 1)], &mut Arc::default);
            assert!(64 * table.rows.len() <= 2 * MEMBER_ROWS_KEPT);
        }
    }

    #[test]
    fn one_hot_namespace_among_a_million_is_found_in_bounded_memory() {
        let query = TopQuery { by: TopBy::Namespace, ..TopQuery::default() };
        let mut table = TopTable::new(query.clone());
        for number in 0..1_000_000 {
            // The hot one begins late, with one call in 200.
            let name = if number > 500_000 && number % 200 == 0 { 0 } else { number + 1 };
            let key = format!("/registry/pods/{name}/pod");
            let subject = Subject::new("/registry", key.as_bytes(), false, |_| 0);
            table
                .count(&subject, &[(LoadFigure::Writes, 1)], &mut || unreachable!("not by client"));
            assert!(table.rows.len() <= 2 * ROWS_KEPT);
        }
        let TopCounts { rows, total } = TopTable::sum([table].into_iter(), &query);
        assert_eq!(total[LoadFigure::Writes], 1_000_000);
        let TopRow { resource, name, figures, is_estimate } = &rows[0];
        assert_eq!((&resource[..], &name[..], *is_estimate), (&b"pods"[..], &b"0"[..], true));
        assert_eq!((figures[LoadFigure::Writes], rows.len()), (2_499, ROWS_KEPT));
    }
}
