//! Runs the same fault scenarios on the Rust, Python and Go clients, against real servers. Each
//! client is a process that speaks the driver protocol of `docs/reference/clients.md`.

mod driver;
mod proxy;
mod rust_driver;
mod scenarios;
mod together;

/// Defines a module with one test per scenario.
macro_rules! client {
    ($program:ident) => {
        client!(
            $program: leader_killed member_hung response_lost session_expired forced_release
            wait_cancelled client_paused permission_revoked
        );
    };
    ($program:ident: $($scenario:ident)+) => {
        mod $program {
            $(#[tokio::test]
            async fn $scenario() {
                if let Some(program) = super::driver::Program::$program() {
                    super::scenarios::$scenario(&program).await;
                }
            })+
        }
    };
}

client!(rust);
client!(python);
client!(go);
