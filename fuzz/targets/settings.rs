//! The settings of `conclave serve`. An input has three parts: flags that spaces separate, lines of
//! environment variables, and a configuration file.
//!
//! The three are merged into one command line, and merging that again must give the same settings.
//! Each address that validation accepts must be accepted again as the server prints it.

#![no_main]

#[path = "../../clients/cli/src"]
#[allow(dead_code, reason = "only the settings are used")]
mod cli {
    pub mod child;
    pub mod commands;
    pub mod common;
}

use std::{ffi::OsString, fs, os::unix::ffi::OsStringExt as _, sync::LazyLock};

use clap::Parser;
use conclave_fuzz::{join, seeds, split, target};
use conclave_server::options::{Options, parse_member};
use tempfile::NamedTempFile;

use crate::cli::{
    child,
    commands::{
        self,
        serve::{ServeArgs, settings::prepare},
    },
    common,
};

target!(seeds, check);

static FILE: LazyLock<NamedTempFile> = LazyLock::new(|| NamedTempFile::new().unwrap());

#[derive(Parser)]
struct Serve {
    #[command(flatten)]
    args: ServeArgs,
}

fn seeds() -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for text in seeds::literals(&["clients/cli/src/commands/serve/settings.rs"]) {
        inputs.push(join([&text[..], b"", b""]));
        inputs.push(join([&[][..], &[&text[..], b"=1"].concat(), b""]));
    }
    for file in seeds::literals(&["clients/cli/src/commands/serve/config_file.rs"]) {
        inputs.push(join([&[][..], b"", &file]));
    }
    let values = seeds::literals(&[
        "server/src/config/address.rs",
        "server/src/config/options/validate.rs",
        "server/src/config/retention.rs",
    ]);
    for flag in <Serve as clap::CommandFactory>::command().get_arguments() {
        let name = format!("--{}=", flag.get_long().unwrap());
        let has_syntax = ["urls=", "initial-cluster=", "retention=", "-auth-token="]
            .iter()
            .any(|it| name.ends_with(it));
        let values = values.iter().filter(|_| has_syntax).map(Vec::as_slice);
        for value in values.chain([&b"1"[..]]) {
            inputs.push(join([&[name.as_bytes(), value].concat()[..], b"", b""]));
        }
    }
    inputs
}

fn check(input: &[u8]) {
    let [flags, variables, file] = split(input)[..] else {
        return;
    };
    // An input must not choose which of this machine's files is read.
    if memchr::memmem::find(flags, b"config-file").is_some() {
        return;
    }
    fs::write(&*FILE, file).unwrap();
    let text = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    let mut line = Vec::from(["conclave", "serve", "--config-file"].map(OsString::from));
    line.push(FILE.path().into());
    line.extend(
        flags
            .split(|it| *it == b' ')
            .filter(|it| !it.is_empty())
            .map(text),
    );
    let variables = variables.split(|it| *it == b'\n').filter_map(|line| {
        let at = memchr::memchr(b'=', line)?;
        Some((text(&line[..at]), text(&line[at + 1..])))
    });
    let Ok(merged) = prepare(line, variables) else {
        return;
    };
    let Ok(Serve { args }) = Serve::try_parse_from(&merged[1..]) else {
        return;
    };
    fs::write(&*FILE, "").unwrap();
    assert_eq!(prepare(merged.clone(), []), Ok(merged));
    check_addresses(Options::from(args));
}

fn check_addresses(options: Options) {
    for (name, url) in options
        .initial_cluster
        .iter()
        .flat_map(|it| parse_member(it))
    {
        assert_eq!(parse_member(&format!("{name}={url}")), Ok((name, url)));
    }
    let Ok(settings) = options.validate() else {
        return;
    };
    let printed = Options {
        listen_metrics_urls: settings
            .listen_metrics
            .iter()
            .map(ToString::to_string)
            .collect(),
        advertise_client_urls: settings
            .advertise_client
            .iter()
            .map(ToString::to_string)
            .collect(),
        ..options
    };
    assert_eq!(printed.validate(), Ok(settings));
}
