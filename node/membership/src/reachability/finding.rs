//! Sans-IO evaluation of dial-back results: a node's reachable addresses and NAT type.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mesh30k_api::status::NatKind;

use super::wire::{DialBackRequest, DialBackResponse};

/// This node's reachability, as observed by validators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reachability {
    /// The addresses at which a validator reached the node. Empty if a NAT or firewall blocks
    /// inbound connections.
    pub addresses: Vec<String>,
    /// The NAT type. It is unknown until two validators have observed a translated address.
    pub nat: Option<NatKind>,
}

impl Reachability {
    /// Evaluates the dial-back responses. `own` lists the node's interface addresses. Returns
    /// `None` if there are no responses.
    pub(super) fn of(
        request: &DialBackRequest,
        answers: &[DialBackResponse],
        own: &[IpAddr],
    ) -> Option<Self> {
        // An IPv4 address is preferred, because more nodes can dial it.
        let is_ipv6 =
            |answer: &&DialBackResponse| answer.observed.is_some_and(|seen| seen.is_ipv6());
        let reached = answers
            .iter()
            .filter(|answer| answer.is_reached)
            .min_by_key(is_ipv6);
        let addresses = reached
            .map(|answer| request.addresses(answer.observed))
            .unwrap_or_default();
        if answers.is_empty() {
            return None;
        }
        Some(Self {
            addresses,
            nat: nat(answers, own),
        })
    }
}

/// Classifies the NAT.
///
/// All connections originate from the same local port. If two peers see different external ports,
/// the NAT is symmetric: its mapping depends on the destination (RFC 4787, 4.1).
fn nat(answers: &[DialBackResponse], own: &[IpAddr]) -> Option<NatKind> {
    let observed = answers.iter().filter_map(|answer| answer.observed);
    let (plain, mapped): (Vec<_>, Vec<_>) = observed.partition(|seen| own.contains(&seen.ip()));
    match (mapped.len(), mapped.iter().collect::<BTreeSet<_>>().len()) {
        (0, _) if !plain.is_empty() => Some(NatKind::None),
        (0 | 1, _) => None,
        (_, 1) => Some(NatKind::Cone),
        _ => Some(NatKind::Symmetric),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(seen: &[(&str, bool)]) -> Option<(Vec<String>, Option<NatKind>)> {
        let answer = |(at, is_reached): &(&str, bool)| DialBackResponse {
            observed: at.parse().ok(),
            is_reached: *is_reached,
        };
        let answers: Vec<DialBackResponse> = seen.iter().map(answer).collect();
        let own = ["127.0.0.1", "198.51.100.7"].map(|ip| ip.parse().unwrap());
        Reachability::of(&DialBackRequest::Ports(vec![7430]), &answers, &own)
            .map(|found| (found.addresses, found.nat))
    }

    #[test]
    fn answers_determine_addresses_and_nat_type() {
        let one = "203.0.113.9:7430";
        let other = "203.0.113.9:51000";
        let at = |ip: &str| vec![format!("/ip4/{ip}/tcp/7430")];
        assert_eq!(
            found(&[]),
            None,
            "missing answers must not mark a node unreachable"
        );
        assert_eq!(found(&[(one, false)]), Some((vec![], None)));
        assert_eq!(
            found(&[(one, false), (one, false)]),
            Some((vec![], Some(NatKind::Cone)))
        );
        assert_eq!(
            found(&[(one, false), (other, true)]),
            Some((at("203.0.113.9"), Some(NatKind::Symmetric)))
        );
        assert_eq!(
            found(&[("[2001:db8::7]:7430", true), (one, true)])
                .unwrap()
                .0,
            at("203.0.113.9")
        );
        let server = found(&[("198.51.100.7:7430", false), ("198.51.100.7:40000", true)]);
        assert_eq!(server, Some((at("198.51.100.7"), Some(NatKind::None))));
    }
}
