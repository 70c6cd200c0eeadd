//! Draws line charts above each other, as one SVG image.

/// The layout. Units: pixels.
const WIDTH: f64 = 840.0;
/// Where the charts begin.
pub const LEFT: f64 = 56.0;
/// Where the charts end.
pub const RIGHT: f64 = WIDTH - 24.0;
/// The room for a chart's title.
pub const TITLE_HEIGHT: f64 = 28.0;
const HEADER_HEIGHT: f64 = 28.0;
const CHART_HEIGHT: f64 = 220.0;
/// A time series has several charts, which should fit on one screen.
const SERIES_HEIGHT: f64 = 88.0;
const FOOTER_HEIGHT: f64 = 44.0;
/// From the palette of Okabe and Ito, which readers with colour blindness can tell apart.
const COLOURS: [&str; 6] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"];

/// More values than this are drawn as a line only.
const MAX_DOTS: usize = 50;

/// Lines with a common vertical axis.
#[derive(Debug)]
pub struct Chart {
    /// What the lines show, with the unit.
    pub title: String,
    /// Whether the vertical axis is logarithmic.
    pub is_logarithmic: bool,
    /// Each line has a name, and a value for each point. It has gaps where values are absent.
    pub lines: Vec<(String, Vec<Option<f64>>)>,
}

/// The horizontal axis that the charts of an image share. Units: pixels.
#[derive(Debug)]
pub struct XAxis {
    /// The position of each value of a line.
    pub points: Vec<f64>,
    /// The start and the end of each grey band.
    pub bands: Vec<(f64, f64)>,
    /// Whether each value is marked.
    pub has_dots: bool,
}

/// An image of a few measurements. `points` are their values on the horizontal axis, in ascending
/// order. That axis is logarithmic if the last is more than 20 times the first.
#[must_use]
pub fn svg(title: &str, axis_name: &str, points: &[f64], charts: &[Chart]) -> String {
    let max = largest(points);
    let log_from = points.first().copied().filter(|min| *min > 0.0 && max > 20.0 * min);
    image(title, axis_name, points, charts, Layout { chart_height: CHART_HEIGHT, log_from })
}

/// An image of a long run. `times` are those of its samples, in ascending order. The time axis is
/// linear, and begins at 0.
#[must_use]
pub fn time_series(title: &str, unit: &str, times: &[f64], charts: &[Chart]) -> String {
    image(title, unit, times, charts, Layout { chart_height: SERIES_HEIGHT, log_from: None })
}

#[derive(Clone, Copy)]
struct Layout {
    /// Units: pixels.
    chart_height: f64,
    /// The first value of a logarithmic horizontal axis. `None` is a linear one.
    log_from: Option<f64>,
}

fn image(title: &str, axis_name: &str, points: &[f64], charts: &[Chart], layout: Layout) -> String {
    let Layout { chart_height, log_from } = layout;
    let top = |index: usize| HEADER_HEIGHT + index as f64 * (TITLE_HEIGHT + chart_height);
    let bottom = top(charts.len());

    let max = largest(points);
    let share = |value: f64| log_from.map_or(value / max, |min| (value / min).log(max / min));
    let x = |value: f64| LEFT + (RIGHT - LEFT) * share(value);
    let axis = XAxis {
        points: points.iter().copied().map(x).collect(),
        bands: Vec::new(),
        has_dots: points.len() <= MAX_DOTS,
    };

    let mut parts = begin(bottom + FOOTER_HEIGHT, title);
    for (index, chart) in charts.iter().enumerate() {
        chart.draw(&axis, top(index) + TITLE_HEIGHT, chart_height, &mut parts);
    }

    let centred = r#"text-anchor="middle""#;
    let step = round_up(max / 12.0).max(1.0);
    let even = (0..).map(|tick| f64::from(tick) * step).take_while(|value| *value <= max);
    for value in if log_from.is_some() { points.to_vec() } else { even.collect() } {
        parts.push(text(x(value), bottom + 18.0, centred, &value.to_string()));
    }
    parts.push(text(LEFT.midpoint(RIGHT), bottom + 36.0, centred, axis_name));

    parts.push("</svg>\n".to_owned());
    parts.join("\n")
}

