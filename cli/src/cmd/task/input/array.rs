//! The value of `--array`, in Slurm's syntax: `1-500`, `1,5,9` or `0-100:10`.

use std::collections::BTreeSet;
use std::str::FromStr;

use mesh30k_api::tasks::PARTS_MAX;

/// The number of digits of the largest index.
const DIGITS_MAX: usize = 20;

/// Distinct indices in the given order. As in a shell's `{01..10}`, leading zeros set the width.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Array(pub(crate) Vec<String>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArrayError {
    #[error("{0:?} is not an index or a rising range; write 1-500, 1,5,9 or 0-100:10")]
    Syntax(String),
    #[error(
        "{0:?} is ambiguous, because a comma separates indices; write thousands without a comma, \
         or put a space after the comma of a list"
    )]
    Thousands(String),
    #[error("the index {0} appears twice")]
    Duplicate(u64),
    #[error(
        "the array has more than {PARTS_MAX} indices, which is the limit of a task; submit several \
         tasks"
    )]
    TooLarge,
}

impl FromStr for Array {
    type Err = ArrayError;

    fn from_str(text: &str) -> Result<Self, ArrayError> {
        let items: Vec<_> = text.split(',').collect();
        let mut groups = items.chunk_by(|left, right| may_separate_thousands(left, right));
        if let Some(group) = groups.find(|group| is_ambiguous(group)) {
            return Err(ArrayError::Thousands(group.join(",")));
        }

        let mut seen = BTreeSet::new();
        let mut indices = Vec::new();
        for item in items.into_iter().map(str::trim) {
            // A leading zero sets the width to which the item's indices are padded.
            let width = if item.starts_with('0') {
                item.bytes().take_while(u8::is_ascii_digit).count()
            } else {
                0
            };
            let range = match parse_range(item) {
                Some(range) if width <= DIGITS_MAX => range,
                _ => return Err(ArrayError::Syntax(item.to_owned())),
            };

            for index in range {
                if !seen.insert(index) {
                    return Err(ArrayError::Duplicate(index));
                }
                if seen.len() > PARTS_MAX {
                    return Err(ArrayError::TooLarge);
                }
                indices.push(format!("{index:0width$}"));
            }
        }
        Ok(Self(indices))
    }
}

/// Returns whether the comma between two items stands where a thousands separator would.
fn may_separate_thousands(left: &str, right: &str) -> bool {
    let before = &left[left.trim_end_matches(|c: char| c.is_ascii_digit()).len()..];
    let digits_after = right.bytes().take_while(u8::is_ascii_digit).count();
    (1..=3).contains(&before.len()) && !before.starts_with('0') && digits_after == 3
}

/// Returns whether such items also make sense as one, as `1,000` and `1-2,500` do. `100,200` is a
/// list, because an array rarely has a single index.
fn is_ambiguous(items: &[&str]) -> bool {
    let [_, rest @ ..] = items else {
        return false;
    };
    let joined = items.concat();
    let is_range = joined.contains('-')
        && parse_range(joined.trim()).is_some_and(|mut range| range.nth(PARTS_MAX).is_none());
    !rest.is_empty() && is_range || rest.iter().any(|item| item.starts_with('0'))
}

fn parse_range(item: &str) -> Option<impl Iterator<Item = u64>> {
    let (first, rest) = item.split_once('-').unwrap_or((item, item));
    let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    let step: usize = step.parse().ok()?;
    (first <= last && step > 0).then(|| (first..=last).step_by(step))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> Result<String, ArrayError> {
        text.parse().map(|Array(indices)| indices.join(" "))
    }

    #[test]
    fn parses_ranges_lists_steps_and_padding() {
        assert_eq!(parse("7,1-3, 0-25:10").unwrap(), "7 1 2 3 0 10 20");
        assert_eq!(parse("008-10").unwrap(), "008 009 010");
        assert!(parse(&format!("1-{PARTS_MAX}")).is_ok());
    }

    #[test]
    fn refuses_mistakes() {
        for text in ["", "1,", "5-1", "1-5:0", "1:5", "-1", "1..5", "1-9%2"] {
            assert!(matches!(parse(text), Err(ArrayError::Syntax(_))), "{text}");
        }
        assert_eq!(parse("1-3,03"), Err(ArrayError::Duplicate(3)));
        assert_eq!(parse(&format!("0-{}", u64::MAX)), Err(ArrayError::TooLarge));
    }

    #[test]
    fn thousands_separator_is_not_read_as_a_list() {
        for text in [
            "1-1,000",
            "1-2,500",
            "1,500-2,500",
            "1,000",
            "0-1,000,000:10",
        ] {
            assert!(
                matches!(parse(text), Err(ArrayError::Thousands(_))),
                "{text}"
            );
        }
        for (text, indices) in [
            ("100,200,300", "100 200 300"),
            ("001,002", "001 002"),
            ("1-2, 500", "1 2 500"),
            ("1-2,500-501", "1 2 500 501"),
        ] {
            assert_eq!(parse(text).unwrap(), indices);
        }
    }

    proptest! {
        #[test]
        fn range_equals_its_list(first in 0..50_u64, length in 0..50_u64, step in 1..9_u64) {
            let offsets = (0..=length).filter(|offset| offset % step == 0);
            let list: Vec<_> = offsets.map(|offset| (first + offset).to_string()).collect();
            prop_assert_eq!(parse(&format!("{first}-{}:{step}", first + length)), Ok(list.join(" ")));
        }
    }
}
