//! Runs the same scenarios on every client, against real servers: directly, and through HAProxy
//! and nginx. Each client is a process that speaks the driver protocol of
//! `docs/reference/clients.md`.

pub mod driver;
mod faults;
mod rules;
mod runtime;
mod rust_driver;
mod scene;
mod silence;
mod together;
mod way;

/// Defines the tests `CLIENT::WAY::GROUP::SCENARIO`. The attribute applies to those through HAProxy.
macro_rules! client {
    ($program:ident $(, $attribute:meta)?) => {
        mod $program {
            way!($program, direct, Direct, []);
            way!($program, haproxy, Haproxy, [$($attribute)?]);
            way!($program, nginx, Nginx, []);
        }
    };
}

macro_rules! way {
    ($program:ident, $module:ident, $way:ident, $attribute:tt) => {
        mod $module {
            // `.ci/soak` runs this group with the drivers of the last release.
            scenarios!(
                $program, $way, $attribute, faults: leader_killed member_hung response_lost
                session_expired forced_release wait_cancelled client_paused permission_revoked
            );
            scenarios!(
                $program, $way, $attribute, rules: many_waiters many_held_locks many_long_jobs
                many_requests connections_hung handlers_fail no_server too_large long_outage
                deadlock worker_killed space_short
            );
            scenarios!(
                $program, $way, $attribute, runtime: failures_explained orderly_stop many_results
                crashing_job
            );
        }
    };
}

macro_rules! scenarios {
    ($program:ident, $way:ident, $attribute:tt, $group:ident: $($scenario:ident)+) => {
        mod $group {
            use crate::conformance::{$group, driver::Program, scene::Subject, way::Way};

            $(scenarios!($program, $way, $attribute, $group::$scenario);)+
        }
    };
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
client!(python, ignore = ".ci/soak runs it");
client!(go, ignore = ".ci/soak runs it");
client!(java, ignore = ".ci/soak runs it");
client!(typescript, ignore = ".ci/soak runs it");
