//! The step from format 1 to format 2.
//!
//! Release 0.1 wrote two layouts under the number 1, so [`layout`] tells them apart by content.
//! Layout 1b is the same as format 2. Layout 1a is converted:
//!
//! - [`ledger`] converts the state into a new checkpoint, and archives the history.
//! - [`conflicts`] carries the sectors' conflict logs over.
//! - [`local`] converts the node's own state, such as tasks and conversations.
//!
//! The old types are private to this folder. A type whose encoding is the same in both layouts is
//! not copied, so copy it here before you change it. The fixtures' tests fail otherwise.

mod conflicts;
mod layout;
mod ledger;
mod local;
mod receipt;

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

use self::layout::Layout;
pub(super) use self::ledger::export::{EXPORT_START, import};
use super::{Draft, Step};

pub(super) const STEP: Step = Step {
    summary: "update the data of version 0.1",
    check: |dir| Layout::of(dir).map(drop),
    write,
};

fn write(draft: &mut Draft) -> io::Result<()> {
    if Layout::of(draft.old_dir())? == Layout::B {
        return Ok(());
    }
    let mut notices = ledger::convert(draft)?;
    conflicts::convert(draft)?;
    notices.extend(local::convert(draft)?);
    draft.tell_owner(&notices)
}

/// Returns the error for a file whose content cannot be converted.
fn invalid(file: &Path, cause: impl Display) -> io::Error {
    let message = format!("cannot convert {}: {cause}", file.display());
    io::Error::new(ErrorKind::InvalidData, message)
}
