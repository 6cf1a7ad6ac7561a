//! The network interface and the routes of a sandbox whose connections a [router](super::router)
//! sends elsewhere.
//!
//! No packet leaves the sandbox. The interface exists because Open MPI and `getaddrinfo` ignore
//! loopback. The other ranks' addresses are local, so that the node can stand in for them at both
//! ends of a connection.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};

use mesh30k_types::connectivity::{SUBNET_BITS, rank_address};
use netlink_packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::net::{self, SocketFlags, SocketType};

use crate::protocol::Launch;

const LOOPBACK_INDEX: u32 = 1;
/// A new namespace may already have a few tunnel devices with low indices.
const INTERFACE_INDEX: u32 = 100;
const INTERFACE: &str = "eth0";
/// A veth pair is the only kind of interface that all distributions' kernels have. Its second end
/// stays unused.
const OTHER_END: &str = "veth0";
const LOCAL_TABLE: u8 = 255;
const ANSWER_BYTES_MAX: usize = 8 << 10;

/// Runs in the sandbox's network namespace, with its capabilities.
pub(super) fn create(launch: &Launch) -> io::Result<()> {
    let mut requests = vec![
        new_pair(),
        set_up(OTHER_END),
        set_up(INTERFACE),
        new_address(launch.rank),
    ];
    let ranks = 0..launch.connectivity.ranks.map_or(0, |ranks| ranks.count);
    requests.extend(
        ranks
            .filter(|other| *other != launch.rank)
            .map(|other| local_route(other, launch.rank)),
    );

    let socket = net::socket_with(
        net::AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let mut kernel = File::from(socket);
    let sent = requests
        .into_iter()
        .try_for_each(|request| send(&mut kernel, request));
    sent.map_err(|error| {
        io::Error::other(format!("cannot create the job's veth interface: {error}"))
    })
}

fn named(name: &str) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes.push(LinkAttribute::IfName(name.to_owned()));
    link
}

fn new_pair() -> RouteNetlinkMessage {
    let mut link = named(INTERFACE);
    link.header.index = INTERFACE_INDEX;
    let peer = InfoData::Veth(vec![InfoVeth::Peer(named(OTHER_END))]);
    link.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Veth),
        LinkInfo::Data(peer),
    ]));
    RouteNetlinkMessage::NewLink(link)
}

fn set_up(name: &str) -> RouteNetlinkMessage {
    let mut link = named(name);
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    RouteNetlinkMessage::SetLink(link)
}

fn new_address(rank: u32) -> RouteNetlinkMessage {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = SUBNET_BITS;
    message.header.index = INTERFACE_INDEX;
    message
        .attributes
        .push(AddressAttribute::Local(rank_address(rank).into()));
    RouteNetlinkMessage::NewAddress(message)
}

/// Makes the address of the rank `other` local. Connections to it come from the address of the rank
/// `own`.
fn local_route(other: u32, own: u32) -> RouteNetlinkMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.destination_prefix_length = 32;
    route.header.table = LOCAL_TABLE;
    route.header.protocol = RouteProtocol::Static;
    route.header.scope = RouteScope::Host;
    route.header.kind = RouteType::Local;
    route.attributes = vec![
        RouteAttribute::Destination(RouteAddress::Inet(rank_address(other))),
        RouteAttribute::PrefSource(RouteAddress::Inet(rank_address(own))),
        RouteAttribute::Oif(LOOPBACK_INDEX),
    ];
    RouteNetlinkMessage::NewRoute(route)
}

fn send(kernel: &mut File, request: RouteNetlinkMessage) -> io::Result<()> {
    let mut message = NetlinkMessage::from(request);
    message.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(io::Error::other)?;
    kernel.write_all(&bytes)?;

    let mut answer = vec![0; ANSWER_BYTES_MAX];
    let length = kernel.read(&mut answer)?;
    answer.truncate(length);
    let answer =
        NetlinkMessage::<RouteNetlinkMessage>::deserialize(&answer).map_err(io::Error::other)?;
    match answer.payload {
        NetlinkPayload::Error(acknowledgement) if acknowledgement.is_ack() => Ok(()),
        NetlinkPayload::Error(error) => Err(error.to_io()),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}
