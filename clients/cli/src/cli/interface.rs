//! Compares the commands, flags and environment variables with those of the last release.
//!
//! A break is allowed only if the changelog's top section names it under "Before you upgrade".

use std::{
    collections::BTreeSet,
    env, fs, iter,
    path::{Path, PathBuf},
};

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;

const FIXTURES: &str = "../../tests/released";
const CHANGELOG: &str = "../../CHANGELOG.md";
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

/// The fixtures of all releases, oldest first.
fn fixtures() -> Vec<PathBuf> {
    let entries = fs::read_dir(FIXTURES).unwrap();
    let mut fixtures = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    fixtures.retain(|it| it.is_dir());
    fixtures.sort_by_key(|fixture| {
        let version = fixture.file_name().unwrap().to_str().unwrap();
        Vec::from_iter(version.split('.').map(|it| it.parse::<u32>().unwrap()))
    });
    fixtures
}

/// The code spans under "Before you upgrade" in the changelog's top section.
fn announced(changelog: &str) -> Vec<&str> {
    let top = changelog.split("\n## ").nth(1).unwrap();
    let mut parts = top.split("\n### ");
    let steps = parts.find(|it| it.starts_with("Before you upgrade\n"));
    let spans = steps.unwrap_or_default().split('`').skip(1).step_by(2);
    spans.collect()
}

/// What the changelog must name if this fact breaks: its command, its flag or its variable.
fn subject<'a>(fact: &'a str, now: &BTreeSet<String>) -> &'a str {
    let (command, about) = fact.split_once(": ").unwrap_or((fact, ""));
    // The outermost command that is gone stands for all that it had.
    let ends = command.match_indices(' ').map(|(at, _)| at);
    let mut commands = ends.map(|at| &command[..at]).chain([command]);
    if let Some(gone) = commands.find(|it| !now.contains(*it)) {
        return gone;
    }
    let (flag, _) = about.split_once(' ').unwrap();
    if !flag.starts_with('-') {
        return command;
    }
    let of_flag = format!("{command}: {flag} ");
    match about.split_once(" is read from ") {
        Some((_, variable)) if now.iter().any(|it| it.starts_with(&of_flag)) => variable,
        _ => flag,
    }
}

/// The facts that break a script of the release with the facts `then`, and that the changelog omits.
fn unannounced(then: &str, now: &BTreeSet<String>, changelog: &str) -> Vec<String> {
    let then = BTreeSet::from_iter(then.lines().map(str::to_owned));
    let gone = then.difference(now).filter(|it| !it.ends_with(REQUIRED));
    let is_of_old_command = |fact: &&String| then.contains(fact.split(':').next().unwrap());
    let required = now.difference(&then).filter(|it| it.ends_with(REQUIRED));
    let breaks = gone.chain(required.filter(is_of_old_command));
    let spans = announced(changelog);
    let words = |text: &str| format!(" {} ", text.replace(['=', '\n'], " "));
    let is_announced = |fact: &str| {
        let subject = words(subject(fact, now));
        spans.iter().any(|span| words(span).contains(&subject))
    };
    breaks.filter(|it| !is_announced(it)).cloned().collect()
}

#[test]
fn the_command_lines_of_the_last_release_are_still_accepted() {
    let mut now = BTreeSet::new();
    list(&Cli::command(), "conclave", &mut now);
    if let Some(release) = env::var_os("RECORD_RELEASE") {
        let text: String = now.iter().flat_map(|fact| [fact, "\n"]).collect();
        fs::write(Path::new(FIXTURES).join(release).join(FILE), text).unwrap();
    }
    let last = fixtures().pop().unwrap();
    let then = fs::read_to_string(last.join(FILE)).unwrap();
    let breaks = unannounced(&then, &now, &fs::read_to_string(CHANGELOG).unwrap());
    assert!(
        breaks.is_empty(),
        "these are no longer true, or newly required, since {last:?}. Restore them, or name them \
         in the changelog under \"Before you upgrade\": {breaks:#?}"
    );
}

#[test]
fn a_break_needs_its_name_in_the_upgrade_steps_of_the_top_section() {
    let kept = "conclave\nconclave a\nconclave a: --kept is a switch";
    let required = "conclave a: --kept is required";
    let variable = "conclave a: --kept is read from KEPT";
    let flag = "conclave a: --old is a switch\nconclave a: --old is read from OLD";
    let command = "conclave b\nconclave b c\nconclave b c: --inner is a switch";
    for (gone, added, right, wrong) in [
        (flag, "", "conclave a --old=1", "--older"),
        (variable, "", "KEPT", "--kept"),
        (command, "", "conclave b", "--inner"),
        ("", required, "--kept", "conclave a"),
    ] {
        let then = format!("{kept}\n{gone}");
        let now = BTreeSet::from_iter(kept.lines().chain(added.lines()).map(str::to_owned));
        let count = |sections: &str| unannounced(&then, &now, &format!("\n## 2\n{sections}")).len();
        let steps = |name: &str| format!("\n### Before you upgrade\n\n#### All\n\n- `{name}`\n");
        let all = gone.lines().count() + added.lines().count();
        assert_eq!(count(&steps(right)), 0, "{right}");
        assert_eq!(count(&steps(wrong)), all, "{wrong}");
        assert_eq!(
            count(&format!("{}\n### Fixed\n`{right}`", steps(wrong))),
            all
        );
        assert_eq!(count(&format!("\n## 1\n{}", steps(right))), all);
    }
}
