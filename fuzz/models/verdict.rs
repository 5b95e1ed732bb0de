//! Hands a target's results to the Go program in this directory, for `.ci/fuzz-compare`.

use std::{env, sync::LazyLock};

/// Prints a line of JSON if `FUZZ_VERDICTS` is set. Its fields are those of `verdict` in `main.go`.
pub fn print(verdict: impl FnOnce() -> serde_json::Value) {
    static IS_WANTED: LazyLock<bool> = LazyLock::new(|| env::var_os("FUZZ_VERDICTS").is_some());
    if *IS_WANTED {
        println!("{}", verdict());
    }
}
