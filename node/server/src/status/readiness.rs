//! Readiness checks, and collection of the inputs for alerts.

use mesh30k_api::diagnosis::FindingKind as Kind;
use mesh30k_api::members::{MemberRow, ledger_outage};
use mesh30k_arrival::WarmUp;
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, TimeMs, Uftns};
use mesh30k_membership_core::sli::Share;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::public_port;
use mesh30k_types::time::round_us;

use crate::alerts::{AlertInputs, Outage, OwnAccount, ReportedProblem};
use crate::state::{ApiState, Member};

impl ApiState {
    /// Returns the reasons why this node is not ready.
    ///
    /// An outage of other nodes deliberately does not affect readiness. Otherwise one outage would
    /// make all healthy nodes fail their readiness probes too.
    pub(crate) fn not_ready(&self) -> Vec<ReportedProblem> {
        let ledger = self.ledger();
        let mut missing = problems_of_kind(Kind::Behind, self.halt());

        let readable = ledger
            .reader()
            .read(|state| query::validator_set(state))
            .and_then(|_| ledger.reader().read(|state| query::members(state)));
        match readable.and_then(|_| ledger.reader().outdated()) {
            Ok(outdated) => missing.extend(problems_of_kind(
                Kind::Upgrade,
                outdated.map(|outdated| outdated.to_string()),
            )),
            // The rest of the status omits what it cannot read, so this problem tells the operator
            // that it is incomplete.
            Err(error) => missing.push((
                Kind::NotReady,
                format!("cannot read the ledger: {error}; check this node's disk"),
            )),
        }

        missing.extend(problems_of_kind(Kind::Disk, ledger.disk().refusal()));
        missing.extend(problems_of_kind(
            Kind::NotReady,
            ledger.trust().checkpoint_warning(),
        ));

        let members = self.served_members();
        // Check for a pending recovery or snapshot before an outage. In those cases this node's
        // ledger is outdated, so its validator set is no evidence of an outage. `join` and `doctor`
        // print the `Paused` problem.
        if let Some(question) = ledger.trust().branch().question() {
            missing.push((Kind::Paused, question));
        } else if let Some(warning) = ledger.trust().snapshot_warning()
            && ledger.trust().branch().fork_warning().is_none()
        {
            missing.push((Kind::Paused, warning));
        } else if let Some(outage) = ledger_outage(&members) {
            match self.fork(&members) {
                Some(fork) => missing.push((Kind::Unreachable, fork)),
                None => missing.push((Kind::Paused, outage)),
            }
        } else if let Some(stalled) = ledger.health().stalled() {
            missing.extend(problems_of_kind(Kind::Unreachable, self.unreached_hint()));
            missing.push((Kind::Behind, stalled));
        }

        match self.member() {
            Ok(member) => {
                missing.extend(problems_of_kind(Kind::NotReady, member.mesh.not_ready()));
                if !member.arrival.warm_up().was_formed {
                    missing.extend(problems_of_kind(Kind::NotReady, self.unformed(member)));
                }
            }
            Err(_) if self.node().is_some() => missing.push((
                Kind::NotReady,
                "the node's services are starting".to_owned(),
            )),
            Err(_) => missing.push((
                Kind::NotReady,
                "this node is not registered on the ledger yet and is registering automatically"
                    .to_owned(),
            )),
        }
        missing
    }

    /// Describes a halt, with the commands that end it on this kind of network.
    fn halt(&self) -> Option<String> {
        let ledger = self.ledger();
        let reason = ledger.halt_state().reason()?;
        // Add no remedy if a recovery awaits acceptance, because its own message names the command.
        if ledger.trust().branch().question().is_some() {
            return Some(reason);
        }

        let has_members = ledger.reader().genesis().kind().is_membership_closed();
        let has_sole_authority = ledger.reader().read(|state| {
            let validators = query::validator_set(state)?;
            query::operators(state).map(|operators| operators.sole_authority(&validators).is_some())
        });
        let remedy = match (has_members, ledger.halt_state().is_forked()) {
            (true, true) => {
                " Run `mesh30k node recover --force` on an operator that has the branch to keep, \
                 and then `mesh30k node recover --accept OPERATOR` on the other halted members."
            }
            (true, false) => {
                " If the validators are at fault, run `mesh30k node recover --force` on an operator."
            }
            (false, true) if has_sole_authority == Ok(true) => {
                " To keep the validator's branch, its owner runs `mesh30k node recover --force`."
            }
            (false, _) => "",
        };
        Some(format!("{reason}{remedy}"))
    }

