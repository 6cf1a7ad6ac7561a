//! Line wrapping for both printers.

/// The width that printed lines should not exceed, in characters.
const WIDTH: usize = 120;

/// Text with the places where it may be wrapped.
pub(super) enum Layout {
    Atom(String),
    /// A string on one line, and the same string on several.
    Lines(String, String),
    /// An opening text, items with their labels, and a closing bracket.
    Group(String, Vec<(String, Self)>, char),
}

impl Layout {
    /// Returns the text on one line.
    pub(super) fn flat(&self) -> String {
        match self {
            Self::Atom(text) | Self::Lines(text, _) => text.clone(),
            Self::Group(open, items, close) => {
                let items: Vec<_> = items
                    .iter()
                    .map(|(label, item)| format!("{label}{}", item.flat()))
                    .collect();
                format!("{open}{}{close}", items.join(", "))
            }
        }
    }

    /// Returns `label` and the text, indented by `indent` spaces. A group that does not fit has one
    /// item on each line.
    pub(super) fn wrapped(&self, indent: usize, label: &str) -> String {
        let margin = " ".repeat(indent);
        let flat = self.flat();
        let text = match self {
            _ if indent + label.len() + flat.chars().count() < WIDTH => flat,
            Self::Lines(_, lines) => lines.clone(),
            Self::Group(open, items, close) if !items.is_empty() => {
                let items: Vec<_> = items
                    .iter()
                    .map(|(label, item)| item.wrapped(indent + 2, label))
                    .collect();
                format!("{open}\n{}\n{margin}{close}", items.join(",\n"))
            }
            _ => flat,
        };
        format!("{margin}{label}{text}")
    }
}
