//! The formats of `kv import`. An input is a byte that selects the format and document, and a file.
//!
//! Entries that were read must survive an export in every format that can hold them. The model for
//! JSON is serde_json: if both accept a file, they must agree on its keys and strings.

#![no_main]

use std::time::Duration;

use conclave_client::config::{Entries, Format};
use conclave_fuzz::{Caps, seeds, target};
use serde_json::Value;

target!(seeds, check, CAPS);

/// YAML's aliases may expand a small file up to the limits of any file: a million values and 64 MiB.
const CAPS: Caps = Caps {
    time: Duration::from_secs(60),
    bytes: 512 << 20,
};
/// Larger results come only from aliases, and exporting them would take most of a run.
const EXPORTED_BYTES_MAX: usize = 64 << 10;
const FORMATS: [Format; 3] = [Format::Json, Format::Yaml, Format::Env];

fn seeds() -> Vec<Vec<u8>> {
    let files = seeds::literals(&["clients/rust/src/config/format/tests.rs"]);
    let in_each_format = |file: &Vec<u8>| [0, 1, 2].map(|it| [&[it], &file[..]].concat());
    files.iter().flat_map(in_each_format).collect()
}

fn check(input: &[u8]) {
    let Some((&choice, file)) = input.split_first() else {
        return;
    };
    let format = FORMATS[usize::from(choice) % FORMATS.len()];
    let parsed = match choice / 64 {
        0 => format.parse(file),
        number => format.parse_document(file, number.into()),
    };
    if format == Format::Json
        && choice < 64
        && let Ok(Value::Object(model)) = serde_json::from_slice(file)
    {
        match &parsed {
            Ok(entries) => model.iter().for_each(|(key, it)| compare(entries, key, it)),
            Err(error) => {
                let limits = ["duplicate key", "invalid base64", "levels deep"];
                assert!(
                    limits.iter().any(|it| error.to_string().contains(it)),
                    "{error}"
                );
            }
        }
    }
    match parsed {
        Ok(entries) => check_exports(&entries),
        Err(error) => assert!(!error.to_string().contains(char::is_control), "{error:?}"),
    }
}

fn compare(entries: &Entries, key: &str, model: &Value) {
    match model {
        Value::Object(map) if map.len() == 1 && map.contains_key("$base64") => {}
        Value::Object(map) if !map.is_empty() => {
            for (name, value) in map {
                compare(entries, &format!("{key}/{name}"), value);
            }
        }
        Value::Array(list) if !list.is_empty() => {
            for (index, value) in list.iter().enumerate() {
                compare(entries, &format!("{key}/{index}"), value);
            }
        }
        Value::String(text) => assert_eq!(entries[key.as_bytes()], text),
        _ => assert_eq!(
            serde_json::from_slice::<Value>(&entries[key.as_bytes()]).unwrap(),
            *model
        ),
    }
}

fn check_exports(entries: &Entries) {
    if entries
        .iter()
        .map(|(key, it)| key.len() + it.len())
        .sum::<usize>()
        > EXPORTED_BYTES_MAX
    {
        return;
    }
    for format in FORMATS {
        match format.write(entries) {
            Ok(file) => assert_eq!(
                format.parse(file.as_bytes()).as_ref(),
                Ok(entries),
                "{file}"
            ),
            Err(error) => assert_ne!(format, Format::Yaml, "{error}"),
        }
    }
}