    /// Returns the reasons why the node's part of the mesh has not formed yet.
    fn unformed(&self, member: &Member) -> Vec<String> {
        let mut missing = member.mesh.unformed();
        // Wait for latency measurements only if the mesh has agents. Otherwise a new network would
        // deadlock: its validators must be ready before any agent can join. A private mesh never
        // waits, because some of its members may be asleep, and only the timing of its first events
        // would gain.
        let must_measure = !member.mesh.roster().sectors.is_empty()
            && !self
                .ledger()
                .reader()
                .genesis()
                .kind()
                .is_membership_closed();

        // Frozen agents are not measured, so a node that starts during a freeze would wait until
        // the thaw.
        let is_frozen = !member
            .mesh
            .freezes()
            .view()
            .list(member.mesh.now())
            .is_empty();
        if must_measure && !is_frozen {
            missing.extend(unmeasured(&member.arrival.warm_up()));
        }
        missing
    }

    /// Describes the fork if another member has recovered the mesh without this node.
    fn fork(&self, members: &[MemberRow]) -> Option<String> {
        if let Some(warning) = self.ledger().trust().branch().fork_warning() {
            return Some(warning);
        }
        let name = &members
            .iter()
            .find(|member| self.has_forked(member.node))?
            .name;
        Some(format!(
            "member {name} does not regard this machine as a member; ask an operator. If this \
             machine was removed, or a recovery undid its admission, stop this node and join with \
             a new token"
        ))
    }

    /// Returns the members, except those that this node refuses. It cannot tell whether those are
    /// online.
    fn served_members(&self) -> Vec<MemberRow> {
        let refused = self.ledger().reader().refused_members().unwrap_or_default();
        let mut members = crate::mesh::members::rows(self).unwrap_or_default();
        members.retain(|member| refused.iter().all(|other| other.node != member.node));
        members
    }

