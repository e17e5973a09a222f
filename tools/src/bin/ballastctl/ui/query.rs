//! The names and values of a link or a form.

use std::collections::BTreeMap;

use axum::http::Uri;
use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct Query(BTreeMap<String, String>);

impl Query {
    pub fn of(uri: &Uri) -> Self {
        axum::extract::Query::try_from_uri(uri).map_or_default(|query| query.0)
    }

    #[cfg(test)]
    pub fn parse(encoded: &str) -> Self {
        Self::of(&format!("/?{encoded}").parse().unwrap())
    }

    /// Without the spaces that pasting brings; empty if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |text| text.trim())
    }

    pub fn with(&self, name: &str, value: &str) -> Self {
        let mut changed = self.clone();
        changed.0.insert(name.to_owned(), value.to_owned());
        changed
    }

    pub fn link(&self, page: &str) -> String {
        link(page, &Vec::from_iter(self.0.iter().map(|(name, value)| (&**name, &**value))))
    }
}

/// A link to one of the pages, which all lie side by side.
pub fn link(page: &str, values: &[(&str, &str)]) -> String {
    let given = values.iter().filter(|(_, value)| !value.is_empty());
    match form_urlencoded::Serializer::new(String::new()).extend_pairs(given).finish() {
        none if none.is_empty() => page.to_owned(),
        query => format!("{page}?{query}"),
    }
}
