//! Runs the examples in `docs/guides`.

#[rustfmt::skip]
#[expect(clippy::print_stdout,  clippy::let_underscore_must_use, reason = "examples")]
mod examples;

use std::{
    env,
    error::Error,
    fs,
    path::{Path, PathBuf},
    pin::Pin,
    time::Duration,
};

use conclave_client::Client;
use conclave_harness::{Cluster, Process, conclave_at};
use conclave_testkit::{in_repository, lacks};
use tokio::time::timeout;

type Example = fn(Client) -> Pin<Box<dyn Future<Output = Result<(), Box<dyn Error>>>>>;

fn guides() -> Vec<PathBuf> {
    let entries = fs::read_dir(in_repository("docs/guides")).unwrap();
    let mut guides: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    guides.sort();
    guides
}

/// Returns a guide's code blocks in `language`.
fn blocks(guide: &Path, language: &str) -> Vec<String> {
    let text = fs::read_to_string(guide).unwrap();
    let fenced = text.split("```").skip(1).step_by(2);
    fenced
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .map(str::to_owned)
        .collect()
}

#[tokio::test]
async fn the_shell_examples_of_each_guide_run_in_order() {
    const STOP_JOBS: &str = "trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n";
    for guide in guides() {
        let script = blocks(&guide, "sh").concat();
        assert!(!script.is_empty(), "no shell example in {guide:?}");
        if ["curl", "jq"]
            .iter()
            .any(|tool| script.contains(tool) && lacks(tool))
        {
            continue;
        }
        let cluster = Cluster::ready("guide", 1).await;
        let mut bash = conclave_at(Path::new("bash"));
        bash.arg("-exc")
            .arg(STOP_JOBS.to_owned() + &script)
            .env("CONCLAVE_ENDPOINTS", cluster.endpoints().join(","))
            .current_dir(cluster.directory());
        let ended = Process::start(cluster.directory(), &mut bash).ended().await;
        assert_eq!(ended.code, 0, "{guide:?}: {}", ended.stderr);
    }
}

#[tokio::test]
async fn each_rust_example_runs() {
    for (index, example) in examples::ALL.iter().enumerate() {
        let cluster = Cluster::ready("guide-rust", 1).await;
        let result = timeout(Duration::from_secs(60), example(cluster.client())).await;
        assert!(matches!(result, Ok(Ok(()))), "{index}: {result:?}");
    }
}

#[test]
fn the_compiled_rust_examples_are_those_of_the_guides() {
    let mut code = "// Generated from docs/guides by `CONCLAVE_GENERATE=1 cargo test`.\n\n\
                    pub const ALL: &[super::Example] = &[\n"
        .to_owned();
    for block in guides().iter().flat_map(|guide| blocks(guide, "rust")) {
        code += &format!("|client| Box::pin(async move {{\n{block}Ok(())\n}}),\n");
    }
    code += "];\n";
    let path = in_repository("tests/system/manual/guides/examples.rs");
    if env::var_os("CONCLAVE_GENERATE").is_some() {
        fs::write(&path, &code).unwrap();
    }
    let is_current = fs::read_to_string(&path).unwrap() == code;
    assert!(is_current, "run this test with CONCLAVE_GENERATE=1");
}
