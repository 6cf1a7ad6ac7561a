//! Regions, as ISO 3166 alpha-2 country codes.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::fmt;
use std::str::FromStr;

use super::serde_as_text;

/// The valid codes in sorted order, each followed by a space. They are the ISO codes plus XK, the
/// customary code for Kosovo.
const COUNTRIES: &str = "\
    AD AE AF AG AI AL AM AO AQ AR AS AT AU AW AX AZ BA BB BD BE BF BG BH BI BJ BL BM BN BO BQ BR BS BT BV BW BY BZ CA CC CD \
    CF CG CH CI CK CL CM CN CO CR CU CV CW CX CY CZ DE DJ DK DM DO DZ EC EE EG EH ER ES ET FI FJ FK FM FO FR GA GB GD GE GF \
    GG GH GI GL GM GN GP GQ GR GS GT GU GW GY HK HM HN HR HT HU ID IE IL IM IN IO IQ IR IS IT JE JM JO JP KE KG KH KI KM KN \
    KP KR KW KY KZ LA LB LC LI LK LR LS LT LU LV LY MA MC MD ME MF MG MH MK ML MM MN MO MP MQ MR MS MT MU MV MW MX MY MZ NA \
    NC NE NF NG NI NL NO NP NR NU NZ OM PA PE PF PG PH PK PL PM PN PR PS PT PW PY QA RE RO RS RU RW SA SB SC SD SE SG SH SI \
    SJ SK SL SM SN SO SR SS ST SV SX SY SZ TC TD TF TG TH TJ TK TL TM TN TO TR TT TV TW TZ UA UG UM US UY UZ VA VC VE VG VI \
    VN VU WF WS XK YE YT ZA ZM ZW ZZ ";

/// A country, as a two-letter upper-case code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize)]
pub struct Region([u8; 2]);

/// Error parsing a region.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("region `{text}` is not a two-letter upper-case country code (ISO 3166 alpha-2){}", hint(.0), text = .0)]
pub struct RegionError(pub String);

fn hint(text: &str) -> String {
    let letters = text.to_uppercase();
    let meant = match letters.as_str() {
        "UK" => "GB",
        "EL" => "GR",
        letters => letters,
    };
    if meant.parse::<Region>().is_ok() {
        format!("; did you mean {meant}?")
    } else {
        ", such as KE".to_owned()
    }
}

impl Region {
    /// `ZZ`, the code for an unknown region in Unicode CLDR. Its carbon intensity is the default
    /// one.
    pub const UNKNOWN: Self = Self(*b"ZZ");

    /// Validates a two-letter upper-case country code.
    pub fn new(letters: [u8; 2]) -> Result<Self, RegionError> {
        let (countries, _) = COUNTRIES.as_bytes().as_chunks::<3>();
        match countries.binary_search_by_key(&letters, |[first, second, _]| [*first, *second]) {
            Ok(_) => Ok(Self(letters)),
            Err(_) => Err(RegionError(String::from_utf8_lossy(&letters).into_owned())),
        }
    }

    /// Returns the country code.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Region {
    type Err = RegionError;
    fn from_str(text: &str) -> Result<Self, RegionError> {
        let letters = <[u8; 2]>::try_from(text.as_bytes())
            .map_err(|_| RegionError(text.chars().take(20).collect()))?;
        Self::new(letters)
    }
}

impl BorshDeserialize for Region {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let letters = <[u8; 2]>::deserialize_reader(reader)?;
        Self::new(letters)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
    }
}

serde_as_text!(Region, "pattern": "^[A-Z]{2}$");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_country_codes_and_suggests_corrections() {
        assert_eq!(
            COUNTRIES
                .split_whitespace()
                .filter(|code| code.parse::<Region>().is_ok())
                .count(),
            251
        );
        let said = |text: &str| text.parse::<Region>().unwrap_err().to_string();
        for (text, meant) in [("UK", "GB"), ("EL", "GR"), ("de", "DE")] {
            assert!(
                said(text).ends_with(&format!("; did you mean {meant}?")),
                "{}",
                said(text)
            );
        }
        for text in ["QQ", "Germany", "", "D", "D ", "\u{fc}"] {
            assert!(said(text).ends_with(", such as KE"), "{}", said(text));
        }
    }
}
