//! The encoding of replies that the cluster group's leader sends to other nodes.

use std::assert_matches;

use crate::common::{cluster_of, create, pool_id};
use ballast_block::ReplicaId;
use ballast_cluster::pools::PoolError;
use ballast_cluster::{Code, Error, Reply};

#[test]
fn replies_round_trip() {
    let mut state = cluster_of(3);
    let pool = pool_id(7);
    let rolled_back =
        Reply::PoolRolledBack { pool, known: 5, reported: 4, lost: vec![ReplicaId(1000)] };
    let volume = state.apply(create("a", 1, 3));
    assert_matches!(volume, Reply::Volume(_));
    for reply in [Reply::Done, volume, rolled_back, Reply::Abandoned] {
        assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
    }
}

#[test]
fn a_forwarded_refusal_keeps_its_code_and_message() {
    let original = Error::from(PoolError::UnknownPool { pool: pool_id(7) });
    let refused = Reply::Refused(original.clone());
    let Ok(Reply::Refused(forwarded)) = Reply::decode(&refused.encode()) else { panic!() };
    assert_eq!(forwarded.code, Code::NotFound);
    assert_eq!(forwarded.to_string(), original.to_string());
}
