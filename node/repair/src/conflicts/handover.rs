//! Hands a sector's conflict log over to the next generation of its Raft group, which starts with
//! an empty state.
//!
//! Each voter keeps a [`LogCopy`] on disk. If it also votes in a later generation, it sends the
//! copy to that generation's coordinator. A sector without conflicts causes no files and no
//! messages.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use mesh30k_ledger::types::{SectorId, TimeMs};
use mesh30k_membership::sectors::{SharedVoterState, group_of};
use mesh30k_membership_core::conflict::LogCopy;
use mesh30k_platform::files::{if_present, set_aside};
use mesh30k_runtime::supervise::spawn_blocking;
use mesh30k_runtime::{clock, private_file, shared_tick};

use super::handle::ConflictHandle;
use super::wire::{ConflictError, Inherit, PAGE_MAX};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a voter repeats the records that the coordinator has not accepted.
const RESEND_MS: u64 = 30_000;
/// Number of records per request. They must also fit in one Raft entry.
const RECORDS_PER_REQUEST: usize = PAGE_MAX / 2;

/// The handover of one sector's log.
struct Handover {
    file: PathBuf,
    copy: LogCopy,
    is_saved: bool,
    /// The generation and the monotonic time of the last complete attempt.
    sent: Option<(u32, TimeMs)>,
    /// The voter state from the previous iteration. If its Raft group has ended since then, this
    /// still holds that group's final records.
    voter_state: Option<SharedVoterState>,
}

/// Keeps a copy in `dir` for each sector in which this node votes. Never returns.
pub(super) async fn run(handle: &ConflictHandle, dir: &Path) {
    let mut handovers: BTreeMap<SectorId, Handover> = BTreeMap::new();
    loop {
        let voted_in: Vec<SectorId> = handle
            .mesh
            .roster()
            .sectors_voted_in_by(handle.mesh.me())
            .collect();
        for &sector in &voted_in {
            let Entry::Vacant(vacant) = handovers.entry(sector) else {
                continue;
            };
            match Handover::open(dir.join(sector.0.to_string())).await {
                Ok(handover) => _ = vacant.insert(handover),
                Err(error) => {
                    tracing::warn!(rate_limited = true, %error, %sector, "cannot read the conflict log's copy")
                }
            }
        }

        for (&sector, handover) in &mut handovers {
            handover.follow(handle.mesh.sectors().voter_groups().state(sector));
            if let Err(error) = handover.save().await {
                tracing::warn!(rate_limited = true, %error, %sector, "cannot save the conflict log's copy");
            }
            if let Err(error) = handover.send(handle, sector).await {
                tracing::debug!(%error, %sector, "cannot hand over the conflict log; will retry");
            }
        }

        handovers.retain(|sector, _| voted_in.contains(sector));
        shared_tick::sleep(POLL_INTERVAL).await;
    }
}

/// Returns an empty copy if the file is missing, or is damaged and now set aside. Blocks.
fn read_copy(file: &Path) -> io::Result<LogCopy> {
    let Some(bytes) = if_present(fs::read(file))? else {
        return Ok(LogCopy::default());
    };
    if let Some(copy) = LogCopy::from_bytes(&bytes) {
        return Ok(copy);
    }

    let kept = set_aside(file)?;
    tracing::warn!(file = %kept.display(), "the conflict log's copy is damaged; copying the log again");
    Ok(LogCopy::default())
}

impl Handover {
    async fn open(file: PathBuf) -> io::Result<Self> {
        let path = file.clone();
        let copy = spawn_blocking("conflict-copy", move || read_copy(&path)).await??;
        Ok(Self {
            file,
            copy,
            is_saved: true,
            sent: None,
            voter_state: None,
        })
    }

    fn follow(&mut self, current: Option<SharedVoterState>) {
        let previous = std::mem::replace(&mut self.voter_state, current);
        for shared in previous.iter().chain(&self.voter_state) {
            let voter = shared.lock();
            let has_changed = self
                .copy
                .follow(voter.state.applied().generation(), voter.state.conflicts());
            self.is_saved &= !has_changed;
        }
    }

    async fn save(&mut self) -> io::Result<()> {
        if !self.is_saved {
            let file = self.file.clone();
            let copy = self.copy.clone();
            let saved = spawn_blocking("conflict-copy", move || {
                private_file::replace(&file, &copy.to_bytes())
            })
            .await?;
            saved.map_err(io::Error::other)?;
            self.is_saved = true;
        }
        Ok(())
    }

    async fn send(
        &mut self,
        handle: &ConflictHandle,
        sector: SectorId,
    ) -> Result<(), ConflictError> {
        let generation = group_of(&handle.mesh.roster(), sector).generation;
        // Wait until the new group runs here. Before that, the old group may still add records.
        let running = self
            .voter_state
            .as_ref()
            .map(|shared| shared.lock().state.applied().generation());
        let now = clock::monotonic();
        let is_recent = self
            .sent
            .is_some_and(|(to, at)| to == generation && now.since_ms(at) < RESEND_MS);
        if running != Some(generation) || is_recent {
            return Ok(());
        }

        let pending = self.copy.pending(generation);
        let mut unconfirmed = Vec::new();
        for page in pending.chunks(RECORDS_PER_REQUEST) {
            let request = Inherit {
                sector,
                generation,
                history: page.to_vec(),
            };
            let logged = handle.ask_sector(sector, request).await?;
            let refused = page.iter().zip(logged).filter(|(_, is_logged)| !is_logged);
            unconfirmed.extend(refused.map(|(case, _)| case.clone()));
        }

        self.is_saved &= unconfirmed.len() == pending.len();
        self.copy.on_inherited(generation, unconfirmed);
        self.sent = Some((generation, now));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_copy_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("0");
        fs::write(&file, "garbage").unwrap();

        read_copy(&file).unwrap();
        assert_eq!(fs::read(dir.path().join("0.damaged")).unwrap(), b"garbage");
    }
}
