//! Lists the commands of `conclave --help` under headings, with the four main uses first. clap has
//! headings only for flags.

use clap::{Command, CommandFactory as _};

use super::Cli;

const GROUPS: [(&str, &str); 8] = [
    ("Start", "dev serve status"),
    ("Locks", "lock locks unlock"),
    ("Leaders", "elect elections slots"),
    ("Jobs", "queue postgres"),
    ("Timestamps", "tso"),
    (
        "Keys and other data",
        "kv watch lease service counter barrier barriers",
    ),
    (
        "Operations",
        "member snapshot history sessions callers compact disarm check-data gateway bench",
    ),
    ("Set-up", "auth user role certs completions"),
];

/// The command line's definition, with that help.
pub(super) fn command() -> Command {
    let root = Cli::command();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{heading}:\n");
        for name in names.split(' ') {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            template += &format!(
                "  {name:<12} {}\n",
                about.expect("each command has a summary")
            );
        }
    }
    root.help_template(template + "\nOptions:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_each_command_once() {
        let help = command().render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let listed = help.matches(&format!("\n  {name} ")).count();
            assert_eq!(listed, usize::from(!command.is_hide_set()), "{name}");
        }
    }
}
