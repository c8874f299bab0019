//! The manual's table of the features that some surface lacks.

use std::collections::BTreeSet;

use quipu_ledger::shard::Bucket;
use serde_json::Value;

use super::{SURFACES, bytes};

const MANUAL: &str = include_str!("../../../../docs/features.md");
const HEADING: &str = "## What each surface can do";

/// Each feature with a surface that lacks it.
pub(super) struct Features(BTreeSet<(&'static str, &'static str)>);

impl Features {
    pub(super) fn from_manual() -> Self {
        let (_, section) = MANUAL.split_once(HEADING).unwrap();
        let rows = section.lines().skip_while(|line| !line.starts_with("| ---")).skip(1);
        let mut lacking = BTreeSet::new();
        for row in rows.take_while(|line| line.starts_with('|')) {
            let mut cells = row.split('|').skip(1).map(str::trim);
            let feature = cells.next().unwrap();
            lacking
                .extend(SURFACES.into_iter().zip(cells).filter(|(_, cell)| *cell == "No").map(|(it, _)| (feature, it)));
        }
        Self(lacking)
    }

    /// Whether `surface` has all features that `step` needs.
    pub(super) fn supports(&self, surface: &'static str, step: &Value) -> bool {
        let kind = step["do"].as_str().unwrap();
        let is_sharded = step["sharded"] == true;
        let is_past_scan_of_all =
            kind == "scan" && !step["at"].is_null() && Bucket::of_prefix(&bytes(&step["prefix"])).is_none();
        let needs = [
            ("Asset instructions with accounts and amounts as text", kind == "instruct"),
            ("Private values", kind.starts_with("private_")),
            ("A sharded namespace by its plain keys", is_sharded),
            ("A scan of all shards at a past time, without a `{tag}`", is_sharded && is_past_scan_of_all),
            ("One history of a key across shards", is_sharded && kind == "history"),
        ];
        needs.into_iter().all(|(feature, is_needed)| !is_needed || !self.0.contains(&(feature, surface)))
    }
}
