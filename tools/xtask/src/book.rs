//! `cargo xtask book`: builds the manual as a site with search, which needs neither a server nor a network.
//!
//! mdBook renders copies of the pages, in the order of `docs/README.md`. The repository has no public address, so a link
//! to a source file leads to a plain-text copy inside the site, and a link to a folder leads to a list of its files.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, anyhow, ensure};
use markdown::ParseOptions;
use markdown::mdast::{Image, Link, Node};

use crate::check::Outcome;
use crate::setup::{Environment, Purpose};
use crate::{command, setup};

const INDEX: &str = "docs/README.md";
const MERMAID: &str = "tools/book/node_modules/@mermaid-js/tiny";

/// `cargo xtask book`.
pub(crate) fn run(root: &Path) -> anyhow::Result<()> {
    let site = setup::target_directory(root)?.join("book");
    setup::prepare(root, Purpose::Book, false)?;
    build(root, &site)?;
    println!("\nOpen {}", site.join("index.html").display());
    Ok(())
}

/// Builds the site, and tests its links, diagrams and search in a browser.
pub(crate) fn check(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let (Some(browser), Ok(_)) = (quipu_testkit::chromium(), setup::prepare(root, Purpose::Book, false)) else {
        return Ok(Outcome::Skipped("Chromium, mdBook or Mermaid is not installed"));
    };
    let site = tempfile::tempdir()?;
    build(root, site.path())?;
    let mut node = Command::new("node");
    node.arg(root.join("tools/tests/explorer/site.js")).arg(browser).arg(site.path());
    command::run(node.envs(environment))?;
    Ok(Outcome::Passed)
}

/// Replaces the contents of the folder `site`. The caller has set up [`Purpose::Book`].
pub(crate) fn build(root: &Path, site: &Path) -> anyhow::Result<()> {
    let book = tempfile::tempdir()?;
    for name in ["book.toml", "diagrams.js", "site.css"] {
        fs::copy(root.join("tools/book").join(name), book.path().join(name))?;
    }
    fs::copy(root.join(MERMAID).join("dist/mermaid.tiny.js"), book.path().join("mermaid.tiny.js"))?;
    copy_pages(root, &book.path().join("src"))?;
    fs::copy(root.join(MERMAID).join("LICENSE"), book.path().join("src/mermaid-LICENSE.txt"))?;

    let program = setup::downloads::mdbook(&setup::target_directory(root)?).context("mdBook is not installed")?;
    let mut mdbook = Command::new(program);
    let (built, lines) = command::run_captured(mdbook.arg("build").arg(book.path()).arg("--dest-dir").arg(site))?;
    ensure!(built, "mdBook failed; see above");
    ensure!(
        !lines.iter().any(|line| line.contains("HTML tag")),
        "a browser would hide a <word> that mdBook warns of above; put it in backticks"
    );
    Ok(())
}

/// Writes mdBook's input into `folder`: the summary, the pages, and whatever else they link to.
fn copy_pages(root: &Path, folder: &Path) -> anyhow::Result<()> {
    let write = |path: &str, bytes: &[u8]| {
        let path = folder.join(path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, bytes)
    };
    let (summary, pages) = summary(&fs::read_to_string(root.join(INDEX))?)?;
    write("SUMMARY.md", summary.as_bytes())?;
    for page in &pages {
        let text = fs::read_to_string(root.join(page)).with_context(|| format!("{INDEX} lists {page}"))?;
        let text = rewrite_links(page, &text, |path| {
            if pages.iter().any(|page| page == path) {
                return Ok(page_name(path));
            }
            let (name, bytes) = attachment(root, path).with_context(|| format!("{page} links to {path}"))?;
            write(&name, &bytes)?;
            Ok(name)
        })?;
        write(&page_name(page), text.as_bytes())?;
    }
    Ok(())
}

