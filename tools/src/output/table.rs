//! Tables in text output.

use comfy_table::{Table, presets};

/// A table without borders, so that scripts can split its columns.
pub(crate) fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table
}
