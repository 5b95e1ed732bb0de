//! Names, keys and values that begin with a dash.
//!
//! Such a word goes after `--`, where clap reads no flags. `lock`, `elect` and `watch` also have
//! their command after `--`, so they need a second one: `conclave lock -- -name -- COMMAND`. clap
//! does not support a second `--`. So this module puts a mark before the words between the two,
//! which makes clap read them as names, and the parsers of names and keys remove the mark.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

use clap::{
    Arg, Command, CommandFactory as _, Error, Parser as _,
    builder::StyledStr,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::{cli::Cli, common::flags::MARK};

/// Reads the command line.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, Error> {
    let result = Cli::try_parse_from(args).or_else(|error| {
        match between_dashes(args).map(Cli::try_parse_from) {
            Some(Ok(cli)) => Ok(cli),
            Some(Err(again)) if error.kind() == ErrorKind::MissingRequiredArgument => Err(again),
            _ => Err(error),
        }
    });
    result.map_err(|error| with_tip(error, args))
}

/// clap's message about an invalid command line.
pub(crate) fn rendered(error: &Error) -> String {
    error.render().to_string().replace(MARK, "")
}

/// Puts a mark before the words between two `--`, if the first of them begins with a dash. That
/// word may itself be `--`. Returns `None` if there is nothing to mark.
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

/// Replaces clap's tip for an unexpected word that begins with a dash. That tip is wrong if a
/// command follows `--`, or if the command takes no further word.
fn with_tip(mut error: Error, args: &[OsString]) -> Error {
    let is_refused = |word: &OsString| {
        let start = refused(&error).map(str::as_bytes);
        start.is_some_and(|start| word.as_bytes().starts_with(start))
    };
    let Some(at) = args.iter().position(is_refused) else {
        return error;
    };
    let root = Cli::command();
    let command = args[..at].iter().fold(&root, |command, word| {
        command.find_subcommand(word).unwrap_or(command)
    });
    // If there are subcommands, clap's tip names the one that has the flag; keep it.
    if !command.has_subcommands()
        && error.remove(ContextKind::Suggested).is_some()
        && let Some(tip) = tip(command, args, at)
    {
        let tip = ContextValue::StyledStrs(vec![StyledStr::from(tip)]);
        error.insert(ContextKind::Suggested, tip);
    }
    error
}

/// Says how to write the word at this position so that it is not read as a flag.
fn tip(command: &Command, args: &[OsString], at: usize) -> Option<String> {
    let attempt = |from: usize, word: &OsStr| {
        let words = [&args[..from], &[word.to_owned()], &args[at + 1..]].concat();
        Cli::try_parse_from(words).err()
    };
    let before = args[..at].last()?;
    let (flag, word) = (before.display(), args[at].display());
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
    if error.is_some_and(|error| refused(&error).is_some_and(|word| word.starts_with(MARK))) {
        return None;
    }
    let rest = match command.get_positionals().any(Arg::is_last_set) {
        true => " -- COMMAND",
        false => "",
    };
    Some(format!(
        "if '{word}' is no flag, write '-- {word}{rest}', after all flags"
    ))
}

/// The word that clap did not expect.
fn refused(error: &Error) -> Option<&str> {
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
