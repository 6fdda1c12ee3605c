//! Lays out rows of cells as text: in plain columns, or in a frame as etcd's tools do.

/// The width of each column. The first row decides how many there are.
fn widths<'r>(mut rows: impl Iterator<Item = &'r [String]>) -> Vec<usize> {
    let width = |cell: &String| cell.chars().count();
    let mut widths: Vec<usize> = rows.next().unwrap_or_default().iter().map(width).collect();
    for row in rows {
        widths.iter_mut().zip(row).for_each(|(most, cell)| *most = width(cell).max(*most));
    }
    widths
}

/// One line for each row. Columns of text are aligned to the left, and the others to the right.
pub(crate) fn columns(rows: &[Vec<String>], is_text: &dyn Fn(usize) -> bool) -> Vec<String> {
    let widths = widths(rows.iter().map(Vec::as_slice));
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate();
        let cells = cells.map(|(at, (cell, width))| match is_text(at) {
            true => format!("{cell:width$}"),
            false => format!("{cell:>width$}"),
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// The headings are centred, and all other cells are aligned to the right.
pub(crate) fn framed(head: &[String], rows: &[Vec<String>]) -> String {
    let widths = widths(std::iter::once(head).chain(rows.iter().map(Vec::as_slice)));
    let rule = |[left, middle, right]: [&str; 3]| {
        let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", parts.join(middle))
    };
    let line = |cells: &[String], align: fn(&str, usize) -> String| {
        let cells = cells.iter().zip(&widths).map(|(cell, width)| align(cell, *width));
        format!("│ {} │\n", cells.collect::<Vec<_>>().join(" │ "))
    };
    let head = line(head, |cell, width| format!("{cell:^width$}"));
    let body = rows.iter().map(|row| line(row, |cell, width| format!("{cell:>width$}")));
    let body: String = body.collect();
    let [top, middle, end] = [["┌", "┬", "┐"], ["├", "┼", "┤"], ["└", "┴", "┘"]].map(rule);
    format!("{top}{head}{middle}{body}{end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_characters_and_lines_end_without_blanks() {
        let rows = [["1", "\u{e9}", "x"], ["123", "ab", "yz"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(columns(&rows, &|at| at > 0), ["  1  \u{e9}   x", "123  ab  yz"]);
        assert!(columns(&[], &|_| true).is_empty());
    }
}
