//! Numbers with a decimal point or a decimal comma, and with or without thousands separators.

/// Thousands separators that are never a decimal mark.
const SPACERS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The character between a whole number and its fraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecimalMark {
    Point,
    Comma,
}

/// A value that is a number with at least one of the marks, such as `1,5`, `1.500` or `2e-6`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number<'a> {
    text: &'a str,
}

/// A number whose point or comma could also be a thousands separator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is ambiguous, because it could have a decimal mark or a thousands separator")]
pub struct AmbiguousNumber(String);

impl DecimalMark {
    /// Settles the mark of a file from its numbers. Returns `None` if they have both marks, or if
    /// nothing tells.
    pub fn of<'a>(numbers: impl IntoIterator<Item = Number<'a>>, separator: u8) -> Option<Self> {
        let mut marks = numbers.into_iter().filter_map(Number::mark);
        match marks.next() {
            Some(first) => marks.all(|mark| mark == first).then_some(first),
            // Locales with a decimal comma separate with semicolons or tabs.
            None => (separator == b',').then_some(Self::Point),
        }
    }

    const fn letter(self) -> char {
        match self {
            Self::Point => '.',
            Self::Comma => ',',
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::Point => Self::Comma,
            Self::Comma => Self::Point,
        }
    }
}

impl<'a> Number<'a> {
    /// Returns `None` if `text` is not a number with either mark.
    pub fn parse(text: &'a str) -> Option<Self> {
        let number = Self { text };
        let marks = [DecimalMark::Point, DecimalMark::Comma];
        let is_number = marks.into_iter().any(|mark| number.read(mark).is_some());
        is_number.then_some(number)
    }

    /// Returns the mark that this number proves, if the other mark gives it no meaning.
    pub fn mark(self) -> Option<DecimalMark> {
        match (self.read(DecimalMark::Point), self.read(DecimalMark::Comma)) {
            (Some(_), None) => Some(DecimalMark::Point),
            (None, Some(_)) => Some(DecimalMark::Comma),
            _ => None,
        }
    }

    /// Returns the number with a decimal point, and without thousands separators.
    ///
    /// # Errors
    /// The number has two readings, like `1,500`, and does not contain the mark of its file. People
    /// mix the marks when they edit a file, so other rows cannot prove that a mark groups thousands.
    pub fn with_point(self, file_mark: Option<DecimalMark>) -> Result<String, AmbiguousNumber> {
        let mark = if self.text.contains(['.', ',']) {
            let own = file_mark.filter(|mark| self.text.contains(mark.letter()));
            self.mark().or(own)
        } else {
            Some(DecimalMark::Point)
        };
        mark.and_then(|mark| self.read(mark))
            .ok_or_else(|| AmbiguousNumber(self.text.to_owned()))
    }

    /// Like [`Self::with_point`], for a known mark. Returns `None` if the number has the other one.
    pub fn read(self, mark: DecimalMark) -> Option<String> {
        let unsigned = self.text.strip_prefix(['-', '+']).unwrap_or(self.text);
        let sign = &self.text[..self.text.len() - unsigned.len()];
        let (digits, exponent) =
            unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
        if !exponent.is_empty() && exponent[1..].parse::<i16>().is_err() {
            return None;
        }

        let (whole, fraction) = match digits.split_once(mark.letter()) {
            Some((_, fraction)) if !is_digits(fraction) => return None,
            Some(("", fraction)) if mark == DecimalMark::Point => {
                return Some(format!("{sign}.{fraction}{exponent}"));
            }
            Some((whole, fraction)) => (whole, format!(".{fraction}")),
            None => (digits, String::new()),
        };

        // A number with an exponent has no groups.
        let is_valid = is_digits(whole) || (exponent.is_empty() && is_grouped(whole, mark));
        let whole = whole.replace(|it: char| !it.is_ascii_digit(), "");
        is_valid.then(|| format!("{sign}{whole}{fraction}{exponent}"))
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether a whole number has groups of three digits, with one kind of separator.
fn is_grouped(whole: &str, mark: DecimalMark) -> bool {
    let is_separator = |it: &char| *it == mark.other().letter() || SPACERS.contains(it);
    let Some(separator) = whole.chars().find(is_separator) else {
        return false;
    };
    let mut groups = whole.split(separator);
    let first = groups.next().unwrap_or_default();
    is_digits(first)
        && first.len() <= 3
        && !first.starts_with('0')
        && groups.all(|group| group.len() == 3 && is_digits(group))
}
