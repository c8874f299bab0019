//! Check that new code in the command line prints typed views, and builds no JSON with `json!`. Test code is exempt.

use std::path::Path;

use crate::command;

/// The modules of `tools/src/commands` and `tools/src` that predate the rule. Do not add to this list.
const UNTYPED: &str = "
    audit/evidence audit/proof audit/proof/balance audit/receipt audit/receipt/get audit/receipt/verify audit/verify
    audit/verify/compare audit/verify/intents bench/report bench/resources bench/stats copy/archive/create
    copy/archive/list copy/archive/status copy/export copy/export/ndjson copy/export/tables copy/import
    data/asset/import data/asset/list data/asset/plan data/asset/repeat data/get data/history data/owner data/scan
    data/tx/import/report data/tx/pipeline data/tx/send data/tx/send/routing data/tx/show data/tx/wait
    devnet/status governance/genesis governance/genesis/new governance/genesis/organisation governance/genesis/show
    governance/key governance/member governance/namespace governance/node governance/organisation governance/parameter
    governance/reconfigure governance/reconfigure/actions governance/reconfigure/summary governance/request
    linked/intent/end linked/intent/send linked/intent/show linked/link linked/shard linked/shard_list
    ops/backup/create ops/backup/restore ops/doctor ops/top/sample output output/instructions output/intents
    output/json rpc/certification rpc/connectivity rpc/locks rpc/recoveries rpc/shards
    serve/relay";

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        if let Some(module) = file.strip_prefix("tools/src/").and_then(|path| path.strip_suffix(".rs")) {
            let source = std::fs::read_to_string(root.join(&file))?;
            problems.extend(problem(module, &source).map(|problem| format!("{file}: {problem}")));
        }
    }
    Ok(problems)
}

fn problem(module: &str, source: &str) -> Option<&'static str> {
    let is_test = module.ends_with("tests") || module.contains("/tests/");
    let uses_macro = !is_test && source.split("#[cfg(test)]\nmod tests {").next()?.contains("json!");
    let name = module.trim_start_matches("commands/");
    match (uses_macro, UNTYPED.split_whitespace().any(|listed| listed == name)) {
        (true, false) => {
            Some("replace `json!` with a type that derives `Serialize`; see Views in docs/architecture.md")
        }
        (false, true) => Some(concat!("it no longer uses `json!`; remove it from the list in ", file!())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::problem;

    #[test]
    fn only_listed_modules_and_tests_may_use_the_macro() {
        assert!(problem("commands/new", "json!({})").is_some());
        assert!(problem("commands/new", "#[cfg(test)]\nmod tests { json!({}) }").is_none());
        assert!(problem("commands/new/tests", "json!({})").is_none());
        assert!(problem("commands/bench/report", "json!({})").is_none());
        assert!(problem("commands/bench/report", "").is_some());
    }
}
