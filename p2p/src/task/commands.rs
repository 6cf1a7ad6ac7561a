//! Command handling in the swarm task.

use bytes::Bytes;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::{Multiaddr, PeerId};

use crate::clock;
use crate::command::Command;
use crate::error::{CommandError, PublishError};
use crate::gossip::{self, MAX_GOSSIP_BYTES, Token, ValidationResult};
use crate::logging::{peer_span, with_causes};
use crate::peers::address_book::split_peer;
use crate::peers::redial::Target;
use crate::task::{DialContext, DialOutcome, Task};
use crate::transport;

impl Task {
    /// Handles a command. Send errors are ignored, because the caller may have stopped waiting.
    pub(crate) fn on_command(&mut self, command: Command) {
        match command {
            Command::Connect(peer) => {
                self.hub.activity.touch(peer);
                self.dial_peer(peer);
            }
            Command::Dial { address, outcome } => self.dial_address(address, outcome),
            Command::AddAddress { peer, address } => {
                self.swarm
                    .behaviour_mut()
                    .inbound_slots
                    .expect_from(peer, &address);
                self.configured.add(peer, split_peer(address).0);
            }
            Command::Reserve { peer, addresses } => self.reserve(peer, addresses),
            Command::Applied(peer) => self.members.deadlines.applied(peer),
            Command::Listen { address, outcome } => {
                let listening = transport::listen(&mut self.swarm, address.clone());
                let _ = outcome
                    .send(listening.map_err(|source| CommandError::Listen { address, source }));
            }
            Command::ListenAtRelays(is_wanted) => {
                self.relays.wants_reservations = is_wanted;
                self.set_discovery_mode();
            }
            Command::Subscribe { topic, outcome } => {
                let _ = outcome.send(self.subscribe(topic));
            }
            Command::Unsubscribe { topic } => {
                if let Some(topic) = self.topics.topic(&topic) {
                    self.services().gossip.unsubscribe(&topic);
                }
            }
            Command::Publish {
                topic,
                data,
                outcome,
            } => {
                let published = self.publish(topic, &data);
                if let Err(error) = &published {
                    self.count().publish_failures.one();
                    tracing::debug!(error = with_causes(error), "gossip message not sent");
                }
                if let Some(outcome) = outcome {
                    let _ = outcome.send(published);
                }
            }
            Command::Validate { token, validation } => self.validate(token, validation),
        }
    }

    fn dial_address(&mut self, address: Multiaddr, outcome: DialOutcome) {
        let options = match split_peer(address) {
            (address, Some(peer)) => {
                self.configured.add(peer, address.clone());
                DialOpts::peer_id(peer)
                    .condition(PeerCondition::DisconnectedAndNotDialing)
                    .addresses(vec![address])
                    .build()
            }
            (address, None) => DialOpts::unknown_peer_id().address(address).build(),
        };
        self.dial(
            options,
            DialContext {
                outcome: Some(outcome),
                ..DialContext::default()
            },
        );
    }

    pub(crate) fn unreserve(&mut self, peer: PeerId) {
        self.redial.remove(&peer);
        self.swarm.behaviour_mut().limits.remove_peer_id(&peer);
        self.swarm
            .behaviour_mut()
            .inbound_slots
            .reserved
            .remove(&peer);
        self.refresh(&peer);
    }

    pub(crate) fn reserve(&mut self, peer: PeerId, addresses: Vec<Multiaddr>) {
        if peer == *self.swarm.local_peer_id() {
            return;
        }

        for address in addresses {
            self.swarm
                .behaviour_mut()
                .inbound_slots
                .expect_from(peer, &address);
            self.configured.add(peer, split_peer(address).0);
        }

        self.swarm.behaviour_mut().limits.bypass_peer_id(&peer);
        self.swarm
            .behaviour_mut()
            .inbound_slots
            .reserved
            .insert(peer);

        let connected = self.table.direct_address(&peer).map(|_| peer);
        if !self
            .redial
            .add(clock::now(), Target::Peer(peer), connected, true)
        {
            tracing::warn!(%peer, "too many reserved peers; this one will not be redialled");
        }
        self.refresh(&peer);
    }

    fn subscribe(&mut self, name: String) -> Result<(), CommandError> {
        let Some(topic) = self.topics.topic(&name) else {
            return Err(CommandError::Topic { topic: name });
        };
        let behaviour = &mut self.services().gossip;
        if behaviour.topics().count() >= gossip::MAX_TOPICS || behaviour.subscribe(&topic).is_err()
        {
            return Err(CommandError::Topic { topic: name });
        }
        if let Err(error) = behaviour.set_topic_params(topic, gossip::topic_score()) {
            tracing::warn!(%error, "failed to set topic score parameters");
        }
        Ok(())
    }

    fn publish(&mut self, name: String, data: &Bytes) -> Result<(), PublishError> {
        if data.len() > MAX_GOSSIP_BYTES {
            return Err(PublishError::TooLarge {
                bytes: data.len(),
                max: MAX_GOSSIP_BYTES,
            });
        }
        let Some(topic) = self.topics.topic(&name) else {
            return Err(CommandError::Topic { topic: name }.into());
        };
        let published = self.services().gossip.publish(topic, data.to_vec());
        published.map(|_| ()).map_err(PublishError::Gossip)
    }

    fn validate(&mut self, token: Token, validation: ValidationResult) {
        let Some(pending) = self.validations.take(token) else {
            self.count().validations_late.one();
            return;
        };
        if validation == ValidationResult::Reject {
            let _span = peer_span(&pending.from.peer).entered();
            tracing::debug!("lowering the gossip score: the peer forwarded an invalid message");
            self.count().gossip_rejected.one();
        }
        self.report_validation(&pending.message, &pending.from.peer, validation);
    }
}
