//! The records of the cluster's state, the queries on them, and the errors and checks that the
//! commands of several features share. Only `commands` changes the records.

pub mod backups;
mod check;
pub mod clones;
mod codec;
pub mod domains;
pub mod keys;
pub mod leases;
mod names;
pub mod nodes;
pub mod notices;
pub mod pools;
pub mod readers;
mod replica_table;
pub mod replicas;
pub mod security;
pub mod snapshot_groups;
pub mod snapshots;
mod state;
pub mod tokens;
pub mod volumes;

pub use self::backups::*;
pub use self::clones::*;
pub use self::codec::*;
pub use self::keys::*;
pub use self::leases::*;
pub use self::names::*;
pub use self::nodes::*;
pub use self::notices::*;
pub use self::pools::*;
pub(crate) use self::replica_table::ReplicaTable;
pub use self::replicas::*;
pub use self::security::*;
pub use self::snapshot_groups::*;
pub use self::snapshots::*;
pub use self::state::*;
pub use self::tokens::*;
pub use self::volumes::*;
