//! Imports a ledger export of any release.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, Result};
use mesh30k_chain::database::export;
use mesh30k_home::config::Config;
use mesh30k_ledger::types::Height;

use super::format_1a;

/// Imports an export into a stopped node whose ledger is still at genesis. Returns the new height.
/// `announce` receives a sentence about each thing that a conversion has settled.
///
/// # Errors
/// The export cannot be read or is rejected. The ledger is then unchanged.
pub fn import(config: &Config, mut file: impl BufRead, announce: &dyn Fn(&str)) -> Result<Height> {
    let mut start = Vec::new();
    file.by_ref()
        .take(format_1a::EXPORT_START.len() as u64)
        .read_to_end(&mut start)
        .context("cannot read the export")?;
    let file = start.as_slice().chain(file);
    if start != format_1a::EXPORT_START {
        return Ok(export::import(config, file)?);
    }

    let (height, notices) = format_1a::import(config, file)?;
    for notice in &notices {
        announce(notice);
    }
    Ok(height)
}
