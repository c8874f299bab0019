//! Check that a test which is ignored for the full tier is one that the full tier selects, by the name of its module.

use std::path::Path;

use crate::command;

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        let is_rust = Path::new(&file).extension().is_some_and(|extension| extension == "rs");
        let is_selected = ["/full_tier", "/released", "/spark"].iter().any(|module| file.contains(module));
        // An attribute that is not indented is outside any inner module.
        if is_rust && !is_selected && std::fs::read_to_string(root.join(&file))?.contains("\n#[ignore = \"full tier") {
            problems.push(format!("{file}: no tier runs its ignored tests; move them into `mod full_tier`"));
        }
    }
    Ok(problems)
}
