//! Generates the packages' man pages from the help of each command.

use std::{fs, io, path::Path};

use clap::{Command, CommandFactory as _};
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};

use crate::{
    cli::Cli,
    common::failure::{Failure, GENERAL},
};

/// Writes `conclave.1`, `conclave-queue.1`, `conclave-queue-put.1` and so on to `directory`.
pub(crate) fn run(directory: &Path) -> Result<u8, Failure> {
    fs::create_dir_all(directory)
        .and_then(|()| write(&Cli::command(), "conclave", directory))
        .map_err(|error| Failure::new(GENERAL, format!("{}: {error}", directory.display())))?;
    Ok(0)
}

/// Each command is rendered apart from its parent, so that only `conclave.1` has the global flags.
fn write(command: &Command, words: &str, directory: &Path) -> io::Result<()> {
    let name = words.replace(' ', "-");
    let alone = command.clone().bin_name(words).display_name(&name);
    fs::write(directory.join(format!("{name}.1")), render(alone)?)?;
    for subcommand in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        let words = format!("{words} {}", subcommand.get_name());
        write(subcommand, &words, directory)?;
    }
    Ok(())
}

fn render(command: Command) -> io::Result<Vec<u8>> {
    let mut command = command
        .disable_help_subcommand(true)
        .mut_args(|arg| arg.hide_short_help(false));
    // The library's own synopsis omits the `--` before a command.
    let usage = command.render_usage().to_string().replace("Usage: ", "");
    let man = Man::new(command.clone().override_usage(usage))
        // An empty date must be quoted, or the source would take its place.
        .date(r#""""#)
        .source(concat!("Conclave ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    closing_sections(&command).to_writer(&mut page)?;
    Ok(page)
}

fn closing_sections(command: &Command) -> Roff {
    let mut roff = Roff::new();
    if let Some(help) = command.get_after_help() {
        // The library would join the lines of examples and tables into paragraphs.
        roff.control("SH", ["NOTES"]).control("nf", []);
        roff.text([roman(help.to_string())]).control("fi", []);
    }
    if command.get_name() != "conclave" {
        let rest = "(1) describes the options that all client commands accept.";
        roff.control("SH", ["SEE ALSO"]);
        roff.text([bold("conclave"), roman(rest)]);
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_command_has_a_page_with_its_usage_flags_and_examples() {
        let directory = tempfile::tempdir().unwrap();
        run(directory.path()).unwrap();
        let page = |name: &str| {
            let text = fs::read_to_string(directory.path().join(name));
            text.map(|text| text.replace(r"\-", "-"))
        };
        let root = page("conclave.1").unwrap();
        assert!(root.contains("conclave-queue(1)") && root.contains("CONCLAVE_ENDPOINTS"));
        let cacert = Cli::command().get_arguments().find_map(|arg| {
            let help = arg.get_help().filter(|_| arg.get_id() == "cacert");
            help.map(ToString::to_string)
        });
        assert!(root.contains(&cacert.unwrap()), "`-h` hides this flag");
        let lock = page("conclave-lock.1").unwrap();
        assert!(lock.contains("[-- <COMMAND>...]") && lock.contains("--ttl"));
        assert!(lock.contains(".SH NOTES\n.nf\n") && !lock.contains("--cacert"));
        assert!(page("conclave-queue-put.1").unwrap().contains("--priority"));
        assert!(page("conclave-watchdog.1").is_err());
    }
}
