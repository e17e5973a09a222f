//! A Secret or ConfigMap that the operator maintains, as it was read.

use std::collections::BTreeMap;

use ballast_kubernetes::{Kind, KubernetesError, Lossless, Objects};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};

/// A ConfigMap's `data`.
pub type Texts = BTreeMap<String, String>;

pub fn texts<const N: usize>(entries: [(&str, &str); N]) -> Texts {
    entries.into_iter().map(|(key, text)| (key.to_owned(), text.to_owned())).collect()
}

pub struct Stored<'a, K> {
    objects: &'a Objects<K>,
    name: &'static str,
    object: Option<Lossless<K>>,
}

impl<'a, K: Kind + Default + PartialEq> Stored<'a, K> {
    pub async fn read(
        objects: &'a Objects<K>,
        name: &'static str,
    ) -> Result<Self, KubernetesError> {
        Ok(Stored { objects, name, object: objects.find(name).await? })
    }

    pub fn exists(&self) -> bool {
        self.object.is_some()
    }

    /// Fails if somebody has written the object since it was read. Returns whether `edit` changed
    /// anything.
    async fn update(&self, edit: impl FnOnce(&mut K)) -> Result<bool, KubernetesError> {
        let mut new = self.object.clone().unwrap_or_default();
        edit(&mut new);
        match &self.object {
            Some(old) if **old == *new => return Ok(false),
            Some(_) => self.objects.replace(&new).await?,
            None => {
                new.meta_mut().name = Some(self.name.to_owned());
                self.objects.create(&new).await?
            }
        };
        tracing::info!(object = self.name, "written");
        Ok(true)
    }
}

impl Stored<'_, ConfigMap> {
    pub fn data(&self) -> Texts {
        self.object.as_ref().and_then(|object| object.data.clone()).unwrap_or_default()
    }

    pub async fn write(&self, data: Texts) -> Result<bool, KubernetesError> {
        self.update(|object| object.data = Some(data)).await
    }
}

impl Stored<'_, Secret> {
    /// Empty if the Secret or the file is missing.
    pub fn file(&self, name: &str) -> Vec<u8> {
        let file = self.object.as_ref().and_then(|secret| secret.data.as_ref()?.get(name));
        file.map_or_default(|file| file.0.clone())
    }

    pub async fn write(&self, files: &[(&str, &[u8])]) -> Result<bool, KubernetesError> {
        let data = files.iter().map(|&(name, bytes)| (name.to_owned(), ByteString(bytes.into())));
        self.update(|secret| secret.data = Some(data.collect())).await
    }
}
