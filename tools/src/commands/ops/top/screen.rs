//! The layout of `top`. The same drawing is used for the terminal and, without colours, for text output.

use quipu_client::protocol::NodeStatus;
use ratatui::buffer::{Buffer, Cell};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Row, Sparkline, Table, Widget as _};

use super::sample::{NodeActivity, TopNodeView, TopView};
use crate::output::table::or_dash;

/// Width of the text output in columns.
const WIDTH: u16 = 118;
/// Height of the throughput chart in lines.
const CHART_HEIGHT: u16 = 4;

const NODE_COLUMNS: [(&str, u16); 12] = [
    ("node", 16),
    ("role", 11),
    ("term", 6),
    ("executed", 10),
    ("behind", 7),
    ("certified", 10),
    ("tx/s", 8),
    ("waiting", 8),
    ("p50", 8),
    ("p99", 8),
    ("cpu", 6),
    ("memory", 9),
];
const STAGE_COLUMNS: [(&str, u16); 5] = [("stage", 16), ("waits p50", 10), ("p99", 10), ("takes p50", 10), ("p99", 10)];

/// Draws `view` into `area`.
pub(super) fn draw(view: &TopView, area: Rect, buffer: &mut Buffer) {
    let nodes = u16::try_from(view.nodes.len()).unwrap_or(u16::MAX).saturating_add(1);
    let parts = [
        Constraint::Length(2),
        Constraint::Length(nodes),
        Constraint::Length(1),
        Constraint::Length(CHART_HEIGHT),
        Constraint::Length(1),
        Constraint::Min(0),
    ];
    let [head, table, _, chart, _, stages] = Layout::vertical(parts).areas(area);
    Text::from(vec![title(view), engines_and_links(view)]).render(head, buffer);
    let highest = view.reference_height;
    columns(&NODE_COLUMNS, view.nodes.iter().map(|node| row(node, highest))).render(table, buffer);
    let skipped = view.rates.len().saturating_sub(usize::from(chart.width));
    let rates: Vec<u64> = view.rates.iter().copied().skip(skipped).collect();
    Sparkline::default().data(&rates).style(Style::new().fg(Color::Green)).render(chart, buffer);
    let rows = view.stages.iter().map(|stage| {
        let times = [stage.queue_time, stage.service_time].into_iter().flat_map(format_quantiles);
        Row::new([stage.name.clone()].into_iter().chain(times))
    });
    columns(&STAGE_COLUMNS, rows).render(stages, buffer);
}

/// Renders `view` as plain text, without empty lines.
pub(super) fn text(view: &TopView) -> String {
    let lines = view.nodes.len().saturating_add(view.stages.len()).saturating_add(12);
    let area = Rect::new(0, 0, WIDTH, u16::try_from(lines).unwrap_or(u16::MAX));
    let mut buffer = Buffer::empty(area);
    draw(view, area, &mut buffer);
    let line = |row: u16| {
        let cells = (0..area.width).filter_map(|column| buffer.cell((column, row)));
        let line: String = cells.map(Cell::symbol).collect();
        line.trim_end().to_owned()
    };
    let lines: Vec<String> = (0..area.height).map(line).filter(|line| !line.is_empty()).collect();
    lines.join("\n")
}

fn title(view: &TopView) -> Line<'static> {
    let leaders = view.nodes.iter().filter_map(|node| node.status.as_ref());
    let leader = leaders.filter(|status| status.leader == Some(status.slot)).max_by_key(|status| status.term);
    let leader = leader.map_or_else(|| "no leader".to_owned(), |status| format!("{} leads", status.name));
    let rate = view.rates.back().copied().unwrap_or(0);
    let network: String = view.network.chars().take(16).collect();
    Line::from(vec![
        Span::styled(format!("network {network}  "), Style::new().add_modifier(Modifier::BOLD)),
        Span::raw(format!("{leader}  {rate} transactions a second  (q quits)")),
    ])
}

/// The engines in use and the state of the links. `network status` has the details.
fn engines_and_links(view: &TopView) -> Line<'static> {
    let engines = view.connectivity.engines();
    let counts = engines.iter().map(|(engine, nodes)| format!("{engine} on {}", nodes.len()));
    let engine = match engines.as_slice() {
        [] => "unknown".to_owned(),
        [(engine, _)] => engine.to_string(),
        _ => Vec::from_iter(counts).join(", "),
    };
    let links = view.connectivity.summary().map(|summary| format!("  links: {summary}"));
    Line::raw(format!("engine: {engine}{}", links.unwrap_or_default()))
}

