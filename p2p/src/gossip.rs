//! Gossipsub configuration, peer scoring and message validation.
//!
//! A receiver drops the gossip stream at the first frame that exceeds one of its limits, and the
//! sender does not notice. So this node sends only what the previous release accepts, and accepts
//! more than that release sends.

pub(crate) mod message_ids;
pub(crate) mod slow_peers;

use std::collections::BTreeMap;
use std::time::Duration;

use libp2p::gossipsub::{
    self, ConfigBuilder, IdentTopic, MaxCountSubscriptionFilter, MessageAcceptance,
    MessageAuthenticity, MessageId, PeerScoreParams, PeerScoreThresholds, TopicHash,
    TopicScoreParams, TopicSubscriptionFilter, ValidationMode,
};
use prometheus_client::registry::Registry;

use self::message_ids::{DUPLICATE_CACHE_TIME, MessageIds};
use crate::clock::{self, Instant};
use crate::config::Config;
use crate::error::SpawnError;
use crate::peers::remote::Remote;
use crate::shares::{Pool, Shares};

/// What gossipsub's wire limit must allow besides a payload: 1 KiB for the topic and framing, and
/// 8 KiB of the next frame, because the limit applies to the whole read buffer.
const HEADROOM_BYTES: usize = 9 << 10;
/// The wire limit of release 0.1, in bytes.
const OLDEST_TRANSMIT_BYTES: usize = 64 << 10;
/// Maximum size of a published payload, in bytes.
pub const MAX_GOSSIP_BYTES: usize = OLDEST_TRANSMIT_BYTES - HEADROOM_BYTES;
/// Maximum size of a payload that is accepted and forwarded, in bytes. Release 0.1 publishes up to
/// this size.
pub const MAX_RECEIVED_GOSSIP_BYTES: usize = 63 << 10;
/// This node's wire limit, in bytes.
const MAX_TRANSMIT_BYTES: usize = MAX_RECEIVED_GOSSIP_BYTES + HEADROOM_BYTES;
/// Maximum number of message ids in one IHAVE or IWANT. An id takes up to 42 bytes, and release 0.1
/// accepts 16 KiB of control data in a frame.
const MAX_CONTROL_IDS: usize = 380;
/// Maximum number of topics per peer. It allows one topic per sector; a network has on the order of
/// a hundred sectors.
pub const MAX_TOPICS: usize = 512;
/// Maximum number of messages awaiting validation. Further messages are dropped. Validators and
/// reserved peers have their own limits instead.
pub const MAX_PENDING_VALIDATIONS: usize = 1024;
/// Fair-share limits on the messages awaiting validation.
const PENDING_SHARES: Shares = Shares {
    of_peer: 64,
    of_prefix: 128,
    of_unregistered: 256,
    of_all: MAX_PENDING_VALIDATIONS,
};
/// Maximum length of a topic name without the chain prefix, in bytes.
pub const MAX_TOPIC_BYTES: usize = 64;

/// Gossip score penalty per strike (a recorded protocol violation). Three strikes put a peer's
/// score below gossipsub's publish threshold.
pub(crate) const STRIKE_SCORE: f64 = -20.0;

/// Application score that removes a peer from the gossip mesh, for which gossipsub has no other
/// API. It keeps the total score negative regardless of the topic scores, but far above the publish
/// and graylist thresholds.
pub(crate) const PRUNE_SCORE: f64 = -TOPIC_SCORE_CAP - 1.0;
const TOPIC_SCORE_CAP: f64 = 10.0;
/// Time for which a pruned or unsubscribed peer is not grafted again on a public network. It is
/// short because a new node may become a hub seconds after it left the mesh as an ordinary node.
const PUBLIC_BACKOFF: Duration = Duration::from_secs(3);

pub(crate) type Gossipsub =
    gossipsub::Behaviour<gossipsub::IdentityTransform, MaxCountSubscriptionFilter<ChainTopics>>;

/// Identifies a gossip message that is awaiting validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u64);

/// The application's validation result for a gossip message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationResult {
    /// Forward the message.
    Accept,
    /// Drop the message and penalise the peer that forwarded it.
    Reject,
    /// Drop the message without a penalty.
    Ignore,
}

impl From<ValidationResult> for MessageAcceptance {
    fn from(validation: ValidationResult) -> Self {
        match validation {
            ValidationResult::Accept => Self::Accept,
            ValidationResult::Reject => Self::Reject,
            ValidationResult::Ignore => Self::Ignore,
        }
    }
}

/// Adds the chain prefix to topic names and filters out the topics of other chains.
#[derive(Clone, Debug)]
pub(crate) struct ChainTopics {
    prefix: String,
}

impl ChainTopics {
    pub(crate) fn new(chain: &str) -> Self {
        Self {
            prefix: format!("/mesh30k/{chain}/"),
        }
    }

    /// Returns the prefixed topic, or `None` if the name is invalid.
    pub(crate) fn topic(&self, name: &str) -> Option<IdentTopic> {
        Self::allowed(name).then(|| IdentTopic::new(format!("{}{name}", self.prefix)))
    }

