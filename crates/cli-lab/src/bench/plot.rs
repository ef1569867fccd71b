//! Draws line charts as SVG, without a library. Panels are stacked, and each has its own y axis.
//!
//! Each line is labelled at its end, in its colour, so the chart needs no legend. Colours follow
//! the viewer's light or dark theme, and default to light.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::NamedTempFile;

use super::report::as_f64;
use jeton_cli_base::output::exit::UsageError;

const WIDTH: f64 = 760.0;
const LEFT_MARGIN: f64 = 76.0;
/// The right margin, which holds the lines' labels.
const RIGHT_MARGIN: f64 = 170.0;
const HEADER_HEIGHT: f64 = 66.0;
const PANEL_HEIGHT: f64 = 230.0;
/// The vertical space between panels. It holds the x axis' labels and the next panel's title.
const PANEL_GAP: f64 = 84.0;
/// Added to a y coordinate to centre text on it, because SVG positions text by its baseline.
const TEXT_BASELINE_OFFSET: f64 = 4.5;
/// The minimum vertical distance between two labels.
const LINE_HEIGHT: f64 = 17.0;
/// The minimum distance between the centres of two x-axis labels.
const LABEL_WIDTH: f64 = 44.0;

const STYLE: &str = "\
text{font:13px system-ui,-apple-system,'Segoe UI',Roboto,'DejaVu Sans',sans-serif;fill:#59636e}\
.head{font-size:17px;font-weight:600;fill:#1f2328}.name{font-weight:600;fill:#1f2328}\
.back{fill:#fff}.grid{stroke:#d8dee4}.axis{stroke:#818b98}.line{fill:none;stroke-width:2.25}\
.line0{stroke:#0969da}.dot0{fill:#0969da}.line1{stroke:#bc4c00}.dot1{fill:#bc4c00}\
.line2{stroke:#1a7f37}.dot2{fill:#1a7f37}.line3{stroke:#8250df}.dot3{fill:#8250df}\
@media(prefers-color-scheme:dark){text{fill:#9198a1}.head,.name{fill:#f0f6fc}.back{fill:#0d1117}\
.grid{stroke:#2a313c}.axis{stroke:#656c76}\
.line0{stroke:#58a6ff}.dot0{fill:#58a6ff}.line1{stroke:#f0883e}.dot1{fill:#f0883e}\
.line2{stroke:#3fb950}.dot2{fill:#3fb950}.line3{stroke:#bc8cff}.dot3{fill:#bc8cff}}";
/// The number of `.lineN` and `.dotN` classes in `STYLE`.
const COLOUR_COUNT: usize = 4;

/// A figure with one or more charts.
#[derive(Debug)]
pub struct Plot {
    /// The heading above the panels.
    pub title: String,
    /// A smaller line below the title, with the conditions of the run.
    pub subtitle: String,
    /// The charts, from top to bottom.
    pub panels: Vec<Panel>,
}

/// One chart.
#[derive(Debug)]
pub struct Panel {
    /// The quantity on the y axis, with its unit.
    pub title: String,
    /// The quantity on the x axis.
    pub x: &'static str,
    /// Whether the x axis is logarithmic.
    pub x_log: bool,
    /// Whether the y axis is logarithmic.
    pub y_log: bool,
    /// The data series. There are colours for at most four.
    pub lines: Vec<Series>,
}

/// One line of a chart.
#[derive(Debug)]
pub struct Series {
    /// The label that is drawn at the end of the line.
    pub name: &'static str,
    /// x and y values, in the order in which they are joined.
    pub points: Vec<(f64, f64)>,
}

/// The output file of a plot. It is checked for writability before a long run, and keeps its old
/// contents until the plot is written.
#[derive(Debug)]
pub struct PlotFile {
    path: PathBuf,
    file: NamedTempFile,
}

impl PlotFile {
    /// Prepares the output file. Fails if `path` is not writable.
    pub fn new(path: &Path) -> Result<Self> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        let file = tempfile::Builder::new().prefix(".plot-").tempfile_in(folder);
        let path_error =
            |reason: String| UsageError::error(format!("--plot {}: {reason}", path.display()));

        if path.is_dir() {
            return Err(path_error("is a directory: name a file in it".to_owned()));
        }
        let file = file.map_err(|error| path_error(format!("can't be written: {error}")))?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Writes the plot, and replaces the file atomically.
    pub fn write(mut self, plot: &Plot) -> Result<()> {
        let display_path = self.path.display().to_string();
        self.file
            .write_all(plot.svg().as_bytes())
            .with_context(|| format!("can't write {display_path}"))?;

        // Temporary files are owner-only, but the plot should be world-readable.
        let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        self.file.as_file().set_permissions(permissions).context("can't set permissions")?;
        self.file.persist(&self.path).with_context(|| format!("can't write {display_path}"))?;
        Ok(())
    }
}

