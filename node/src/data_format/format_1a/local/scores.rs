//! Puts the list of `mesh30k model check` results into a score book.

use std::fs;
use std::io;
use std::path::Path;

use mesh30k_platform::files::if_present;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::invalid;
use crate::data_format::Draft;

const FILE: &str = "model-scores.json";

#[derive(Serialize, Deserialize)]
struct Row {
    score: Score,
    #[serde(flatten)]
    unchanged: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct Score {
    /// One character for each question.
    marks: String,
    /// The fingerprint of each answer, which layout 1a did not record.
    #[serde(default)]
    answers: Vec<Option<u16>>,
    #[serde(flatten)]
    unchanged: Map<String, Value>,
}

/// Returns a sentence for the owner if there are any scores.
pub(super) fn convert(draft: &mut Draft) -> io::Result<Option<String>> {
    let path = draft.old_dir().join(FILE);
    let Some(bytes) = if_present(fs::read(&path))? else {
        return Ok(None);
    };

    let is_book = bytes.starts_with(b"{");
    if is_book {
        return Ok(None);
    }

    let mut rows: Vec<Row> = serde_json::from_slice(&bytes).map_err(|error| {
        invalid(
            &path,
            format_args!("{error}; delete it, and check the models again"),
        )
    })?;
    for Row { score, .. } in &mut rows {
        score.answers = vec![None; score.marks.len()];
    }

    let book = json!({"own": rows, "shared_sets": [], "received": [], "suspects": []});
    draft.write(Path::new(FILE), &serde_json::to_vec_pretty(&book)?)?;

    Ok((!rows.is_empty()).then(|| {
        "The scores of models are kept, but do not name a server, so they no longer rank the \
         models; run `mesh30k model check` again."
            .to_owned()
    }))
}
