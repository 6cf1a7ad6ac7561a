//! Keyword search: ranks texts by the number of distinct words that they share with a query.
//!
//! Agent search and plan drafting use it. A repeated word counts once, so repetition does not
//! improve a rank.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// English words that would make unrelated texts match.
const STOP_WORDS: &[&str] = &[
    "a", "all", "an", "and", "are", "as", "at", "be", "by", "each", "for", "from", "i", "in",
    "into", "is", "it", "its", "me", "my", "of", "on", "or", "s", "that", "the", "then", "this",
    "to", "with",
];

/// The words of a text, without case, stop words and a final `s`.
#[derive(Clone, Debug)]
pub struct Keywords(BTreeSet<String>);

impl Keywords {
    /// Splits `text` at everything but letters and digits.
    pub fn of(text: &str) -> Self {
        let lowercase = text.to_lowercase();
        let words = lowercase.split(|letter: char| !letter.is_alphanumeric());
        let meaningful = words.filter(|word| !word.is_empty() && !STOP_WORDS.contains(word));
        Self(
            meaningful
                .map(|word| word.strip_suffix('s').unwrap_or(word).to_owned())
                .collect(),
        )
    }

    /// Sorts `items`, the best match first. Equal matches keep their order.
    pub fn rank<T>(&self, items: &mut [T], text: impl Fn(&T) -> String) {
        items.sort_by_cached_key(|item| Reverse(self.shared_with(&text(item))));
    }

    /// Returns the `items` that share at least one word, the best match first.
    pub fn search<T>(&self, mut items: Vec<T>, text: impl Fn(&T) -> String) -> Vec<T> {
        items.retain(|item| self.shared_with(&text(item)) > 0);
        self.rank(&mut items, text);
        items
    }

    fn shared_with(&self, text: &str) -> usize {
        Self::of(text).0.intersection(&self.0).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_shared_words_decide_the_rank() {
        let texts = vec![
            "read read read",
            "Opens the door",
            "Reads INVOICES.",
            "invoice-printer",
        ];
        let found = Keywords::of("read the invoice").search(texts, |text| (*text).to_owned());
        assert_eq!(
            found,
            ["Reads INVOICES.", "read read read", "invoice-printer"]
        );
    }
}
