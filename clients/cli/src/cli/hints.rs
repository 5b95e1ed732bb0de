//! Notices a verb in the place of a name.
//!
//! `conclave queue list` lists queues, so people also type `conclave lock list`. That acquires a
//! lock named `list`, and holds it. It is a valid command line, so it still runs, after a hint.

use std::ffi::OsString;

use super::etcd_forms::subcommand_at;

const VERBS: [&str; 4] = ["list", "ls", "show", "status"];

/// The hint for such a command line. With a command to run, the name is surely meant.
pub(crate) fn verb_as_name(args: &[OsString]) -> Option<String> {
    let is_verb = |word: &OsString| VERBS.iter().any(|verb| word == verb);
    let at = args.iter().position(is_verb)?;
    if args.iter().any(|word| word == "--") {
        return None;
    }
    let (lister, depth) = match args[..at].last()?.to_str()? {
        "lock" | "locks" => ("locks", 1),
        "elect" | "elections" => ("elections", 1),
        "barrier" => ("barriers", 1),
        "slots" => ("slots", 1),
        "safe-point" => ("tso safe-point", 2),
        _ => return None,
    };
    let verb = args[at].display();
    (subcommand_at(args)? + depth == at)
        .then(|| format!("`{verb}` is taken as a name here; for a list, run `conclave {lister}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verb_in_the_place_of_a_name_gets_a_hint() {
        let hint = |line: &str| verb_as_name(&Vec::from_iter(line.split(' ').map(OsString::from)));
        for (line, lister) in [
            ("c lock list", "locks`"),
            ("c --endpoints a elect ls -o json", "elections`"),
            ("c tso safe-point list", "safe-point`"),
        ] {
            assert!(hint(line).unwrap().ends_with(lister), "{line}");
        }
        for line in [
            "c lock list -- true",
            "c kv put lock list",
            "c queue list",
            "c status",
            "list",
        ] {
            assert_eq!(hint(line), None, "{line}");
        }
    }
}
