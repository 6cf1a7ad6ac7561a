//! A macro for enums whose variants are written as single words, in JSON and on the command line.

/// Error parsing the name of an enum variant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} `{found}` is not one of {}", allowed.join(", "))]
pub struct UnknownName {
    /// The kind of value, such as `topic`.
    pub what: &'static str,
    /// The input, cut to 40 characters.
    pub found: String,
    pub allowed: &'static [&'static str],
}

/// Defines an enum with `ALL`, `Display`, `FromStr` and text serialisation. Each row is
/// `Variant = "name",`.
macro_rules! named_enum {
    ($(#[$meta:meta])* pub enum $name:ident($what:literal) { $($(#[$doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$meta])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash,
            borsh::BorshSerialize, borsh::BorshDeserialize,
        )]
        pub enum $name { $($(#[$doc])* $variant,)+ }

        impl $name {
            /// All variants, in declaration order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $(Self::$variant => $text,)+ })
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::types::UnknownName;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                match text {
                    $($text => Ok(Self::$variant),)+
                    _ => {
                        let found = text.chars().take(40).collect();
                        Err($crate::types::UnknownName { what: $what, found, allowed: &[$($text,)+] })
                    }
                }
            }
        }

        $crate::types::serde_as_text!($name, "enum": Self::ALL);
    };
}

pub(crate) use named_enum;
