//! Port mapping with NAT-PMP (RFC 6886). A granted port is only a candidate until a validator has
//! dialled it.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use mesh30k_platform::machine::default_gateway;
use tokio::net::UdpSocket;

const ROUTER_PORT: u16 = 5351;
const VERSION: u8 = 0;
const ASK_ADDRESS: u8 = 0;
const ADDRESS: u8 = 128 + ASK_ADDRESS;
const MAP_TCP: u8 = 2;
const MAPPED_TCP: u8 = 128 + MAP_TCP;
/// Lifetime of a mapping. It is renewed with each dial-back, so it expires soon after the node
/// stops.
const LIFETIME_S: u32 = 600;
/// Timeouts for the two attempts. RFC 6886 specifies nine attempts, but that would delay a joining
/// node too long.
const WAITS: [Duration; 2] = [Duration::from_millis(250), Duration::from_millis(500)];

/// A mapping from an external TCP port on the router to a local port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PortMapping {
    pub(super) internal: u16,
    pub(super) external: u16,
}

impl PortMapping {
    /// Requests or renews this mapping. Returns the granted mapping, whose external port may
    /// differ.
    pub(super) async fn ask(self) -> Option<Self> {
        self.granted(&ask_router(&self.request()).await?)
    }

    fn request(self) -> Vec<u8> {
        let internal = self.internal.to_be_bytes();
        let external = self.external.to_be_bytes();
        [
            &[VERSION, MAP_TCP, 0, 0][..],
            &internal,
            &external,
            &LIFETIME_S.to_be_bytes(),
        ]
        .concat()
    }

    fn granted(self, answer: &[u8]) -> Option<Self> {
        // Fields: result code 0, router uptime, internal and external port, lifetime.
        let &[
            VERSION,
            MAPPED_TCP,
            0,
            0,
            _,
            _,
            _,
            _,
            a,
            b,
            c,
            d,
            _,
            _,
            _,
            _,
        ] = answer
        else {
            return None;
        };
        let internal = u16::from_be_bytes([a, b]);
        let external = u16::from_be_bytes([c, d]);
        (internal == self.internal && external != 0).then_some(Self { internal, external })
    }
}

/// Asks the router for its external address.
pub(super) async fn external_ip() -> Option<IpAddr> {
    // Fields: result code 0, router uptime, address.
    let answer = ask_router(&[VERSION, ASK_ADDRESS]).await?;
    let &[VERSION, ADDRESS, 0, 0, _, _, _, _, a, b, c, d] = answer.as_slice() else {
        return None;
    };
    Some(IpAddr::from([a, b, c, d])).filter(|ip| !ip.is_unspecified())
}

/// Sends a request and returns the answer. The router is looked up each time, because the machine
/// may have changed networks.
async fn ask_router(request: &[u8]) -> Option<Vec<u8>> {
    let gateway = default_gateway().inspect_err(
        |error| tracing::warn!(rate_limited = true, %error, "cannot ask the router to map a port"),
    );
    let router = router(gateway.ok()?)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok()?;
    socket.connect((router, ROUTER_PORT)).await.ok()?;

    let mut answer = [0; 16];
    for wait in WAITS {
        socket.send(request).await.ok()?;
        if let Ok(length) = tokio::time::timeout(wait, socket.recv(&mut answer)).await {
            return answer.get(..length.ok()?).map(<[u8]>::to_vec);
        }
    }
    None
}

/// Returns the gateway if it can be a NAT router, which has a private address.
fn router(gateway: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    gateway.filter(Ipv4Addr::is_private)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_complete_grant_for_requested_port() {
        let wish = PortMapping {
            internal: 7430,
            external: 7430,
        };
        assert_eq!(wish.request(), [0, 2, 0, 0, 29, 6, 29, 6, 0, 0, 2, 88]);
        // A response from miniupnpd.
        let answer = [0, 130, 0, 0, 0, 0, 0, 1, 29, 6, 29, 7, 0, 0, 2, 88];
        assert_eq!(
            wish.granted(&answer),
            Some(PortMapping {
                external: 7431,
                ..wish
            })
        );
        assert_eq!(wish.granted(&answer[..15]), None);
        for at in [0, 1, 3, 9] {
            let mut other = answer;
            other[at] ^= 2;
            assert_eq!(wish.granted(&other), None, "byte {at}");
        }
    }

    #[test]
    fn uses_only_private_gateway() {
        assert_eq!(
            router(Some([192, 168, 1, 1].into())),
            Some(Ipv4Addr::new(192, 168, 1, 1))
        );
        assert_eq!(router(Some([203, 0, 113, 1].into())), None);
    }
}