impl Plot {
    /// Returns the drawing as an SVG document.
    pub fn svg(&self) -> String {
        let panel_count = as_f64(self.panels.len() as u64);
        let height = HEADER_HEIGHT + panel_count * (PANEL_HEIGHT + PANEL_GAP);
        let mut svg = String::new();
        let title = escape_xml(&self.title);

        // Writing to a String can't fail.
        let _ = write!(
            svg,
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
             width=\"{WIDTH}\" height=\"{height}\" role=\"img\" aria-label=\"{title}\">\n\
             <style>{STYLE}</style>\n\
             <rect class=\"back\" width=\"{WIDTH}\" height=\"{height}\"/>\n\
             <text class=\"head\" x=\"20\" y=\"30\">{title}</text>\n\
             <text x=\"20\" y=\"50\">{}</text>\n",
            escape_xml(&self.subtitle)
        );

        for (index, panel) in self.panels.iter().enumerate() {
            let top = HEADER_HEIGHT + 34.0 + as_f64(index as u64) * (PANEL_HEIGHT + PANEL_GAP);
            panel.draw(&mut svg, top);
        }

        svg.push_str("</svg>\n");
        svg
    }
}

impl Panel {
    fn draw(&self, svg: &mut String, top: f64) {
        let left = LEFT_MARGIN;
        let right = WIDTH - RIGHT_MARGIN;
        let bottom = top + PANEL_HEIGHT;

        let points = self.lines.iter().flat_map(|line| &line.points);
        let (x_values, y_values): (Vec<f64>, Vec<f64>) = points.copied().unzip();
        let x_axis = Axis::new(x_values.iter().copied(), self.x_log, left, right);
        let x_axis = x_axis.with_ticks(x_values);
        // SVG's y coordinates grow downwards, so this axis runs from `bottom` to `top`.
        let y_axis = Axis::new(y_values.into_iter(), self.y_log, bottom, top);

        let title = escape_xml(&self.title);
        let _ = writeln!(svg, "<text class=\"name\" x=\"20\" y=\"{}\">{title}</text>", top - 14.0);

        self.draw_axes(svg, &x_axis, &y_axis, bottom);
        self.draw_series(svg, &x_axis, &y_axis);
        self.draw_labels(svg, &x_axis, &y_axis, bottom);
    }

    fn draw_axes(&self, svg: &mut String, x_axis: &Axis, y_axis: &Axis, bottom: f64) {
        let left = x_axis.from_pixel;
        let right = x_axis.to_pixel;

        // Horizontal grid lines, with the labels of the y axis.
        for tick in &y_axis.ticks {
            let pixel = y_axis.to_pixel(*tick);
            let text = format_tick(*tick);
            let _ = writeln!(
                svg,
                "<path class=\"grid\" d=\"M{left} {pixel:.1}H{right}\"/>\
                 <text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>",
                left - 9.0,
                pixel + TEXT_BASELINE_OFFSET
            );
        }

        // The x axis, with its ticks and its name.
        let _ = writeln!(svg, "<path class=\"axis\" d=\"M{left} {bottom}H{right}\"/>");
        for tick in &x_axis.ticks {
            let pixel = x_axis.to_pixel(*tick);
            let text = format_tick(*tick);
            let _ = writeln!(
                svg,
                "<path class=\"axis\" d=\"M{pixel:.1} {bottom}v5\"/>\
                 <text x=\"{pixel:.1}\" y=\"{:.1}\" text-anchor=\"middle\">{text}</text>",
                bottom + 20.0
            );
        }

        let center_x = f64::midpoint(left, right);
        let axis_label_y = bottom + 38.0;
        let axis_label = escape_xml(self.x);
        let _ = writeln!(
            svg,
            "<text x=\"{center_x:.1}\" y=\"{axis_label_y:.1}\" \
             text-anchor=\"middle\">{axis_label}</text>"
        );
    }

    /// Draws each series as a line with a dot at every point.
    fn draw_series(&self, svg: &mut String, x_axis: &Axis, y_axis: &Axis) {
        for (colour, line) in self.lines.iter().enumerate() {
            if line.points.is_empty() {
                continue;
            }
            let colour = colour % COLOUR_COUNT;
            let pixels = line.points.iter().map(|&(x, y)| (x_axis.to_pixel(x), y_axis.to_pixel(y)));
            let pixels: Vec<(f64, f64)> = pixels.collect();
            let coordinates: Vec<_> =
                pixels.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
            let path_data = coordinates.join("L");
            let _ = writeln!(svg, "<path class=\"line line{colour}\" d=\"M{path_data}\"/>");
            for (x, y) in &pixels {
                let _ = writeln!(
                    svg,
                    "<circle class=\"dot{colour}\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\"/>"
                );
            }
        }
    }

