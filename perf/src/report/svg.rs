//! Line and bar charts as SVG. Each carries its own style for light and dark, so the same text
//! works inline and as a file. What is plotted is decided in `plot`.

use crate::run::rounded;

const STYLE: &str = include_str!("plot.css");
const COLOURS: usize = 8;
const WIDTH: f64 = 560.0;
/// The edges of a line chart's plotting area.
const LEFT: f64 = 64.0;
const RIGHT: f64 = 524.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 240.0;
/// A generous width of one character of a label.
const CHARACTER: f64 = 7.4;
const TICKS_MAX: usize = 8;

/// Text that is safe in an element and in a quoted attribute.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Ticks and their labels, ascending; the first and the last are the axis's ends.
pub(crate) struct Axis(pub(crate) Vec<(f64, String)>);

impl Axis {
    /// Round steps that cover zero and all `values`.
    pub(crate) fn linear(values: impl Iterator<Item = f64>, unit: &str) -> Axis {
        let (least, most) = extent(values.chain([0.0, 1e-4]));
        let rough = (most - least) / 5.0;
        let power = 10_f64.powf(rough.log10().floor());
        let step =
            [1.0, 2.0, 5.0].into_iter().find(|it| it * power >= rough).unwrap_or(10.0) * power;
        let decimals = (-step.log10() - 1e-9).ceil().max(0.0) as usize;
        let numbers = (least / step).floor() as i64..=(most / step).ceil() as i64;
        let values = numbers.map(|number| number as f64 * step);
        Axis(values.map(|value| (value, format!("{value:.decimals$}{unit}"))).collect())
    }

    /// For `values` that are logarithms of microseconds: steps of 1, 2, 5, or of ten if those crowd.
    pub(super) fn latency(values: impl Iterator<Item = f64>) -> Axis {
        let (least, most) = extent(values);
        let ticks = |steps: &[f64]| {
            let all =
                (-3..12).flat_map(|power| steps.iter().map(move |it| it * 10_f64.powi(power)));
            let all: Vec<f64> = all.collect();
            let last = all.iter().position(|it| it.log10() > most).unwrap_or(all.len() - 1);
            let first = all[..last].iter().rposition(|it| it.log10() <= least).unwrap_or(0);
            all[first..=last].iter().map(|us| (us.log10(), duration(*us))).collect::<Vec<_>>()
        };
        let fine = ticks(&[1.0, 2.0, 5.0]);
        Axis(if fine.len() <= TICKS_MAX { fine } else { ticks(&[1.0]) })
    }

    fn place(&self, value: f64, from: f64, to: f64) -> f64 {
        let (least, most) = (self.0[0].0, self.0[self.0.len() - 1].0);
        from + (to - from) * if most > least { (value - least) / (most - least) } else { 0.5 }
    }
}

pub(crate) fn extent(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::MAX, f64::MIN), |(least, most), value| (least.min(value), most.max(value)))
}

fn duration(us: f64) -> String {
    match us {
        1e6.. => format!("{} s", us / 1e6),
        1e3.. => format!("{} ms", us / 1e3),
        _ => format!("{us} µs"),
    }
}

