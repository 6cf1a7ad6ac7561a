//! How a setting is declared: [`section!`] turns a struct into a [`Section`] with a [`Key`] for
//! each field.

/// The type and constraints of a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Bool,
    /// An integer with inclusive bounds.
    Integer(i64, i64),
    /// Any string. Empty means "not set".
    Text,
    Choice(&'static [&'static str]),
    /// A country code of two capital letters.
    Region,
    /// `127.0.0.1:PORT` or `[::1]:PORT`.
    Loopback,
    /// An IP address with a port. Empty means "not set".
    Socket,
    /// A list of libp2p multiaddresses.
    Addresses,
    /// A list of host names without ports.
    Hosts,
    /// A list of web origins.
    Origins,
    /// Relative shares of the agent classes.
    Shares,
    /// A path or an HTTP(S) URL. Empty means "not set".
    Source,
    /// An HTTP(S) URL without a query or a fragment. Empty means "not set".
    Url,
    /// A grid zone. Empty means "not set".
    Zone,
    /// A list of grid zones.
    Zones,
    /// A trusted checkpoint in the network file's format. Empty means "not set".
    Checkpoint,
    /// A list of `all`, member names and accounts.
    Requesters,
    /// A list of absolute paths.
    Paths,
}

#[derive(Debug)]
pub(super) struct Key {
    /// Full name, as `section.key`.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// Default value, in TOML syntax.
    pub(super) default: &'static str,
    /// Unit of a numeric value, or empty.
    pub(super) unit: &'static str,
    pub(super) doc: &'static str,
}

/// A table of the configuration file.
#[derive(Debug)]
pub(super) struct Section {
    pub(super) name: &'static str,
    pub(super) doc: &'static str,
    pub(super) keys: &'static [Key],
}

/// Defines the struct of a section, and its constant `SECTION`. The doc comments become the
/// descriptions that users read.
macro_rules! section {
    (
        $(#[doc = $section_doc:literal])+
        #[section($section:literal)]
        pub struct $name:ident {$(
            $(#[doc = $doc:literal])+
            #[key($kind:expr, default = $default:literal $(, unit = $unit:literal)?)]
            $visibility:vis $field:ident: $type:ty,
        )+}
    ) => {
        $(#[doc = $section_doc])+
        #[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {$(
            $(#[doc = $doc])+
            $visibility $field: $type,
        )+}

        impl $name {
            // Each line of a doc comment starts with a space, which joins it to the previous one.
            const SECTION: Section = Section {
                name: $section,
                doc: concat!($($section_doc),+).trim_ascii_start(),
                keys: &[$(Key {
                    name: concat!($section, ".", stringify!($field)),
                    kind: $kind,
                    default: $default,
                    unit: concat!($($unit)?),
                    doc: concat!($($doc),+).trim_ascii_start(),
                }),+],
            };
        }
    };
}

pub(super) use section;