    /// Draws each line's label next to its last point, shifted as needed to avoid overlaps.
    fn draw_labels(&self, svg: &mut String, x: &Axis, y: &Axis, bottom: f64) {
        let line_ends = self.lines.iter().enumerate().filter_map(|(colour, line)| {
            let (end_x, end_y) = line.points.last()?;
            Some(LineEnd {
                x: x.to_pixel(*end_x),
                y: y.to_pixel(*end_y),
                colour: colour % COLOUR_COUNT,
                name: line.name,
            })
        });
        let mut line_ends: Vec<_> = line_ends.collect();
        line_ends.sort_by(|a, b| a.y.total_cmp(&b.y));

        let label_positions = spread_labels(line_ends.iter().map(|end| end.y).collect(), bottom);
        for (LineEnd { x: end_x, colour, name, .. }, height) in
            line_ends.into_iter().zip(label_positions)
        {
            let _ = writeln!(
                svg,
                "<text class=\"dot{colour}\" x=\"{:.1}\" y=\"{:.1}\">{}</text>",
                end_x + 11.0,
                height + TEXT_BASELINE_OFFSET,
                escape_xml(name)
            );
        }
    }
}

/// The last point of a line, in pixels, and the label to draw next to it.
struct LineEnd {
    x: f64,
    y: f64,
    colour: usize,
    name: &'static str,
}

/// Takes the sorted y coordinates of labels, and moves labels down until none overlap. If that
/// pushes labels below `bottom`, moves them back up into the panel.
fn spread_labels(mut label_ys: Vec<f64>, bottom: f64) -> Vec<f64> {
    for index in 1..label_ys.len() {
        label_ys[index] = label_ys[index].max(label_ys[index - 1] + LINE_HEIGHT);
    }

    let mut lower_label_y = bottom + LINE_HEIGHT;
    for height in label_ys.iter_mut().rev() {
        *height = height.min(lower_label_y - LINE_HEIGHT);
        lower_label_y = *height;
    }
    label_ys
}

/// Maps an axis's values to pixels, and holds its ticks.
#[derive(Debug)]
struct Axis {
    is_logarithmic: bool,
    /// The lowest value, which is drawn at `from_pixel`.
    from: f64,
    /// The highest value, which is drawn at `to_pixel`.
    to: f64,
    from_pixel: f64,
    to_pixel: f64,
    ticks: Vec<f64>,
}

impl Axis {
    /// Creates an axis that covers all values. A linear axis starts at 0.
    fn new(
        values: impl Iterator<Item = f64>,
        is_logarithmic: bool,
        from_pixel: f64,
        to_pixel: f64,
    ) -> Self {
        let values = values.filter(|value| value.is_finite() && (!is_logarithmic || *value > 0.0));
        let (min, max) =
            values.fold((f64::MAX, 0.0_f64), |(min, max), value| (min.min(value), max.max(value)));
        let ticks = if max <= 0.0 {
            // There is no positive value, so any range will do.
            vec![1.0, 10.0]
        } else if is_logarithmic {
            log_ticks(min, max)
        } else {
            linear_ticks(max)
        };

        let from = ticks[0];
        let last_tick = ticks[ticks.len() - 1];
        Self { is_logarithmic, from, to: last_tick, from_pixel, to_pixel, ticks }
    }

    /// Uses `values` as ticks instead of round numbers, skipping those that would overlap.
    fn with_ticks(mut self, mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let mut next_free_pixel = f64::MIN;
        values.retain(|value| {
            let pixel = self.to_pixel(*value);
            let tick_fits = pixel >= next_free_pixel;
            if tick_fits {
                next_free_pixel = pixel + LABEL_WIDTH;
            }
            tick_fits
        });

        self.ticks = values;
        self
    }

    fn to_pixel(&self, value: f64) -> f64 {
        let apply_scale =
            |value: f64| if self.is_logarithmic { value.max(self.from).log10() } else { value };
        let from = apply_scale(self.from);
        let scaled_end = apply_scale(self.to);
        let fraction = (apply_scale(value) - from) / (scaled_end - from);
        self.from_pixel + fraction * (self.to_pixel - self.from_pixel)
    }
}

/// Returns ticks from 0 to at least `max`, in four to ten steps of 1, 2 or 5 times a power of ten.
fn linear_ticks(max: f64) -> Vec<f64> {
    let power = 10_f64.powf((max / 4.0).log10().floor());
    let step =
        [5.0, 2.0, 1.0].map(|factor| factor * power).into_iter().find(|step| step * 4.0 <= max);
    let step = step.unwrap_or(power);
    let steps = (max / step).ceil();
    (0..).map(f64::from).take_while(|tick| *tick <= steps).map(|tick| tick * step).collect()
}

