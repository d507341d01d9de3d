//! A frame as lines of text for a given height. The hottest keys get the rows that are left.

use super::frame::{Frame, Hot, Latency};
use crate::output::{Style, escape, percent_text, size_text, table};
use crate::status::sample::tiers_text;

/// Rows of a list other than the keys: this fraction of the screen at most.
const LIST_SHARE_MAX: usize = 7;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Order {
    Requests,
    Bytes,
}

impl Order {
    pub(super) fn other(self) -> Order {
        if self == Order::Requests { Order::Bytes } else { Order::Requests }
    }
}

pub(super) struct View {
    pub(super) frame: Frame,
    pub(super) order: Order,
    pub(super) is_paused: bool,
}

impl View {
    pub(super) fn sort(&mut self) {
        let rate = |hot: &Hot| match self.order {
            Order::Requests => hot.requests_per_second,
            Order::Bytes => hot.bytes_per_second,
        };
        for list in [&mut self.frame.tables, &mut self.frame.keys] {
            list.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
        }
    }

    /// Exactly `rows` lines, the last of which lists the keys to press.
    pub(super) fn screen(&self, rows: usize) -> Vec<String> {
        let mut lines = self.lines(rows - 1);
        lines.resize(rows - 1, String::new());
        let pause = if self.is_paused { "resume (PAUSED)" } else { "pause" };
        let order = if self.order == Order::Requests { "bytes" } else { "requests" };
        lines.push(Style::Dim.paint(&format!("q quit   s sort by {order}   p {pause}")));
        lines
    }

    pub(super) fn lines(&self, lines_max: usize) -> Vec<String> {
        let (frame, rows_max) = (&self.frame, (lines_max / LIST_SHARE_MAX).max(1));
        let heads = ["OPERATION", "SOURCE", "REQ/S", "P50", "P90", "P99"];
        let mut sections = vec![
            self.summary(rows_max),
            tiers_text(frame.tiers.iter().filter(|tier| !tier.name.ends_with("mappings"))),
            table(heads, frame.latencies.iter().take(rows_max).map(latency_row)),
        ];
        if !frame.tables.is_empty() {
            sections.push(hot_table("TABLE", frame.tables.iter().take(rows_max)));
        }
        sections.push(hot_table("KEY", frame.keys.iter()));
        sections.join("\n\n").lines().take(lines_max).map(str::to_owned).collect()
    }

    fn summary(&self, problems_max: usize) -> String {
        let Frame { nodes, problems, per_second: rate, hit_ratio, .. } = &self.frame;
        let bytes = |rate: f64| format!("{:>10}/s", size_text(rate as u64));
        let errors = format!("5xx {:.1}/s", rate.server_errors);
        let errors = if rate.server_errors > 0.0 { Style::Red.paint(&errors) } else { errors };
        let title =
            if let [only] = &nodes[..] { only.clone() } else { format!("{} nodes", nodes.len()) };
        let peers = (rate.peer_bytes > 0.0)
            .then(|| format!("   peers {}", bytes(rate.peer_bytes).trim_start()));
        let mut lines = vec![
            Style::Bold.paint(&format!("nilas top: {title}")),
            format!(
                "Clients {:9.1} req/s {}   hit ratio {}   {errors}",
                rate.requests,
                bytes(rate.sent_bytes),
                percent_text(*hit_ratio)
            ),
            format!(
                "Origin  {:9.1} req/s {}   disk reads {}{}",
                rate.origin_requests,
                bytes(rate.origin_bytes),
                bytes(rate.disk_bytes).trim_start(),
                peers.unwrap_or_default()
            ),
        ];
        lines.extend(
            problems.iter().take(problems_max).map(|it| Style::Red.paint(&escape(&it.message))),
        );
        lines.join("\n")
    }
}

/// Fixed widths, so that columns do not jump between frames.
fn latency_row(row: &Latency) -> [String; 6] {
    let [p50, p90, p99] = [row.p50_us, row.p90_us, row.p99_us].map(|micros| match micros {
        0..1000 => format!("{micros:5} us"),
        1000..1_000_000 => format!("{:5.1} ms", micros as f64 / 1e3),
        _ => format!("{:6.1} s", micros as f64 / 1e6),
    });
    let rate = format!("{:8.1}", row.requests_per_second);
    [format!("{:16}", escape(&row.operation)), format!("{:14}", row.source), rate, p50, p90, p99]
}

fn hot_table<'a>(title: &str, rows: impl Iterator<Item = &'a Hot>) -> String {
    let row = |hot: &Hot| {
        [
            format!("{:.1}", hot.requests_per_second),
            size_text(hot.bytes_per_second as u64),
            escape(&hot.name),
        ]
    };
    table(["   REQ/S", "   BYTES/S", title], rows.map(row))
}
