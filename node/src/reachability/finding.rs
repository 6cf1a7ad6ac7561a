//! What the answers of validators say of a node. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mesh30k_api::status::NatKind;

use super::wire::{Answer, Question};

/// How others see this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Where a validator reached it; none when its router or firewall lets nobody in.
    pub addresses: Vec<String>,
    /// Unknown while only one has seen it behind a router.
    pub nat: Option<NatKind>,
}

impl Finding {
    /// Of a node whose interfaces have the addresses `own`; none when nobody answered.
    pub(super) fn of(question: &Question, answers: &[Answer], own: &[IpAddr]) -> Option<Self> {
        let reached = answers.iter().find(|answer| answer.is_reached);
        let addresses = reached.map(|answer| question.addresses(answer.observed)).unwrap_or_default();
        (!answers.is_empty()).then(|| Self { addresses, nat: nat(answers, own) })
    }
}

/// All connections leave from the port that is listened at: a router that shows two peers two ports maps by destination (RFC 4787, 4.1).
fn nat(answers: &[Answer], own: &[IpAddr]) -> Option<NatKind> {
    let observed = answers.iter().filter_map(|answer| answer.observed);
    let (plain, mapped): (Vec<_>, Vec<_>) = observed.partition(|seen| own.contains(&seen.ip()));
    match (mapped.len(), mapped.iter().collect::<BTreeSet<_>>().len()) {
        (0, _) => (!plain.is_empty()).then_some(NatKind::None),
        (1, _) => None,
        (_, 1) => Some(NatKind::Cone),
        _ => Some(NatKind::Symmetric),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(seen: &[(&str, bool)]) -> Option<(Vec<String>, Option<NatKind>)> {
        let answer = |(at, is_reached): &(&str, bool)| Answer { observed: at.parse().ok(), is_reached: *is_reached };
        let answers: Vec<Answer> = seen.iter().map(answer).collect();
        let own = ["127.0.0.1", "198.51.100.7"].map(|ip| ip.parse().unwrap());
        Finding::of(&Question::Ports(vec![7430]), &answers, &own).map(|found| (found.addresses, found.nat))
    }

    #[test]
    fn only_where_somebody_got_in_is_an_address_and_two_witnesses_tell_the_router() {
        let (one, other) = ("203.0.113.9:7430", "203.0.113.9:51000");
        let at = |ip: &str| vec![format!("/ip4/{ip}/tcp/7430")];
        assert_eq!(found(&[]), None, "silence demotes nobody");
        assert_eq!(found(&[(one, false)]), Some((vec![], None)));
        assert_eq!(found(&[(one, false), (one, false)]), Some((vec![], Some(NatKind::Cone))));
        assert_eq!(found(&[(one, false), (other, true)]), Some((at("203.0.113.9"), Some(NatKind::Symmetric))));
        let server = found(&[("198.51.100.7:7430", false), ("198.51.100.7:40000", true)]);
        assert_eq!(server, Some((at("198.51.100.7"), Some(NatKind::None))));
    }
}
