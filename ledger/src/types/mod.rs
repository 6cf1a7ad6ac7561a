//! Basic value types: ids, hashes, amounts, regions and times.

mod account_id;
mod amount;
mod capabilities;
mod carbon_mass;
mod chain_id;
mod class;
mod contribution;
mod declaration;
mod disaster;
mod elected_role;
mod hardware;
mod hash;
pub(crate) mod hex_bytes;
mod ids;
mod member_name;
mod named_enum;
mod network_kind;
mod office;
mod period;
mod policy_target;
mod purpose;
mod region;
mod scope;
mod skill;
mod stake_role;
mod time;
mod topic;
mod track;
mod visible;
mod zone;

pub use account_id::{AccountId, AddressError};
pub use amount::{AmountError, DecimalError, Uftns, decimal};
pub(crate) use amount::{percent, short_decimal};
pub use capabilities::Capabilities;
pub use carbon_mass::{CarbonMass, MassError};
pub use chain_id::{ChainId, ChainIdError};
pub use class::{AgentClass, ClassError};
pub use contribution::Contribution;
pub use declaration::Declaration;
pub use disaster::Disaster;
pub use elected_role::ElectedRole;
pub use hardware::Hardware;
pub use hash::{Hash, HexError};
pub(crate) use hash::{HashContext, PurposeHasher, parse_hex};
pub use ids::{AgentId, ClusterId, Epoch, Height, IdError, NodeId, ProposalId, Round, SectorId};
pub use member_name::{MemberName, MemberNameError};
pub use named_enum::UnknownName;
pub(crate) use named_enum::named_enum;
pub use network_kind::NetworkKind;
pub use office::Office;
pub use period::{PERIOD_MS, period_of};
pub use policy_target::{PolicyTarget, PolicyTargetError};
pub use purpose::Purpose;
pub use region::{Region, RegionError};
pub use scope::{Scope, ScopeError};
pub use skill::{Skill, SkillError};
pub use stake_role::{StakeRole, StakeRoleError};
pub use time::{SpanMs, TimeMs};
pub use topic::Topic;
pub use track::Track;
pub use visible::{is_unprintable, plain_line, visible};
pub use zone::{Zone, ZoneError};

/// A transaction id: the hash of the unsigned transaction's canonical encoding.
pub type TxId = Hash;
/// A block id: the hash of the block's header.
pub type BlockId = Hash;
/// An escrow id. It equals the id of the opening transaction, so the opener knows it in advance.
pub type EscrowId = Hash;

/// Implements serde through `Display` and `FromStr`, so that JSON, the command line and logs use
/// the same text. The second argument is the JSON Schema constraint on that text.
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
