//! What comes in on lane "control", and where it goes.

use std::sync::Arc;

use mesh30k_core::heartbeat::{SignedHostBatch, VerifiedBatch};
use mesh30k_core::wire::{Frame, WireError};
use mesh30k_ledger::operation::MAX_AGENTS_PER_BATCH;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_p2p::{Inbound, Inbox, Reply};
use mesh30k_runtime::access::{self, Rule};
use mesh30k_runtime::supervise;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{HostSignal, LeadDesk};
use crate::health;
use crate::mesh::ledger::MeshLedger;
use crate::mesh::post::{LocalInbox, OpenError, Postbox, UNTIL_ANSWERED_US};
use crate::sectors::{ControlAnswer, ControlMessage, ControlNotice, ControlRequest, SectorHandle, home_cluster};

/// Delivers notices and answers questions.
#[derive(Clone)]
pub(in crate::mesh) struct Dispatcher {
    pub(in crate::mesh) post: Postbox,
    pub(in crate::mesh) sectors: SectorHandle,
    pub(in crate::mesh) ledger: Arc<dyn MeshLedger>,
    pub(in crate::mesh) desk: LeadDesk,
    pub(in crate::mesh) host: mpsc::Sender<HostSignal>,
}

/// Serves the lane and this node's notices to itself, until cancelled or the network closes.
pub(in crate::mesh) async fn serve(
    dispatcher: &Dispatcher,
    inbox: &mut Inbox,
    local: &mut LocalInbox,
    stop: &CancellationToken,
) {
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            inbound = inbox.recv() => match inbound {
                Some(inbound) => dispatcher.on_inbound(inbound),
                None => return,
            },
            notice = local.recv() => match notice {
                Some((from, notice)) => dispatcher.on_notice(from, notice),
                None => return,
            },
        }
    }
}

const fn rule_of(message: &ControlMessage) -> &'static Rule {
    match message {
        ControlMessage::Request(ControlRequest::Clock) => &access::CONTROL_CLOCK,
        ControlMessage::Request(ControlRequest::WhoLeads(_)) => &access::CONTROL_LEADER,
        ControlMessage::Request(ControlRequest::News { .. }) => &access::CONTROL_NEWS,
        ControlMessage::Request(ControlRequest::Probe(_)) => &access::CONTROL_PROBE,
        ControlMessage::Request(ControlRequest::BreakerOrders(_)) => &access::CONTROL_BREAKERS,
        ControlMessage::Request(ControlRequest::Figures { .. } | ControlRequest::Version) => &access::CONTROL_FIGURES,
        ControlMessage::Notice(_) | ControlMessage::Answer(_) => &access::CONTROL_NOTICE,
    }
}

/// Whether no honest peer sends it, however late, whatever its clock says and whichever version it speaks.
const fn is_garbage(error: &OpenError) -> bool {
    matches!(
        error,
        OpenError::Body(_)
            | OpenError::Wire(WireError::TooLarge { .. } | WireError::NoVersion { .. } | WireError::Codec(_))
    )
}

impl Dispatcher {
    fn on_inbound(&self, inbound: Inbound) {
        let (received, opened) = (self.post.now(), self.post.open(&inbound.body));
        if opened.as_ref().is_err_and(is_garbage) {
            inbound.blame();
        }
        let admitted = inbound.admit(&opened.as_ref().map_or(&access::CONTROL_VOID, rule_of).quota);
        let Inbound { peer, reply, .. } = inbound;
        if let Err(over) = &admitted {
            if let Some(reply) = reply {
                reply.refuse(&over.to_string());
            }
            return;
        }
        match (opened, reply) {
            (Ok(ControlMessage::Notice(notice)), None) => {
                // A peer that this node's ledger does not have yet says nothing that could be checked.
                if let Some(from) = self.post.roster().load().node_of(&peer) {
                    self.on_notice(from, notice);
                }
            }
            (Ok(ControlMessage::Request(question)), Some(reply)) => {
                let answer = match question {
                    ControlRequest::Clock => self.clock(received),
                    ControlRequest::WhoLeads(sector) => ControlAnswer::Leads(self.sectors.who_leads(sector)),
                    ControlRequest::News { sector, after } => self.sectors.answer_news(sector, after),
                    ControlRequest::BreakerOrders(theirs) => {
                        ControlAnswer::BreakerOrders(self.sectors.health().exchange(theirs, received))
                    }
                    ControlRequest::Probe(host) => {
                        let (this, asker) = (self.clone(), self.post.roster().load().node_of(&peer));
                        supervise::spawn("witness", async move {
                            let answer = health::witness(&this.sectors, asker, host).await;
                            this.reply(reply, answer);
                            drop(admitted);
                        });
                        return;
                    }
                    ControlRequest::Figures { sector, window } => {
                        ControlAnswer::Figures(Box::new(self.sectors.books().excerpt(sector, received, window)))
                    }
                    ControlRequest::Version => ControlAnswer::Version(env!("CARGO_PKG_VERSION").to_owned()),
                };
                self.reply(reply, answer);
            }
            (Err(OpenError::Wire(WireError::UnknownVersion { .. })), Some(reply)) => {
                reply.send(Frame::versions_answer().into());
            }
            (Err(error), reply) => {
                tracing::debug!(%error, %peer, "a message on lane control was refused");
                self.post.metrics().count_drops("control-refused", 1);
                if let Some(reply) = reply {
                    reply.refuse("this is no message of lane control");
                }
            }
            (Ok(_), reply) => {
                if let Some(reply) = reply {
                    reply.refuse("this message has no place here");
                }
            }
        }
    }

