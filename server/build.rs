//! Lists the files of the web console, for `api::console` to embed.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs, io,
    path::{Path, PathBuf},
};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=console/app");
    let mut table = String::new();
    for file in files(Path::new("console/app"))? {
        let url = file.strip_prefix("console/app")?;
        let path = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {file:?})");
        writeln!(table, "({url:?}, include_str!({path})),")?;
    }
    let out = PathBuf::from(env::var("OUT_DIR")?).join("console.rs");
    Ok(fs::write(out, format!("&[{table}]"))?)
}

/// Sorted, for reproducible builds. Leaves out what editors and file managers create.
fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|it| it.to_str());
        if path.is_dir() {
            found.extend(files(&path)?);
        } else if path.is_file() && matches!(extension, Some("html" | "css" | "js" | "svg" | "txt"))
        {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
