//! Runs the same scenarios on every client, against real servers: directly, and through HAProxy
//! and nginx. Each client is a process that speaks the driver protocol of
//! `docs/reference/clients.md`.

mod driver;
mod faults;
mod owners;
mod rules;
mod runtime;
mod rust_driver;
mod safe_calls;
mod scene;
mod silence;
mod timestamps;
mod together;
mod way;

/// Defines the tests `CLIENT::WAY::GROUP::SCENARIO`. The attribute applies to most direct ones.
macro_rules! client {
    ($program:ident $(, $attribute:meta)?) => {
        mod $program {
            way!(
                $program, direct, Direct, [], [$($attribute)?],
                succession leader_fails slots_moved slot_fails slot_hangs rolling_deployment
                minimum_hold;
                went_back pin_shared pin_moves pin_revoked pin_expired pin_restored holds;
                own_queue result_not_kept puts_explained cancelled_job_stops stopped_job_returns
                wait_ends_with_job lost_block_stops forced_holder_confirms drain_refused
            );
            way!($program, haproxy, Haproxy, [ignore = ".ci/run haproxy"], [ignore = ".ci/run haproxy"]);
            way!($program, nginx, Nginx, [ignore = ".ci/run nginx"], [ignore = ".ci/run nginx"]);
        }
    };
}

/// `$few` is the attribute of a few quick scenarios, and `$most` that of the others. `$owners`,
/// `$timestamps` and `$safe_calls` are scenarios to which a proxy makes no difference.
macro_rules! way {
    (
        $program:ident, $module:ident, $way:ident, $few:tt, $most:tt
        $(, $($owners:ident)+; $($timestamps:ident)+; $($safe_calls:ident)+)?
    ) => {
        mod $module {
            // `.ci/soak` runs this group with the drivers of the last release.
            scenarios!(
                $program, $way, faults: $few response_lost session_expired forced_release;
                $most leader_killed member_hung wait_cancelled client_paused permission_revoked
            );
            scenarios!(
                $program, $way, rules: $few handlers_fail;
                $most many_waiters many_held_locks many_long_jobs many_requests connections_hung
                no_server too_large long_outage deadlock worker_killed space_short matches_changed
                cancelled_in_silence
            );
            scenarios!(
                $program, $way, runtime: $few failures_explained;
                $most orderly_stop many_results crashing_job suspects_waiting
            );
            scenarios!($program, $way, owners: $most events_silent $($($owners)+)?);
            scenarios!($program, $way, timestamps: $most requests_shared $($($timestamps)+)?);
            $(scenarios!($program, $way, safe_calls: $most $($safe_calls)+);)?
        }
    };
}

macro_rules! scenarios {
    ($program:ident, $way:ident, $group:ident: $($attribute:tt $($scenario:ident)+);+) => {
        mod $group {
            use crate::conformance::{$group, driver::Program, scene::Subject, way::Way};

            $($(scenario!($program, $way, $attribute, $group::$scenario);)+)+
        }
    };
}

macro_rules! scenario {
    ($program:ident, $way:ident, [$($attribute:meta)?], $group:ident::$scenario:ident) => {
        #[tokio::test]
        $(#[$attribute])?
        async fn $scenario() {
            if let Some(subject) = Subject::new(Program::$program(), Way::$way) {
                $group::$scenario(&subject).await;
            }
        }
    };
}

client!(rust);
client!(python, ignore = ".ci/run python_conformance");
client!(go, ignore = ".ci/run go_conformance");
client!(java, ignore = ".ci/run java_conformance");
client!(typescript, ignore = ".ci/run typescript_conformance");
