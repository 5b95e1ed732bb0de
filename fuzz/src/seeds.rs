//! Seeds are taken from the project's tests at each start, so a new test case or the fixture of a
//! new release becomes a seed by itself, and the repository needs no corpus.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use litrs::Literal;
use proc_macro2::{TokenStream, TokenTree};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

/// Writes the seeds into the directory that `FUZZ_SEEDS` names, if it is set.
pub fn write(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(directory) = env::var_os("FUZZ_SEEDS").map(PathBuf::from) else {
        return;
    };
    let seeds = seeds();
    assert!(!seeds.is_empty(), "the tests have yielded no seeds");
    for seed in seeds {
        fs::write(
            directory.join(format!("seed-{:016x}", xxh3_64(&seed))),
            seed,
        )
        .unwrap();
    }
}

/// Resolves a path from the root of the repository.
pub fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(path)
}

/// The strings, byte strings and arguments of `json!` in the tests of these Rust files.
pub fn literals(files: &[&str]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for file in files {
        let source = fs::read_to_string(in_repository(file)).expect(file);
        let tests = source.rsplit("#[cfg(test)]\nmod tests").next().unwrap();
        collect(tests.parse().expect(file), &mut found);
    }
    found
}

fn collect(tokens: TokenStream, found: &mut Vec<Vec<u8>>) {
    let mut follows_json = false;
    for token in tokens {
        match token {
            TokenTree::Ident(name) => follows_json = name == "json",
            TokenTree::Group(it) if follows_json => found.push(it.stream().to_string().into()),
            TokenTree::Group(it) => collect(it.stream(), found),
            TokenTree::Literal(it) => match Literal::parse(it.to_string()) {
                Ok(Literal::String(text)) => found.push(text.value().into()),
                Ok(Literal::ByteString(bytes)) => found.push(bytes.value().into()),
                _ => {}
            },
            TokenTree::Punct(_) => {}
        }
    }
}

/// Unpacks what each release and etcd have stored for the tests: a file `snapshot`, and for a
/// release its directory `data`.
pub fn fixtures() -> impl Iterator<Item = TempDir> {
    let mut folders = entries(&in_repository("tests/released"));
    folders.push(in_repository("tests/etcd/fixture"));
    folders.into_iter().filter(|it| it.is_dir()).map(|folder| {
        let (into, mut tar) = (TempDir::new().unwrap(), Command::new("tar"));
        tar.arg("-xf").arg(folder.join("stored.tar.gz"));
        assert!(tar.current_dir(&into).status().unwrap().success());
        into
    })
}

/// The sorted entries of a directory, if it exists.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut paths = Vec::from_iter(entries.map(|it| it.unwrap().path()));
    paths.sort();
    paths
}