/// Returns the powers of ten that cover `min` to `max`. For ranges below two decades, also returns
/// 2 and 5 times each power.
fn log_ticks(min: f64, max: f64) -> Vec<f64> {
    let ticks_for = |factors: &'static [f64]| {
        let powers = (-9..18).map(|power| 10_f64.powi(power));
        let ticks: Vec<f64> =
            powers.flat_map(|power| factors.iter().map(move |factor| factor * power)).collect();

        // Compare with a small tolerance, because floating-point powers of ten are not exact.
        let first_tick_index = ticks.iter().rposition(|tick| *tick <= min * 1.000_001).unwrap_or(0);
        let last_tick_index =
            ticks.iter().position(|tick| *tick >= max * 0.999_999).unwrap_or(ticks.len() - 1);
        ticks[first_tick_index..=last_tick_index.max(first_tick_index + 1)].to_vec()
    };
    if max / min < 100.0 { ticks_for(&[1.0, 2.0, 5.0]) } else { ticks_for(&[1.0]) }
}

/// Formats a number on an axis.
fn format_tick(value: f64) -> String {
    for (unit, name) in [(1e9, "G"), (1e6, "M"), (1e3, "k")] {
        if value >= unit {
            return format!("{}{name}", format_decimal(value / unit));
        }
    }
    format_decimal(value)
}

fn format_decimal(value: f64) -> String {
    let text = format!("{value:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ticks_are_round_numbers_that_span_all_values() {
        assert_eq!(linear_ticks(23_000.0), [0.0, 5e3, 10e3, 15e3, 20e3, 25e3]);
        assert_eq!(linear_ticks(4.0), [0.0, 1.0, 2.0, 3.0, 4.0]);
        assert_eq!(log_ticks(10_000.0, 1_000_000.0).format_ticks(), ["10k", "100k", "1M"]);
        assert_eq!(log_ticks(300.0, 4_000.0).format_ticks(), ["200", "500", "1k", "2k", "5k"]);
        assert_eq!(log_ticks(100.0, 100.0).format_ticks(), ["100", "200"]);
    }

    trait FormatTicks {
        fn format_ticks(&self) -> Vec<String>;
    }

    impl FormatTicks for Vec<f64> {
        fn format_ticks(&self) -> Vec<String> {
            self.iter().map(|tick| format_tick(*tick)).collect()
        }
    }

    #[test]
    fn duplicate_and_overlapping_axis_ticks_are_dropped() {
        let sizes = [300.0, 4_000.0, 300.0, 310.0];
        let axis = Axis::new(sizes.into_iter(), true, 0.0, 500.0).with_ticks(sizes.to_vec());
        assert_eq!(axis.ticks.format_ticks(), ["300", "4k"]);
    }

    #[test]
    fn labels_do_not_overlap_or_leave_the_panel() {
        assert_eq!(spread_labels(vec![10.0, 12.0, 100.0], 200.0), [10.0, 27.0, 100.0]);
        assert_eq!(spread_labels(vec![190.0, 199.0], 200.0), [183.0, 200.0]);
    }

    #[test]
    fn svg_contains_every_point() {
        let new_series = |name, points| Series { name, points };
        let plot = Plot {
            title: "Speed & size".into(),
            subtitle: String::new(),
            panels: vec![Panel {
                title: "a second".into(),
                x: "families",
                x_log: true,
                y_log: false,
                lines: vec![
                    new_series("rotations", vec![(1e4, 20_000.0), (1e5, 10_000.0), (1e6, 5_000.0)]),
                    new_series("none", Vec::new()),
                ],
            }],
        };

        let svg = plot.svg();
        assert!(svg.contains("Speed &amp; size"));
        assert_eq!(svg.matches("<circle").count(), 3);
        // The first point is in the panel's top left corner, and the last on its right edge.
        assert!(svg.contains("d=\"M76.0 100.0L333.0 215.0L590.0 272.5\""), "{svg}");
        assert!(!svg.contains("NaN"));
    }

    #[test]
    fn unwritable_path_is_reported_before_the_run() {
        let dir = tempfile::tempdir().unwrap();
        assert!(PlotFile::new(dir.path()).is_err());
        assert!(PlotFile::new(&dir.path().join("none/plot.svg")).is_err());

        let path = dir.path().join("plot.svg");
        let file = PlotFile::new(&path).unwrap();
        assert!(!path.exists());

        let plot = Plot { title: String::new(), subtitle: String::new(), panels: Vec::new() };
        file.write(&plot).unwrap();
        assert!(std::fs::read_to_string(&path).unwrap().starts_with("<svg "));
    }
}
