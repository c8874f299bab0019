//! Tests that need no network. Those with nodes are in `tools/tests/it`.

mod files;
mod rules;
