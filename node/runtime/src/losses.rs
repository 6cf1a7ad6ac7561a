//! The list of data that a node has lost.
//!
//! A node repairs itself when it starts, and often nobody reads its output. So each loss is also
//! recorded as a line in a file, and `mesh30k status` warns until the owner deletes that file.

use std::path::Path;
use std::{fs, io};

use mesh30k_platform::files::{Access, if_present};

/// The name of the list, in the data directory.
pub const FILE: &str = "losses.txt";
const LINES_MAX: usize = 100;

/// Logs a loss, and adds it to the list of the data directory `dir`. Blocks.
pub fn record(dir: &Path, loss: &str) {
    tracing::error!("{loss}");
    let path = dir.join(FILE);
    let written = read(&path).and_then(|mut lines| {
        lines.insert(0, loss.replace('\n', " "));
        lines.truncate(LINES_MAX);
        mesh30k_platform::files::replace(
            &path,
            format!("{}\n", lines.join("\n")).as_bytes(),
            Access::Owner,
        )
    });
    if let Err(error) = written {
        tracing::error!(%error, path = %path.display(), "cannot record the loss");
    }
}

/// Returns a warning with the newest loss, if the list has any.
pub fn warning(dir: &Path) -> Option<String> {
    let advice = format!("read {FILE} in the node's data directory, and then delete it");
    match read(&dir.join(FILE)) {
        Ok(lines) => lines.first().map(|newest| format!("{newest}; {advice}")),
        Err(error) => Some(format!(
            "cannot read the list of lost data ({error}); {advice}"
        )),
    }
}

fn read(path: &Path) -> io::Result<Vec<String>> {
    let Some(bytes) = if_present(fs::read(path))? else {
        return Ok(Vec::new());
    };
    Ok(String::from_utf8_lossy(&bytes)
        .lines()
        .map(str::to_owned)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_lasts_until_the_list_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        record(dir.path(), "first");
        record(dir.path(), "second");
        assert_eq!(read(&dir.path().join(FILE)).unwrap(), ["second", "first"]);
        assert!(warning(dir.path()).is_some());
        fs::remove_file(dir.path().join(FILE)).unwrap();
        assert_eq!(warning(dir.path()), None);
    }
}