    /// Returns the topic name without the chain prefix, or `None` for a topic of another chain.
    pub(crate) fn name<'a>(&self, topic: &'a TopicHash) -> Option<&'a str> {
        topic.as_str().strip_prefix(&self.prefix)
    }

    fn allowed(name: &str) -> bool {
        !name.is_empty()
            && name.len() <= MAX_TOPIC_BYTES
            && name.chars().all(|c| c.is_ascii_graphic())
    }
}

impl TopicSubscriptionFilter for ChainTopics {
    fn can_subscribe(&mut self, topic: &TopicHash) -> bool {
        self.name(topic).is_some_and(Self::allowed)
    }
}

/// Gossipsub's `D_lazy`: the minimum number of non-mesh peers that receive IHAVE messages per
/// heartbeat. With many peers, the fraction `GOSSIP_FACTOR` applies instead.
const GOSSIP_LAZY: usize = 4;
const GOSSIP_FACTOR: f64 = 0.05;
/// Maximum number of queued gossip messages per peer, which bounds the queue at 16 MiB. The libp2p
/// default is 5,000 messages.
const QUEUED_MESSAGES: usize = 256;
/// Size threshold for sending IDONTWANT, which asks gossipsub mesh peers not to send a duplicate.
const IDONTWANT_BYTES: usize = 16 << 10;
/// Score decay interval. It is long because each decay wakes an otherwise idle process.
const DECAY_INTERVAL: Duration = Duration::from_secs(5);

/// Converts a per-second decay factor to a factor per `DECAY_INTERVAL`.
fn per_second(left: f64) -> f64 {
    left.powf(DECAY_INTERVAL.as_secs_f64())
}

/// Returns the topic score parameters: a small reward for first deliveries and a large penalty for
/// invalid messages. The delivery rate is not scored, because most topics are usually idle.
pub(crate) fn topic_score() -> TopicScoreParams {
    TopicScoreParams {
        topic_weight: 1.0,
        time_in_mesh_weight: 0.01,
        time_in_mesh_quantum: Duration::from_secs(1),
        time_in_mesh_cap: 300.0,
        first_message_deliveries_weight: 0.1,
        first_message_deliveries_decay: per_second(0.99),
        first_message_deliveries_cap: 50.0,
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        invalid_message_deliveries_weight: -5.0,
        invalid_message_deliveries_decay: per_second(0.99),
        ..TopicScoreParams::default()
    }
}

fn score() -> PeerScoreParams {
    PeerScoreParams {
        topic_score_cap: TOPIC_SCORE_CAP,
        app_specific_weight: 1.0,
        // Many nodes may share one IP address, on a development machine or behind NAT.
        ip_colocation_factor_weight: 0.0,
        behaviour_penalty_threshold: 6.0,
        behaviour_penalty_decay: per_second(0.9),
        decay_interval: DECAY_INTERVAL,
        // A peer can reset its score by changing its key, so retaining scores for longer would only
        // waste memory.
        retain_score: Duration::from_secs(60),
        ..PeerScoreParams::default()
    }
}

/// Builds the gossip behaviour.
pub(crate) fn build(
    config: &Config,
    ids: MessageIds,
    registry: &mut Registry,
) -> Result<Gossipsub, SpawnError> {
    let refused = |e: &dyn std::fmt::Display| SpawnError::Gossip(e.to_string());
    let mut builder = ConfigBuilder::default();
    if config.is_membership_closed {
        // A publisher is connected to every member, so IHAVE would name only messages that the
        // receiver has.
        builder
            .flood_publish(true)
            .gossip_lazy(0)
            .gossip_factor(0.0);
    } else {
        // By default, each heartbeat sends IHAVE to a quarter of a topic's peers, about 20 in a
        // 100-node network. Message loss is rare, so that much traffic is not justified.
        builder
            .flood_publish(false)
            .gossip_lazy(GOSSIP_LAZY)
            .gossip_factor(GOSSIP_FACTOR)
            .prune_backoff(PUBLIC_BACKOFF)
            .unsubscribe_backoff(PUBLIC_BACKOFF);
    }

    let gossip = builder
        .protocol_id_prefix(format!("/mesh30k/{}/gossip", config.chain))
        .validation_mode(ValidationMode::Anonymous)
        .validate_messages()
        .message_id_fn(move |message| ids.of(clock::now(), message))
        .duplicate_cache_time(DUPLICATE_CACHE_TIME)
        .max_transmit_size(MAX_TRANSMIT_BYTES)
        .max_control_message_size(MAX_TRANSMIT_BYTES)
        .max_control_messages_sent(MAX_CONTROL_IDS)
        .connection_handler_queue_len(QUEUED_MESSAGES)
        .mesh_n(4)
        .mesh_n_low(3)
        .mesh_n_high(6)
        .mesh_outbound_min(1)
        .idontwant_message_size_threshold(IDONTWANT_BYTES)
        .heartbeat_interval(config.timing.gossip_heartbeat)
        .heartbeat_initial_delay(Duration::from_millis(100))
        .build()
        .map_err(|e| refused(&e))?;

    let filter = MaxCountSubscriptionFilter {
        filter: ChainTopics::new(&config.chain),
        max_subscribed_topics: MAX_TOPICS,
        max_subscriptions_per_request: MAX_TOPICS,
    };
    let mut behaviour =
        Gossipsub::new_with_subscription_filter(MessageAuthenticity::Anonymous, gossip, filter)
            .map_err(|e| refused(&e))?
            .with_metrics(
                registry.sub_registry_with_prefix("gossipsub"),
                gossipsub::MetricsConfig::default(),
            );
    behaviour
        .with_peer_score(score(), PeerScoreThresholds::default())
        .map_err(|e| refused(&e))?;
    Ok(behaviour)
}

