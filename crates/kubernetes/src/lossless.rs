//! `k8s-openapi` drops the fields that are newer than its schema, so an update from a typed object
//! alone would erase them on a newer Kubernetes.

use std::ops::{Deref, DerefMut};

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

/// A typed object that is written back with the unknown fields that it was read with.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Lossless<K> {
    typed: K,
    original: Value,
}

impl<K: Serialize + DeserializeOwned> Lossless<K> {
    pub fn to_json(&self) -> Vec<u8> {
        let mut json = json!(self.typed);
        if let Ok(known) = K::deserialize(&self.original) {
            restore_unknown(&mut json, &self.original, &json!(known));
        }
        json.to_string().into_bytes()
    }
}

/// Copies into `edited` what `original` has beyond `known`. An element of a list has no key to find
/// it by, so it gets its fields back only if it is unchanged and in its place.
fn restore_unknown(edited: &mut Value, original: &Value, known: &Value) {
    match (edited, original) {
        (Value::Object(edited), Value::Object(original)) => {
            for (key, value) in original {
                match (edited.get_mut(key), known.get(key)) {
                    (Some(edited), Some(known)) => restore_unknown(edited, value, known),
                    (None, None) => drop(edited.insert(key.clone(), value.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(edited), Value::Array(original)) => {
            for (index, (edited, original)) in edited.iter_mut().zip(original).enumerate() {
                if *edited == known[index] {
                    edited.clone_from(original);
                }
            }
        }
        _ => {}
    }
}

impl<K> From<K> for Lossless<K> {
    fn from(typed: K) -> Self {
        Lossless { typed, original: Value::Null }
    }
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for Lossless<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let original = Value::deserialize(deserializer)?;
        Ok(Lossless { typed: K::deserialize(&original).map_err(D::Error::custom)?, original })
    }
}

impl<K> Deref for Lossless<K> {
    type Target = K;

    fn deref(&self) -> &K {
        &self.typed
    }
}

impl<K> DerefMut for Lossless<K> {
    fn deref_mut(&mut self) -> &mut K {
        &mut self.typed
    }
}
