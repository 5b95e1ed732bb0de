//! Translates the flag syntax of `etcdctl`, `etcdutl` and `etcd gateway` for every subcommand.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, CommandFactory as _, Error};

use crate::{
    cli::{Cli, dashes},
    common::flags::{boolean, takes_next},
};

/// `etcdctl` flags that only tune connections and logging, and whether each takes a value.
const TUNING: [(&str, bool); 7] = [
    ("--debug", false),
    ("--insecure-discovery", false),
    ("--dial-timeout", true),
    ("--keepalive-time", true),
    ("--keepalive-timeout", true),
    ("--max-request-bytes", true),
    ("--max-recv-bytes", true),
];

/// Parses the command line. Translates only if invalid, so `kv put flags --debug` stores `--debug`.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, Error> {
    dashes::parse(args).or_else(|_| dashes::parse(&translate(args).words))
}

/// If the subcommand is `serve`, returns the command line with `serve` moved to the front.
pub(crate) fn as_serve(args: &[OsString]) -> Option<Vec<OsString>> {
    if args.get(1)? == "serve" {
        return Some(args.to_vec());
    }
    // Skip the translation for most commands.
    args.iter().find(|word| *word == "serve")?;
    let at = translate(args).subcommand_at?;
    let mut args = args.to_vec();
    args[1..=at].rotate_right(1);
    (args[1] == "serve").then_some(args)
}

struct Translated {
    words: Vec<OsString>,
    /// The position of the first subcommand in the original line.
    subcommand_at: Option<usize>,
}

fn translate(args: &[OsString]) -> Translated {
    let mut root = Cli::command();
    root.build();
    let mut command = &root;
    let mut subcommand_at = None;
    let mut rest = args.iter().cloned();
    let mut words = Vec::from_iter(rest.next());
    while let Some(word) = rest.next() {
        match word.to_str() {
            Some("--") => words.extend([word].into_iter().chain(&mut rest)),
            Some(flag) if flag.starts_with('-') => push_flag(command, flag, &mut rest, &mut words),
            _ => {
                if let Some(subcommand) = command.find_subcommand(&word) {
                    command = subcommand;
                    subcommand_at.get_or_insert_with(|| args.len() - rest.len() - 1);
                }
                words.push(word);
            }
        }
    }
    Translated {
        words,
        subcommand_at,
    }
}

/// Translates one flag, with its value from `rest` if it takes one.
fn push_flag(
    command: &Command,
    word: &str,
    rest: &mut impl Iterator<Item = OsString>,
    words: &mut Vec<OsString>,
) {
    let (name, value) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None if matches!(word, "-wjson" | "-wtable" | "-wsimple") => ("-w", word.get(2..)),
        None => (word, None),
    };
    let tuning = TUNING.iter().find(|(known, _)| *known == name);
    match (find(command, name), value.and_then(boolean), tuning) {
        (Some(flag), Some(is_on), _) if matches!(flag.get_action(), ArgAction::SetTrue) => {
            words.retain(|earlier| earlier != name);
            words.extend(is_on.then(|| name.into()));
        }
        (Some(flag), ..) => {
            words.push(word.into());
            if value.is_none() && takes_next(flag) {
                words.extend(rest.next());
            }
        }
        (None, _, Some((_, takes_next))) => {
            if value.is_none() && *takes_next {
                rest.next();
            }
        }
        (None, ..) if matches!(name, "-w" | "--write-out") => {
            words.push("--output".into());
            words.extend(value.map(OsString::from).or_else(|| rest.next()));
        }
        (None, ..) => words.push(word.into()),
    }
}

fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_named = |flag: &&Arg| match name.strip_prefix("--") {
        Some(long) => flag.get_long() == Some(long),
        None => flag.get_short().is_some_and(|it| name == format!("-{it}")),
    };
    command.get_arguments().find(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        let words = ["conclave"].into_iter().chain(line.split_whitespace());
        words.map(OsString::from).collect()
    }

    fn parsed(line: &str) -> String {
        format!("{:?}", parse(&words(line)).unwrap())
    }

    #[test]
    fn etcd_forms_mean_the_same_as_the_native_ones() {
        for (theirs, ours) in [
            (
                "snapshot restore f --skip-hash-check=true --mark-compacted=0",
                "snapshot restore f --skip-hash-check",
            ),
            (
                "--write-out=json snapshot status f",
                "snapshot status f -o json",
            ),
            ("-w json member list", "member list -o json"),
            ("status -wjson", "status -o json"),
            ("status -w=json --write-out simple", "status"),
            ("kv get a --prefix --prefix=false", "kv get a"),
            ("kv get a --limit 1 --limit 2", "kv get a --limit 2"),
            (
                "--dial-timeout 3s --debug kv put a b --keepalive-time=1s",
                "kv put a b",
            ),
            ("lock a --ttl 1m30s", "lock a --ttl 90"),
            (
                "lock a --try=T -- x --try=false -w",
                "lock a --try -- x --try=false -w",
            ),
            ("kv put a --debug", "kv put a -- --debug"),
            (
                "gateway start --insecure-discovery=1",
                "gateway start --insecure-discovery",
            ),
        ] {
            assert_eq!(parsed(theirs), parsed(ours), "{theirs}");
        }
        for wrong in [
            "kv get a --prefix=maybe",
            "kv get a --prefix=",
            "status -w",
            "status -w protobuf",
            "unlock a --force=false --reason r",
        ] {
            assert!(parse(&words(wrong)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn serve_is_found_behind_global_flags() {
        let found = as_serve(&words("--user serve -o json serve --name a"));
        assert_eq!(found, Some(words("serve --user serve -o json --name a")));
        assert_eq!(as_serve(&words("--user serve lock serve")), None);
    }
}
