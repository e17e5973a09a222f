//! A volume's attributes: their names, the values that they may have, and the limits that follow.
//!
//! Classes, the command line and gRPC all give them as the same text, which is parsed only here.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use thiserror::Error;

use crate::DiskClass;
use crate::limits::KEEP_DELETED_SECONDS_MAX;
use crate::show::UNITS;
use crate::size::parse_size;

const MIB: u64 = 1 << 20;
const UNLIMITED: &str = "unlimited";
const BURST_SECONDS_DEFAULT: u64 = 60;
const TIME_UNITS: [(&str, u64); 4] = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

/// The lowest limit of a volume's throughput, in bytes a second. Linux queues 128 NVMe commands of
/// 1 MiB, and resets a path when one is 30 s old. This rate empties that queue in 8 s.
const THROUGHPUT_MIN: u64 = 16 << 20;

/// The highest, in bytes a second. A larger number of MiB was probably meant as bytes.
const THROUGHPUT_MAX: u64 = 1 << 40;

/// The lowest limit of a volume's commands a second: a few full queues within their time-out.
const IOPS_MIN: u64 = 100;

/// The highest, in commands a second: a command's cost is still a hundred whole nanoseconds.
const IOPS_MAX: u64 = 10_000_000;

/// How many times its limits a volume may reach in a burst. Beyond that they protect no neighbour.
const BURST_MAX: u64 = 10;

/// The longest burst, in seconds: a day's peak is earned back within days.
const BURST_SECONDS_MAX: u64 = 86_400;

/// Something about a volume that can change while it is in use, without moving data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attribute {
    /// Commands a second.
    Iops,
    /// The same, for each GiB of its size.
    IopsPerGib,
    /// Bytes a second, read and written.
    Throughput,
    /// The same, for each TiB of its size.
    ThroughputPerTib,
    /// How many times its limits a volume may reach for a while.
    Burst,
    /// For how many seconds.
    BurstSeconds,
    /// For how many seconds the trash keeps it.
    KeepDeleted,
}

/// New values. `None` is the default, and an attribute that is absent stays as it is.
pub type AttributeChanges = BTreeMap<Attribute, Option<u64>>;

/// Text that is no attribute, or no value of one.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AttributeError {
    #[error("there is no attribute {0:?}: use {all}", all = Attribute::ALL.map(Attribute::name).join(", "))]
    Unknown(String),
    #[error("{name} can't be {1:?}: use {allowed}", name = .0.name(), allowed = .0.allowed())]
    Invalid(Attribute, String),
    #[error("disks can't be {0:?}: use nvme, ssd or hdd, or {ANY_DISKS}")]
    DisksInvalid(String),
}

impl Attribute {
    pub const ALL: [Self; 7] = [
        Self::Iops,
        Self::IopsPerGib,
        Self::Throughput,
        Self::ThroughputPerTib,
        Self::Burst,
        Self::BurstSeconds,
        Self::KeepDeleted,
    ];

