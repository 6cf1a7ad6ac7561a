//! How each parameter is governed and displayed.

use super::Parameter;
use crate::types::{SpanMs, Topic, Track, percent, short_decimal};

impl Parameter {
    /// Returns the track of a proposal that changes this parameter.
    ///
    /// A parameter is constitutional if it affects voting, offices, the fees that voters pay, or
    /// payments from the treasury.
    pub const fn track(self) -> Track {
        self.class().0
    }

    /// Returns the topic of a proposal that changes this parameter.
    pub const fn topic(self) -> Topic {
        self.class().1
    }

    /// Returns whether a canary may try the parameter in some sectors. Safety and money parameters
    /// never qualify.
    pub const fn is_tunable(self) -> bool {
        matches!(self, Self::HoldMarginMs | Self::ArrivalPpm)
    }

    /// Formats a value with the unit in the parameter's name, such as `3 d`, `100 FTNS` or
    /// `33.4 %`.
    pub fn format_value(self, value: u64) -> String {
        let name = self.name();
        if name.ends_with("_ms") {
            SpanMs(value).to_string()
        } else if name.contains("_uftns") {
            format!("{} FTNS", short_decimal(value, 6))
        } else if name.ends_with("_ppm") {
            percent(value)
        } else {
            value.to_string()
        }
    }

    const fn class(self) -> (Track, Topic) {
        use Parameter::*;
        match self {
            VotingMs | TimelockMs | QuorumPpm | ProposalDeposit => {
                (Track::Constitutional, Topic::General)
            }
            TermMs | MaxConsecutiveTerms | ValidatorBond => (Track::Constitutional, Topic::Roles),
            UnbondingMs | SlashPpm | SlashRewardPpm | JailMs => {
                (Track::Constitutional, Topic::Safety)
            }
            ProtocolVersion => (Track::Constitutional, Topic::Technical),
            BaseFee | BaseFeeMax | TargetBlockWeight | AwardsPerPeriod | DividendQuarterMs
            | DividendTreasuryPpm | StarterGrant | ServiceGrant | GrantsPerPeriod
            | FaucetAmount | FaucetPerPeriod | StateGrowthPerDay => {
                (Track::Constitutional, Topic::Economy)
            }
            BreakerCluster | BreakerSector | BreakerGlobal => (Track::Ordinary, Topic::Safety),
            SectorCapacity
            | ClusterSize
            | HoldMarginMs
            | ArrivalPpm
            | SponsoredPerMinute
            | RegistrationTries
            | RegistrationsPerPrefix
            | NewHostAgents
            | MinBlockIntervalMs
            | SectorLostAfterMs
            | DeregisterAfterMs => (Track::Ordinary, Topic::Technical),
            TaskUnitPrice | CarbonPrice | PremiumPpm | MarketFeePpm | RegistrationPrice => {
                (Track::Ordinary, Topic::Economy)
            }
        }
    }
}
