//! Notices a verb in the place of a name.
//!
//! `conclave queue list` lists queues, so people also type `conclave lock list`. That acquires a
//! lock named `list`, and holds it. It is a valid command line, so it still runs, after a hint.

use super::Command;

/// The hint for such a command line. With a command to run, the name is surely meant.
pub(crate) fn verb_as_name(command: &Command) -> Option<String> {
    let (typed, lister, name) = match command {
        Command::Lock(it) if it.command.is_empty() => ("lock", "locks", &it.name),
        Command::Elect(it) if it.command.is_empty() && it.value.is_some() => {
            ("elect", "elections", &it.name)
        }
        Command::Locks(it) => ("locks", "locks", it.name.as_ref()?),
        Command::Elections(it) => ("elections", "elections", it.name.as_ref()?),
        Command::Slots(it) if it.is_short() => ("slots", "slots", it.name.as_ref()?),
        Command::Tso(it) => ("tso safe-point", "tso safe-point", it.safe_point()?),
        _ => return None,
    };
    let meant = match (typed, name.as_str()) {
        (_, "list" | "ls") | ("lock" | "elect", "show" | "status") => lister.to_owned(),
        (_, "help") => format!("{typed} --help"),
        ("elect", "transfer" | "observe") => format!("elect NAME --{name}"),
        _ => return None,
    };
    Some(format!(
        "`{name}` is taken as a name here; did you mean `conclave {meant}`?"
    ))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn only_a_verb_in_the_place_of_a_name_gets_a_hint() {
        let hint =
            |line: &str| verb_as_name(&Cli::try_parse_from(line.split(' ')).unwrap().command);
        for (line, meant) in [
            ("c lock --ttl 5 list", "conclave locks"),
            ("c lock help", "lock --help"),
            ("c elect transfer primary", "NAME --transfer"),
            ("c tso safe-point list", "conclave tso safe-point`"),
            ("c slots ls", "conclave slots"),
        ] {
            assert!(hint(line).unwrap().contains(meant), "{line}");
        }
        for line in [
            "c lock list -- true",
            "c kv put lock list",
            "c locks status",
            "c elect status --observe",
        ] {
            assert_eq!(hint(line), None, "{line}");
        }
    }
}
