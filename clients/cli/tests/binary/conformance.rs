//! Runs the same scenarios on the Rust, Python and Go clients, against real servers: directly, and
//! through HAProxy and nginx. Each client is a process that speaks the driver protocol of
//! `docs/reference/clients.md`.

pub mod driver;
mod faults;
mod proxy;
mod rules;
mod rust_driver;
mod scene;
mod silence;
mod together;
mod way;

/// Defines the tests `CLIENT::WAY::GROUP::SCENARIO`.
macro_rules! client {
    ($program:ident) => {
        mod $program {
            client!($program, direct, Direct);
            client!($program, haproxy, Haproxy);
            client!($program, nginx, Nginx);
        }
    };
    ($program:ident, $module:ident, $way:ident) => {
        mod $module {
            // `.ci/soak` runs this group with the drivers of the last release.
            client!(
                $program, $way, faults: leader_killed member_hung response_lost session_expired
                forced_release wait_cancelled client_paused permission_revoked
            );
            client!(
                $program, $way, rules: many_waiters many_held_locks many_long_jobs many_requests
                connections_hung handlers_fail no_server too_large long_outage deadlock
                worker_killed
            );
        }
    };
    ($program:ident, $way:ident, $group:ident: $($scenario:ident)+) => {
        mod $group {
            use crate::conformance::{$group, driver::Program, scene::Subject, way::Way};

            $(#[tokio::test]
            async fn $scenario() {
                if let Some(subject) = Subject::new(Program::$program(), Way::$way) {
                    $group::$scenario(&subject).await;
                }
            })+
        }
    };
}

client!(rust);
client!(python);
client!(go);
