//! Reads the text of `/metrics`, of either server and of the backup.

use std::collections::BTreeMap;

use serde::Serialize;

/// The values of one scrape, by name with labels.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct MetricsPage(BTreeMap<String, f64>);

/// The labels of one series.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeriesLabels<'a>(&'a str);

impl<'a> SeriesLabels<'a> {
    pub(super) fn get(self, name: &str) -> Option<&'a str> {
        let pairs = self.0.trim_start_matches('{').split("\",");
        let mut values = pairs.filter_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\""));
        values.next().map(|value| value.trim_end_matches("\"}"))
    }

    /// A label that is an ID in hexadecimal.
    pub(super) fn id(self, name: &str) -> Option<u64> {
        u64::from_str_radix(self.get(name)?, 16).ok()
    }
}

impl MetricsPage {
    /// Lines that make no sense are left out.
    pub(super) fn parse(text: &str) -> MetricsPage {
        let sample = |line: &str| {
            let (series, value) = line.rsplit_once(' ').filter(|_| !line.starts_with('#'))?;
            Some((series.to_owned(), value.parse::<f64>().ok().filter(|it| it.is_finite())?))
        };
        MetricsPage(text.lines().filter_map(sample).collect())
    }

    pub(super) fn series(&self, name: &str) -> impl Iterator<Item = (SeriesLabels<'_>, f64)> {
        let from = self.0.range(name.to_owned()..);
        let rests =
            from.map_while(move |(series, value)| Some((series.strip_prefix(name)?, *value)));
        let own = rests.filter(|(rest, _)| rest.is_empty() || rest.starts_with('{'));
        own.map(|(labels, value)| (SeriesLabels(labels), value))
    }

    /// The sum of all series of a name, if there is one.
    pub(super) fn value(&self, name: &str) -> Option<f64> {
        self.series(name).map(|(_, value)| value).reduce(|sum, value| sum + value)
    }

    pub(super) fn count(&self, name: &str) -> Option<u64> {
        self.value(name).map(|value| value as u64)
    }

    /// Whether it is above 0.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| value > 0.0)
    }

    /// The labels of each series that is above 0.
    pub(super) fn raised(&self, name: &str) -> impl Iterator<Item = SeriesLabels<'_>> {
        self.series(name).filter(|(_, value)| *value > 0.0).map(|(labels, _)| labels)
    }

    /// A label of the first of these.
    pub(super) fn label(&self, name: &str, label: &str) -> Option<&str> {
        self.raised(name).next()?.get(label)
    }
}

/// Two scrapes, a second or more apart.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Scrapes {
    #[serde(skip)]
    pub(super) earlier: MetricsPage,
    #[serde(flatten)]
    pub(super) now: MetricsPage,
}

impl Scrapes {
    /// The series of a counter that have risen between the two, and by how much.
    pub(super) fn increases(&self, name: &str) -> impl Iterator<Item = (SeriesLabels<'_>, f64)> {
        let before =
            move |labels: SeriesLabels<'_>| self.earlier.0.get(&format!("{name}{}", labels.0));
        let all = self
            .now
            .series(name)
            .map(move |(labels, now)| (labels, now - before(labels).unwrap_or(&0.0)));
        all.filter(|(_, increase)| *increase > 0.0)
    }
}