fn columns<'a>(columns: &[(&'static str, u16)], rows: impl Iterator<Item = Row<'a>>) -> Table<'a> {
    let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
    let widths = columns.iter().map(|(_, width)| Constraint::Length(*width));
    let head = Row::new(names).style(Style::new().add_modifier(Modifier::BOLD));
    Table::new(rows, widths).header(head).column_spacing(1)
}

fn row(node: &TopNodeView, highest: u64) -> Row<'static> {
    let of = |field: &dyn Fn(&NodeStatus) -> String| or_dash(node.status.as_ref().map(field));
    let of_activity = |field: fn(NodeActivity) -> String| or_dash(node.activity.map(field));
    let [p50, p99] = format_quantiles(node.activity.and_then(|activity| activity.latency));
    let role = node.status.as_ref().map_or("unreachable", |status| &status.role);
    let colour = match role {
        "leader" => Color::Green,
        "follower" | "learner" => Color::Reset,
        "unreachable" => Color::Red,
        _ => Color::Yellow,
    };
    let cells = [
        node.name.clone(),
        role.to_owned(),
        of(&|status| status.term.to_string()),
        of(&|status| status.executed.height.to_string()),
        of(&|status| highest.saturating_sub(status.executed.height.get()).to_string()),
        of(&|status| status.certified.to_string()),
        of_activity(|activity| activity.rate.to_string()),
        of(&|status| status.waiting.to_string()),
        p50,
        p99,
        of_activity(|activity| format!("{} %", activity.cpu_percent)),
        of_activity(|activity| format!("{} MiB", activity.memory >> 20)),
    ];
    Row::new(cells).style(Style::new().fg(colour))
}

fn format_quantiles(times: Option<(u64, u64)>) -> [String; 2] {
    let (p50, p99) = times.unzip();
    [p50, p99].map(|micros| or_dash(micros.map(format_micros)))
}

/// Formats microseconds with about three significant digits and a unit.
fn format_micros(micros: u64) -> String {
    match micros {
        0..1_000 => format!("{micros} us"),
        1_000..100_000 => format!("{}.{} ms", micros / 1_000, (micros / 100) % 10),
        100_000..10_000_000 => format!("{} ms", micros / 1_000),
        _ => format!("{} s", micros / 1_000_000),
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::protocol::OrderingEngine;

    use super::*;
    use crate::commands::ops::top::sample::StageView;
    use crate::rpc::connectivity::tests::{network, node_status};

    fn node(slot: u32, role: &str, executed: u64) -> TopNodeView {
        let status = node_status(slot, role, executed);
        let latency = Some((950, 12_345));
        let since = NodeActivity { rate: 1_200, latency, cpu_percent: 87, memory: 300 << 20 };
        TopNodeView { slot: status.slot, name: status.name.clone(), status: Some(status), activity: Some(since) }
    }

    #[test]
    fn a_moment_is_drawn_with_every_node_and_where_transactions_wait() {
        let silent = TopNodeView { name: "node3".to_owned(), ..TopNodeView::default() };
        let stage = StageView {
            name: "log".to_owned(),
            queue_time: Some((80, 1_500)),
            service_time: Some((120_000, 20_000_000)),
        };
        let view = TopView {
            network: "0123456789abcdef0123".to_owned(),
            nodes: vec![node(1, "follower", 90), node(2, "leader", 100), silent],
            reference_height: 100,
            rates: [0, 600, 1_200].into(),
            stages: vec![stage],
            connectivity: network(3, OrderingEngine::Paxos, |low, _| low == 1),
        };
        insta::assert_snapshot!(text(&view));
    }

    #[test]
    fn a_small_terminal_breaks_nothing() {
        let view = TopView { nodes: vec![node(1, "leader", 1); 40], rates: [7; 240].into(), ..TopView::default() };
        for (width, height) in [(0, 0), (1, 1), (20, 5), (300, 100)] {
            let area = Rect::new(0, 0, width, height);
            draw(&view, area, &mut Buffer::empty(area));
        }
    }
}
