//! Limits on the table of a sweep, which is the task's `columns` and its parts' `values`.

use super::{SpecError, TaskSpec};

/// Maximum size of the names of the columns. Every status of the task has them.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// Maximum size of all values, so that a page of parts fits a response.
const VALUES_BYTES_MAX: usize = 32 << 20;
/// Maximum number of key columns. Each is compared with the path of every output file.
pub const KEY_COLUMNS_MAX: usize = 64;
/// The quotes and the comma of a string in a JSON array.
const OVERHEAD_BYTES: usize = 3;

impl TaskSpec {
    /// Checks that each part has one value for each column, and that the table is not too large.
    pub(super) fn check_sweep(&self) -> Result<(), SpecError> {
        let columns = &self.options.columns;
        let keys = &self.options.key_columns;
        let is_ragged = self.parts.iter().any(|it| it.values.len() != columns.len());
        if is_ragged || keys.iter().any(|key| *key >= columns.len()) {
            return Err(SpecError::Columns(columns.len()));
        }
        super::options::check_count("key columns", keys.len(), KEY_COLUMNS_MAX)?;

        check_size("header", columns.iter(), HEADER_BYTES_MAX)?;
        let values = self.parts.iter().flat_map(|part| &part.values);
        check_size("table", values, VALUES_BYTES_MAX)
    }
}

fn check_size<'a>(
    what: &'static str,
    cells: impl Iterator<Item = &'a String>,
    limit: usize,
) -> Result<(), SpecError> {
    let bytes = cells
        .map(|cell| cell.len().saturating_add(OVERHEAD_BYTES))
        .fold(0, usize::saturating_add);
    if bytes > limit {
        return Err(SpecError::SweepSize { what, bytes, limit });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::tests::submission;

    fn check(column: &str, values: &[&str], key_columns: &[usize]) -> Result<(), SpecError> {
        let mut spec = submission().spec;
        spec.parts.truncate(1);
        spec.parts[0].values = values.iter().map(|it| (*it).to_owned()).collect();
        spec.options.columns = vec![column.to_owned()];
        spec.options.key_columns = key_columns.to_vec();
        spec.check_sweep()
    }

    #[test]
    fn table_is_rectangular_and_bounded() {
        assert_eq!(check("a", &["1"], &[0]), Ok(()));
        assert_eq!(check("a", &[], &[]), Err(SpecError::Columns(1)));
        assert_eq!(check("a", &["1"], &[1]), Err(SpecError::Columns(1)));
        assert!(check("a", &["1"], &[0; KEY_COLUMNS_MAX + 1]).is_err());
        assert!(check(&"a".repeat(HEADER_BYTES_MAX), &["1"], &[]).is_err());
        assert!(check("a", &[&"1".repeat(VALUES_BYTES_MAX)], &[]).is_err());
    }
}