    /// Its name in classes and in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Iops => "iops",
            Self::IopsPerGib => "iopsPerGiB",
            Self::Throughput => "throughput",
            Self::ThroughputPerTib => "throughputPerTiB",
            Self::Burst => "burst",
            Self::BurstSeconds => "burstSeconds",
            Self::KeepDeleted => "keepDeleted",
        }
    }

    /// The reverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|attribute| attribute.name() == name)
    }

    fn range(self) -> RangeInclusive<u64> {
        match self {
            Self::Iops => IOPS_MIN..=IOPS_MAX,
            Self::IopsPerGib => 1..=IOPS_MAX,
            Self::Throughput => THROUGHPUT_MIN..=THROUGHPUT_MAX,
            Self::ThroughputPerTib => MIB..=THROUGHPUT_MAX,
            Self::Burst => 1..=BURST_MAX,
            Self::BurstSeconds => 1..=BURST_SECONDS_MAX,
            Self::KeepDeleted => 0..=KEEP_DELETED_SECONDS_MAX,
        }
    }

    /// `None` = unlimited.
    fn default(self) -> Option<u64> {
        match self {
            Self::Iops | Self::IopsPerGib | Self::Throughput | Self::ThroughputPerTib => None,
            Self::Burst => Some(1),
            Self::BurstSeconds => Some(BURST_SECONDS_DEFAULT),
            Self::KeepDeleted => Some(0),
        }
    }

    /// The values that it may have, in words.
    pub fn allowed(self) -> String {
        let (least, most) = self.range().into_inner();
        match self {
            Self::Iops | Self::IopsPerGib => {
                format!("a whole number from {least} to {most}, or {UNLIMITED}")
            }
            Self::Throughput | Self::ThroughputPerTib => format!(
                "whole MiB a second from {} to {}, as in 250, 250Mi or 1Gi, or {UNLIMITED}",
                least / MIB,
                most / MIB
            ),
            Self::Burst | Self::BurstSeconds => format!("a whole number from {least} to {most}"),
            Self::KeepDeleted => {
                format!("0, or a time up to {}, such as 30m, 24h or 7d", self.text(Some(most)))
            }
        }
    }

    /// Reads a value. `None` is the default.
    pub fn parse(self, given: &str) -> Result<Option<u64>, AttributeError> {
        let text = given.trim();
        let value = match self {
            _ if self.default().is_none() && text.eq_ignore_ascii_case(UNLIMITED) => {
                return Ok(None);
            }
            Self::Throughput | Self::ThroughputPerTib => match text.parse::<u64>() {
                Ok(mib) => mib.checked_mul(MIB),
                Err(_) => parse_size(text.strip_suffix("/s").unwrap_or(text)).ok(),
            },
            Self::KeepDeleted => parse_time(text),
            _ => text.parse().ok(),
        };
        match value.filter(|value| self.range().contains(value)) {
            None => Err(AttributeError::Invalid(self, shortened(given))),
            value if value == self.default() => Ok(None),
            value => Ok(value),
        }
    }

    /// The reverse of [`Self::parse`].
    pub fn text(self, value: Option<u64>) -> String {
        let Some(value) = value.or(self.default()) else { return UNLIMITED.to_owned() };
        let (units, least): (&[_], _) = match self {
            Self::Throughput | Self::ThroughputPerTib => (&UNITS, "B"),
            Self::KeepDeleted if value > 0 => (&TIME_UNITS, ""),
            _ => (&[], ""),
        };
        let exact = units.iter().copied().find(|(_, scale)| value.is_multiple_of(*scale));
        let (unit, scale) = exact.unwrap_or((least, 1));
        format!("{}{unit}", value / scale)
    }
}

/// Seconds of `0`, `24h` or `1h30m`. Any other bare number could be hours as well as seconds.
pub fn parse_time(text: &str) -> Option<u64> {
    let part = |text: &str| {
        let (number, scale) =
            TIME_UNITS.iter().find_map(|(unit, scale)| Some((text.strip_suffix(unit)?, scale)))?;
        number.trim().parse::<u64>().ok()?.checked_mul(*scale)
    };
    let mut parts = text.split_inclusive(char::is_alphabetic);
    match text {
        "" => None,
        "0" => Some(0),
        _ => parts.try_fold(0_u64, |sum, text| sum.checked_add(part(text)?)),
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(64).collect()
}

/// Reads attributes by their names. The error is that of the first wrong one.
pub fn parse_all(given: &BTreeMap<String, String>) -> Result<AttributeChanges, AttributeError> {
    let one = |(name, value): (&String, &String)| {
        let attribute =
            Attribute::named(name).ok_or_else(|| AttributeError::Unknown(shortened(name)))?;
        Ok((attribute, attribute.parse(value)?))
    };
    given.iter().map(one).collect()
}

/// The reverse of [`parse_all`].
pub fn to_text(changes: &AttributeChanges) -> BTreeMap<String, String> {
    changes
        .iter()
        .map(|(attribute, &value)| (attribute.name().to_owned(), attribute.text(value)))
        .collect()
}

/// The value of `disks` that asks for no class.
pub const ANY_DISKS: &str = "any";

/// Reads a class of disks, or [`ANY_DISKS`].
pub fn parse_disks(text: &str) -> Result<Option<DiskClass>, AttributeError> {
    let class = (text != ANY_DISKS).then(|| text.parse()).transpose();
    class.map_err(|_| AttributeError::DisksInvalid(shortened(text)))
}

/// The attributes of a volume that do not have their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes(BTreeMap<Attribute, u64>);

/// What each of a volume's hosts may do. At least one rate is limited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Commands a second.
    pub iops: Option<Rate>,
    /// Bytes a second.
    pub throughput: Option<Rate>,
    pub burst: u64,
    pub burst_seconds: u64,
}

/// One limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Commands or bytes.
    pub per_second: u64,
    /// The volume's size would give less than the lowest limit.
    pub is_raised: bool,
}

