//! A line chart over the network's size, with two logarithmic axes.

use crate::svg::{Anchor, Svg};

const SIZE: (f64, f64) = (640.0, 360.0);
/// The pixel ranges of the axes, from the lowest value to the highest.
const X_PIXELS: (f64, f64) = (70.0, 510.0);
const Y_PIXELS: (f64, f64) = (310.0, 50.0);
/// Lower values, such as zero, are drawn at this value.
const LOWEST: f64 = 0.01;
const STYLE: &str = ".page{fill:#fff} text{fill:#222} .grid{stroke:#ddd} \
    path{fill:none;stroke-width:2}\n\
    path.s0{stroke:#0072b2} path.s1{stroke:#d55e00} path.s2{stroke:#009e73}\n\
    circle.s0{fill:#0072b2} circle.s1{fill:#d55e00} circle.s2{fill:#009e73}\n";

/// One line of a chart.
pub(super) struct Series {
    pub(super) name: &'static str,
    /// The number of nodes and the value, for each size.
    pub(super) points: Vec<(f64, f64)>,
}

/// Draws up to three series, and returns the SVG document.
pub(super) fn draw(title: &str, series: &[Series]) -> String {
    let all = || series.iter().flat_map(|series| &series.points);
    let x_decades = decades(all().map(|point| point.0));
    let y_decades = decades(all().map(|point| point.1));
    let x_of = |x| pixel(x, x_decades, X_PIXELS);
    let y_of = |y| pixel(y, y_decades, Y_PIXELS);

    let mut svg = Svg::new(
        SIZE.0,
        SIZE.1,
        STYLE,
        title,
        "Measured values by the number of nodes, on logarithmic axes.",
    );
    svg.rect("page", (0.0, 0.0), SIZE, 0.0);
    svg.text("", (X_PIXELS.0, 28.0), 16.0, Anchor::Start, title);
    svg.text(
        "",
        (X_PIXELS.1, SIZE.1 - 12.0),
        12.0,
        Anchor::End,
        "nodes on the ledger",
    );

    for decade in y_decades.0..=y_decades.1 {
        let value = 10_f64.powi(decade);
        let digits = usize::try_from(-decade).unwrap_or(0);
        svg.line("grid", (X_PIXELS.0, y_of(value)), (X_PIXELS.1, y_of(value)));
        svg.text(
            "",
            (X_PIXELS.0 - 8.0, y_of(value) + 4.0),
            12.0,
            Anchor::End,
            &format!("{value:.digits$}"),
        );
    }

    for (nodes, _) in series.iter().take(1).flat_map(|series| &series.points) {
        svg.line(
            "grid",
            (x_of(*nodes), Y_PIXELS.0),
            (x_of(*nodes), Y_PIXELS.1),
        );
        svg.text(
            "",
            (x_of(*nodes), Y_PIXELS.0 + 18.0),
            12.0,
            Anchor::Middle,
            &nodes.to_string(),
        );
    }

    for (index, series) in series.iter().enumerate() {
        let class = format!("s{index}");
        let legend_y = Y_PIXELS.1 + 20.0 * index as f64;
        let points: Vec<_> = series
            .points
            .iter()
            .map(|(x, y)| (x_of(*x), y_of(*y)))
            .collect();
        svg.path(&class, &points, false);
        for point in points.into_iter().chain([(X_PIXELS.1 + 20.0, legend_y)]) {
            svg.circle(&class, point, 3.5);
        }
        svg.text(
            "",
            (X_PIXELS.1 + 30.0, legend_y + 4.0),
            12.0,
            Anchor::Start,
            series.name,
        );
    }
    svg.finish()
}

/// Returns the exponents of two different powers of ten that enclose all values.
fn decades(values: impl Iterator<Item = f64>) -> (i32, i32) {
    let floors: Vec<i32> = values
        .map(|value| value.max(LOWEST).log10().floor() as i32)
        .collect();
    (
        floors.iter().copied().min().unwrap_or(0),
        floors.iter().copied().max().unwrap_or(0) + 1,
    )
}

fn pixel(value: f64, (low, high): (i32, i32), (from, to): (f64, f64)) -> f64 {
    from + (to - from) * (value.max(LOWEST).log10() - f64::from(low)) / f64::from(high - low)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_point_is_inside_the_chart() {
        for points in [vec![(100.0, 4.0)], vec![(100.0, 0.0), (30_000.0, 1_000.0)]] {
            let text = draw(
                "a < b",
                &[Series {
                    name: "hub",
                    points,
                }],
            );
            let document = roxmltree::Document::parse(&text).unwrap();
            for circle in document
                .descendants()
                .filter(|node| node.has_tag_name("circle"))
            {
                let [x, y] = ["cx", "cy"]
                    .map(|name| circle.attribute(name).unwrap().parse::<f64>().unwrap());
                assert!(
                    (X_PIXELS.0..SIZE.0).contains(&x) && (Y_PIXELS.1..=Y_PIXELS.0).contains(&y),
                    "{x}, {y}"
                );
            }
        }
    }
}