/// A message awaiting validation.
#[derive(Clone, Debug)]
pub(crate) struct PendingValidation {
    pub(crate) message: MessageId,
    pub(crate) from: Remote,
    deadline: Instant,
}

/// All messages awaiting validation, oldest first.
#[derive(Debug)]
pub(crate) struct PendingValidations {
    pending: BTreeMap<Token, PendingValidation>,
    shares: Pool,
    next: u64,
    time_limit: Duration,
}

impl PendingValidations {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self {
            pending: BTreeMap::new(),
            shares: Pool::new(PENDING_SHARES),
            next: 0,
            time_limit,
        }
    }

    /// Registers a message. Returns `None` if its sender's share is exhausted.
    pub(crate) fn add(&mut self, now: Instant, message: MessageId, from: Remote) -> Option<Token> {
        if !self.shares.take(&from, 1) {
            return None;
        }
        let token = Token(self.next);
        self.next = self.next.wrapping_add(1);
        self.pending.insert(
            token,
            PendingValidation {
                message,
                from,
                deadline: now + self.time_limit,
            },
        );
        Some(token)
    }

    pub(crate) fn take(&mut self, token: Token) -> Option<PendingValidation> {
        let pending = self.pending.remove(&token)?;
        self.shares.give_back(&pending.from, 1);
        Some(pending)
    }

    /// Removes and returns the messages whose validation has timed out.
    pub(crate) fn overdue(&mut self, now: Instant) -> Vec<PendingValidation> {
        let mut overdue = Vec::new();
        while let Some(first) = self.pending.first_entry()
            && first.get().deadline <= now
        {
            let pending = first.remove();
            self.shares.give_back(&pending.from, 1);
            overdue.push(pending);
        }
        overdue
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.pending.first_key_value().map(|(_, p)| p.deadline)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;

    use super::*;
    use crate::peers::address_prefix::AddressPrefix;
    use crate::peers::remote::PeerClass;

    fn remote(class: PeerClass) -> Remote {
        Remote {
            peer: PeerId::random(),
            prefix: AddressPrefix::Other,
            class,
        }
    }

    #[test]
    fn rejects_foreign_topics_and_invalid_names() {
        let mut topics = ChainTopics::new("one");
        assert!(topics.can_subscribe(&TopicHash::from_raw("/mesh30k/one/sector/3")));
        for refused in [
            "/mesh30k/two/block",
            "/mesh30k/one/",
            "/mesh30k/one/a b",
            "block",
        ] {
            assert!(
                !topics.can_subscribe(&TopicHash::from_raw(refused)),
                "{refused}"
            );
        }
        assert!(topics.topic(&"x".repeat(MAX_TOPIC_BYTES + 1)).is_none());
    }

    #[test]
    fn pending_validations_are_bounded_and_expire() {
        let t = clock::now();
        let from = || remote(PeerClass::Member);
        let mut validations = PendingValidations::new(Duration::from_secs(3));
        let tokens: Vec<_> = (0..MAX_PENDING_VALIDATIONS)
            .filter_map(|_| validations.add(t, MessageId::new(b"m"), from()))
            .collect();
        assert_eq!(tokens.len(), MAX_PENDING_VALIDATIONS);
        assert!(validations.add(t, MessageId::new(b"m"), from()).is_none());
        assert!(validations.take(tokens[0]).is_some() && validations.take(tokens[0]).is_none());
        assert!(validations.overdue(t).is_empty());
        assert_eq!(
            validations.overdue(t + Duration::from_secs(3)).len(),
            MAX_PENDING_VALIDATIONS - 1
        );
        assert_eq!(validations.next_wakeup(), None);
        assert!(
            validations.add(t, MessageId::new(b"m"), from()).is_some(),
            "the shares were given back"
        );
    }

    #[test]
    fn flood_leaves_room_for_other_peers() {
        let mut validations = PendingValidations::new(Duration::from_secs(3));
        let mut flood = |from: Remote| {
            std::iter::from_fn(|| validations.add(clock::now(), MessageId::new(b"m"), from)).count()
        };
        assert_eq!(flood(remote(PeerClass::Member)), 64);
        assert_eq!(
            (0..99)
                .map(|_| flood(remote(PeerClass::Member)))
                .sum::<usize>(),
            MAX_PENDING_VALIDATIONS - 64
        );
        assert_eq!(flood(remote(PeerClass::Validator)), 256);
    }

    #[test]
    fn score_parameters_are_valid() {
        score().validate().unwrap();
        topic_score().validate().unwrap();
    }
}
