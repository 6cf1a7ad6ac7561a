//! Dispatcher for inbound messages on the "control" lane.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_membership_core::heartbeat::{SignedHostBatch, VerifiedBatch, is_plausible_forward};
use mesh30k_membership_core::lead::Tenure;
use mesh30k_p2p::{Inbound, Inbox, PeerId, Permit, Reply, peer_span};
use mesh30k_runtime::access::{self, Rule};
use mesh30k_runtime::clock::{debounced_ahead_us, wall_us};
use mesh30k_runtime::fair_queue::FairQueue;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::supervise;
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::WireError;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{HeartbeatRelays, HostSignal};
use crate::control::{
    BreakerOrders, ClockStamps, ControlMessage, ControlNotice, DecodeError, FindHosts, FindSectors,
    GetClock, GetDelta, GetHealth, GetMeshClock, GetReports, GetSlis, GetTotals, LocalInbox,
    MeshTransport, Ping, PollFeed, PollHealth, ProbeHost, WhoLeads,
};
use crate::failure_detector;
use crate::mesh::reports::AgentReports;
use crate::mesh_ledger::MeshLedger;
use crate::sectors::{SectorHandle, assigned_cluster, sector_span, voters};

/// A request for registry data is refused if it waits this long for its turn. The requester then
/// asks another hub.
const READ_WAIT: Duration = Duration::from_secs(2);

/// Routes notices and answers requests.
#[derive(Clone)]
pub(in crate::mesh) struct Dispatcher {
    pub(in crate::mesh) transport: MeshTransport,
    pub(in crate::mesh) sectors: SectorHandle,
    pub(in crate::mesh) ledger: Arc<dyn MeshLedger>,
    pub(in crate::mesh) reports: Arc<dyn AgentReports>,
    pub(in crate::mesh) lead_relays: HeartbeatRelays,
    pub(in crate::mesh) host: mpsc::Sender<HostSignal>,
    /// Limits the requests for registry data that are served concurrently, over all peers.
    pub(in crate::mesh) readers: Arc<FairQueue>,
}

/// Serves the lane and this node's loopback notices until cancelled or until the network shuts
/// down.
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
        ControlMessage::GetClock | ControlMessage::GetMeshClock => &access::CONTROL_CLOCK,
        ControlMessage::PollFeed { .. }
        | ControlMessage::GetHealth { .. }
        | ControlMessage::PollHealth { .. } => &access::CONTROL_FEED,
        ControlMessage::WhoLeads { .. } => &access::CONTROL_LEADER,
        ControlMessage::GetDelta { .. } => &access::CONTROL_UPDATES,
        ControlMessage::FindSectors { .. }
        | ControlMessage::FindHosts { .. }
        | ControlMessage::GetReports
        | ControlMessage::GetTotals => &access::CONTROL_SEARCH,
        ControlMessage::Ping | ControlMessage::ProbeHost { .. } => &access::CONTROL_PROBE,
        ControlMessage::BreakerOrders { .. } => &access::CONTROL_BREAKERS,
        ControlMessage::GetSlis { .. } => &access::CONTROL_SLIS,
        ControlMessage::Notice(_) => &access::CONTROL_HEARTBEATS,
    }
}

/// Returns whether an error proves that the peer misbehaved. Errors that delay, clock skew or a
/// version mismatch could cause do not count.
const fn is_garbage(error: &DecodeError) -> bool {
    matches!(
        error,
        DecodeError::Wire(
            WireError::TooLarge { .. } | WireError::NoVersion { .. } | WireError::Codec(_)
        )
    )
}

impl Dispatcher {
    /// Number of permits of [`Self::readers`].
    pub(in crate::mesh) const READERS_MAX: u32 = 2;

