//! Checks the workspace's structure: allowed dependencies between crates and between modules, and
//! dependencies that are banned from the deterministic crates.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

use conclave_testkit::in_repository;
use serde_json::Value;

/// All allowed dependencies between workspace crates.
const EDGES: [(&str, &[&str]); 12] = [
    ("conclave-testkit", &[]),
    ("conclave-harness", &["conclave-client"]),
    ("conclave-proto", &[]),
    ("conclave-core", &["conclave-proto"]),
    ("conclave-primitives", &["conclave-core", "conclave-proto"]),
    ("conclave-s3", &["conclave-tls"]),
    ("conclave-tls", &[]),
    (
        "conclave-server",
        &[
            "conclave-core",
            "conclave-primitives",
            "conclave-proto",
            "conclave-s3",
            "conclave-tls",
        ],
    ),
    ("conclave-client", &["conclave-proto", "conclave-tls"]),
    ("conclave-postgres", &["conclave-client", "conclave-tls"]),
    (
        "conclave",
        &[
            "conclave-client",
            "conclave-harness",
            "conclave-postgres",
            "conclave-proto",
            "conclave-server",
            "conclave-tls",
        ],
    ),
    (
        "conclave-jepsen",
        &[
            "conclave-client",
            "conclave-core",
            "conclave-primitives",
            "conclave-proto",
        ],
    ),
];

/// Crates that would bring threads, clocks or networking into deterministic code.
const NOT_BELOW_CORE: [&str; 5] = ["tokio", "tonic", "hyper", "async-trait", "futures-util"];

/// The top-level modules of a crate, from the highest layer to the lowest. Each may import only
/// from its own layer and lower ones. The client's handles create one another, so they share one.
const LAYERS: [(&str, &str); 7] = [
    (
        "core/src",
        "deprecated > node > replica > checkpoint > state > answer > machine space > browse system watch > history \
         > auth payloads records > cluster_formation flow keyspace liveness > consensus plant session wall_clock \
         > allowance clock log page requests roster > apply_version dense disk frozen ids limits numbered oracle",
    ),
    (
        "primitives/src",
        "released > coordinator visibility > contention > barrier counter queue safe_point sequence > permissions waits > name \
         > described invariant primitive",
    ),
    (
        "jepsen/src",
        "runner > real sim > checkers plants > output rng",
    ),
    (
        "server/src",
        "fuzzing > server > api > node > peers > net > storage > auth > metrics > config \
         > budget duration etcd_format methods random releases throttle time_slice wall_clock worker",
    ),
    (
        "postgres/src",
        "relay > holder > metrics position retries > invalid owner > outbox > connection row \
         > hosts url > error schema",
    ),
    ("clients/cli/src", "cli > commands > child > common"),
    (
        "clients/rust/src",
        "config discovery tasks testing > admin builder cache client kv outage primitives queue session \
         > namespace transport > error > throttle > clock > session_state",
    ),
];

/// Modules whose layer is lower than that of the module that contains them.
const NESTED: [&str; 5] = [
    "core/src/replica/leader/liveness.rs",
    "core/src/state/records.rs",
    "core/src/state/requests.rs",
    "core/src/state/session.rs",
    "core/src/state/system.rs",
];

