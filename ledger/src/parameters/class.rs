//! How each parameter is governed and displayed.

use super::Parameter;
use crate::types::{SpanMs, Topic, Track};

impl Parameter {
    /// Returns the track of a proposal that changes this parameter.
    ///
    /// A parameter is constitutional if it affects voting, offices, the fees that voters pay, minting or payments from
    /// the treasury.
    #[must_use]
    pub const fn track(self) -> Track {
        self.class().0
    }

    /// Returns the topic of a proposal that changes this parameter.
    #[must_use]
    pub const fn topic(self) -> Topic {
        self.class().1
    }

    /// Returns whether a canary may try the parameter in some sectors. Safety and money parameters never qualify.
    #[must_use]
    pub const fn is_tunable(self) -> bool {
        matches!(self, Self::HoldMarginMs | Self::ArrivalPpm)
    }

    /// Formats a value with the unit in the parameter's name, such as `3 d`, `100 FTNS` or `33.4 %`.
    #[must_use]
    pub fn format_value(self, value: u64) -> String {
        let name = self.name();
        if name.ends_with("_ms") {
            SpanMs(value).to_string()
        } else if name.contains("_uftns") {
            format!("{} FTNS", without_trailing_zeros(value, 1_000_000, 6))
        } else if name.ends_with("_ppm") {
            format!("{} %", without_trailing_zeros(value, 10_000, 4))
        } else {
            value.to_string()
        }
    }

    const fn class(self) -> (Track, Topic) {
        use Parameter::*;
        match self {
            VotingMs | TimelockMs | QuorumPpm | ProposalDeposit => (Track::Constitutional, Topic::General),
            TermMs | MaxConsecutiveTerms | ValidatorBond | OracleReports | CreditReviewers | EmergencySignals => {
                (Track::Constitutional, Topic::Roles)
            }
            UnbondingMs | SlashPpm | SlashRewardPpm | JailMs => (Track::Constitutional, Topic::Safety),
            ProtocolVersion => (Track::Constitutional, Topic::Technical),
            BaseFee | BaseFeeMax | TargetBlockWeight | EmissionPerPeriod | ImpactBonusPpm | DividendQuarterMs
            | DividendTreasuryPpm | DividendRolePpm | DividendHoldingPpm | StarterGrant | ServiceGrant
            | GrantsPerPeriod | FaucetAmount | FaucetPerPeriod => (Track::Constitutional, Topic::Economy),
            BreakerCluster | BreakerSector | BreakerGlobal => (Track::Ordinary, Topic::Safety),
            SectorCapacity
            | ClusterSize
            | HoldMarginMs
            | ArrivalPpm
            | SponsoredPerMinute
            | RegistrationTries
            | RegistrationsPerPrefix
            | NewHostAgents
            | DeregisterAfterMs => (Track::Ordinary, Topic::Technical),
            TaskUnitPrice | CarbonPrice | PremiumPpm | DiscountPpm | GreenPpm | OracleFreshMs | OracleStepPpm
            | BidBond | QuotaPeriodMs | QuotaAgentUnits | QuotaMinBalance | PurposePenaltyPpm | MarketFeePpm
            | RetirementTargetPpm | RetirementPeriodMs | CarbonReservePpm | AccessAllowance | RegistrationPrice => {
                (Track::Ordinary, Topic::Economy)
            }
        }
    }
}

/// Formats `value / unit` as a decimal. `unit` is 10 to the power of `places`.
fn without_trailing_zeros(value: u64, unit: u64, places: usize) -> String {
    let (whole, fraction) = (value.checked_div(unit).unwrap_or(0), value.checked_rem(unit).unwrap_or(0));
    format!("{whole}.{fraction:0places$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
