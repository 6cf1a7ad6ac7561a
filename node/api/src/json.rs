//! Measures untrusted JSON before it is parsed. A value of two bytes can take a hundred times as much memory.

/// Returns an upper bound on the number of array items and object members in `json`, without allocating.
#[must_use]
pub fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut index = 0;
    while index < json.len() {
        match json[index] {
            b'\\' => index += 1,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
        index += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_neither_add_nor_hide_values() {
        assert_eq!(count_values(br#"{"a":[1,2],"b":3}"#), 4);
        assert_eq!(count_values(br#"["\",[,","\\",1]"#), 3);
    }
}
