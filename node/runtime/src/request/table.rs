//! The table of a lane's messages. The fuzz targets include this file, so it does not use the
//! network.

use std::fmt::Debug;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use mesh30k_ledger::codec::{CodecError, decode, encode};

use crate::lanes::Lane;

/// The service time of a request that a busy node answers from memory.
pub const MEMORY_TIME: Duration = Duration::from_secs(2);
/// The service time of a request that waits its turn at a slow disk, whose `fsync` takes 1 s.
pub const DISK_TIME: Duration = Duration::from_secs(8);

/// The messages of one lane. [`requests!`](crate::requests) implements it.
pub trait Table: BorshSerialize + Sized {
    /// The lane that carries the messages.
    const LANE: Lane;

    /// Shows each type of request to `visitor`.
    fn visit(visitor: &mut impl Visitor);
}

/// Enumerates the requests of a table, so that no answer lacks a fuzz target or a wire fixture.
pub trait Visitor {
    /// Visits the request `R`.
    fn request<T: Table, R: Request<T>>(&mut self);
}

/// A request in the table `T`.
pub trait Request<T: Table>: Into<T> {
    /// What the peer returns.
    type Answer: BorshSerialize + BorshDeserialize + Debug;

    /// The name in logs and wire fixtures.
    const NAME: &'static str;
    /// How long the peer may work on the request or hold it. It includes no time on the network.
    const SERVICE_TIME: Duration = MEMORY_TIME;
    /// Maximum size of the encoded answer.
    const ANSWER_BYTES_MAX: usize = T::LANE.max_body_bytes();

    /// Encodes a server's answer to this request.
    fn answer(answer: &Self::Answer) -> Bytes {
        encode(answer).into()
    }

    /// Decodes an answer to this request.
    fn decode_answer(bytes: &[u8]) -> Result<Self::Answer, CodecError> {
        decode(bytes, Self::ANSWER_BYTES_MAX)
    }
}

/// Declares the messages of a lane: an enum for the server, and a
/// [`Request`](crate::request::Request) for each row with an answer.
///
/// ```text
/// requests! {
///     pub enum SyncRequest on lanes::SYNC {
///         GetTip -> Height;
///         GetBlocks { from: Height, to: Height } -> Vec<Block>, within DISK_TIME;
///         Sponsor(SponsorRequest) -> SponsorAnswer, up to 4 << 10;
///         Submit(Vec<SignedTransaction>);
///     }
/// }
/// ```
///
/// A row names an existing type in parentheses, or declares a struct with the variant's name and
/// fields. `within` sets the service time, and `up to` limits the answer's size in bytes. A row
/// without an answer is a notice. The position of a row is its encoding, so new rows go at the end.
#[macro_export]
macro_rules! requests {
    (
        $(#[$table_doc:meta])*
        $vis:vis enum $table:ident on $lane:path {$(
            $(#[$doc:meta])*
            $name:ident $({ $($fields:tt)* })? $(($existing:ty))?
            $(-> $answer:ty $(, within $time:expr)? $(, up to $bytes:expr)?)?;
        )*}
    ) => {
        $(#[$table_doc])*
        #[derive(Clone, Debug, PartialEq, Eq, borsh::BorshSerialize, borsh::BorshDeserialize)]
        #[allow(clippy::large_enum_variant, reason = "messages are queued in encoded form")]
        #[allow(clippy::enum_variant_names, reason = "the names also serve without the enum")]
        $vis enum $table {
            $($(#[$doc])* $name $({ $($fields)* })? $(($existing))?,)*
        }

        impl $crate::request::Table for $table {
            const LANE: $crate::lanes::Lane = $lane;

            fn visit(visitor: &mut impl $crate::request::Visitor) {
                $($crate::requests!(@visit visitor, [$($existing,)? $name,] $($answer)?);)*
            }
        }

        $($crate::requests!(
            @row $table $name [$(#[$doc])* $vis struct] [$({ $($fields)* })? $(($existing))?]
            $({
                type Answer = $answer;
                const NAME: &'static str = concat!(stringify!($table), "::", stringify!($name));
                $(const SERVICE_TIME: std::time::Duration = $time;)?
                $(const ANSWER_BYTES_MAX: usize = $bytes;)?
            })?
        );)*
    };

    // A notice needs only its variant.
    (@visit $visitor:ident, $types:tt) => {};
    (@row $table:ident $name:ident $head:tt $shape:tt) => {};

    (@visit $visitor:ident, [$request:ty, $($name:ident,)?] $answer:ty) => {
        $visitor.request::<Self, $request>()
    };
    (@row $table:ident $name:ident $head:tt [($existing:ty)] $items:tt) => {
        impl $crate::request::Request<$table> for $existing $items

        impl From<$existing> for $table {
            fn from(request: $existing) -> Self {
                Self::$name(request)
            }
        }
    };
    (@row $table:ident $name:ident [$($head:tt)*] [] $items:tt) => {
        #[derive(Clone, Copy, Debug)]
        $($head)* $name;

        impl $crate::request::Request<$table> for $name $items

        impl From<$name> for $table {
            fn from(_: $name) -> Self {
                Self::$name
            }
        }
    };
    (
        @row $table:ident $name:ident [$($head:tt)*]
        [{ $($field:ident: $type:ty),* }] $items:tt
    ) => {
        #[derive(Clone, Debug)]
        $($head)* $name { $(pub $field: $type),* }

        impl $crate::request::Request<$table> for $name $items

        impl From<$name> for $table {
            fn from(request: $name) -> Self {
                Self::$name { $($field: request.$field),* }
            }
        }
    };
}