impl Attributes {
    pub fn with(mut self, changes: &AttributeChanges) -> Self {
        self.0.retain(|attribute, _| !changes.contains_key(attribute));
        self.0.extend(changes.iter().filter_map(|(&attribute, &value)| Some((attribute, value?))));
        self
    }

    /// The changes that lead from the defaults to these.
    pub fn changes(&self) -> AttributeChanges {
        self.0.iter().map(|(&attribute, &value)| (attribute, Some(value))).collect()
    }

    /// `None` if it has its default.
    pub fn get(&self, attribute: Attribute) -> Option<u64> {
        self.0.get(&attribute).copied()
    }

    /// Whether all have their defaults.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The first attribute that is not as `asked`, in words.
    pub fn difference(&self, asked: &AttributeChanges) -> Option<String> {
        let (&attribute, &asked) =
            asked.iter().find(|&(&attribute, &value)| self.get(attribute) != value)?;
        Some(format!(
            "its {} is {}, not {}",
            attribute.name(),
            attribute.text(self.get(attribute)),
            attribute.text(asked)
        ))
    }

    /// The limits of a volume of that size, if it has any.
    pub fn limits(&self, size_bytes: u64) -> Option<Limits> {
        let rate = |fixed: Attribute, relative, unit_bytes: u128| {
            let by_size = |each| u128::from(each) * u128::from(size_bytes) / unit_bytes;
            let both = [self.get(fixed).map(u128::from), self.get(relative).map(by_size)];
            let lower = u64::try_from(both.into_iter().flatten().min()?).unwrap_or(u64::MAX);
            let (least, most) = fixed.range().into_inner();
            Some(Rate { per_second: lower.clamp(least, most), is_raised: lower < least })
        };
        let iops = rate(Attribute::Iops, Attribute::IopsPerGib, 1 << 30);
        let throughput = rate(Attribute::Throughput, Attribute::ThroughputPerTib, 1 << 40);
        let burst = self.get(Attribute::Burst).unwrap_or(1);
        let burst_seconds = self.get(Attribute::BurstSeconds).unwrap_or(BURST_SECONDS_DEFAULT);
        iops.or(throughput).map(|_| Limits { iops, throughput, burst, burst_seconds })
    }
}

impl From<&AttributeChanges> for Attributes {
    fn from(changes: &AttributeChanges) -> Self {
        Self::default().with(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::Attribute::*;
    use super::*;

    #[test]
    fn values_are_read_as_people_write_them() {
        for (attribute, text, value) in [
            (Iops, " 16000 ", Some(16_000)),
            (Iops, "Unlimited", None),
            (Throughput, "500", Some(500 * MIB)),
            (Throughput, "250Mi", Some(250 * MIB)),
            (Throughput, "1 GiB/s", Some(1024 * MIB)),
            (Throughput, "20000001B", Some(20_000_001)),
            (Burst, "1", None),
            (BurstSeconds, "60", None),
            (KeepDeleted, "0", None),
            (KeepDeleted, "24h0m0s", Some(86_400)),
            (KeepDeleted, "1h30m", Some(5400)),
        ] {
            assert_eq!(attribute.parse(text), Ok(value), "{text}");
            assert_eq!(attribute.parse(&attribute.text(value)), Ok(value), "{text}");
        }
    }

    #[test]
    fn a_bad_value_is_told_what_is_allowed() {
        for (attribute, texts, allowed) in [
            (Iops, &["99", "0", "-1", "", "1e3", "3,000", "100.5"][..], "from 100 to"),
            (Throughput, &["15", "250MB", "131072000", "18446744073709551615"], "from 16 to"),
            (Burst, &["0", "11", "1.5", "unlimited"], "from 1 to 10"),
            (KeepDeleted, &["24", "", "h", "1ms", "1M", "366d", "1ä", "unlimited"], "up to 365d"),
        ] {
            for text in texts {
                let said = attribute.parse(text).expect_err(text).to_string();
                assert!(said.contains(attribute.name()) && said.contains(allowed), "{said}");
            }
        }
    }

    #[test]
    fn the_lower_of_a_pair_holds_but_never_less_than_the_floor() {
        let attributes = Attributes::from(&[(Iops, Some(3000)), (IopsPerGib, Some(3))].into());
        let iops = |gib: u64| attributes.limits(gib << 30).unwrap().iops.unwrap();
        let found = [1, 100, 2000].map(iops).map(|rate| (rate.per_second, rate.is_raised));
        assert_eq!(found, [(100, true), (300, false), (3000, false)]);
        assert_eq!(Attributes::from(&[(Burst, Some(2))].into()).limits(1 << 30), None);
    }
}
