//! Tests of a cluster lead with real (not emulated) agents. Their hosts' mesh time improves the
//! precision, and false reports do not reduce it.

use std::collections::BTreeMap;

use mesh30k_arrival_core::clock::{ClockReport, HostClock};
use mesh30k_arrival_core::event::{
    AgentLink, AnswerBody, ArrivalParams, HostReply, LeadAction, LeadMachine,
};
use mesh30k_arrival_core::hosted::{Emulation, HostedAction, HostedAgent, HostedAgents};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, SectorId};
use mesh30k_types::time::{MeshTimeUs, round_us};

const CLUSTER: ClusterId = ClusterId {
    sector: SectorId(0),
    index: 0,
};
const START_US: i64 = 1_000_000_000;
const END_US: i64 = START_US + 20_000_000;
const STEP_US: usize = 1_000;
/// Every host's wall clock minus true time.
const WALL_US: i64 = 7_000_000;

/// A host with one agent.
#[derive(Clone, Copy)]
struct Host {
    /// The host's mesh time minus true time.
    mesh_error_us: i64,
    forward_us: i64,
    return_us: i64,
    /// A report that the host sends instead of its real one.
    forged: Option<ClockReport>,
}

const NEAR: Host = Host {
    mesh_error_us: 0,
    forward_us: 5_000,
    return_us: 5_000,
    forged: None,
};

fn link(index: usize) -> AgentLink {
    AgentLink {
        agent: AgentId(index as u64),
        host: NodeId(index as u64),
        class: AgentClass::B,
        capabilities: 0,
    }
}

fn start(index: usize, host: &Host) -> HostedAgents<Emulation> {
    let AgentLink {
        agent,
        host: node,
        class,
        capabilities,
    } = link(index);
    let mut agents = HostedAgents::new(node, None);
    agents.add(
        START_US + WALL_US,
        HostedAgent {
            agent,
            class,
            capabilities,
            cluster: CLUSTER,
        },
    );
    agents.set_mesh_offset_us(host.mesh_error_us - WALL_US);
    agents
}

fn forge(host: &Host, mut reply: HostReply) -> HostReply {
    for answer in &mut reply.answers {
        if let AnswerBody::Probe { host_clock, .. } = &mut answer.body {
            *host_clock = host.forged.or(*host_clock);
        }
    }
    reply
}

/// Returns a cluster lead that has measured the hosts.
fn measured(lead_error_us: i64, hosts: &[Host]) -> LeadMachine {
    let mut lead = LeadMachine::new(CLUSTER, NodeId(99), ArrivalParams::default());
    lead.set_agents(
        MeshTimeUs(START_US + lead_error_us),
        &(0..hosts.len()).map(link).collect::<Vec<_>>(),
    );
    let mut running: Vec<_> = hosts
        .iter()
        .enumerate()
        .map(|(index, host)| start(index, host))
        .collect();
    let mut replies: BTreeMap<i64, Vec<HostReply>> = BTreeMap::new();
    for true_us in (START_US..END_US).step_by(STEP_US) {
        let now = MeshTimeUs(true_us + lead_error_us);
        for reply in replies.remove(&true_us).unwrap_or_default() {
            lead.on_reply(now, &reply);
        }
        for action in lead.poll(now) {
            if let LeadAction::ToHost { host, message } = action {
                let index = host.0 as usize;
                running[index].on_message(true_us + hosts[index].forward_us + WALL_US, &message);
            }
        }
        for (host, agents) in hosts.iter().zip(&mut running) {
            for action in agents.poll(true_us + WALL_US) {
                if let HostedAction::Reply(reply) = action {
                    replies
                        .entry(true_us + host.return_us)
                        .or_default()
                        .push(forge(host, reply));
                }
            }
        }
    }
    lead
}

/// Returns the largest true error of the target times that a cluster lead would send to the hosts.
fn worst_error_us(lead_error_us: i64, hosts: &[Host]) -> i64 {
    let lead = measured(lead_error_us, hosts);
    let now = MeshTimeUs(END_US + lead_error_us);
    let target = MeshTimeUs(END_US + round_us(lead.own_error_us()));
    let error_us = |index| {
        lead.model()
            .clock_of(link(index).agent, now)
            .unwrap()
            .to_local(target)
            .0
            - WALL_US
            - END_US
    };
    (0..hosts.len()).map(error_us).map(i64::abs).max().unwrap()
}

#[test]
fn median_of_hosts_corrects_lead_clock() {
    let hosts: Vec<Host> = (-4..=4)
        .map(|step| Host {
            mesh_error_us: step * 500,
            ..NEAR
        })
        .collect();
    for lead_error_us in [-12_000, 12_000] {
        let error_us = worst_error_us(lead_error_us, &hosts);
        assert!(error_us <= 1_000, "{error_us}");
    }
}

#[test]
fn host_mesh_time_corrects_long_asymmetric_path() {
    // The exchanges alone give an error of 20 ms.
    let error_us = worst_error_us(
        0,
        &[
            NEAR,
            NEAR,
            Host {
                forward_us: 170_000,
                return_us: 130_000,
                ..NEAR
            },
        ],
    );
    assert!(error_us <= 3_000, "{error_us}");
}

#[test]
fn false_reports_from_minority_move_no_agent() {
    let offsets_us = [
        WALL_US + 4_000,
        WALL_US - 20_000,
        WALL_US + 500_000,
        i64::MIN,
        i64::MAX,
    ];
    let mesh_times = offsets_us.map(|offset_us| ClockReport::MeshTime { offset_us });
    let service = ClockReport::TimeService(HostClock {
        offset_us: WALL_US + 500_000,
        bound_us: 0,
    });
    for report in mesh_times.into_iter().chain([service]) {
        let mut hosts = [NEAR; 9];
        hosts[..4].fill(Host {
            forged: Some(report),
            ..NEAR
        });
        let error_us = worst_error_us(0, &hosts);
        assert!(error_us <= 100, "{report:?}: {error_us}");
    }
}

#[test]
fn unsynchronised_hosts_move_no_agent() {
    let error_us = worst_error_us(
        0,
        &[Host {
            mesh_error_us: WALL_US,
            ..NEAR
        }; 9],
    );
    assert!(error_us <= 100, "{error_us}");
}

#[test]
fn mesh_time_step_is_not_applied_twice_or_undone() {
    for (lead_error_us, by_us, expected_us) in [
        (12_000, -12_000, 0),
        (-12_000, 5_000, -7_000),
        (12_000, -500_000, 0),
        (0, 20_000, 0),
    ] {
        let mut lead = measured(lead_error_us, &[NEAR; 3]);
        lead.correct_time(by_us);
        let error_us = round_us(lead.own_error_us());
        assert!(
            (error_us - expected_us).abs() <= 1_000,
            "{lead_error_us} stepped by {by_us}: {error_us}"
        );
    }
}
