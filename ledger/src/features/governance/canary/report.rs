//! A sector voter's report on a canary.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{CanaryRecord, Measurement, rollout};
use crate::features::topology::index;
use crate::records::Due;
use crate::rejection::{Done, Field, Missing, Rejection, within};
use crate::types::{NodeId, ProposalId, SectorId};
use crate::working::{Call, ExecError, WorkingState};

/// Reports a canary's metric for one sector. Each voter of the sector may report once, after the
/// measurement ends.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ReportCanary {
    pub proposal: ProposalId,
    pub sector: SectorId,
    pub measurement: Measurement,
}

/// A report on a canary was recorded.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("reported on the canary of proposal {proposal} in sector {sector}")]
pub struct CanaryReported {
    pub proposal: ProposalId,
    pub sector: SectorId,
}

impl ReportCanary {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<CanaryReported, ExecError> {
        let Self {
            proposal,
            sector,
            measurement,
        } = *self;
        let unknown = Rejection::Unknown(Missing::Canary { proposal, sector });
        let mut record = rollout::load(working, proposal)?.ok_or(unknown)?;
        let metric = record.canary.metric;
        let ends_at = record.ends_at();
        let reports = record.reports.get_mut(&sector).ok_or(unknown)?;

        let node: NodeId = working
            .read(&index::node_of_account(&call.account))?
            .ok_or(Rejection::NodeMissing(call.account))?;
        let report = reports
            .0
            .get_mut(&node)
            .ok_or(Rejection::NotVoter { node, sector })?;

        if working.now < ends_at {
            return Err(Rejection::CanaryMeasuring {
                proposal,
                until: ends_at,
            }
            .into());
        }
        within(Field::MetricValue, measurement.value, 0, metric.max_value())?;
        if report.replace(measurement).is_some() {
            return Err(Rejection::AlreadyDone(Done::CanaryReported).into());
        }

        if record.decision(working.now).is_some() {
            working.schedule(working.now, &Due::DecideCanary(proposal));
        }
        working.write(CanaryRecord::running_key(proposal), &record);
        Ok(CanaryReported { proposal, sector })
    }
}
