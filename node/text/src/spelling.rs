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

/// Adds the nearest valid name to serde's error about an unknown field or variant. Other errors
/// stay as they are. serde gives the names only as text: "unknown field `a`, expected `b` or `c`".
pub fn with_nearest(error: &str) -> String {
    let suggested = ["unknown field `", "unknown variant `"]
        .into_iter()
        .find_map(|start| {
            let (before, rest) = error.split_once(start)?;
            let (wrong, expected) = rest.split_once("`, expected ")?;
            let name = nearest(wrong, expected.split('`').skip(1).step_by(2))?;
            Some(format!(
                "{before}{start}{wrong}` (did you mean `{name}`?), expected {expected}"
            ))
        });
    suggested.unwrap_or_else(|| error.to_owned())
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

    #[test]
    fn serde_error_names_the_nearest_field() {
        assert_eq!(
            with_nearest("line 2: unknown field `alow`, expected one of `name`, `allow`, `slots`"),
            "line 2: unknown field `alow` (did you mean `allow`?), expected one of `name`, \
             `allow`, `slots`"
        );
        for error in [
            "unknown field `colour`, expected `name`",
            "missing field `name`",
        ] {
            assert_eq!(with_nearest(error), error);
        }
    }
}
