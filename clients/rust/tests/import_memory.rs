//! Parses an import within a limit on memory. That needs an allocator, and so a program, of its own.

#![cfg(feature = "yaml")]

use std::alloc::System;

use cap::Cap;
use conclave_client::config::Format;

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, 32 << 20);

/// A copy of the list for each merge would take 128 MB.
#[test]
fn a_list_that_is_merged_many_times_is_not_copied() {
    let (list, merges) = ("a,".repeat(4_000), "- <<: *l\n".repeat(4_000));
    let file = format!("l: &l [{list}]\nm:\n{merges}");
    let error = Format::Yaml.parse(file.as_bytes()).unwrap_err();
    assert!(error.to_string().contains("only maps"), "{error}");
}
