//! What `utl move --check` has found.

use std::fmt;

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// All is well.
    Fine,
    /// The move can begin, but the operator has to know this.
    Warning,
    /// The move cannot begin.
    Problem,
}

/// The findings in the order of the checks. Each has its topic, and its text with the remedy.
#[derive(Debug, Default)]
pub struct Findings(Vec<(Severity, &'static str, String)>);

impl Findings {
    /// Adds one.
    pub fn add(&mut self, severity: Severity, topic: &'static str, text: impl Into<String>) {
        self.0.push((severity, topic, text.into()));
    }

    /// Adds the problem, if there is one.
    pub fn require<T>(&mut self, topic: &'static str, checked: Result<T, String>) -> Option<T> {
        checked.map_err(|why| self.add(Severity::Problem, topic, why)).ok()
    }

    /// Says that all is well, unless the topic has a problem.
    pub fn conclude(&mut self, topic: &'static str, text: impl Into<String>) {
        if !self.0.iter().any(|it| (it.0, it.1) == (Severity::Problem, topic)) {
            self.add(Severity::Fine, topic, text);
        }
    }

    /// How many problems there are.
    #[must_use]
    pub fn problems(&self) -> usize {
        self.0.iter().filter(|it| it.0 == Severity::Problem).count()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (severity, topic, text) in &self.0 {
            let mark = match severity {
                Severity::Fine => "ok",
                Severity::Warning => "warning",
                Severity::Problem => "PROBLEM",
            };
            writeln!(f, "{mark:8} {topic:13} {text}")?;
        }
        Ok(())
    }
}
