//! Sizes as people write them: `4GiB`, `512 MiB`, `1048576`.

use ballast_block::show::UNITS;
use ballast_block::size::parse_configured_size;
use serde::{Deserialize, Deserializer};
use thiserror::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error(
    "size {0:?} is not valid: write a whole number of bytes, or one with a unit: KiB, MiB, GiB or \
     TiB, as in 4GiB"
)]
pub struct SizeError(String);

impl std::str::FromStr for Size {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, SizeError> {
        parse_configured_size(text).map(Size).map_err(|_| SizeError(text.to_owned()))
    }
}

impl std::fmt::Display for Size {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match UNITS.iter().find(|(_, scale)| self.0 > 0 && self.0.is_multiple_of(*scale)) {
            Some((unit, scale)) => write!(f, "{}{unit}", self.0 / scale),
            None => write!(f, "{}", self.0),
        }
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "write a number of bytes, or a size such as \"64MiB\"")]
        enum Raw {
            Number(u64),
            Text(String),
        }
        match Raw::deserialize(deserializer)? {
            Raw::Number(bytes) => Ok(Size(bytes)),
            Raw::Text(text) => text.parse().map_err(serde::de::Error::custom),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_shown() {
        for (text, bytes) in
            [("0", 0), ("4096", 4096), ("1GiB", 1 << 30), ("64 MiB", 64 << 20), ("2T", 2 << 40)]
        {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
        }
        for text in ["", "GiB", "-1", "+1", "1.5GiB", "12parsecs", "1e3", "99999999999TiB", "1 0"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
        assert_eq!(Size(1 << 30).to_string(), "1GiB");
        assert_eq!(Size(1025 << 20).to_string(), "1025MiB");
        assert_eq!(Size(7).to_string(), "7");
        assert_eq!(Size(0).to_string(), "0");
    }
}
