//! Tests of the manual's text: its links, its table of pages, and the codes that the sources cite.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::command;

const INDEX: &str = "docs/README.md";

fn root() -> PathBuf {
    crate::workspace_root().unwrap()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

fn pages() -> Vec<String> {
    let mut files = command::git_files(&root()).unwrap();
    files.retain(|file| (!file.contains('/') || file.starts_with("docs/")) && file.ends_with(".md"));
    files
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    };
    headings.map(anchor).collect()
}

#[test]
fn the_readme_is_short_and_links_to_every_group_of_pages() {
    let readme = read("README.md");
    assert!(readme.lines().count() <= 150);
    let index = read(INDEX);
    let groups = index.lines().filter(|line| line.starts_with("## "));
    for group in groups.flat_map(anchors) {
        assert!(readme.contains(&format!("]({INDEX}#{group})")), "no link to {group}");
    }
}

#[test]
fn the_index_lists_every_page() {
    let index = read(INDEX);
    let rows = Vec::from_iter(index.lines().filter(|line| line.starts_with('|')));
    for page in pages().iter().filter(|page| *page != INDEX) {
        let Some(name) = page.strip_prefix("docs/") else {
            continue;
        };
        let link = format!("]({name})");
        assert!(rows.iter().any(|row| row.contains(&link)), "add {page} to a table in {INDEX}");
    }
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for page in pages() {
        let text = read(&page);
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let here = root().join(&page);
            let path = if file.is_empty() { here } else { here.parent().unwrap().join(file) };
            let has_anchor = || anchors(&std::fs::read_to_string(&path).unwrap()).contains(anchor);
            if !path.exists() || !anchor.is_empty() && !has_anchor() {
                broken.push(format!("{page}: {link}"));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

#[test]
fn every_cited_invariant_and_scenario_code_is_defined() {
    let page = read("docs/consensus.md");
    let defined: BTreeSet<&str> = page.lines().filter_map(|line| line.split('|').nth(1)).map(str::trim).collect();
    let pattern = "[ILP][0-9]{1,2}|[VPRMSDCHX]-[0-9]{1,2}r?";
    let arguments = ["grep", "-howE", pattern, "--", "*.rs", "consensus/tests/scenarios"];
    let cited = command::git(&root(), &arguments).unwrap();
    let undefined: BTreeSet<&str> = cited.lines().filter(|code| !defined.contains(code)).collect();
    assert_eq!(undefined, BTreeSet::new(), "define them in docs/consensus.md");
}
