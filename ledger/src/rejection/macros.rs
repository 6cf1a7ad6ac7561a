//! Macros that define an enum, its encoding and its messages in one table.

/// Defines an enum that is part of consensus data. Each row is `tag Variant fields => message;`.
///
/// Only the tag and the fields are encoded. The message exists only in `Display`. The enum is
/// `Copy` and can be decoded into an owned value, so a field can be neither a `String` nor a
/// `&str`.
macro_rules! tagged_enum {
    ($(#[$meta:meta])* pub enum $name:ident { $(
        $(#[$variant_meta:meta])*
        $tag:literal $variant:ident $(($value:ident: $value_type:ty))? $({ $($field:ident: $field_type:ty),+ })?
            => $message:literal $(, $argument:expr)*;
    )+ }) => {
        $(#[$meta])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq,
            borsh::BorshSerialize, borsh::BorshDeserialize, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
        )]
        #[borsh(use_discriminant = true)]
        #[serde(rename_all = "snake_case")]
        #[repr(u8)]
        #[allow(missing_docs, reason = "the message of each variant explains its fields")]
        pub enum $name {
            $($(#[$variant_meta])* $variant $(($value_type))? $({ $($field: $field_type),+ })? = $tag,)+
        }

        impl $name {
            /// The tag (the first byte of the encoding) and the name of every variant.
            pub const TAGS: &'static [(u8, &'static str)] = &[$(($tag, stringify!($variant)),)+];
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match *self {
                    $(Self::$variant $(($value))? $({ $($field),+ })? => write!(f, $message $(, $argument)*),)+
                }
            }
        }
    };
}

/// Defines `Rejection` with [`tagged_enum`]. Rows are grouped by severity, and each also has a
/// description and an error code.
macro_rules! rejections {
    ($($severity:ident { $(
        $(#[doc = $description:literal])+
        $tag:literal $code:literal $variant:ident $(($($value:tt)+))? $({ $($fields:tt)+ })?
            => $message:literal $(, $argument:expr)*;
    )+ })+) => {
        tagged_enum! {
            /// The reason why the ledger rejected a transaction. In JSON, the name of the variant
            /// is its error code.
            pub enum Rejection { $($(
                $(#[doc = $description])+
                #[serde(rename = $code)]
                $tag $variant $(($($value)+))? $({ $($fields)+ })? => $message $(, $argument)*;
            )+)+ }
        }

        const CODES: &[ErrorCode] = &[$($(ErrorCode {
            code: $code,
            tag: $tag,
            severity: Severity::$severity,
            description: concat!($($description),+).trim_ascii_start(),
        },)+)+];

        impl Rejection {
            /// Returns the stable, machine-readable error code, such as `nonce_ahead`. [`codes`]
            /// lists all of them.
            pub const fn code(&self) -> &'static str {
                match self { $($(Self::$variant { .. } => $code,)+)+ }
            }

            /// Returns the consequence for the block and for the sender's account.
            pub const fn severity(&self) -> Severity {
                match self { $($(Self::$variant { .. })|+ => Severity::$severity,)+ }
            }
        }
    };
}

pub(crate) use {rejections, tagged_enum};
