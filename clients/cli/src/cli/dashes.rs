//! Parses names, keys and values that begin with a dash.
//!
//! Such arguments go after `--`. `lock`, `elect`, `slots` and `watch` also take their command after
//! `--`, so they need a second one, which clap does not support: `conclave lock -- -name -- COMMAND`.
//! This module prefixes the arguments between the two with a marker so that clap treats them as
//! positional; the value parsers strip it.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

use clap::{
    Arg, Command, CommandFactory as _, Error, FromArgMatches as _, Parser as _,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::{
    cli::{Cli, groups},
    common::flags::MARK,
};

/// Parses the command line.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, Error> {
    let matches = groups::command().try_get_matches_from(args);
    let parsed = matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches));
    let result = parsed.or_else(
        |error| match between_dashes(args).map(Cli::try_parse_from) {
            Some(Ok(cli)) => Ok(cli),
            Some(Err(again)) if error.kind() == ErrorKind::MissingRequiredArgument => Err(again),
            _ => Err(error),
        },
    );
    result.map_err(|error| with_tip(error, args))
}

/// Renders a clap error without markers.
pub(crate) fn rendered(error: &Error) -> String {
    error.render().to_string().replace(MARK, "")
}

/// Marks the arguments between two `--` if the first one (which may itself be `--`) begins with a
/// dash. Returns `None` if there is nothing to mark.
fn between_dashes(args: &[OsString]) -> Option<Vec<OsString>> {
    let first = args.iter().position(|word| word == "--")?;
    let (before, after) = (&args[..first], &args[first + 1..]);
    if !after.first()?.as_bytes().starts_with(b"-") {
        return None;
    }
    let second = after.iter().skip(1).position(|word| word == "--");
    let (names, command) = after.split_at(second.map_or(after.len(), |n| n + 1));
    let names: Vec<OsString> = names.iter().map(|word| marked(word)).collect();
    Some([before, &names, command].concat())
}

fn marked(word: &OsStr) -> OsString {
    let mut marked = OsString::from(MARK.to_string());
    marked.push(word);
    marked
}

/// Replaces clap's tip for an unexpected argument that begins with a dash. The default tip is wrong
/// if a command follows `--`, or if the subcommand takes no more arguments.
fn with_tip(mut error: Error, args: &[OsString]) -> Error {
    let is_rejected = |word: &OsString| {
        let start = rejected_argument(&error).map(str::as_bytes);
        start.is_some_and(|start| word.as_bytes().starts_with(start))
    };
    let Some(at) = args.iter().position(is_rejected) else {
        return error;
    };
    let root = Cli::command();
    let command = args[..at].iter().fold(&root, |command, word| {
        command.find_subcommand(word).unwrap_or(command)
    });
    // With subcommands, clap's tip names the one that has the flag; keep it.
    if !command.has_subcommands()
        && error.remove(ContextKind::Suggested).is_some()
        && let Some(tip) = tip(command, args, at)
    {
        let tip = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
        error.insert(ContextKind::Suggested, tip);
    }
    error
}

/// Suggests how to write the argument at `at` so that it is not parsed as a flag.
fn tip(command: &Command, args: &[OsString], at: usize) -> Option<String> {
    let attempt = |from: usize, word: &OsStr| {
        let words = [&args[..from], &[word.to_owned()], &args[at + 1..]].concat();
        Cli::try_parse_from(words).err()
    };
    let before = args[..at].last()?;
    let flag = before.display();
    let word = args[at].display();
    if before.as_bytes().starts_with(b"--") {
        let value = format!("{flag}={word}");
        let error = attempt(at - 1, value.as_ref());
        if error.is_none_or(|error| error.kind() != ErrorKind::TooManyValues) {
            return Some(format!(
                "if '{word}' is the value of '{flag}', write '{value}'"
            ));
        }
    }
    let error = attempt(at, &marked(&args[at]));
    if error
        .is_some_and(|error| rejected_argument(&error).is_some_and(|word| word.starts_with(MARK)))
    {
        return None;
    }
    let rest = if command.get_positionals().any(Arg::is_last_set) {
        " -- COMMAND"
    } else {
        ""
    };
    Some(format!(
        "if '{word}' is not a flag, write '-- {word}{rest}' after all flags"
    ))
}

/// The argument that clap rejected.
fn rejected_argument(error: &Error) -> Option<&str> {
    match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(word)) => Some(word),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Command;

    fn read(line: &str) -> Command {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        parse(&args).unwrap().command
    }

    #[test]
    fn a_name_that_begins_with_a_dash_can_be_given_between_double_dashes() {
        for (line, name, command) in [
            ("conclave lock -- -a -- ls -l", "-a", "ls -l"),
            (
                "conclave lock --try -- --ttl -- ls -- -l",
                "--ttl",
                "ls -- -l",
            ),
            ("conclave lock -- -a", "-a", ""),
            ("conclave lock -- -- -- ls", "--", "ls"),
            ("conclave lock a -- -b -- ls", "a", "-b -- ls"),
        ] {
            let Command::Lock(lock) = read(line) else {
                panic!("{line}");
            };
            let read = lock.command.join(OsStr::new(" "));
            assert_eq!(
                (&lock.name[..], read.to_str()),
                (name, Some(command)),
                "{line}"
            );
        }
        let Command::Elect(elect) = read("conclave elect a -- -1 -- ls") else {
            panic!("no election");
        };
        assert_eq!((&elect.name[..], elect.value.as_deref()), ("a", Some("-1")));
        let Command::Watch(watch) = read("conclave watch --prev -- -a -b -- ls") else {
            panic!("no watch");
        };
        let keys = watch.watched.keys;
        assert_eq!((keys.key, keys.end), ("-a".into(), Some("-b".into())));
    }
}
