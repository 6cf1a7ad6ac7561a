//! Grid zones, named as in Electricity Maps.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::fmt;
use std::str::FromStr;

use super::{Region, serde_as_text};

/// Maximum length of a zone name, in bytes.
const BYTES_MAX: usize = 16;

/// An electricity grid: a whole country such as `DE`, or a part of one such as `US-CAL-CISO`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize)]
pub struct Zone([u8; BYTES_MAX]);

/// Error parsing a zone.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "zone `{0}` is invalid; use an upper-case Electricity Maps zone name, such as DE or US-CAL-CISO"
)]
pub struct ZoneError(pub String);

impl Zone {
    /// Returns the zone's name.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }

    /// Returns the zone's country, or [`Region::UNKNOWN`] if its first two letters are not a
    /// country code.
    pub fn country(self) -> Region {
        let [first, second, ..] = self.0;
        Region::new([first, second]).unwrap_or(Region::UNKNOWN)
    }

    fn padded(name: &str) -> Self {
        let mut bytes = name.bytes();
        Self(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
    }
}

impl From<Region> for Zone {
    fn from(region: Region) -> Self {
        Self::padded(region.as_str())
    }
}

impl FromStr for Zone {
    type Err = ZoneError;
    fn from_str(text: &str) -> Result<Self, ZoneError> {
        let mut parts = text.split('-');
        if text.len() <= BYTES_MAX && parts.next().is_some_and(is_country) && parts.all(is_area) {
            Ok(Self::padded(text))
        } else {
            Err(ZoneError(text.chars().take(40).collect()))
        }
    }
}

fn is_country(part: &str) -> bool {
    part.len() == 2 && part.bytes().all(|byte| byte.is_ascii_uppercase())
}

fn is_area(part: &str) -> bool {
    !part.is_empty()
        && part
            .bytes()
            .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9'))
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl BorshDeserialize for Zone {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let unchecked = Self(<[u8; BYTES_MAX]>::deserialize_reader(reader)?);
        unchecked
            .as_str()
            .parse()
            .map_err(|error: ZoneError| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

serde_as_text!(Zone, "pattern": "^(?=.{2,16}$)[A-Z]{2}(-[A-Z0-9]+)*$");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn accepts_every_electricity_maps_zone() {
        for line in include_str!("../../odbl/data/zones.csv").lines().skip(1) {
            let name = line.split(',').next().unwrap();
            let zone: Zone = name.parse().unwrap();
            assert_eq!(
                (zone.as_str(), decode(&encode(&zone), 64)),
                (name, Ok(zone))
            );
        }
        assert_eq!(
            "US-CAL-CISO".parse::<Zone>().unwrap().country().as_str(),
            "US"
        );
    }

    #[test]
    fn rejects_malformed_names() {
        for text in [
            "",
            "de",
            "DEU",
            "US-",
            "US--CAL",
            "US CAL",
            "DE\0X",
            "US-ABCDEFGHIJKLMN",
        ] {
            assert!(text.parse::<Zone>().is_err(), "{text:?}");
        }
    }
}