    /// Names the members that were not kept when this node was restored, until they are removed.
    fn refused_members(&self) -> Option<String> {
        let refused = self.ledger().reader().refused_members().ok()?;
        let names: Vec<&str> = refused.iter().map(|member| member.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "this node refuses {}, which you did not keep at the restore, or which such a \
                 member may have invited; run `mesh30k node recover --readmit NAME` for each that \
                 is still a member. Remove the others with `mesh30k mesh member remove NAME` on an \
                 operator, or with `mesh30k node recover` if the ledger is paused",
                names.join(", ")
            )
        })
    }

    /// Warns while a replaced validator may be making blocks on the other side of a partition.
    fn possible_fork(&self, members: &[MemberRow]) -> Option<String> {
        let branch = self.ledger().trust().branch();
        let name = &members
            .iter()
            .find(|member| !member.is_online && branch.is_unconfirmed(member.node))?
            .name;
        Some(format!(
            "a recovery replaced the validator {name}, which is offline and may still run the old \
             ledger; reconnect {name}, or run `mesh30k mesh member remove {name}` if it is \
             permanently lost"
        ))
    }

    /// Returns a troubleshooting hint if fewer than a quorum of validators are connected. The usual
    /// cause is that a validator's address has changed. An ordinary node needs only one hub.
    fn unreached_hint(&self) -> Option<String> {
        let hubs = self.ledger().reader().shared_roster().hubs();
        if hubs.is_ordinary() {
            let hint = "no hub is connected: if this machine is online, its hubs' addresses may \
                have changed; stop this node, and run `mesh30k join` with the network's current \
                URL";
            return hubs.connected().is_empty().then(|| hint.to_owned());
        }

        let validators = self
            .ledger()
            .reader()
            .read(|state| query::validator_set(state))
            .ok()?;
        let roster = self.ledger().reader().roster();
        let control = self.control();
        let is_reached =
            |peer: &PeerId| *peer == control.local_peer_id() || control.is_connected(peer);
        let peers = validators
            .0
            .iter()
            .filter_map(|validator| roster.peer_of(validator.node));
        unreached_sentence(
            peers.filter(is_reached).count(),
            validators.len(),
            validators.quorum(),
        )
    }

    /// Returns the problems that do not affect readiness, except a slow disk.
    pub(crate) fn warnings(&self) -> Vec<ReportedProblem> {
        let health = self.ledger().health();
        // Skip a warning that repeats the stall in `not_ready`. A private mesh keeps it, because
        // `not_ready` may report an outage instead of the stall.
        let is_stall_shown = !self
            .ledger()
            .reader()
            .genesis()
            .kind()
            .is_membership_closed();
        let silent = health
            .silent()
            .filter(|reason| !is_stall_shown || health.stalled().as_ref() != Some(reason));
        let mut warnings = problems_of_kind(Kind::Validator, silent);

        warnings.extend(problems_of_kind(Kind::Unreachable, self.refused_members()));
        let members = self.served_members();
        // An offline member has its own alert.
        if members
            .iter()
            .all(|member| member.is_online || member.is_temporary)
        {
            warnings.extend(problems_of_kind(
                Kind::Validator,
                self.ledger().health().missing_votes(),
            ));
        }
        if ledger_outage(&members).is_none() && self.ledger().trust().branch().question().is_none()
        {
            warnings.extend(problems_of_kind(Kind::Unreachable, self.fork(&members)));
        }

        warnings.extend(problems_of_kind(
            Kind::Disk,
            mesh30k_runtime::losses::warning(self.ledger().disk().path()),
        ));
        warnings.extend(problems_of_kind(
            Kind::Validator,
            self.possible_fork(&members),
        ));
        warnings.extend(problems_of_kind(
            Kind::Unreachable,
            self.ledger().trust().branch().removal_warning(),
        ));
        warnings.extend(problems_of_kind(
            Kind::Upgrade,
            self.ledger().reader().upgrade_warning(),
        ));
        warnings.extend(problems_of_kind(
            Kind::Unreachable,
            super::slowness::links(self),
        ));
        let copy = self
            .copy_report()
            .and_then(|report| report.warning(clock::monotonic()));
        warnings.extend(problems_of_kind(Kind::Unreachable, copy));
        warnings.extend(crate::mesh::versions::warnings(self, &members));
        let now = TimeMs(clock::wall_ms());
        warnings.extend(problems_of_kind(
            Kind::Feed,
            self.grid().into_iter().flat_map(|grid| grid.warnings(now)),
        ));

        let Ok(member) = self.member() else {
            return warnings;
        };
        warnings.extend(problems_of_kind(Kind::Down, member.mesh.gone()));
        warnings.extend(problems_of_kind(Kind::Model, member.gateway.alerts(now)));
        warnings.extend(problems_of_kind(
            Kind::Arrival,
            timing_attack(member.arrival.warm_up().locked),
        ));
        if member.arrival.warm_up().was_formed {
            // Measuring the links of a new agent is routine and needs no action, so it is not a
            // warning.
            warnings.extend(problems_of_kind(Kind::Mesh, member.mesh.unformed()));
        }
        warnings
    }

    pub(crate) fn alert_inputs(&self) -> AlertInputs {
        let clock = self
            .member()
            .ok()
            .map(|member| member.mesh.clock().reading())
            .filter(|clock| clock.bound_us.is_finite());
        AlertInputs {
            not_ready: self.not_ready(),
            silence_ms: self.ledger().health().silence_ms(),
            slow_disk: super::slowness::disk(self),
            warnings: self.warnings(),
            clock_offset_us: clock.map_or(0, |clock| round_us(clock.offset_us)),
            system_ahead_us: clock::system_ahead_us(),
            clock_bound_us: clock.map(|clock| round_us(clock.bound_us).unsigned_abs()),
            account: self.account().and_then(|id| {
                self.ledger()
                    .reader()
                    .read(|state| own_account(state, id))
                    .ok()
            }),
            network_ends: self.network_ends(),
            file_expires: public_port::file_expiry(),
            outage: self
                .member()
                .map(|member| self.outage(member))
                .unwrap_or_default(),
            last_event: self
                .member()
                .ok()
                .and_then(|member| member.arrival.last_ended_action()),
            drain: self
                .member()
                .ok()
                .and_then(|member| member.tasks.machine().drain_finding()),
        }
    }

    fn outage(&self, Member { mesh, .. }: &Member) -> Outage {
        if self
            .ledger()
            .reader()
            .genesis()
            .kind()
            .is_membership_closed()
        {
            let members = self.served_members().into_iter();
            let names = members
                .filter(|member| !member.is_online && !member.is_temporary)
                .map(|member| member.name)
                .collect();
            return Outage {
                names,
                ..Outage::default()
            };
        }

        let roster = mesh.roster();
        let mut down = super::offline::confirmed(self, mesh);
        let is_self_reported_down = down.remove(&mesh.me());
        down.retain(|node| !self.ledger().reader().shared_roster().may_be_absent(*node));

        let agents: usize = down
            .iter()
            .map(|node| roster.hosted_by(*node).count())
            .sum();
        let blocks_finality = self
            .ledger()
            .reader()
            .read(|state| query::validator_set(state))
            .is_ok_and(|validators| {
                validators
                    .0
                    .iter()
                    .filter(|validator| !down.contains(&validator.node))
                    .count()
                    < validators.quorum()
            });
        Outage {
            nodes: down.into_iter().collect(),
            names: Vec::new(),
            agents: Share::new(agents as u64, roster.agents.values().count() as u64),
            blocks_finality,
            is_self_reported_down,
        }
    }
}

