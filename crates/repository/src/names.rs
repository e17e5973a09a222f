//! The names of series, objects and keys. They have a fixed width, so text sorts as the numbers do.

use derive_more::Display;
use uuid::Uuid;

/// The backups of one volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
pub struct SeriesId(pub Uuid);

/// One writer's turn at a series. The highest wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{number:08x}-{id:016x}")]
pub struct Generation {
    /// One more than the highest that the writer saw.
    pub number: u32,
    /// Random, because two writers may see the same.
    pub id: u64,
}

/// A catalog or a pack of a series.
// The generation is spelt out because its padding would add 8 bytes to each of a million packs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}.{number:08x}", self.generation())]
pub struct ObjectId {
    generation_number: u32,
    generation_id: u64,
    number: u32,
}

/// Names a key, and tells nothing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{_0:016x}")]
pub struct Fingerprint(pub(crate) u64);

impl Generation {
    /// Its catalog or pack with that number. Catalog 0 is its claim.
    pub fn object(self, number: u32) -> ObjectId {
        ObjectId { generation_number: self.number, generation_id: self.id, number }
    }
}

impl ObjectId {
    pub fn generation(self) -> Generation {
        Generation { number: self.generation_number, id: self.generation_id }
    }

    /// Counts the writer's catalogs, or its packs, from 1.
    pub fn number(self) -> u32 {
        self.number
    }

    /// `None` for what others have put into the folder.
    pub fn parse(name: &str) -> Option<Self> {
        let (generation, number) = name.split_once('.')?;
        let (generation_number, generation_id) = generation.split_once('-')?;
        let id = Self {
            generation_number: u32::from_str_radix(generation_number, 16).ok()?,
            generation_id: u64::from_str_radix(generation_id, 16).ok()?,
            number: u32::from_str_radix(number, 16).ok()?,
        };
        (id.to_string() == name).then_some(id)
    }
}

impl SeriesId {
    pub(crate) const FOLDER: &str = "series";

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Uuid::try_parse(name).ok().map(Self).filter(|id| id.to_string() == name)
    }

    pub fn catalogs(self) -> String {
        format!("{}/{self}/catalogs", Self::FOLDER)
    }

    pub fn packs(self) -> String {
        format!("{}/{self}/packs", Self::FOLDER)
    }

    pub(crate) fn catalog(self, id: ObjectId) -> String {
        format!("{}/{id}", self.catalogs())
    }

    /// The whole name of one of its packs.
    pub fn pack(self, id: ObjectId) -> String {
        format!("{}/{id}", self.packs())
    }
}

impl Fingerprint {
    /// Takes only the spelling of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self).filter(|key| key.to_string() == text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_spelling_is_an_object() {
        let id = Generation { number: 42, id: 0xabc }.object(7);
        let name = "0000002a-0000000000000abc.00000007";
        assert_eq!((id.to_string().as_str(), ObjectId::parse(name)), (name, Some(id)));
        for other in ["2a-abc.7", ".DS_Store", &name.to_uppercase(), &format!("{name}#1")] {
            assert_eq!(ObjectId::parse(other), None, "{other}");
        }
    }
}
