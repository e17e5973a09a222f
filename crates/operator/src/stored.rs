//! A Secret or ConfigMap that the operator keeps, as it was read.

use ballast_kubernetes::{Kubernetes, KubernetesError};
use serde_json::{Value, json};

pub struct Stored<'a> {
    api: &'a Kubernetes,
    collection: &'a str,
    name: &'static str,
    /// `None` if there is none.
    pub object: Option<Value>,
}

impl<'a> Stored<'a> {
    pub async fn read(
        api: &'a Kubernetes,
        collection: &'a str,
        name: &'static str,
    ) -> Result<Stored<'a>, KubernetesError> {
        let object = match api.get(&format!("{collection}/{name}")).await {
            Err(KubernetesError::NotFound(_)) => None,
            found => Some(found?),
        };
        Ok(Stored { api, collection, name, object })
    }

    /// One entry of its data.
    pub fn field(&self, key: &str) -> &Value {
        self.object.as_ref().map_or(&Value::Null, |object| &object["data"][key])
    }

    /// Gives it this data, unless somebody has written it since. Returns whether that is a change.
    pub async fn write(&self, data: Value) -> Result<bool, KubernetesError> {
        let Stored { api, collection, name, object } = self;
        let mut new = object.clone().unwrap_or_else(|| json!({"metadata": {"name": name}}));
        new["data"] = data;
        match object {
            Some(old) if *old == new => return Ok(false),
            Some(_) => api.replace(&format!("{collection}/{name}"), &new).await?,
            None => api.create(collection, &new).await?,
        };
        tracing::info!(object = name, "written");
        Ok(true)
    }
}
