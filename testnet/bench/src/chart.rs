//! The bar chart that compares mesh30k with other systems.
//!
//! Its only source is a table in `docs/reference/measurements.md`, so the chart cannot disagree
//! with that page.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;

use crate::svg::{Anchor, Svg};

/// The first line of the table.
const HEADER: &str = "| work | other system | mesh30k's time | its time | benchmark |";
const TITLE: &str = "The time that mesh30k takes, relative to other systems";
/// The logarithmic axis reaches this many doublings to each side of equal times.
const DOUBLINGS: i32 = 5;
const DOUBLING_PX: f64 = 38.0;
const WIDTH_PX: f64 = 880.0;
const EQUAL_X_PX: f64 = 640.0;
const TOP_PX: f64 = 68.0;
const ROW_PX: f64 = 28.0;
const STYLE: &str = ".page{fill:#fff} text{fill:#222} .system{font-weight:bold} .grid{stroke:#ddd} \
    .equal{stroke:#222}\n\
    .faster{fill:#0072b2} .slower{fill:#d55e00}\n";

/// Arguments of `bench chart`.
#[derive(Args, Debug)]
pub struct ChartArgs {
    /// The Markdown page with the table of comparisons.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "docs/reference/measurements.md"
    )]
    page: PathBuf,
    /// The SVG file to write.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "docs/figures/comparisons.svg"
    )]
    out: PathBuf,
}

/// One row of the table.
struct Comparison<'a> {
    work: &'a str,
    system: &'a str,
    /// The time of mesh30k, divided by that of the other system.
    ratio: f64,
}

impl ChartArgs {
    /// Reads the table, and writes the chart.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or if the table is missing or malformed.
    pub fn run(&self) -> Result<()> {
        let page = std::fs::read_to_string(&self.page)
            .with_context(|| format!("cannot read {}", self.page.display()))?;
        std::fs::write(&self.out, draw(&parse(&page)?))
            .with_context(|| format!("cannot write {}", self.out.display()))
    }
}

fn parse(page: &str) -> Result<Vec<Comparison<'_>>> {
    let (_, rest) = page
        .split_once(HEADER)
        .with_context(|| format!("the page has no table that starts with {HEADER}"))?;
    // The line below the header only aligns the columns.
    let lines = rest
        .trim_start()
        .lines()
        .skip(1)
        .take_while(|line| line.starts_with('|'));
    lines
        .map(|line| parse_row(line).with_context(|| format!("cannot draw the row {line}")))
        .collect()
}

fn parse_row(line: &str) -> Result<Comparison<'_>> {
    let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
    let [work, system, ours, theirs, _benchmark] = cells[..] else {
        bail!("it has {} cells instead of 5", cells.len())
    };
    let ratio = parse_ms(ours)? / parse_ms(theirs)?;
    ensure!(
        ratio.log2().abs() <= f64::from(DOUBLINGS),
        "the ratio {ratio} is outside the axis; raise DOUBLINGS"
    );
    Ok(Comparison {
        work,
        system,
        ratio,
    })
}

/// Parses a time such as `1,064 ms` or `12.0 s`.
fn parse_ms(cell: &str) -> Result<f64> {
    match cell.replace(',', "").split_once(' ') {
        Some((number, "ms")) => Ok(number.parse()?),
        Some((number, "s")) => Ok(number.parse::<f64>()? * 1_000.0),
        _ => bail!("`{cell}` is not a time in s or ms"),
    }
}

fn draw(comparisons: &[Comparison<'_>]) -> String {
    let x_of = |ratio: f64| EQUAL_X_PX + ratio.log2() * DOUBLING_PX;
    let bottom = TOP_PX + ROW_PX * comparisons.len() as f64;
    let height = bottom + 32.0;
    let mut svg = Svg::new(
        WIDTH_PX,
        height,
        STYLE,
        TITLE,
        "One bar for each comparison, on a logarithmic axis.",
    );
    svg.rect("page", (0.0, 0.0), (WIDTH_PX, height), 0.0);
    svg.text("", (16.0, 28.0), 16.0, Anchor::Start, TITLE);
    svg.text(
        "faster",
        (EQUAL_X_PX - 10.0, TOP_PX - 10.0),
        13.0,
        Anchor::End,
        "mesh30k is faster",
    );
    svg.text(
        "slower",
        (EQUAL_X_PX + 10.0, TOP_PX - 10.0),
        13.0,
        Anchor::Start,
        "mesh30k is slower",
    );

    for doublings in -DOUBLINGS..=DOUBLINGS {
        let ratio = 2_f64.powi(doublings);
        let label = if doublings < 0 {
            format!("1/{}", ratio.recip())
        } else {
            ratio.to_string()
        };
        svg.line(
            if doublings == 0 { "equal" } else { "grid" },
            (x_of(ratio), TOP_PX),
            (x_of(ratio), bottom),
        );
        svg.text(
            "",
            (x_of(ratio), bottom + 18.0),
            12.0,
            Anchor::Middle,
            &label,
        );
    }

    for (
        index,
        &Comparison {
            work,
            system,
            ratio,
        },
    ) in comparisons.iter().enumerate()
    {
        let top = TOP_PX + ROW_PX * index as f64;
        let baseline = top + 18.0;
        let end = x_of(ratio);
        let (class, label_x, anchor) = if ratio < 1.0 {
            ("faster", end - 6.0, Anchor::End)
        } else {
            ("slower", end + 6.0, Anchor::Start)
        };
        svg.text("system", (16.0, baseline), 13.0, Anchor::Start, system);
        svg.text("", (124.0, baseline), 13.0, Anchor::Start, work);
        svg.rect(
            class,
            (end.min(EQUAL_X_PX), top + 5.0),
            ((end - EQUAL_X_PX).abs(), ROW_PX - 10.0),
            0.0,
        );
        svg.text(
            "",
            (label_x, baseline),
            12.0,
            anchor,
            &format!("{ratio:.2}"),
        );
    }
    svg.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_respects_the_units() {
        let ratio = |ours: &str| {
            parse_row(&format!("| failover | etcd | {ours} | 1,000 ms | abc |")).map(|it| it.ratio)
        };
        assert_eq!(
            ["2 s", "500 ms", "2 min", "0 s"].map(|ours| ratio(ours).ok()),
            [Some(2.0), Some(0.5), None, None]
        );
    }

    #[test]
    fn committed_chart_matches_its_table() {
        let read = |path| {
            std::fs::read_to_string(format!("{}/../../docs/{path}", env!("CARGO_MANIFEST_DIR")))
                .unwrap()
        };
        let drawn = draw(&parse(&read("reference/measurements.md")).unwrap());
        assert!(
            drawn == read("figures/comparisons.svg"),
            "the chart is stale; run `make bench ARGS=chart`"
        );
    }
}
