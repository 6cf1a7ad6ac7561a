//! Port mapping with NAT-PMP (RFC 6886). A granted port is only a candidate until a validator has
//! dialled it.

use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;
use std::time::Duration;

use crab_nat::{InternetProtocol, PortMappingOptions, TimeoutConfig, natpmp};
use mesh30k_platform::machine::default_gateway;

/// Lifetime of a mapping. It is renewed with each dial-back, so it expires soon after the node
/// stops.
const LIFETIME_S: u32 = 600;
/// Two attempts, of 250 and 500 ms. RFC 6886 specifies nine, but that would delay a joining node
/// too long.
const TIMEOUTS: TimeoutConfig = TimeoutConfig {
    initial_timeout: Duration::from_millis(250),
    max_retries: 1,
    max_retry_timeout: None,
};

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
        self.ask_at(current_router()?).await
    }

    async fn ask_at(self, router: Ipv4Addr) -> Option<Self> {
        let internal = NonZeroU16::new(self.internal)?;
        let options = PortMappingOptions {
            external_port: NonZeroU16::new(self.external),
            lifetime_seconds: Some(LIFETIME_S),
            timeout_config: Some(TIMEOUTS),
        };
        let granted = natpmp::port_mapping(router.into(), InternetProtocol::Tcp, internal, options)
            .await
            .inspect_err(|error| tracing::debug!(%router, %error, "the router mapped no port"))
            .ok()?;
        Some(Self {
            external: granted.external_port().get(),
            ..self
        })
    }
}

/// Asks the router for its external address.
pub(super) async fn external_ip() -> Option<IpAddr> {
    let answer = natpmp::external_address(current_router()?.into(), Some(TIMEOUTS)).await;
    Some(IpAddr::V4(answer.ok()?)).filter(|ip| !ip.is_unspecified())
}

/// Looks the router up each time, because the machine may have changed networks.
fn current_router() -> Option<Ipv4Addr> {
    let gateway = default_gateway().inspect_err(
        |error| tracing::warn!(rate_limited = true, %error, "cannot ask the router to map a port"),
    );
    router(gateway.ok()?)
}

/// Returns the gateway if it can be a NAT router, which has a private address.
fn router(gateway: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    gateway.filter(Ipv4Addr::is_private)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only Linux routes all of 127.0.0.0/8, and the router's port is fixed.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn accepts_only_complete_grant_for_requested_port() {
        let [_, a, b, c] = std::process::id().to_be_bytes();
        let router = Ipv4Addr::new(127, a | 0x80, b, c);
        let socket = tokio::net::UdpSocket::bind((router, crab_nat::GATEWAY_PORT))
            .await
            .unwrap();
        let wish = PortMapping {
            internal: 7430,
            external: 7430,
        };
        let granted = async |answer: &[u8]| {
            let serve = async {
                let mut request = [0; 12];
                let (_, client) = socket.recv_from(&mut request).await.unwrap();
                assert_eq!(request, [0, 2, 0, 0, 29, 6, 29, 6, 0, 0, 2, 88]);
                socket.send_to(answer, client).await.unwrap();
            };
            tokio::join!(wish.ask_at(router), serve).0
        };

        // A response from miniupnpd.
        let answer = [0, 130, 0, 0, 0, 0, 0, 1, 29, 6, 29, 7, 0, 0, 2, 88];
        assert_eq!(
            granted(&answer).await,
            Some(PortMapping {
                external: 7431,
                ..wish
            })
        );
        assert_eq!(granted(&answer[..15]).await, None);
        for at in [0, 1, 3, 9] {
            let mut other = answer;
            other[at] ^= 2;
            assert_eq!(granted(&other).await, None, "byte {at}");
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