    fn reply(&self, reply: Reply, answer: ControlAnswer) {
        match self.post.seal(&ControlMessage::Answer(answer), UNTIL_ANSWERED_US) {
            Some(bytes) => reply.send(bytes),
            None => reply.refuse("the answer is too large for one message"),
        }
    }

    fn clock(&self, received: mesh30k_core::time::TimeUs) -> ControlAnswer {
        let is_validator = self.ledger.validators().is_ok_and(|validators| validators.contains(&self.post.me()));
        if is_validator && self.post.clock().is_synced() {
            return ControlAnswer::Clock { received, answered: self.post.now() };
        }
        ControlAnswer::Refused("this node is no validator that knows mesh time".to_owned())
    }

    fn on_notice(&self, from: NodeId, notice: ControlNotice) {
        match notice {
            ControlNotice::Batch { sector, batch } => self.on_batch(from, sector, batch),
            ControlNotice::Forward { cluster, tenure, batches } => {
                let now = self.post.now();
                let holds = self.sectors.check_tenure(cluster, from, tenure, now);
                let verified: Vec<VerifiedBatch> =
                    batches.into_iter().filter_map(|batch| self.verified(batch)).collect();
                let Some(seat) = self.sectors.seat(cluster.sector) else { return };
                {
                    let coordinator = &mut seat.lock().coordinator;
                    match holds {
                        Ok(()) => coordinator.on_forward(from, verified, now),
                        // The batches bear their hosts' signatures, whoever brings them.
                        Err(error) => {
                            tracing::debug!(%error, "somebody passes batches on who does not lead");
                            verified.into_iter().for_each(|batch| coordinator.on_batch(batch, now));
                        }
                    }
                }
                seat.wake();
            }
            ControlNotice::Suspect { cluster, host } => self.on_suspicion(from, cluster, host, false),
            ControlNotice::Cleared { cluster, host } => self.on_suspicion(from, cluster, host, true),
            ControlNotice::AskFull { sector, newest } => {
                let leads = self.sectors.coordinator_of(sector).is_some_and(|coordinator| coordinator.node == from);
                if leads && self.host.try_send(HostSignal::AskFull { sector, newest }).is_err() {
                    self.post.metrics().count_drops("control-signals", 1);
                }
            }
        }
    }

    /// To the relay if this node is the home lead, to the coordinator if that is this node, and else once to whoever is.
    fn on_batch(&self, from: NodeId, sector: SectorId, signed: SignedHostBatch) {
        let (host, now) = (signed.batch.host, self.post.now());
        let Some(batch) = self.verified(signed) else { return };
        let home = home_cluster(&self.post.roster().load(), host, sector);
        let batch = match home.filter(|_| !self.sectors.is_retired()) {
            Some(home) => match self.desk.take(home, batch, now) {
                Some(batch) => batch,
                None => return,
            },
            None => batch,
        };
        if let Some(seat) = self.sectors.seat(sector)
            && self.sectors.coordinated().contains(&sector)
        {
            seat.lock().coordinator.on_batch(batch, now);
            seat.wake();
            return;
        }
        // Only the host's own message is passed on, so that none goes round.
        let coordinator = self.sectors.coordinator_of(sector).map(|coordinator| coordinator.node);
        if from == host
            && let Some(target) = coordinator.filter(|target| *target != self.post.me())
        {
            let notice = ControlNotice::Batch { sector, batch: batch.into_signed() };
            self.post.notify(target, notice);
        }
    }

    /// A lead's suspicion counts once this node sees no connection to the host either.
    fn on_suspicion(&self, from: NodeId, cluster: ClusterId, host: NodeId, is_cleared: bool) {
        let now = self.post.now();
        let leads = self.sectors.lead_of(cluster, now).is_some_and(|(lead, _)| lead == from);
        let Some(seat) = self.sectors.seat(cluster.sector).filter(|_| leads) else { return };
        if is_cleared {
            seat.lock().coordinator.on_seen(host, now);
        } else if !self.post.reaches(host) {
            seat.lock().coordinator.on_down(host);
        }
        seat.wake();
    }

    fn verified(&self, signed: SignedHostBatch) -> Option<VerifiedBatch> {
        let host = signed.batch.host;
        let key = self.post.host_key(host)?;
        // A large batch is for who has paid for its agents; this node may not have seen their last registration yet.
        if signed.batch.reports.len() > self.post.roster().load().hosted_by(host).count() + MAX_AGENTS_PER_BATCH {
            self.post.metrics().count_drops("control-oversized", 1);
            return None;
        }
        match signed.verify(self.post.context(), &key) {
            Ok(batch) => Some(batch),
            Err(error) => {
                tracing::warn!(%error, "a host's batch was refused");
                self.post.metrics().count_drops("control-unsigned", 1);
                None
            }
        }
    }
}