/// The name in the site and the contents of a linked file or folder that is not a page.
fn attachment(root: &Path, path: &str) -> anyhow::Result<(String, Vec<u8>)> {
    let file = root.join(path);
    if file.extension().is_some_and(|extension| extension == "png") {
        return Ok((path.to_owned(), fs::read(file)?));
    }
    let text = if file.is_dir() {
        let mut files = command::git_files(root)?;
        files.retain(|file| Path::new(file).starts_with(path));
        format!("A clone of the repository has these files:\n\n{}\n", files.join("\n"))
    } else {
        fs::read_to_string(file)?
    };
    // mdBook would take a link with `.md` anywhere for one to a page, and web servers hide folders that start with a dot.
    Ok((format!("source/{}.txt", path.replace('.', "_")), text.into_bytes()))
}

fn page_name(path: &str) -> String {
    path.replace("README.md", "index.md")
}

/// mdBook's table of contents, and its pages. Each heading of `index` is a part. The first link in each row of a table is
/// a chapter, and the row's other links are its subchapters.
fn summary(index: &str) -> anyhow::Result<(String, Vec<String>)> {
    let mut summary = "[Overview](index.md)\n[Contents](docs/index.md)\n".to_owned();
    let mut pages = vec!["README.md".to_owned(), INDEX.to_owned()];
    for line in index.lines() {
        if let Some(part) = line.strip_prefix("## ") {
            writeln!(summary, "\n# {part}\n")?;
        } else if let Some(row) = line.strip_prefix("| [") {
            let links = row.split('[').filter_map(|link| link.split_once(')')?.0.split_once("]("));
            for (number, (title, link)) in links.enumerate() {
                let indent = if number == 0 { "" } else { "  " };
                let page = resolve(INDEX, link);
                writeln!(summary, "{indent}- [{title}]({page})")?;
                pages.push(page);
            }
        }
    }
    Ok((summary, pages))
}

/// Points each relative link of `page` to `rename(target)`. Both paths start at the root. Code stays as it is.
fn rewrite_links(page: &str, text: &str, rename: impl Fn(&str) -> anyhow::Result<String>) -> anyhow::Result<String> {
    let tree = markdown::to_mdast(text, &ParseOptions::gfm()).map_err(|error| anyhow!("{page}: {error}"))?;
    let mut rewritten = text.to_owned();
    let to_root = "../".repeat(page.matches('/').count());
    // The stack yields the last link first, so the offsets of the others stay valid.
    let mut pending = vec![&tree];
    while let Some(node) = pending.pop() {
        pending.extend(node.children().into_iter().flatten());
        if let Node::Link(Link { url, .. }) | Node::Image(Image { url, .. }) = node
            && let Some(link) = url.split('#').next().filter(|link| !link.is_empty() && !link.contains(':'))
            && let Some(start) = node.position().and_then(|span| text.get(..span.end.offset)?.rfind(url))
        {
            let target = to_root.clone() + &rename(&resolve(page, link))?;
            rewritten.replace_range(start..start.saturating_add(link.len()), &target);
        }
    }
    Ok(rewritten)
}

/// The path from the root of what `link` in `page` leads to.
fn resolve(page: &str, link: &str) -> String {
    let mut names = Vec::new();
    for name in page.split('/').chain([".."]).chain(link.split('/')) {
        match name {
            ".." => names.truncate(names.len().saturating_sub(1)),
            "" | "." => {}
            name => names.push(name),
        }
    }
    names.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_relative_links_outside_code_are_rewritten() {
        let kept = " [c](#c) [d](https://example.org/d) `e[0](f)`\n```\ng[0](h)\n```\n\n    i[0](j)\n";
        let text = format!("(x) [`a`](a.md#top){kept}[b](../b/)");
        let rewritten = rewrite_links("docs/page.md", &text, |path| Ok(path.to_uppercase())).unwrap();
        assert_eq!(rewritten, format!("(x) [`a`](../DOCS/A.MD#top){kept}[b](../B)"));
    }

    #[test]
    fn the_site_has_the_pages_and_the_sources_that_they_link_to() {
        let folder = tempfile::tempdir().unwrap();
        copy_pages(&crate::workspace_root().unwrap(), folder.path()).unwrap();
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        assert!(read("SUMMARY.md").contains("- [Command line](docs/cli.md)\n  - ["));
        assert!(read("index.md").contains("](source/LICENSE.txt)"));
        assert!(read("source/LICENSE.txt").contains("Apache"));
    }
}
