//! The output columns of a table: the union of the names that the parts have printed.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

/// Maximum number of output columns.
pub(super) const COLUMNS_MAX: usize = 2_000;
/// Starts the name of an output column whose own name is taken.
const PREFIX: &str = "output.";

#[derive(Default)]
pub(super) struct Columns {
    /// The id of each name, and of each repetition of a name in one header.
    ids: BTreeMap<(String, usize), usize>,
    /// By id.
    columns: Vec<Column>,
}

struct Column {
    name: String,
    /// The first part that has printed it, and its position there.
    rank: (u32, usize),
    /// The sweep's column with the same name, as long as all cells have repeated its values.
    echo_of: Option<usize>,
}

impl Columns {
    /// Returns the id of each name that a part has printed. `inputs` are the sweep's columns.
    pub(super) fn ids(
        &mut self,
        part: u32,
        names: &[String],
        inputs: &[String],
    ) -> Result<Vec<usize>> {
        let mut repetitions = BTreeMap::new();
        let mut ids = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let repetition = repetitions.entry(name).or_insert(0);
            *repetition += 1;

            let rank = (part, position);
            let key = (name.clone(), *repetition);
            let id = *self.ids.entry(key).or_insert(self.columns.len());
            match self.columns.get_mut(id) {
                Some(column) => column.rank = column.rank.min(rank),
                None => self.columns.push(Column {
                    name: name.clone(),
                    rank,
                    echo_of: inputs.iter().position(|input| input == name),
                }),
            }
            ensure!(
                self.columns.len() <= COLUMNS_MAX,
                "the parts have printed more than {COLUMNS_MAX} different columns; print the same \
                 header in each part, or omit --table"
            );
            ids.push(id);
        }
        Ok(ids)
    }

    /// Notes a cell of a part with these `values`.
    pub(super) fn note_cell(&mut self, id: usize, cell: &str, values: &[String]) {
        let echo_of = &mut self.columns[id].echo_of;
        *echo_of = echo_of.filter(|input| values.get(*input).is_some_and(|value| value == cell));
    }

    /// Returns the id and the heading of each column, in the order of the parts. It leaves out the
    /// columns that only repeat the sweep's. No heading is one of those `taken`.
    pub(super) fn headings(&self, taken: &[String]) -> Vec<(usize, String)> {
        let mut columns = Vec::from_iter(self.columns.iter().enumerate());
        columns.retain(|(_, column)| column.echo_of.is_none());
        columns.sort_by_key(|(_, column)| column.rank);

        let mut taken = BTreeSet::from_iter(taken.iter().cloned());
        let mut headings = Vec::new();
        for (id, Column { name, .. }) in columns {
            let mut heading = name.clone();
            if heading.is_empty() || taken.contains(&heading) {
                heading.insert_str(0, PREFIX);
            }
            for number in 2.. {
                if taken.insert(heading.clone()) {
                    break;
                }
                heading = format!("{PREFIX}{name}.{number}");
            }
            headings.push((id, heading));
        }
        headings
    }
}
