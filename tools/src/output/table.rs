//! Tables in text output.

use std::fmt::Display;

use comfy_table::{Table, presets};

/// A table without borders, so that scripts can split its columns.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table
}

/// A cell with `value`, or with a dash if there is none.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