    fn on_inbound(&self, mut inbound: Inbound) {
        let received_us = wall_us();
        let Some(opened) = self
            .transport
            .decode_inbound::<ControlMessage>(&mut inbound)
        else {
            return;
        };
        if opened.as_ref().is_err_and(is_garbage) {
            inbound.blame();
        }

        // A message that cannot be opened also counts against a quota.
        let rule = match &opened {
            Ok(message) => rule_of(message),
            Err(_) => &access::CONTROL_STALE,
        };
        let admitted = inbound.admit(&rule.quota);
        let Inbound { peer, reply, .. } = inbound;
        let permit = match admitted {
            Ok(permit) => permit,
            Err(over) => {
                if let Some(reply) = reply {
                    reply.refuse(&over.to_string());
                }
                return;
            }
        };

        match (opened, reply) {
            (Ok(ControlMessage::Notice(notice)), None) => {
                let _span = peer_span(&peer).entered();
                // Ignore notices from peers that are not in the local roster yet, because they
                // cannot be verified.
                if let Some(from) = self.transport.roster().load().node_of(&peer) {
                    self.on_notice(from, notice);
                } else {
                    tracing::debug!("ignored notice: the peer is not in the local ledger");
                }
            }
            (Ok(request), Some(reply)) => {
                self.on_request(&peer, request, received_us, (reply, permit));
            }
            (Err(error), reply) => {
                peer_span(&peer)
                    .in_scope(|| tracing::debug!(?error, "rejected invalid control message"));
                self.transport.metrics().count_drops("control-refused", 1);
                if let Some(reply) = reply {
                    reply.refuse("invalid message for the control lane");
                }
            }
            (Ok(_), None) => {}
        }
    }

    /// Answers a request that arrived at the system time `received_us`.
    fn on_request(
        &self,
        peer: &PeerId,
        request: ControlMessage,
        received_us: i64,
        pending: (Reply, Permit),
    ) {
        let received = self.transport.clock().reading().mesh_time(received_us);
        let sectors = self.sectors.clone();
        let asker = self.transport.roster().load().node_of(peer);
        let is_ordinary = self.transport.is_ordinary();

        // Cheap requests are answered here. The others must not hold up the dispatcher.
        let answer = match request {
            ControlMessage::Notice(_) => return pending.0.refuse("a notice has no answer"),
            ControlMessage::GetMeshClock
            | ControlMessage::GetHealth { .. }
            | ControlMessage::PollHealth { .. }
                if is_ordinary =>
            {
                return pending.0.refuse("this node is not a hub or a validator");
            }
            ControlMessage::GetMeshClock => {
                GetMeshClock::answer(&self.transport.clock().answer(received_us))
            }
            ControlMessage::GetClock => GetClock::answer(&self.clock(TimeUs(received_us))),
            ControlMessage::Ping => Ping::answer(&()),
            ControlMessage::WhoLeads { sector } => {
                WhoLeads::answer(&sectors.coordinators().who_leads(sector))
            }
            ControlMessage::BreakerOrders { orders } => {
                BreakerOrders::answer(&sectors.health().exchange(orders, received))
            }
            ControlMessage::GetSlis { sector, window } => {
                GetSlis::answer(&sectors.slis().store().excerpt(sector, received, window))
            }
            ControlMessage::GetDelta { sector, after } => {
                return self.read_later(*peer, pending, move || {
                    GetDelta::answer(&sectors.fetcher().answer(sector, after))
                });
            }
            ControlMessage::FindSectors {
                search,
                requester,
                limit,
            } => {
                return self.read_later(*peer, pending, move || {
                    FindSectors::answer(&sectors.search().choose_sectors(&search, requester, limit))
                });
            }
            ControlMessage::FindHosts {
                sector,
                search,
                requester,
                limit,
            } => {
                return self.read_later(*peer, pending, move || {
                    let hosts = sectors.search();
                    FindHosts::answer(&hosts.matching_hosts(sector, &search, requester, limit))
                });
            }
            ControlMessage::GetTotals => {
                return self.read_later(*peer, pending, move || {
                    GetTotals::answer(&sectors.search().own_totals())
                });
            }
            ControlMessage::GetReports => {
                if !self.transport.control().is_membership_closed() || sectors.is_retired() {
                    return pending
                        .0
                        .refuse("this node reports its agents only in heartbeats");
                }
                let reports = Arc::clone(&self.reports);
                return self.read_later(*peer, pending, move || {
                    GetReports::answer(&reports.reports())
                });
            }
            ControlMessage::ProbeHost { host } => {
                return self.reply_later(pending, async move {
                    let probe = failure_detector::witness(
                        sectors.transport(),
                        sectors.health(),
                        asker,
                        host,
                    );
                    ProbeHost::answer(&probe.await)
                });
            }
            ControlMessage::PollFeed {
                sector,
                term,
                cursor,
            } => {
                let host = asker.unwrap_or(NodeId(0));
                return self.reply_later(pending, async move {
                    PollFeed::answer(&sectors.feeds().answer(host, sector, term, cursor).await)
                });
            }
            ControlMessage::GetHealth { known } => {
                return self.reply_later(pending, async move {
                    GetHealth::answer(&sectors.health().bulletin(known, false).await)
                });
            }
            ControlMessage::PollHealth { known } => {
                return self.reply_later(pending, async move {
                    PollHealth::answer(&sectors.health().bulletin(known, true).await)
                });
            }
        };

        self.transport.reply(pending.0, answer);
    }

