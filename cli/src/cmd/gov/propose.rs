//! `mesh30k gov propose`: the arguments of each kind of proposal, and the proposal that they build.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args, Subcommand};
use mesh30k_ledger::features::freeze::{FreezeChange, MAX_VOTED_FREEZE_MS};
use mesh30k_ledger::features::governance::{
    Canary, CarbonTableChange, CreditImport, ElectedRole, Metric, ParameterChange, ProposalKind,
    RoleChange, Stream, TreasuryPayment,
};
use mesh30k_ledger::features::policy::PolicyChange;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{
    CarbonMass, PolicyTarget, ProposalId, Region, RegionError, Scope, SectorId, Uftns, decimal,
};

use super::proposing::{self, Details, Proposer};
use super::seats;
use crate::exit::UsageError;
use crate::parameter_values;
use crate::render::Output;
use crate::seat_risk::Consent;
use crate::session::Session;
use crate::when::{SECOND_MS, Span};

#[derive(Subcommand)]
pub(crate) enum Kind {
    /// Propose new parameter values, for the whole mesh or first for a canary.
    #[command(after_help = "Examples:\n  \
        mesh30k gov propose parameters \"longer votes\" voting_ms=3d quorum_ppm=33.4% --key \
        alice\n  \
        mesh30k gov propose parameters \"more time to arm\" hold_margin_ms=40 --canary 0,1 \
        --metric arrival_rate_ppm --bound 99%")]
    Parameters(ParameterArgs),
    /// Propose a statement that changes nothing on the ledger.
    #[command(
        after_help = "Example: mesh30k gov propose text \"adopt the code of conduct\" \
            --description-file conduct.md"
    )]
    Text {
        /// One-line title of the proposal.
        title: String,
        #[command(flatten)]
        details: Details,
    },
    /// Propose a payment from the treasury, at once or as a stream.
    #[command(after_help = "Examples:\n  \
        mesh30k gov propose pay 500 bob --description \"security audit\" --key alice\n  \
        mesh30k gov propose pay 1200 bob --times 12 --every 30d --key alice")]
    Pay(PayArgs),
    /// Propose stopping the remaining payments of a treasury stream.
    #[command(after_help = "Example: mesh30k gov propose stop-stream 4 --key alice")]
    StopStream {
        /// ID of the proposal that started the stream.
        proposal: ProposalId,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose appointing an account to a role for one term.
    #[command(after_help = "Example: mesh30k gov propose role reviewer bob --key alice")]
    Role(RoleArgs),
    /// Propose removing an account from a role.
    #[command(after_help = "Example: mesh30k gov propose remove-role reviewer bob --key alice")]
    RemoveRole(RoleArgs),
    /// Propose a validator or its new key; the node gets the seat once it is up and in sync.
    #[command(after_help = "Example: mesh30k gov propose validator 5 \
        6b23c0d5f35d1b11f9b683f0b0a617355deb11277d91ae091d399c655b87940d --key alice")]
    Validator {
        /// A node ID; the node must have bonded stake as a validator.
        node: String,
        /// The node's validator key, as shown by `mesh30k node identity` on its machine.
        validator_key: PublicKey,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose a standby, which takes the seat of a validator that is dead or leaves.
    #[command(after_help = "Example: mesh30k gov propose standby 5 \
        6b23c0d5f35d1b11f9b683f0b0a617355deb11277d91ae091d399c655b87940d --key alice")]
    Standby {
        /// A node ID; the node must have bonded stake as a validator.
        node: String,
        /// The node's validator key, as shown by `mesh30k node identity` on its machine.
        validator_key: PublicKey,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose removing a validator or a candidate; to leave yourself, use `node leave`.
    #[command(
        after_help = "Example: mesh30k gov propose remove-validator 2 --title \"node 2 retires\" \
            --key alice"
    )]
    RemoveValidator {
        /// The validator's node ID.
        node: String,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose replacing some of the operator keys.
    #[command(
        after_help = "Example: mesh30k gov propose operators --remove ana --add dan --key alice"
    )]
    Operators(seats::OperatorArgs),
    /// Propose a freeze, which operators cannot thaw.
    #[command(
        after_help = "Example: mesh30k gov propose freeze --scope sector:1 --duration 2d \
            --emergency --key alice"
    )]
    Freeze(FreezeArgs),
    /// Propose ending a freeze; operators and guardians then cannot freeze that scope again for a
    /// while.
    #[command(after_help = "Example: mesh30k gov propose thaw --scope sector:1 --key alice")]
    Thaw(ThawArgs),
    /// Propose that hosts refuse a module, an agent or a skill.
    #[command(
        after_help = "Example: mesh30k gov propose deny agent:17 --description \"leaks inputs\" \
            --emergency --key alice"
    )]
    Deny(DenyArgs),
    /// Propose lifting the denial of a module, an agent or a skill.
    #[command(after_help = "Example: mesh30k gov propose allow agent:17 --key alice")]
    Allow {
        /// module:HASH, agent:N or skill:NAME.
        target: PolicyTarget,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose changes to the carbon intensities, the access list or the list of climate-vulnerable
    /// regions.
    #[command(
        after_help = "Example: mesh30k gov propose carbon-tables --source \"Ember 2027\" \
            --intensity US=369.5 --access KE=yes"
    )]
    CarbonTables(CarbonTableArgs),
    /// Propose importing carbon credits from an external registry; the registry must have retired
    /// them for this transfer.
    #[command(
        after_help = "Example: mesh30k gov propose import-credits 2.5t bob --source \"Registry X, \
            serial 1-2500\" --key alice"
    )]
    ImportCredits(ImportArgs),
    /// Propose restoring the values that an executed proposal replaced.
    #[command(after_help = "Example: mesh30k gov propose revert 3 --key alice")]
    Revert {
        /// ID of the executed proposal.
        proposal: ProposalId,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        by: Proposer,
    },
}

