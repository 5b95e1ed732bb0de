//! Compares the commands, flags and environment variables with those of each release.

use std::{collections::BTreeSet, env, fs, iter, path::Path};

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;

const FIXTURES: &str = "../../tests/released";
const FILE: &str = "command-line.txt";
const REQUIRED: &str = " is required";

/// Lists what scripts can depend on, under every name and alias. Includes hidden items.
fn list(command: &Command, path: &str, facts: &mut BTreeSet<String>) {
    facts.insert(path.to_owned());
    for (at, arg) in command.get_positionals().enumerate() {
        describe(arg, &format!("{path}: argument {}", at + 1), facts);
    }
    for arg in command.get_arguments() {
        let long = arg
            .get_long()
            .into_iter()
            .chain(arg.get_all_aliases().unwrap_or_default());
        let short = arg.get_short().into_iter();
        let short = short.chain(arg.get_all_short_aliases().unwrap_or_default());
        for name in long
            .map(|it| format!("--{it}"))
            .chain(short.map(|it| format!("-{it}")))
        {
            describe(arg, &format!("{path}: {name}"), facts);
        }
    }
    for subcommand in command.get_subcommands() {
        for name in iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            list(subcommand, &format!("{path} {name}"), facts);
        }
    }
}

fn describe(arg: &Arg, name: &str, facts: &mut BTreeSet<String>) {
    let takes_values = arg.get_action().takes_values();
    facts.insert(if takes_values {
        format!("{name} takes a value")
    } else {
        format!("{name} is a switch")
    });
    for value in arg.get_possible_values().iter().filter(|_| takes_values) {
        facts.extend(
            value
                .get_name_and_aliases()
                .map(|it| format!("{name} accepts {it}")),
        );
    }
    facts.extend(
        arg.get_env()
            .map(|it| format!("{name} is read from {}", it.display())),
    );
    facts.extend(arg.is_global_set().then(|| format!("{name} is global")));
    facts.extend(arg.is_required_set().then(|| format!("{name}{REQUIRED}")));
}

#[test]
fn the_command_lines_of_releases_are_still_accepted() {
    let mut now = BTreeSet::new();
    list(&Cli::command(), "conclave", &mut now);
    if let Some(release) = env::var_os("RECORD_RELEASE") {
        let text: String = now.iter().flat_map(|fact| [fact, "\n"]).collect();
        fs::write(Path::new(FIXTURES).join(release).join(FILE), text).unwrap();
    }
    let files = fs::read_dir(FIXTURES).unwrap();
    let files = files.map(|fixture| fixture.unwrap().path().join(FILE));
    let files: Vec<_> = files.filter(|file| file.exists()).collect();
    assert!(!files.is_empty());
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let then: BTreeSet<_> = text.lines().map(str::to_owned).collect();
        let gone = then.difference(&now).filter(|it| !it.ends_with(REQUIRED));
        let gone: Vec<_> = gone.collect();
        assert!(gone.is_empty(), "no longer true since {file:?}: {gone:#?}");
        let is_of_old_command = |fact: &&String| then.contains(fact.split(':').next().unwrap());
        let required = now.difference(&then).filter(|it| it.ends_with(REQUIRED));
        let required: Vec<_> = required.filter(is_of_old_command).collect();
        assert!(required.is_empty(), "new since {file:?}: {required:#?}");
    }
}
