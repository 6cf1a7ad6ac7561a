//! Node startup.

use std::sync::Arc;

use libp2p::metrics::Metrics;
use prometheus_client::registry::Registry;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::behaviour;
use crate::command::COMMAND_QUEUE;
use crate::config::Config;
use crate::control::{Control, Owner};
use crate::counters::Live;
use crate::error::SpawnError;
use crate::events::{EVENT_QUEUE, Events};
use crate::gossip::message_ids::MessageIds;
use crate::lane::buffer_budget::BufferBudget;
use crate::lane::hub::Hub;
use crate::metrics::CounterCollector;
use crate::nat::dcutr;
use crate::peers::connection_plan::ConnectionPlan;
use crate::peers::directory::Directory;
use crate::spawner::{Spawner, TaskKind};
use crate::streams::{self, Streams};
use crate::task::members::MemberAddresses;
use crate::task::{Task, Wiring};
use crate::transport;
use crate::transport::bulk::Bulk;
use crate::transport::sockets::Sockets;

/// Capacity of the queue of violation reports to the swarm task.
const REPORT_QUEUE: usize = 256;

/// Starts a node on the current tokio runtime. The node is listening when this returns, and reports
/// its listen addresses as events.
///
/// # Errors
/// See [`SpawnError`]. A port that is in use causes [`SpawnError::Listen`].
pub fn spawn(mut config: Config) -> Result<(Control, Events), SpawnError> {
    config.check()?;
    transport::drop_unsupported(&mut config.listen);
    let runtime = Handle::try_current().map_err(|_| SpawnError::NoRuntime)?;

    let mut registry = Registry::default();
    let metrics = Metrics::new(&mut registry);
    let spawner = config
        .spawner
        .clone()
        .unwrap_or_else(|| Spawner::on(runtime));
    let counters = Arc::new(Live::default());
    let message_ids = MessageIds::new(&config);

    let shutdown = CancellationToken::new();
    let stop_on_error = shutdown.clone().drop_guard();
    let sockets = Sockets {
        delays: config.link_delays.clone(),
        is_membership_closed: config.is_membership_closed,
        seed: config.seed,
        spawner: spawner.clone(),
        counters: Arc::clone(&counters),
    };
    let streams = streams::Behaviour::default();
    let directory = Arc::new(Directory::default());
    let bulk = Bulk::start(
        &config,
        sockets,
        streams.direct_control(),
        Arc::clone(&directory),
        shutdown,
    )?;
    let mut swarm = behaviour::swarm(
        &config,
        message_ids.clone(),
        streams,
        &mut registry,
        &bulk,
        &directory,
    )?;
    for address in &config.listen {
        transport::listen(&mut swarm, address.clone()).map_err(|source| SpawnError::Listen {
            address: address.clone(),
            source,
        })?;
    }

    let (commands_in, commands) = mpsc::channel(COMMAND_QUEUE);
    let (reports_in, reports) = mpsc::channel(REPORT_QUEUE);
    let (events_in, events) = mpsc::channel(EVENT_QUEUE);
    let (members, member_updates) = watch::channel(MemberAddresses::new());
    let (plan, plan_updates) = watch::channel(ConnectionPlan::default());
    let ended = CancellationToken::new();
    let streams = Streams::new(&swarm.behaviour().streams, bulk);
    let punch_offers = streams
        .accept(dcutr::PROTOCOL)
        .map_err(|taken| SpawnError::Transport(taken.into()))?;
    let hub = Arc::new(Hub {
        spawner: spawner.clone(),
        streams,
        directory,
        counters,
        commands: commands_in,
        reports: reports_in,
        shutdown: stop_on_error.disarm(),
        local: *swarm.local_peer_id(),
        seed: config.seed,
        stall_timeout: config.timing.stall_timeout,
        classifier: config.classifier.clone(),
        is_membership_closed: config.is_membership_closed,
        version: config.version,
        activity: Default::default(),
        rate_limits: Default::default(),
        buffers: BufferBudget::new(config.is_membership_closed),
        workers: Default::default(),
    });

    registry.register_collector(Box::new(CounterCollector(Arc::clone(&hub.counters))));
    let wiring = Wiring {
        hub: Arc::clone(&hub),
        message_ids,
        commands,
        reports,
        member_updates,
        plan_updates,
        events: events_in,
        punch_offers,
        metrics,
        ended: ended.clone(),
    };
    spawner.spawn(
        "swarm",
        TaskKind::Vital,
        Task::new(&config, swarm, wiring).run(config.listen, config.starts_paused),
    );
    Ok((
        Control(Arc::new(Owner {
            hub,
            registry,
            members,
            plan,
            ended,
        })),
        Events(events),
    ))
}