impl Kind {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Parameters(args) => args.run(session),
            Self::Text { title, details } => details.open(session, title, ProposalKind::Text),
            Self::Pay(args) => args.run(session),
            Self::StopStream { proposal, by } => {
                let summary = format!("stop the stream of proposal {proposal}");
                by.propose(session, summary, ProposalKind::StopStream(proposal))
            }
            Self::Role(args) => args.run(session, true),
            Self::RemoveRole(args) => args.run(session, false),
            Self::Validator {
                node,
                validator_key,
                by,
            } => seats::propose(session, &node, Some(validator_key), by),
            Self::Standby {
                node,
                validator_key,
                by,
            } => seats::propose_standby(session, &node, validator_key, by),
            Self::RemoveValidator { node, consent, by } => {
                consent.ask(session, session.node(&node)?)?;
                seats::propose(session, &node, None, by)
            }
            Self::Operators(args) => args.run(session),
            Self::Freeze(args) => args.run(session),
            Self::Thaw(args) => args.run(session),
            Self::Deny(args) => args.run(session),
            Self::Allow { target, by } => {
                let summary = format!("allow {target}");
                by.propose(
                    session,
                    summary,
                    ProposalKind::Policy(PolicyChange {
                        target,
                        denied: false,
                    }),
                )
            }
            Self::CarbonTables(args) => args.run(session),
            Self::ImportCredits(args) => args.run(session),
            Self::Revert {
                proposal,
                consent,
                by,
            } => proposing::revert(session, proposal, &consent, by),
        }
    }
}

/// Arguments of `mesh30k gov propose parameters`.
#[derive(Args)]
pub(crate) struct ParameterArgs {
    /// One-line title of the proposal.
    title: String,
    /// Parameters and their new values, such as 3d, 100FTNS or 33.4%; `mesh30k gov info parameters`
    /// lists the names.
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parameter_values::change)]
    changes: Vec<ParameterChange>,
    /// Try the values on these sectors first. The ledger then widens or rolls back the change
    /// automatically.
    #[arg(long, value_name = "SECTORS", value_delimiter = ',', requires_all = ["metric", "bound"])]
    canary: Vec<SectorId>,
    /// Metric that judges the canary: arrival_rate_ppm, quorum_rate_ppm or cascade_p95_ms.
    #[arg(long, requires = "canary")]
    metric: Option<Metric>,
    /// Worst acceptable value of the metric, such as 99% or 800ms.
    #[arg(long, value_name = "VALUE", requires = "canary")]
    bound: Option<String>,
    /// Time for which the canary runs.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "1h",
        requires = "canary"
    )]
    duration: Span,
    #[command(flatten)]
    details: Details,
}

impl ParameterArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            title,
            changes,
            canary,
            metric,
            bound,
            duration,
            details,
        } = self;

        // If the user omits the title, the first change takes its place and would be missing from
        // the proposal.
        ensure!(
            !title.contains('=') || title.contains(' '),
            UsageError(format!(
                "the title `{title}` looks like a change; put a title before the first NAME=VALUE"
            ))
        );

        let kind = match metric.zip(bound) {
            Some((metric, bound)) => ProposalKind::Canary(Canary {
                changes,
                sectors: canary.into_iter().collect(),
                metric,
                bound: parameter_values::in_unit_of(metric.name(), &bound)
                    .map_err(|error| UsageError(error.to_string()))?,
                duration_ms: duration.ms,
            }),
            None => ProposalKind::Parameter(changes),
        };
        details.open(session, title, kind)
    }
}