fn problems_of_kind(
    kind: Kind,
    sentences: impl IntoIterator<Item = String>,
) -> Vec<ReportedProblem> {
    sentences
        .into_iter()
        .map(|sentence| (kind, sentence))
        .collect()
}

fn own_account(state: &dyn StateRead, id: AccountId) -> Result<OwnAccount, StateError> {
    let mut roles = Vec::new();
    for role in [
        ElectedRole::Oracle,
        ElectedRole::Reviewer,
        ElectedRole::Guardian,
    ] {
        roles.extend(query::role(state, role, &id)?.and_then(|term| Some((role, term.until?))));
    }

    let balance = query::account(state, &id)?.unwrap_or_default().balance;
    let funds = Uftns(balance.0.saturating_add(query::grant(state, &id)?.0));
    let pays_fees = query::base_fee(state)?.0 > 0;
    Ok(OwnAccount {
        id,
        funds,
        pays_fees,
        locked_until: query::jail(state, &id)?.map(|jail| jail.until),
        roles,
    })
}

/// Returns a progress message while link latencies are still being measured. Events cannot be
/// planned accurately until most links have been measured.
fn unmeasured(warm: &WarmUp) -> Option<String> {
    if warm.is_formed() {
        return None;
    }
    let message = match warm.led.saturating_sub(warm.led_warm) {
        0 => format!(
            "links are being measured: {} of {} are done",
            warm.mesh_warm, warm.mesh
        ),
        own => {
            format!(
                "links are being measured: {} of {} are done, {own} are pending on this node",
                warm.mesh_warm, warm.mesh
            )
        }
    };
    Some(message)
}

/// Describes a calibration lock, if `locked` agents are affected.
fn timing_attack(locked: u32) -> Option<String> {
    if locked == 0 {
        return None;
    }
    Some(format!(
        "suspected timing attack: {locked} agents reported false processing times, so their \
         calibration is locked; `mesh30k node logs` on their cluster lead names them"
    ))
}

fn unreached_sentence(reached: usize, all: usize, quorum: usize) -> Option<String> {
    if reached >= quorum {
        return None;
    }
    Some(format!(
        "{reached} of {all} validators are connected, {quorum} are needed: if the others are \
         running, their addresses may have changed; add one to `network.bootstrap` and restart \
         this node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_quorum_suggests_bootstrap_address() {
        let said = unreached_sentence(1, 4, 3).unwrap();
        assert!(
            said.starts_with("1 of 4 validators are connected, 3 are needed")
                && said.contains("network.bootstrap")
        );
        assert_eq!(
            unreached_sentence(3, 4, 3),
            None,
            "they are there and do not agree: addresses are not the matter"
        );
    }
}
