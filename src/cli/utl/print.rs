//! One record in the forms that etcdutl knows.

use super::{BAD_FEATURE, UtlError};
use crate::console::args::Args;
use crate::console::table::framed;

/// A value of a record.
#[derive(Debug)]
pub(super) struct RowField {
    /// Its name among fields.
    pub(super) name: &'static str,
    /// Its name in JSON.
    pub(super) key: &'static str,
    /// Its heading in a table.
    pub(super) head: &'static str,
    /// What stands in a table.
    pub(super) cell: String,
    /// What stands in JSON.
    pub(super) value: String,
}

/// A record.
pub(super) type PrintedRow = Vec<RowField>;
/// Prints a record.
pub(super) type Printer = fn(&PrintedRow) -> String;

/// The form that the flag `--write-out` names.
pub(super) fn printer(args: &Args) -> Result<Printer, UtlError> {
    Ok(match args.flags.text("write-out") {
        "simple" => simple,
        "table" => table,
        "json" => json,
        "fields" => fields,
        form => {
            let text = format!("--write-out is simple, table, json or fields, not {form:?}");
            return Err(UtlError { code: BAD_FEATURE, text });
        }
    })
}

pub(super) fn simple(shown: &PrintedRow) -> String {
    let cells: Vec<&str> = shown.iter().map(|field| &*field.cell).collect();
    format!("{}\n", cells.join(", "))
}

pub(super) fn json(shown: &PrintedRow) -> String {
    let fields = shown.iter().map(|RowField { key, value, .. }| format!("\"{key}\":{value}"));
    format!("{{{}}}\n", fields.collect::<Vec<_>>().join(","))
}

/// Texts stand here without quotes.
pub(super) fn fields(shown: &PrintedRow) -> String {
    let line =
        |field: &RowField| format!("\"{}\" : {}\n", field.name, field.value.trim_matches('"'));
    shown.iter().map(line).collect()
}

/// A frame of lines, the headings in the middle and all else at the right.
pub(super) fn table(shown: &PrintedRow) -> String {
    let head: Vec<String> = shown.iter().map(|field| field.head.to_owned()).collect();
    framed(&head, &[shown.iter().map(|field| field.cell.clone()).collect()])
}