/// Runs cargo and returns its stdout.
fn cargo(arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(env!("CARGO"))
        .args(arguments)
        .arg("--offline")
        .output()
        .expect("cargo runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

#[test]
fn crates_depend_only_on_allowed_crates() {
    let printed = cargo(&["metadata", "--format-version", "1", "--no-deps"]);
    let metadata: Value = serde_json::from_slice(&printed).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().unwrap();
    let allowed: BTreeMap<_, BTreeSet<_>> = EDGES
        .iter()
        .map(|(from, to)| (*from, to.iter().copied().collect()))
        .collect();
    assert_eq!(
        packages.len(),
        allowed.len(),
        "a crate that the list does not know"
    );
    for package in packages {
        let name = package["name"].as_str().unwrap();
        let known = package["dependencies"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|dependency| dependency["path"].is_string())
            .map(|dependency| dependency["name"].as_str().unwrap())
            .filter(|name| *name != "conclave-testkit")
            .collect::<BTreeSet<_>>();
        let may = &allowed[name];
        assert!(
            known.is_subset(may),
            "{name} knows {known:?}, but may only know {may:?}"
        );
    }
}

#[test]
fn core_and_primitives_depend_on_no_async_crates() {
    for package in ["conclave-core", "conclave-primitives"] {
        let printed = cargo(&[
            "tree",
            "--edges",
            "normal",
            "--prefix",
            "none",
            "--package",
            package,
        ]);
        let tree = String::from_utf8(printed).unwrap();
        let names: BTreeSet<_> = tree
            .lines()
            .filter_map(|line| line.split(' ').next())
            .collect();
        assert!(names.contains("raft"), "the tree was read");
        for banned in NOT_BELOW_CORE {
            assert!(!names.contains(banned), "{package} depends on {banned}");
        }
    }
}

/// The first segment of each `crate::` path in a module and its submodules, outside comments.
fn imports(module: &Path) -> BTreeSet<String> {
    let source = fs::read_to_string(module.with_extension("rs")).unwrap_or_default();
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code: String = source.lines().filter(is_code).collect();
    let mut names = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        let (mut depth, mut starts) = (0, vec![0]);
        for (at, character) in path.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => starts.push(at + 1),
                _ => {}
            }
        }
        for start in starts {
            let rest = path[start..].trim_start().chars();
            names.insert(
                rest.take_while(|it| it.is_alphanumeric() || *it == '_')
                    .collect(),
            );
        }
    }
    for entry in fs::read_dir(module).into_iter().flatten().flatten() {
        names.extend(imports(&entry.path().with_extension("")));
    }
    names
}

#[test]
fn modules_import_only_from_lower_layers() {
    for (root, layers) in LAYERS {
        let layer_of = |module: &str| {
            let has = |layer: &str| layer.split_whitespace().any(|name| name == module);
            layers.split('>').position(has)
        };
        let has_root_items = matches!(root, "core/src" | "primitives/src");
        let entries = fs::read_dir(in_repository(root)).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        let nested = NESTED.iter().filter(|path| path.starts_with(root));
        paths.extend(nested.map(|path| in_repository(path)));
        let mut checked = 0;
        for path in paths {
            assert!(path.exists(), "{path:?} has moved");
            let path = path.with_extension("");
            let module = path.file_name().unwrap().to_str().unwrap();
            if matches!(module, "lib" | "main") {
                continue;
            }
            let own = layer_of(module).unwrap_or_else(|| panic!("{path:?} is in no layer"));
            let unlisted = has_root_items.then_some(own);
            for import in imports(&path).iter().filter(|name| !name.is_empty()) {
                let layer = layer_of(import).or(unlisted);
                assert!(layer >= Some(own), "{path:?} imports {import}");
                checked += 1;
            }
        }
        assert!(checked > 0, "no imports found in {root:?}");
    }
}

/// `imports` sees only `crate::` paths.
#[test]
fn nested_modules_import_nothing_from_their_parent() {
    for path in NESTED {
        let source = fs::read_to_string(in_repository(path)).unwrap();
        let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
        assert!(!code.contains("super::"), "{path} uses `super::`");
    }
}

/// `session_state` is the client's lowest layer, but its file lies inside `session`, a higher one.
#[test]
fn the_session_state_machine_imports_no_other_module() {
    let source = include_str!("../clients/rust/src/session/state.rs");
    let (machine, _tests) = source.split_once("#[cfg(test)]\nmod tests").unwrap();
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    for line in machine.lines().filter(is_code) {
        let is_import = line.contains("crate::") || line.contains("super::");
        assert!(!is_import, "session/state.rs has `{line}`");
    }
}

#[test]
fn areas_of_the_system_tests_do_not_import_each_other() {
    let entries = fs::read_dir(in_repository("tests/system")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut areas = Vec::from_iter(paths.filter(|path| path.is_dir()));
    assert!(areas.len() > 1, "no areas found");
    areas.push(in_repository("tests/conformance"));
    for area in areas {
        let own = area.file_name().unwrap().to_str().unwrap();
        for import in imports(&area) {
            assert!(
                ["", "support", own].contains(&import.as_str()),
                "{own} imports {import}; move what they share to tests/system/support"
            );
        }
    }
}