    /// Replies from a separate task. The permit is held until then, which bounds the number of such
    /// tasks.
    fn reply_later(
        &self,
        (reply, permit): (Reply, Permit),
        answer: impl Future<Output = Bytes> + Send + 'static,
    ) {
        let transport = self.transport.clone();
        supervise::spawn("control-answer", async move {
            transport.reply(reply, answer.await);
            drop(permit);
        });
    }

    /// Replies with an answer whose cost grows with the registry, without delaying heartbeats and
    /// clock requests.
    fn read_later(
        &self,
        peer: PeerId,
        (reply, permit): (Reply, Permit),
        read: impl FnOnce() -> Bytes + Send + 'static,
    ) {
        let readers = Arc::clone(&self.readers);
        let transport = self.transport.clone();
        let prefix = transport.control().prefix_of(&peer);
        supervise::spawn("control-answer", async move {
            let Ok(_turn) = tokio::time::timeout(READ_WAIT, readers.acquire(peer, prefix, 1)).await
            else {
                transport.metrics().count_drops("control-reads", 1);
                return reply.busy();
            };
            transport.reply(reply, read());
            drop(permit);
        });
    }

    /// Answers a clock request that arrived at `received`. Returns `None` unless this node is a
    /// validator.
    fn clock(&self, received: TimeUs) -> Option<ClockStamps> {
        let is_validator = self
            .ledger
            .validators()
            .is_ok_and(|validators| validators.contains(&self.transport.me()));
        if is_validator {
            let ahead_us = debounced_ahead_us();
            let answered = TimeUs(wall_us()).plus_us(ahead_us);
            return Some(ClockStamps {
                received: received.plus_us(ahead_us),
                answered,
            });
        }
        None
    }

    fn on_notice(&self, from: NodeId, notice: ControlNotice) {
        match notice {
            ControlNotice::Batch { sector, batch } => self.on_batch(from, sector, batch),
            ControlNotice::Forward {
                cluster,
                tenure,
                batches,
            } => self.on_forward(from, cluster, tenure, batches),
            ControlNotice::Suspect { cluster, host } => {
                self.on_suspicion(from, cluster, host, false)
            }
            ControlNotice::Cleared { cluster, host } => {
                self.on_suspicion(from, cluster, host, true)
            }
            ControlNotice::Delta(delta) => self.sectors.on_direct_delta(from, delta),
            ControlNotice::AskFull { sector, newest } => {
                let leads = self
                    .sectors
                    .coordinators()
                    .get(sector)
                    .is_some_and(|coordinator| coordinator.node == from);
                // An ordinary node accepts the request from any voter, because the hub that it
                // polls could hide a new coordinator.
                let may_lead = self.transport.is_ordinary()
                    && voters(&self.transport.roster().load(), sector).contains(&from);
                if (leads || may_lead)
                    && self
                        .host
                        .try_send(HostSignal::AskFull { sector, newest })
                        .is_err()
                {
                    self.transport.metrics().count_drops("control-signals", 1);
                }
            }
        }
    }

