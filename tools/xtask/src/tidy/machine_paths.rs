//! Check that no file contains an absolute path that exists only on one developer's machine.

use std::path::Path;

use crate::command;

/// Top-level folders whose content differs between machines.
const FOLDERS: [&str; 4] = ["work", "root", "home", "Users"];

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)? {
        let Ok(text) = String::from_utf8(std::fs::read(root.join(&file))?) else {
            continue;
        };
        // Searching a whole file is much faster than searching each of its lines.
        if !has_machine_path(&text) {
            continue;
        }
        for (number, _) in (1..).zip(text.lines()).filter(|(_, line)| has_machine_path(line)) {
            problems.push(format!(
                "{file}:{number}: this path exists only on one machine; use a relative path or a temporary folder"
            ));
        }
    }
    Ok(problems)
}

fn has_machine_path(line: &str) -> bool {
    let continues_a_path = |character: char| character.is_alphanumeric() || "._-/}>)$".contains(character);
    FOLDERS.iter().any(|folder| {
        line.match_indices(&format!("/{folder}/")).any(|(at, _)| !line.split_at(at).0.ends_with(continues_a_path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_count() {
        for folder in FOLDERS {
            assert!(has_machine_path(&format!("read it from /{folder}/alice/x")));
            let relative = format!("see docs/{folder}/x and https://example.org/{folder}/x and $DIR/{folder}/");
            assert!(!has_machine_path(&relative), "{folder}");
        }
    }
}
