//! Check that the workflows name each action by a commit id, because its owner can move a tag to other code.

use std::path::Path;

use crate::command;

pub(super) fn check(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut problems = Vec::new();
    for file in command::git_files(root)?.iter().filter(|file| file.starts_with(".github/")) {
        let text = std::fs::read_to_string(root.join(file))?;
        for (number, _) in (1..).zip(text.lines()).filter(|(_, line)| is_unpinned(line)) {
            problems.push(format!("{file}:{number}: pin this action, as in `uses: OWNER/NAME@FULL-COMMIT-ID # TAG`"));
        }
    }
    Ok(problems)
}

fn is_unpinned(line: &str) -> bool {
    let (code, tag) = line.split_once('#').unwrap_or((line, ""));
    let Some((_, action)) = code.split_once("uses:") else {
        return false;
    };
    let is_commit = |id: &str| id.len() == 40 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_commit = action.trim().split_once('@').is_some_and(|(_, id)| is_commit(id));
    !has_commit || tag.trim().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_needs_a_full_commit_id_and_its_tag() {
        let id = "0123456789".repeat(4);
        for line in [&format!("  - uses: a/b@{id} # v1.2.3"), "# uses: a/b@v1", "  - run: cargo xtask test"] {
            assert!(!is_unpinned(line), "{line}");
        }
        for action in ["a/b@v1", "a/b@0123456 # v1", "docker://a", &format!("a/b@{id}"), &format!("a/b@v1 # {id}")] {
            assert!(is_unpinned(&format!("  - uses: {action}")), "{action}");
        }
    }
}
