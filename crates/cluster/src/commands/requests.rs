//! Tells the repetition of a request from another request for the same name.
//!
//! A snapshot, a group, a clone and a restore each hold the data of one moment. Their records keep
//! the id of the request that made them, so that a later request does not pass for done with older
//! data (guarantee **told-true**).

use ballast_block::Feature;

use crate::error::Error;
use crate::model::{ClusterState, Id, SnapshotError};

/// The id to propose: none while a node may be too old to store it.
pub fn storable(state: &ClusterState, request: Option<Id>) -> Option<Id> {
    request.filter(|_| state.level.has(Feature::RequestIds))
}

/// Refuses unless the `kind` called `name` was `made_by` the request that is `asked` now. A request
/// without an id takes whatever has the name.
pub fn check_repeat(
    kind: &'static str,
    name: &str,
    made_by: Option<Id>,
    asked: Option<Id>,
) -> Result<(), Error> {
    (asked.is_none() || asked == made_by)
        .ok_or_else(|| SnapshotError::MadeByEarlierRequest { kind, name: name.to_owned() }.into())
}
