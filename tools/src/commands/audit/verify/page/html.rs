//! The markup of a report. Callers pass only text, which is escaped here. Every text, list and table has a size limit.

use quipu_crypto::id::TimeMs;
use quipu_genesis::text::{printable, write_time};

use crate::output::text::escape_html;

/// The start of every report, by which a later run recognises one.
pub(super) const PREAMBLE: &str = "<!doctype html>\n<!-- quipu verify --report -->\n";
const HEAD: &str = r#"<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
"#;
/// The maximum number of items in a list, rows in a table, or lines in preformatted text. The rest are counted.
pub(super) const MAX_ITEMS: usize = 200;
const MAX_TEXT_CHARS: usize = 2_000;

/// A page that is being written.
pub(super) struct Html(String);

impl Html {
    /// Starts a page with its verdict. `class` selects the colour.
    pub(super) fn new(class: &'static str, verdict: &str, explanation: &str) -> Self {
        let mut page = Self(format!("{PREAMBLE}{HEAD}<style>\n{}</style>\n", include_str!("page.css")));
        page.element("title", &format!("Quipu: {verdict}"));
        page.0 += &format!("<header class=\"{class}\">\n");
        page.element("h1", verdict);
        page.element("p", explanation);
        page.0 += "</header>\n";
        page
    }

    pub(super) fn finish(self) -> String {
        self.0 + "</html>\n"
    }

    pub(super) fn element(&mut self, tag: &'static str, text: &str) {
        self.0 += &format!("<{tag}>{}</{tag}>\n", escape(text));
    }

    pub(super) fn facts<const N: usize>(&mut self, facts: [(&str, String); N]) {
        self.repeat("dl", facts, |page, (label, value)| {
            page.element("dt", label);
            page.element("dd", &value);
        });
    }

    /// A list. An indented item is code that belongs to the item before it.
    pub(super) fn list(&mut self, items: &[String]) {
        self.repeat("ul", items, |page, item| match item.strip_prefix("    ") {
            Some(code) => page.0 += &format!("<li class=\"code\">{}</li>\n", escape(code)),
            None => page.element("li", item),
        });
    }

    /// The output of a command. Each line is an element, so that it can wrap with an indent.
    pub(super) fn preformatted(&mut self, text: &str) {
        self.repeat("pre", text.lines(), |page, line| page.0 += &format!("<span>{}\n</span>", escape(line)));
    }

    /// A table. Each cell has its heading as a label, which a narrow screen shows in place of the columns.
    pub(super) fn table<const N: usize>(&mut self, headings: [&str; N], rows: impl Iterator<Item = [String; N]>) {
        self.repeat("table", rows.enumerate(), |page, (index, row)| {
            if index == 0 {
                page.0 += "<thead>";
                page.repeat("tr", headings, |page, heading| page.element("th", heading));
                page.0 += "</thead>";
            }
            page.repeat("tr", headings.into_iter().zip(row), |page, (heading, cell)| {
                page.0 += &format!("<td data-label=\"{}\">{}</td>\n", escape(heading), escape(&cell));
            });
        });
    }

    /// Says that `count` items are left out, unless that is zero.
    pub(super) fn omitted(&mut self, count: usize) {
        if count > 0 {
            self.element("p", &format!("And {count} more, which this page leaves out."));
        }
    }

    fn repeat<T>(&mut self, tag: &'static str, items: impl IntoIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        let mut items = items.into_iter();
        self.0 += &format!("<{tag}>\n");
        items.by_ref().take(MAX_ITEMS).for_each(|item| write(self, item));
        self.0 += &format!("</{tag}>\n");
        self.omitted(items.count());
    }
}

/// Such as `2026-11-23 12:00:00 UTC`.
pub(super) fn time(time: TimeMs) -> String {
    let whole_seconds = TimeMs(time.get().saturating_sub(time.get() % 1000));
    write_time(whole_seconds).replace('T', " ").replace('Z', " UTC")
}

/// Text for an element or an attribute. Invisible characters become visible, so that a name cannot reorder a sentence.
fn escape(text: &str) -> String {
    let start: String = text.chars().take(MAX_TEXT_CHARS).collect();
    let more = if start.len() < text.len() { " [shortened]" } else { "" };
    escape_html(&printable(&start)) + more
}