/// One series of a chart.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) colour: usize,
    pub(crate) points: Vec<(f64, f64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stroke {
    Plain,
    Filled,
    Dotted,
}

pub(crate) fn line_chart(title: &str, [x, y]: [Axis; 2], lines: &[Line], stroke: Stroke) -> String {
    let mut body = String::new();
    for (value, label) in x.0.iter().filter(|(_, label)| !label.is_empty()) {
        let at = x.place(*value, LEFT, RIGHT);
        body += &format!(r#"<path class="grid" d="M{at:.1} {TOP}V{BOTTOM}"/>"#);
        body += &text((at, BOTTOM + 20.0), "middle", label);
    }
    for (value, label) in &y.0 {
        let at = y.place(*value, BOTTOM, TOP);
        body += &format!(r#"<path class="grid" d="M{LEFT} {at:.1}H{RIGHT}"/>"#);
        body += &text((LEFT - 8.0, at + 4.0), "end", label);
    }
    let place = |point: &(f64, f64)| (x.place(point.0, LEFT, RIGHT), y.place(point.1, BOTTOM, TOP));
    let class = if stroke == Stroke::Filled { "line area" } else { "line" };
    // In reverse, so that the first series lies on top.
    for line in lines.iter().rev() {
        let points: String =
            line.points.iter().map(place).map(|(x, y)| format!("{x:.1},{y:.1} ")).collect();
        let mut marks = format!(r#"<polyline class="{class}" points="{points}"/>"#);
        for point in line.points.iter().filter(|_| stroke == Stroke::Dotted) {
            let ((x, y), value) = (place(point), rounded(point.1));
            marks += &format!(
                r#"<circle class="mark" cx="{x:.1}" cy="{y:.1}" r="3.5"><title>{value}</title></circle>"#
            );
        }
        body += &coloured(line.colour, &line.name, &marks);
    }
    let (mut left, mut top) = (LEFT, BOTTOM + 36.0);
    for line in lines {
        let width = 30.0 + line.name.chars().count() as f64 * CHARACTER;
        if left + width > WIDTH && left > LEFT {
            (left, top) = (LEFT, top + 18.0);
        }
        body += &coloured(line.colour, &line.name, &rectangle((left, top), 10.0, 10.0));
        body += &text((left + 15.0, top + 9.5), "start", &line.name);
        left += width;
    }
    document(title, top + 22.0, &body)
}

/// One bar, with a whisker over `spread`.
pub(super) struct Bar<'a> {
    pub(super) name: &'a str,
    pub(super) colour: usize,
    pub(super) value: f64,
    pub(super) spread: (f64, f64),
}

pub(super) fn bar_chart(title: &str, bars: &[Bar<'_>]) -> String {
    let (left, most) = (96.0, bars.iter().map(|bar| bar.spread.1).fold(1e-9, f64::max));
    let place = |value: f64| left + value / most * (WIDTH - left - 72.0);
    let (mut body, mut top) = (String::new(), TOP - 6.0);
    for Bar { name, colour, value, spread } in bars {
        let (from, to, middle) = (place(spread.0), place(spread.1), top + 8.0);
        body += &text((left - 8.0, middle + 4.0), "end", name);
        body += &coloured(*colour, name, &rectangle((left, top), place(*value) - left, 16.0));
        body += &format!(r#"<path class="spread" d="M{from:.1} {middle}H{to:.1}"/>"#);
        body += &text((to + 6.0, middle + 4.0), "start", &rounded(*value));
        top += 23.0;
    }
    document(title, top + 6.0, &body)
}

fn rectangle((x, y): (f64, f64), width: f64, height: f64) -> String {
    format!(
        r#"<rect class="mark" x="{x:.1}" y="{y}" width="{width:.1}" height="{height}" rx="2"/>"#
    )
}

fn text((x, y): (f64, f64), anchor: &str, label: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{}</text>"#, escape(label))
}

/// Lines beyond the palette are dashed.
fn coloured(number: usize, name: &str, marks: &str) -> String {
    let (colour, name) = (number % COLOURS, escape(name));
    let dash = if number < COLOURS { "" } else { ";stroke-dasharray:5 3" };
    format!("<g style=\"color:var(--c{colour}){dash}\"><title>{name}</title>{marks}</g>\n")
}

fn document(title: &str, height: f64, body: &str) -> String {
    let title = escape(title);
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" class="plot" role="img" aria-label="{title}"
width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"><style>{STYLE}</style>
<rect class="paper" width="{WIDTH}" height="{height}" rx="6"/>
<text class="title" x="8" y="20">{title}</text>
{body}</svg>
"#
    )
}
