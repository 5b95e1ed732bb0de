//! Tests of floors and safe points, as far as the server adds to the state machine.

use serde_json::{Value, json};

use super::Api;
use crate::harness::{eventually, get};

const HOUR: u64 = 3_600_000 << 18;

fn number(field: &Value) -> u64 {
    field.as_str().unwrap().parse().unwrap()
}

impl Api {
    fn timestamp(&self) -> u64 {
        number(&self.ok("/v1/oracle/get", &json!({}))["first"])
    }

    /// A gauge of seconds, rounded to hours.
    fn hours(&self, gauge: &str) -> u64 {
        let page = get(self.address, "/metrics").1;
        let value = page.lines().find_map(|it| it.strip_prefix(gauge));
        (value.unwrap().trim().parse::<u64>().unwrap() + 1_800) / 3_600
    }
}

#[test]
fn a_raise_needs_force_beyond_a_day_and_shows_as_a_gap() {
    let api = Api::start();
    let above = api.timestamp() + 30 * HOUR;
    let raise = |above: u64, force| json!({"above": above.to_string(), "force": force});
    let failure = |request: Value| api.fails("/v1/oracle/raise", &request.to_string());
    assert!(failure(raise(above, false)).contains("TOO_FAR_AHEAD"));
    assert!(failure(raise(u64::MAX, true)).contains("INVALID_ARGUMENT"));
    assert_eq!(api.hours("conclave_timestamps_ahead_seconds"), 0);
    api.ok("/v1/oracle/raise", &raise(above, true));
    api.ok("/v1/oracle/raise", &raise(1, false));
    assert_eq!(api.timestamp(), above + 1);
    eventually("the gap", || {
        api.hours("conclave_timestamps_ahead_seconds") == 30
    });
}

#[test]
fn a_hold_counts_as_blocking_only_while_it_stops_an_advance() {
    let api = Api::start();
    let at = api.timestamp() - 5 * HOUR;
    let hold = |at: u64| json!({"name": "db", "id": "h", "at": at.to_string(), "ttl_ms": 600_000});
    let failure = |at| api.fails("/v1/safe_point/hold", &hold(at).to_string());
    let blocked = || api.hours("conclave_safe_point_blocked_seconds");
    let advance = |keep_ms: u64| {
        let request = json!({"name": "db", "keep_ms": keep_ms});
        number(&api.ok("/v1/safe_point/advance", &request)["safe_point"])
    };
    assert!(failure(at + 6 * HOUR).contains("INVALID_ARGUMENT"));
    api.ok("/v1/safe_point/hold", &hold(at));
    assert_eq!(blocked(), 0);
    assert_eq!((advance(2 * 3_600_000), blocked()), (at, 3));
    assert_eq!(api.hours("conclave_safe_point_age_seconds{name=\"db\"}"), 5);
    assert!(failure(at - 1).contains("TIMESTAMP_TOO_OLD"));
    api.ok("/v1/safe_point/release", &json!({"name": "db", "id": "h"}));
    assert_eq!(blocked(), 0);
    assert!([api.timestamp(), advance(0), api.timestamp()].is_sorted());
}