    /// Passes the heartbeat batches that a cluster lead has forwarded to the sector's coordinator.
    fn on_forward(
        &self,
        from: NodeId,
        cluster: ClusterId,
        tenure: Tenure,
        batches: Vec<SignedHostBatch>,
    ) {
        let Some(voter_state) = self.sectors.voter_groups().state(cluster.sector) else {
            return;
        };
        if !is_plausible_forward(&batches) {
            tracing::debug!(%cluster, batches = batches.len(), "dropped forwarded heartbeats: too large");
            self.transport.metrics().count_drops("control-oversized", 1);
            return;
        }

        let now = self.transport.now();
        let tenure_check = self
            .sectors
            .leases()
            .check_tenure(cluster, from, tenure, now);
        let verified: Vec<VerifiedBatch> = batches
            .into_iter()
            .filter_map(|batch| self.verify_batch(batch))
            .collect();

        {
            let coordinator = &mut voter_state.lock().coordinator;
            match tenure_check {
                Ok(()) => coordinator.on_forward(from, verified, now),
                // Accept the batches anyway: they are signed by their hosts, so the forwarder does
                // not matter.
                Err(error) => {
                    tracing::debug!(%error, "heartbeat batches forwarded by a node that is not the cluster lead");
                    for batch in verified {
                        coordinator.on_batch(batch, now);
                    }
                }
            }
        }
        voter_state.wake();
    }

    /// Routes a heartbeat batch.
    ///
    /// If this node is the host's cluster lead, the batch goes to the local relay. If this node is
    /// the sector's coordinator, it handles the batch itself. Otherwise it forwards the batch to
    /// the coordinator, at most once.
    fn on_batch(&self, from: NodeId, sector: SectorId, signed: SignedHostBatch) {
        let host = signed.batch.host;
        let now = self.transport.now();
        let Some(batch) = self.verify_batch(signed) else {
            return;
        };

        let home = assigned_cluster(&self.transport.roster().load(), host, sector);
        let batch = match home {
            Some(home) if !self.sectors.is_retired() => {
                match self.lead_relays.try_queue(home, batch, now) {
                    Some(batch) => batch,
                    None => return,
                }
            }
            _ => batch,
        };

        if let Some(voter_state) = self.sectors.voter_groups().state(sector)
            && self.sectors.voter_groups().coordinated().contains(&sector)
        {
            voter_state.lock().coordinator.on_batch(batch, now);
            voter_state.wake();
            return;
        }

        // Forward only batches received directly from the host, to prevent loops.
        let coordinator = self
            .sectors
            .coordinators()
            .get(sector)
            .map(|coordinator| coordinator.node);
        if from == host
            && let Some(target) = coordinator.filter(|target| *target != self.transport.me())
        {
            let notice = ControlNotice::Batch {
                sector,
                batch: batch.into_signed(),
            };
            self.transport.notify(target, notice);
        }
    }

    /// Handles a cluster lead's report that a host is silent or has recovered. The host is marked
    /// as down only if this node has no connection to it either.
    fn on_suspicion(&self, from: NodeId, cluster: ClusterId, host: NodeId, is_cleared: bool) {
        let now = self.transport.now();
        let leads = self
            .sectors
            .leases()
            .lead_of(cluster, now)
            .is_some_and(|(lead, _)| lead == from);
        let _span = sector_span(cluster.sector).entered();
        if !leads {
            tracing::debug!(%from, %cluster, "ignored suspicion: the sender does not lead the cluster");
            return;
        }

        let Some(voter_state) = self.sectors.voter_groups().state(cluster.sector) else {
            return;
        };
        if is_cleared {
            tracing::debug!(%host, %cluster, "cluster lead hears the suspected host again");
            voter_state.lock().coordinator.on_seen(host, now);
        } else if !self.transport.reaches(host) {
            tracing::debug!(%host, %cluster, "suspected host is not connected; it will get no lease");
            voter_state.lock().coordinator.on_down(host);
        } else {
            tracing::debug!(%host, %cluster, "ignored suspicion: the host is still connected");
        }
        voter_state.wake();
    }

    fn verify_batch(&self, signed: SignedHostBatch) -> Option<VerifiedBatch> {
        let host = signed.batch.host;
        let Some(key) = self.transport.host_key(host) else {
            tracing::debug!(%host, "dropped heartbeat batch: the host is not in the local ledger");
            return None;
        };

        if !signed
            .batch
            .has_plausible_size(self.transport.roster().load().hosted_by(host).count())
        {
            tracing::debug!(%host, "dropped heartbeat batch: too large for the host's agents");
            self.transport.metrics().count_drops("control-oversized", 1);
            return None;
        }

        match signed.verify(self.transport.context(), &key) {
            Ok(batch) => Some(batch),
            Err(error) => {
                tracing::warn!(rate_limited = true, %host, %error, "rejected heartbeat batch from host");
                self.transport.metrics().count_drops("control-unsigned", 1);
                None
            }
        }
    }
}
