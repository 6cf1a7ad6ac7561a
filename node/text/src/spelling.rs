//! Suggestions for misspelt names.

/// Returns the valid name that is most similar to `wrong`, if it is close enough to be a typo.
/// Case does not count. The first of equally close names wins.
pub fn nearest<'a>(wrong: &str, valid: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let wrong = wrong.to_lowercase();
    let length = wrong.chars().count();
    let edits_max = (length / 3).max(2);

    valid
        .into_iter()
        // The distance takes quadratic time, and is at least the difference in length.
        .filter(|name| name.chars().count().abs_diff(length) <= edits_max)
        .map(|name| {
            let edits = strsim::damerau_levenshtein(&wrong, &name.to_lowercase());
            (edits, name)
        })
        .filter(|(edits, _)| *edits <= edits_max)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_names() {
        let names = ["file.read", "file.write", "learning rate"];
        assert_eq!(nearest("file.wirte", names), Some("file.write"));
        assert_eq!(nearest("FILE.WRITE", names), Some("file.write"));
        assert_eq!(nearest("learning_rate", names), Some("learning rate"));
        assert_eq!(nearest("network", names), None);
    }
}
