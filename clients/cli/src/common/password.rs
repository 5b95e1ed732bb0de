//! Reads passwords.

use crate::common::{
    failure::{Failure, USAGE},
    output,
};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{self, IsTerminal as _};

/// Reads a password from the terminal without echo, or else from the first line of stdin.
pub(crate) fn password(prompt: &str) -> Result<String, Failure> {
    let stdin = io::stdin();
    let shown = if stdin.is_terminal() {
        output::report_verbatim(prompt);
        let shown = tcgetattr(&stdin).map_err(io::Error::from)?;
        let mut hidden = shown.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Flush, &hidden).map_err(io::Error::from)?;
        Some(shown)
    } else {
        None
    };
    let mut line = String::new();
    let read = stdin.read_line(&mut line);
    if let Some(shown) = shown {
        tcsetattr(&stdin, OptionalActions::Flush, &shown).map_err(io::Error::from)?;
        output::report_verbatim("\n");
    }
    if read? == 0 {
        return Err(Failure::new(USAGE, "no password on stdin"));
    }
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}
