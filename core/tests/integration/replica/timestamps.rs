//! Tests of timestamp requests.

use super::*;

#[test]
fn a_reservation_adds_no_round_trip_to_the_first_timestamp() {
    let mut cluster = Cluster::ready(3);
    let leader = cluster.leader();
    cluster.run_ms(1_000);
    cluster.delay_us = 30_000;
    let number = cluster.last_number + 1;
    cluster.input(leader, Input::Timestamps { number, count: 1 });
    cluster.run_ms(90);
    assert!(cluster.outcome(leader, number).contains("Timestamps"));
}