/// The end of the horizontal axis. It is at least 1.
fn largest(points: &[f64]) -> f64 {
    points.iter().copied().fold(1.0, f64::max)
}

/// The first parts of an image.
#[must_use]
pub fn begin(height: f64, title: &str) -> Vec<String> {
    vec![
        format!(
            r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="12" fill="#222">"##
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
        text(LEFT, 20.0, r#"font-size="15" font-weight="bold""#, title),
    ]
}

impl Chart {
    /// The values of the grid lines, from the bottom of the chart to its top.
    fn grid(&self) -> Vec<f64> {
        let values = || self.lines.iter().flat_map(|(_, values)| values).flatten().copied();
        let max = values().fold(1.0, f64::max);
        if self.is_logarithmic {
            let low = values().fold(max / 10.0, f64::min).max(0.1).log10().floor();
            let powers = (0..).map(|power| 10_f64.powf(low + f64::from(power)));
            return powers.take_while(|value| *value < max * 10.0).collect();
        }
        let step = round_up(max / 4.0);
        (0..).map(|line| f64::from(line) * step).take_while(|value| *value < max + step).collect()
    }

    /// Appends the chart to the `parts` of an image. Its title is above `top`.
    pub fn draw(&self, axis: &XAxis, top: f64, height: f64, parts: &mut Vec<String>) {
        let scale = |value: f64| if self.is_logarithmic { value.log10() } else { value };
        let grid = self.grid();
        let (low, high) = (scale(grid[0]), scale(grid[grid.len() - 1]));
        let y = |value: f64| top + height * ((high - scale(value)) / (high - low)).min(1.0);
        let band = |from: f64, to: f64| format!("M{from:.1} {top}H{to:.1}v{height}H{from:.1}z");
        let bands = axis.bands.iter().map(|(from, to)| band(*from, *to));
        parts.push(format!(r##"<path fill="#e6e6e6" d="{}"/>"##, bands.collect::<String>()));
        for value in grid {
            parts.push(format!(r##"<path stroke="#ccc" d="M{LEFT} {:.1}H{RIGHT}"/>"##, y(value)));
            let label = ((value * 100.0).round() / 100.0).to_string();
            parts.push(text(
                LEFT - 5.0,
                y(value) + 4.0,
                r#"text-anchor="end" font-size="11""#,
                &label,
            ));
        }
        parts.push(text(LEFT, top - 7.0, r#"font-weight="bold""#, &self.title));
        let mut legend = Vec::new();
        for ((name, values), colour) in self.lines.iter().zip(COLOURS.iter().cycle()) {
            let (mut path, mut has_gap) = (Vec::new(), true);
            for (at, value) in axis.points.iter().zip(values) {
                let start = if has_gap { "M" } else { " " };
                path.extend(value.map(|value| format!("{start}{at:.1},{:.1}", y(value))));
                has_gap = value.is_none();
                if let Some(y) = value.filter(|_| axis.has_dots).map(y) {
                    parts.push(format!(
                        r#"<circle cx="{at:.1}" cy="{y:.1}" r="3" fill="{colour}"/>"#
                    ));
                }
            }
            let style = r#"fill="none" stroke-width="1.3" stroke-linejoin="round""#;
            parts.push(format!(r#"<path {style} stroke="{colour}" d="{}"/>"#, path.concat()));
            legend.push(format!(r#"<tspan fill="{colour}">{name}</tspan>"#));
        }
        parts.push(text(RIGHT, top - 7.0, r#"text-anchor="end""#, &legend.join("\u{2003}")));
    }
}

/// A text element.
#[must_use]
pub fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" {attributes}>{content}</text>"#)
}

/// The next of 1, 2, 5, 10, 20 and so on.
#[must_use]
pub fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    [1.0, 2.0, 5.0].into_iter().find(|digit| digit * power >= value).unwrap_or(10.0) * power
}
