//! Reads and writes of freezes. All writes go through this file, which keeps the global freeze
//! clock in step.

use std::mem::discriminant;

use super::{FreezeBar, FreezeRecord, MAX_FREEZE_MS};
use crate::features::topology::{AgentRecord, ClusterRecord, SectorRecord};
use crate::records::Due;
use crate::rejection::Rejection;
use crate::state::{StateError, decode_record};
use crate::types::Scope;
use crate::working::leap::Leap;
use crate::working::{ExecError, WorkingState};

impl WorkingState<'_> {
    /// Returns the freezes of exactly this scope.
    pub(super) fn freezes(&self, scope: &Scope) -> Result<Vec<FreezeRecord>, StateError> {
        Ok(self.read(&FreezeRecord::key(scope))?.unwrap_or_default())
    }

    /// Rejects if exactly this scope is frozen.
    pub(crate) fn must_not_be_frozen(&self, scope: Scope) -> Result<(), ExecError> {
        if let Some(until) = self
            .freezes(&scope)?
            .iter()
            .map(|freeze| freeze.until)
            .max()
        {
            return Err(Rejection::Frozen { scope, until }.into());
        }
        Ok(())
    }

    /// Rejects if a voted thaw bars operators and guardians from freezing this scope.
    pub(super) fn must_not_be_barred(&self, scope: Scope) -> Result<(), ExecError> {
        for barred in [Scope::Global, scope] {
            if let Some(bar) = self.read::<FreezeBar>(&FreezeBar::key(&barred))? {
                bar.check(scope, self.now)?;
            }
        }
        Ok(())
    }

    /// Rejects a sector, cluster or agent that does not exist.
    pub(super) fn must_know_scope(&self, scope: &Scope) -> Result<(), ExecError> {
        let key = match scope {
            Scope::Global => return Ok(()),
            Scope::Sector(sector) => SectorRecord::key(*sector),
            Scope::Cluster(cluster) => ClusterRecord::key(*cluster),
            Scope::Agent(agent) => AgentRecord::key(*agent),
        };
        if self.get(&key)?.is_some() {
            Ok(())
        } else {
            Err(Rejection::UnknownScope(*scope).into())
        }
    }

    /// Stores a freeze. It replaces an earlier freeze of the same scope by the same authority.
    pub(super) fn impose_freeze(&mut self, freeze: FreezeRecord) -> Result<(), StateError> {
        let scope = freeze.scope;
        let mut freezes = self.freezes(&scope)?;
        freezes.retain(|other| discriminant(&other.by) != discriminant(&freeze.by));
        self.schedule(freeze.until, &Due::FreezeEnds(scope));
        freezes.push(freeze);
        self.store_freezes(&scope, freezes);
        Ok(())
    }

    /// Lifts the matching freezes of one scope, and returns them.
    pub(super) fn lift_freezes(
        &mut self,
        scope: &Scope,
        is_lifted: impl Fn(&FreezeRecord) -> bool,
    ) -> Result<Vec<FreezeRecord>, StateError> {
        let (lifted, remaining): (Vec<_>, Vec<_>) =
            self.freezes(scope)?.into_iter().partition(is_lifted);
        if !lifted.is_empty() {
            self.store_freezes(scope, remaining);
        }
        Ok(lifted)
    }

    /// Lifts the matching freezes of all scopes. The work is bounded by the number of sectors,
    /// clusters and agents.
    pub(crate) fn lift_freezes_everywhere(
        &mut self,
        is_lifted: impl Fn(&FreezeRecord) -> bool,
    ) -> Result<(), StateError> {
        for (key, value) in self.scan(FreezeRecord::PREFIX, usize::MAX)? {
            if let Some(freeze) = decode_record::<Vec<FreezeRecord>>(&key, &value)?.first() {
                self.lift_freezes(&freeze.scope, &is_lifted)?;
            }
        }
        Ok(())
    }

    /// Moves the end of each freeze and bar by a leap in block time, so that its remaining time is
    /// unchanged.
    pub(crate) fn shift_freezes(&mut self, leap: Leap) -> Result<(), StateError> {
        for (key, value) in self.scan(FreezeRecord::PREFIX, usize::MAX)? {
            let mut freezes: Vec<FreezeRecord> = decode_record(&key, &value)?;
            for freeze in &mut freezes {
                freeze.until =
                    leap.reschedule(self, freeze.until, &Due::FreezeEnds(freeze.scope))?;
            }
            self.write(key, &freezes);
        }

        for (key, value) in self.scan(FreezeBar::PREFIX, usize::MAX)? {
            let bar: FreezeBar = decode_record(&key, &value)?;
            let until = leap.shift(bar.until);
            self.schedule(until.plus_ms(MAX_FREEZE_MS), &Due::FreezeEnds(bar.scope));
            self.write(key, &FreezeBar { until, ..bar });
        }

        let globals = self.globals_mut();
        globals.frozen_since = globals.frozen_since.map(|since| leap.shift(since));
        Ok(())
    }

    fn store_freezes(&mut self, scope: &Scope, freezes: Vec<FreezeRecord>) {
        if *scope == Scope::Global {
            let now = self.now;
            let globals = self.globals_mut();
            if freezes.is_empty() {
                globals.frozen_ms = globals.frozen_ms_at(now);
                globals.frozen_since = None;
            } else {
                globals.frozen_since.get_or_insert(now);
            }
        }
        if freezes.is_empty() {
            self.remove(FreezeRecord::key(scope));
        } else {
            self.write(FreezeRecord::key(scope), &freezes);
        }
    }
}
