//! The words everything else is said in: identifiers, amounts, places.

mod account_id;
mod amount;
mod capabilities;
mod carbon_mass;
mod chain_id;
mod class;
mod hash;
pub(crate) mod hex_bytes;
mod ids;
mod period;
mod region;
mod scope;
mod time;
mod visible;

pub use account_id::{AccountId, AddressError};
pub use amount::{AmountError, DecimalError, Uftns, decimal};
pub use capabilities::Capabilities;
pub use carbon_mass::{CarbonMass, MassError};
pub use chain_id::{ChainId, ChainIdError};
pub use class::{AgentClass, ClassError};
pub use hash::{Hash, HexError};
pub(crate) use hash::{HashContext, PurposeHasher, parse_hex};
pub use ids::{AgentId, ClusterId, Epoch, Height, IdError, NodeId, ProposalId, Round, SectorId};
pub use period::{PERIOD_MS, period_of};
pub use region::{Region, RegionError};
pub use scope::{Scope, ScopeError};
pub use time::{SpanMs, TimeMs};
pub use visible::visible;

/// A transaction is named by the hash of its unsigned canonical body.
pub type TxId = Hash;
/// A block is named by the hash of its header.
pub type BlockId = Hash;
/// An escrow is named by the transaction that opened it, so that its opener knows the name beforehand.
pub type EscrowId = Hash;

/// Serialises through `Display` and `FromStr`: the same text in JSON, on the command line and in logs. What follows the name
/// says in JSON Schema which texts there are.
macro_rules! serde_as_text {
    ($name:ty, $keyword:literal: $texts:expr) => {
        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }
            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", $keyword: $texts })
            }
        }
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <std::borrow::Cow<'de, str> as serde::Deserialize<'de>>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use serde_as_text;
