//! A minimal SVG writer. Shapes have CSS classes, and a style sheet sets their appearance.

use std::fmt::Write as _;

/// An SVG document under construction.
#[derive(Debug)]
pub struct Svg {
    text: String,
}

/// Horizontal alignment of text (`text-anchor`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anchor {
    Start,
    Middle,
    End,
}

impl Svg {
    /// Starts a document of this size in pixels. Screen readers use the title and the description.
    pub fn new(width: f64, height: f64, style: &str, title: &str, description: &str) -> Self {
        let mut text = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
             width=\"{width}\" height=\"{height}\" role=\"img\" font-family=\"sans-serif\">\n"
        );
        let title = escaped(title);
        let description = escaped(description);
        let _ = writeln!(
            text,
            "<title>{title}</title>\n<desc>{description}</desc>\n<style>\n{style}</style>"
        );
        Self { text }
    }

    /// Draws a rectangle from its top left corner. `round` is the radius of its corners.
    pub fn rect(
        &mut self,
        class: &str,
        (x, y): (f64, f64),
        (width, height): (f64, f64),
        round: f64,
    ) {
        let [x, y, width, height] = [x, y, width, height].map(short);
        self.line_of(&format!(
            "<rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" \
             rx=\"{}\"/>",
            short(round)
        ));
    }

    /// Draws a straight line.
    pub fn line(&mut self, class: &str, (x1, y1): (f64, f64), (x2, y2): (f64, f64)) {
        let [x1, y1, x2, y2] = [x1, y1, x2, y2].map(short);
        self.line_of(&format!(
            "<line class=\"{class}\" x1=\"{x1}\" y1=\"{y1}\" x2=\"{x2}\" y2=\"{y2}\"/>"
        ));
    }

    /// Draws a circle around a point.
    pub fn circle(&mut self, class: &str, (x, y): (f64, f64), radius: f64) {
        let [x, y, radius] = [x, y, radius].map(short);
        self.line_of(&format!(
            "<circle class=\"{class}\" cx=\"{x}\" cy=\"{y}\" r=\"{radius}\"/>"
        ));
    }

    /// Draws a line through `points`, or a polygon if `closed` is set.
    pub fn path(&mut self, class: &str, points: &[(f64, f64)], closed: bool) {
        let mut d = String::new();
        for (index, (x, y)) in points.iter().enumerate() {
            let _ = write!(
                d,
                "{}{} {}",
                if index == 0 { 'M' } else { 'L' },
                short(*x),
                short(*y)
            );
        }
        let end = if closed { "Z" } else { "" };
        self.line_of(&format!("<path class=\"{class}\" d=\"{d}{end}\"/>"));
    }

    /// Draws one line of text, whose baseline is at `y`.
    pub fn text(&mut self, class: &str, (x, y): (f64, f64), size: f64, anchor: Anchor, text: &str) {
        let anchor = match anchor {
            Anchor::Start => "start",
            Anchor::Middle => "middle",
            Anchor::End => "end",
        };
        let [x, y, size] = [x, y, size].map(short);
        self.line_of(&format!(
            "<text class=\"{class}\" x=\"{x}\" y=\"{y}\" font-size=\"{size}\" \
             text-anchor=\"{anchor}\">{}</text>",
            escaped(text)
        ));
    }

    /// Returns the complete document.
    pub fn finish(mut self) -> String {
        self.line_of("</svg>");
        self.text
    }

    fn line_of(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

/// Formats a coordinate to a tenth of a pixel, without a trailing `.0`.
fn short(number: f64) -> String {
    let rounded = (number * 10.0).round() / 10.0 + 0.0;
    format!("{rounded}")
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
