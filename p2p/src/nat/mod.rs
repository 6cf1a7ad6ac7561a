//! NAT traversal. Two peers that cannot dial each other connect through a relay, and then try hole
//! punching.

pub(crate) mod dcutr;
pub(crate) mod hole_punches;
pub(crate) mod relays;