/// Arguments of `mesh30k gov propose pay`.
#[derive(Args)]
pub(crate) struct PayArgs {
    /// Total amount, in FTNS.
    amount: Uftns,
    /// Recipient: an address (ftns1...), node:N, a key name or a member name.
    to: String,
    /// Split the amount into this number of payments.
    #[arg(long, value_name = "N", requires = "every")]
    times: Option<u32>,
    /// Interval between the payments.
    #[arg(long, value_name = "DURATION", requires = "times")]
    every: Option<Span>,
    #[command(flatten)]
    by: Proposer,
}

impl PayArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            amount,
            to: named,
            times,
            every,
            by,
        } = self;
        let stream = times.zip(every).map(|(payments, every)| Stream {
            payments,
            every_ms: every.ms,
        });
        let payment = TreasuryPayment {
            to: session.account(&named)?,
            amount,
            stream,
        };
        by.propose(
            session,
            format!("pay {amount} from the treasury to {named}"),
            ProposalKind::Treasury(payment),
        )
    }
}

/// Arguments of `mesh30k gov propose role` and `remove-role`.
#[derive(Args)]
pub(crate) struct RoleArgs {
    /// Role: oracle, reviewer or guardian.
    role: ElectedRole,
    /// An address (ftns1...), node:N, a key name or a member name.
    account: String,
    #[command(flatten)]
    by: Proposer,
}

impl RoleArgs {
    fn run(self, session: &Session, appointed: bool) -> Result<Output> {
        let Self {
            role,
            account: named,
            by,
        } = self;
        let change = RoleChange {
            role,
            account: session.account(&named)?,
            appointed,
        };
        let verb = if appointed { "appoint" } else { "dismiss" };
        by.propose(
            session,
            format!("{verb} {named} as {role}"),
            ProposalKind::Role(change),
        )
    }
}

/// The option with which a guardian proposes on the emergency track.
#[derive(Args)]
struct Urgency {
    /// Also send your signal, as a guardian, to put the change in force at once; it lapses unless
    /// the vote passes.
    #[arg(long)]
    emergency: bool,
}

impl Urgency {
    fn propose(
        &self,
        session: &Session,
        by: Proposer,
        summary: String,
        kind: ProposalKind,
    ) -> Result<Output> {
        if self.emergency {
            by.propose_and_enact(session, summary, kind)
        } else {
            by.propose(session, summary, kind)
        }
    }
}

/// Arguments of `mesh30k gov propose thaw`.
#[derive(Args)]
pub(crate) struct ThawArgs {
    /// Scope: global, sector:N, cluster:N-M or agent:N.
    #[arg(long, default_value = "global")]
    scope: Scope,
    #[command(flatten)]
    by: Proposer,
}

impl ThawArgs {
    fn run(self, session: &Session) -> Result<Output> {
        self.by.propose(
            session,
            format!("thaw {}", self.scope),
            ProposalKind::Thaw(self.scope),
        )
    }
}

/// Arguments of `mesh30k gov propose freeze`.
#[derive(Args)]
pub(crate) struct FreezeArgs {
    /// End the freeze automatically this long after it takes effect, at most 30 days.
    #[arg(long, value_name = "DURATION", default_value = "1d")]
    #[arg(value_parser = Span::within(SECOND_MS, MAX_VOTED_FREEZE_MS))]
    duration: Span,
    #[command(flatten)]
    urgency: Urgency,
    #[command(flatten)]
    target: ThawArgs,
}

impl FreezeArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            duration,
            urgency,
            target: ThawArgs { scope, by },
        } = self;
        let kind = ProposalKind::Freeze(FreezeChange {
            scope,
            duration_ms: duration.ms,
        });
        urgency.propose(session, by, format!("freeze {scope} for {duration}"), kind)
    }
}

/// Arguments of `mesh30k gov propose deny`.
#[derive(Args)]
pub(crate) struct DenyArgs {
    /// module:HASH, agent:N or skill:NAME.
    target: PolicyTarget,
    #[command(flatten)]
    urgency: Urgency,
    #[command(flatten)]
    by: Proposer,
}

