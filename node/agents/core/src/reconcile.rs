//! Reconciliation of attached agents with their ledger records: who subscribes, and which class
//! each agent has.
//!
//! | class | measured response time |
//! |---|---|
//! | A | median up to 35 ms |
//! | B | median up to 125 ms |
//! | C | median up to 250 ms |
//! | D | a longer median |
//! | E | variable: the 95th percentile exceeds both 500 ms and four times the median |
//! | F | a person, whatever the time |

use std::collections::BTreeMap;

use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::operation::AgentUpdate;
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities, Skill};

/// The longest median of each fast class. Each limit lies between the typical times of two classes.
const MEDIAN_US_MAX: [(AgentClass, u64); 3] = [
    (AgentClass::A, 35_000),
    (AgentClass::B, 125_000),
    (AgentClass::C, 250_000),
];
const VARIABLE_P95_US_MIN: u64 = 500_000;
const VARIABLE_RATIO: u64 = 4;
/// Hysteresis: an agent keeps its class if its times, scaled by any of these percentages, are in
/// that class.
const MARGINS_PERCENT: [u64; 3] = [75, 100, 125];

/// What a host knows about an attached agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    pub is_subscriber: bool,
    /// Median and 95th percentile of the response time, once there are enough samples.
    pub response_us: Option<(u64, u64)>,
}

/// The differences that justify a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    Subscriptions,
    SubscriptionsAndClasses,
}

/// Returns the updates that make the `records` of a host's attached agents agree with `observed`.
///
/// An id that is missing from `observed` is detached. It loses its subscription, and returns to its
/// initial class.
pub fn diff(
    records: &[AgentRecord],
    observed: &BTreeMap<AgentId, Observed>,
    compare: Compare,
) -> Vec<AgentUpdate> {
    records
        .iter()
        .filter_map(|record| update_for(record, observed.get(&record.id), compare))
        .collect()
}

/// Returns the update that `record` needs, or `None` if it agrees with what was observed.
fn update_for(
    record: &AgentRecord,
    agent: Option<&Observed>,
    compare: Compare,
) -> Option<AgentUpdate> {
    let is_subscriber = agent.is_some_and(|agent| agent.is_subscriber);
    let class = wanted_class(record, agent);

    let is_subscription_stale =
        is_subscriber != record.capabilities.contains(Capabilities::ACTUATE);
    let is_class_stale = compare == Compare::SubscriptionsAndClasses && class != record.class;
    (is_subscription_stale || is_class_stale).then_some(AgentUpdate {
        agent: record.id,
        class,
        is_subscriber,
    })
}

fn wanted_class(record: &AgentRecord, observed: Option<&Observed>) -> AgentClass {
    let skill = Skill::of(record.capabilities).unwrap_or(Skill::Run);
    let Some(observed) = observed else {
        return skill.class();
    };
    if skill == Skill::Review {
        return skill.class();
    }
    let Some((median_us, p95_us)) = observed.response_us else {
        return record.class;
    };

    // An agent near the border of two classes keeps its class, so that the record does not flap.
    let near = |time_us: u64| {
        MARGINS_PERCENT
            .into_iter()
            .map(move |percent| time_us.saturating_mul(percent) / 100)
    };
    let is_kept = near(median_us)
        .any(|median_us| near(p95_us).any(|p95_us| class_of(median_us, p95_us) == record.class));
    if is_kept {
        record.class
    } else {
        class_of(median_us, p95_us)
    }
}

fn class_of(median_us: u64, p95_us: u64) -> AgentClass {
    if p95_us
        > median_us
            .saturating_mul(VARIABLE_RATIO)
            .max(VARIABLE_P95_US_MIN)
    {
        return AgentClass::E;
    }
    MEDIAN_US_MAX
        .into_iter()
        .find(|(_, limit_us)| median_us <= *limit_us)
        .map_or(AgentClass::D, |(class, _)| class)
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::keys::PublicKey;
    use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
    use proptest::prelude::*;
    use proptest::{option, sample};

    use super::*;

    const fn record(skill: Skill, class: AgentClass, is_subscriber: bool) -> AgentRecord {
        let capabilities = skill
            .capabilities()
            .with(Capabilities::ACTUATE, is_subscriber);
        let cluster = ClusterId {
            sector: SectorId(0),
            index: 0,
        };
        AgentRecord {
            id: AgentId(1),
            key: PublicKey([0; 32]),
            class,
            capabilities,
            node: NodeId(1),
            cluster,
        }
    }

    #[test]
    fn class_follows_response_time_with_hysteresis() {
        use AgentClass::{A, B, C, D, E};
        let steps = [
            (C, (5_000, 9_000), A),
            (A, (40_000, 50_000), A),
            (A, (60_000, 70_000), B),
            (B, (30_000, 40_000), B),
            (B, (200_000, 300_000), C),
            (C, (9_000_000, 12_000_000), D),
            (D, (100_000, 3_000_000), E),
        ];
        for (before, response_us, after) in steps {
            let observed = Observed {
                is_subscriber: false,
                response_us: Some(response_us),
            };
            let record = record(Skill::Run, before, false);
            assert_eq!(
                wanted_class(&record, Some(&observed)),
                after,
                "{response_us:?}"
            );
            assert!(
                diff(
                    &[record],
                    &[(record.id, observed)].into(),
                    Compare::Subscriptions
                )
                .is_empty()
            );
        }
    }

    proptest! {
        #[test]
        fn converges_in_one_step(
            skill in sample::select(Skill::ALL.to_vec()),
            was_subscriber in any::<bool>(),
            attached in option::of((any::<bool>(), option::of((0..400_000_u64, 0..2_000_000_u64)))),
        ) {
            let mut current = record(skill, skill.class(), was_subscriber);
            let agent = attached.map(|(is_subscriber, response_us)| Observed { is_subscriber, response_us });
            let observed = BTreeMap::from_iter(agent.map(|agent| (current.id, agent)));
            for update in diff(&[current], &observed, Compare::SubscriptionsAndClasses) {
                current = record(skill, update.class, update.is_subscriber);
            }
            prop_assert!(diff(&[current], &observed, Compare::SubscriptionsAndClasses).is_empty());
            let is_subscriber = agent.is_some_and(|agent| agent.is_subscriber);
            prop_assert_eq!(current.capabilities.contains(Capabilities::ACTUATE), is_subscriber);
            prop_assert_eq!(current.class == AgentClass::F, skill == Skill::Review);
        }
    }
}
