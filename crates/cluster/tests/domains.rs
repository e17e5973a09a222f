//! Which zones and racks a volume cannot do without.

use ballast_cluster::domains::Remedy::{MoreNodes, Move, ThirdDomain};
use ballast_cluster::domains::{Layout, Remedy};

use crate::any_pool::cluster;
use crate::common::{create, created, preferring};
use crate::stops::label;

/// Checks the risks of a volume on the first `replicas` nodes. See [`label`] for `labels`.
#[track_caller]
fn assert_risks(labels: &str, replicas: u32, wanted: &[(&str, Remedy)]) {
    let mut state = cluster(&vec![1; labels.split(' ').count()], 1 << 30, 6);
    let first = Vec::from_iter(1..=replicas);
    let volume = created(state.apply(preferring(&first, create("db", 1, replicas))));
    label(&mut state, labels);
    let risks = Layout::of(&state).risks_of_volume(&volume);
    let found = Vec::from_iter(risks.iter().map(|risk| (risk.domain.to_string(), risk.remedy)));
    let wanted = Vec::from_iter(wanted.iter().map(|&(domain, remedy)| (domain.to_owned(), remedy)));
    assert_eq!(found, wanted, "{labels}");
}

#[test]
fn a_zone_with_most_replicas_is_a_risk_whose_remedy_depends_on_the_other_nodes() {
    assert_risks("a a b", 3, &[("zone a", ThirdDomain)]);
    assert_risks("a a b b", 3, &[("zone a", ThirdDomain)]);
    assert_risks("a a b c", 3, &[("zone a", Move)]);
    assert_risks("a a a b c", 5, &[("zone a", MoreNodes)]);
    assert_risks("a a a b b c", 5, &[("zone a", Move)]);
    assert_risks("a a b b c", 5, &[]);
    assert_risks("a b c", 3, &[]);
}

#[test]
fn a_rack_is_a_risk_of_its_own_only_beside_other_racks_of_its_zone() {
    assert_risks("a1 a1 a2", 3, &[("rack 1 of zone a", ThirdDomain)]);
    assert_risks("a1 a1 a2 a3", 3, &[("rack 1 of zone a", Move)]);
    assert_risks("a1 a1 b1", 3, &[("zone a", ThirdDomain)]);
    assert_risks("a1 a1 b1 a2", 3, &[("zone a", ThirdDomain), ("rack 1 of zone a", Move)]);
    assert_risks("a1 b1 c1 a2", 3, &[]);
}

#[test]
fn an_only_replica_and_an_only_zone_are_no_risk() {
    assert_risks("a a b", 1, &[]);
    assert_risks("a a a", 3, &[]);
    assert_risks("a1 a1 a1", 3, &[]);
}
