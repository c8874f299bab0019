//! Check that each test of the full tier gives its kind as the reason, and is in a module that the full tier selects.

use std::path::Path;

use crate::command;

/// How a reason may continue after `full tier: `; see `docs/contributing.md`.
const KINDS: [&str; 4] = ["needs ", "searches ", "waits ", "no room in CI"];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        if Path::new(&file).extension().is_some_and(|extension| extension == "rs") {
            problems.extend(check_file(&file, &std::fs::read_to_string(root.join(&file))?));
        }
    }
    Ok(problems)
}

fn check_file(file: &str, text: &str) -> Vec<String> {
    let is_file_selected = ["/full_tier", "/released", "/spark"].iter().any(|module| file.contains(module));
    // The line that ends the inner module `full_tier`, while we are in it.
    let mut module_end = None;
    let mut problems = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(indentation) = line.strip_suffix("mod full_tier {") {
            module_end = Some(format!("{indentation}}}"));
        }
        module_end.take_if(|end| end == line);
        let Some(attribute) = line.trim_start().strip_prefix("#[ignore") else { continue };
        let is_selected = is_file_selected || module_end.is_some();
        let has_kind = KINDS.iter().any(|kind| attribute.starts_with(&format!(" = \"full tier: {kind}")));
        if is_selected && !has_kind {
            problems.push(format!("{file}:{number}: start the reason with `full tier: ` and one of {KINDS:?}"));
        }
        if !is_selected && attribute.contains("full tier") {
            problems.push(format!("{file}:{number}: no tier runs this test; move it into `mod full_tier`"));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_of_the_full_tier_needs_its_module_and_a_kind() {
        let ignored = |reason: &str| format!("    #[ignore = \"{reason}\"]\n");
        let inside = |reason: &str| format!("mod full_tier {{\n{}}}\n", ignored(reason));
        let problems = |text: &str| check_file("a.rs", text).concat();
        assert_eq!(problems(&(inside("full tier: needs Go") + &ignored("writes the references"))), "");
        assert!(problems(&inside("full tier: slow")).starts_with("a.rs:2: start the reason"));
        let after = inside("full tier: needs Go") + &ignored("full tier: needs Go");
        assert!(problems(&after).starts_with("a.rs:4: no tier runs"));
    }
}
