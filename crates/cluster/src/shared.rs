//! A part of the state that its copies share until one of them changes it.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// Changing it copies it whole, so it is for what is small or seldom changes. Comparing two that
/// still share their value takes no time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shared<T: Eq>(Arc<T>);

impl<T: Eq> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T: Eq> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone + Eq> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}