impl DenyArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            target,
            urgency,
            by,
        } = self;
        let summary = format!("deny {target}");
        urgency.propose(
            session,
            by,
            summary,
            ProposalKind::Policy(PolicyChange {
                target,
                denied: true,
            }),
        )
    }
}

/// Arguments of `mesh30k gov propose carbon-tables`.
#[derive(Args)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub(crate) struct CarbonTableArgs {
    /// The data set that the values come from.
    #[arg(long)]
    source: String,
    /// Set a region's grid intensity in grams of CO2e per kWh, or remove it with REGION=none; can
    /// be repeated.
    #[arg(long, group = "changes", value_name = "REGION=GRAMS", value_parser = intensity)]
    intensity: Vec<(Region, Option<u32>)>,
    /// Add a region to the access list or remove it; can be repeated.
    #[arg(long, group = "changes", value_name = "REGION=yes|no", value_parser = membership)]
    access: Vec<(Region, bool)>,
    /// Add a region to the list of climate-vulnerable regions or remove it; can be repeated.
    #[arg(long, group = "changes", value_name = "REGION=yes|no", value_parser = membership)]
    vulnerable: Vec<(Region, bool)>,
    #[command(flatten)]
    by: Proposer,
}

impl CarbonTableArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let change = CarbonTableChange {
            source: self.source,
            intensities: BTreeMap::from_iter(self.intensity),
            access: BTreeMap::from_iter(self.access),
            vulnerable: BTreeMap::from_iter(self.vulnerable),
        };
        self.by.propose(
            session,
            "update the carbon tables".to_owned(),
            ProposalKind::CarbonTables(change),
        )
    }
}

/// An invalid `REGION=VALUE` argument.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RegionValueError {
    #[error("expected a region, `=` and a value")]
    NotAssignment,
    #[error(transparent)]
    Region(#[from] RegionError),
    #[error("expected grams per kWh with at most three decimals, such as 369.5, or `none`")]
    Intensity,
    #[error("expected `yes` or `no` after the region")]
    Membership,
}

fn region_and_value(text: &str) -> Result<(Region, &str), RegionValueError> {
    let (region, value) = text
        .split_once('=')
        .ok_or(RegionValueError::NotAssignment)?;
    Ok((region.parse::<Region>()?, value))
}

/// Parses `REGION=GRAMS` into milligrams per kWh, and `REGION=none` into `None`.
fn intensity(text: &str) -> Result<(Region, Option<u32>), RegionValueError> {
    let (region, grams) = region_and_value(text)?;
    if grams == "none" {
        return Ok((region, None));
    }
    let mg = decimal(grams, 3).ok().and_then(|mg| u32::try_from(mg).ok());
    Ok((region, Some(mg.ok_or(RegionValueError::Intensity)?)))
}

fn membership(text: &str) -> Result<(Region, bool), RegionValueError> {
    match region_and_value(text)? {
        (region, "yes") => Ok((region, true)),
        (region, "no") => Ok((region, false)),
        _ => Err(RegionValueError::Membership),
    }
}

/// Arguments of `mesh30k gov propose import-credits`.
#[derive(Args)]
pub(crate) struct ImportArgs {
    /// Amount of CO2e, with a unit: t, kg, g, mg or ug.
    amount: CarbonMass,
    /// Recipient: an address (ftns1...), node:N, a key name or a member name.
    to: String,
    /// Name of the external carbon registry and the credits' serial numbers, at most 200 bytes.
    #[arg(long)]
    source: String,
    #[command(flatten)]
    by: Proposer,
}

impl ImportArgs {
    fn run(self, session: &Session) -> Result<Output> {
        let Self {
            amount,
            to: named,
            source,
            by,
        } = self;
        let import = CreditImport {
            to: session.account(&named)?,
            amount_ug: amount.0,
            source,
        };
        by.propose(
            session,
            format!("import {amount} of carbon credits for {named}"),
            ProposalKind::CreditImport(import),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_carbon_table_entries() {
        let kenya: Region = "KE".parse().unwrap();
        assert_eq!(
            [intensity("KE=69.5"), intensity("KE=none")],
            [Ok((kenya, Some(69_500))), Ok((kenya, None))]
        );
        assert_eq!(
            [membership("KE=yes"), membership("KE=no")],
            [Ok((kenya, true)), Ok((kenya, false))]
        );
        for invalid in ["KE", "Kenya=1", "KE=", "KE=-1", "KE=0.0001", "KE=5000000"] {
            assert!(
                intensity(invalid).is_err() && membership(invalid).is_err(),
                "{invalid}"
            );
        }
    }
}
