//! Command output: tables or JSON for results, and one line for errors. A closed pipe (`| head`) is
//! not an error; streaming commands detect it with [`unread`] and exit.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::{
    io::{self, Write as _},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use tokio::time::sleep;
use unicode_width::UnicodeWidthStr as _;

/// How often to check whether stdout still has a reader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether stderr is the log of a server with `--log-format json`.
static LOGS_JSON: AtomicBool = AtomicBool::new(false);

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    #[value(alias = "simple")]
    Table,
    /// JSON: snake_case, ids as hex strings, times in milliseconds.
    Json,
}

/// Writes text to stdout and flushes. It may quote a name, so control characters other than line breaks
/// and tabs are replaced.
pub(crate) fn text(text: &str) -> io::Result<()> {
    let replaces = |c| is_control(c) && !matches!(c, '\n' | '\t');
    bytes(text.replace(replaces, "\u{fffd}").as_bytes())
}

/// Writes bytes to stdout and flushes.
pub(crate) fn bytes(bytes: &[u8]) -> io::Result<()> {
    match pass_on_output(bytes) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Resolves when the stdout pipe has no reader left. Never resolves if stdout is not a pipe.
pub(crate) async fn unread() {
    let at_once = Timespec::default();
    // macOS ignores a descriptor without requested events, and reports a closed pipe as a hangup.
    let (requested, closed) = if cfg!(target_os = "macos") {
        (PollFlags::OUT, PollFlags::HUP)
    } else {
        (PollFlags::empty(), PollFlags::ERR)
    };
    loop {
        let stdout = io::stdout();
        let mut polled = [PollFd::new(&stdout, requested)];
        if poll(&mut polled, Some(&at_once)).is_ok() && polled[0].revents().contains(closed) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Writes one line of JSON to stdout.
pub(crate) fn json(value: &Value) -> io::Result<()> {
    bytes(format!("{value}\n").as_bytes())
}

/// Writes a table to stdout, with columns as wide as their longest entry.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> io::Result<()> {
    text(&render(header, rows))
}

/// Like [`table`], where the last columns have these `defaults`. They are left out, from the right,
/// while they contain nothing else.
pub(crate) fn table_with_optional(
    mut header: &[&str],
    rows: &[Vec<String>],
    defaults: &[&str],
) -> io::Result<()> {
    for default in defaults.iter().rev() {
        let last = header.len() - 1;
        if rows.iter().any(|row| row[last] != *default) {
            break;
        }
        header = &header[..last];
    }
    table(header, rows)
}

/// Makes all later messages look like the lines of a server's JSON log.
pub(crate) fn report_as_json() {
    LOGS_JSON.store(true, Ordering::Relaxed);
}

/// Writes a message to stderr. It may quote a name, so control characters are replaced.
pub(crate) fn report_line(message: &str) {
    report("WARN", message);
}

/// Like [`report_line`], for the error that ends the process.
pub(crate) fn report_failure(message: &str) {
    report("ERROR", message);
}

fn report(level: &str, message: &str) {
    if LOGS_JSON.load(Ordering::Relaxed) {
        let line = json!({
            "timestamp": format!("{:.6}", jiff::Timestamp::now()),
            "level": level,
            "fields": { "message": message },
            "target": "conclave",
        });
        return report_verbatim(&format!("{line}\n"));
    }
    report_verbatim(&format!("conclave: {}\n", plain(message)));
}

/// Like [`report_line`], for a message of several lines that quotes no other user's text.
pub(crate) fn report_lines(message: &str) {
    let lines = Vec::from_iter(message.split('\n').map(plain));
    report_verbatim(&format!("conclave: {}\n", lines.join("\n")));
}

/// Forwards a child process's stdout. Unlike [`bytes`], fails if the pipe has no reader.
pub(crate) fn pass_on_output(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush())
}

/// Forwards a child process's stderr output.
pub(crate) fn pass_on(bytes: &[u8]) {
    drop(io::stderr().lock().write_all(bytes));
}

/// Writes to stderr. Ignores a failure, since there is no other way to report it.
pub(crate) fn report_verbatim(text: &str) {
    drop(io::stderr().lock().write_all(text.as_bytes()));
}

/// Formats an ID in hexadecimal, as in all output.
pub(crate) fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Formats a session ID in hexadecimal, or `-` for no session.
pub(crate) fn session_hex(id: i64) -> String {
    if id == 0 {
        "-".to_owned()
    } else {
        format!("{id:x}")
    }
}

/// The text of a table cell, or `-` for none.
pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-" } else { text }.to_owned()
}

/// Formats a session ID for JSON, or null for no session.
pub(crate) fn session_value(id: i64) -> Value {
    match id {
        0 => Value::Null,
        id => session_hex(id).into(),
    }
}

/// Includes Unicode's line separators, and the characters that reorder the text after them.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters so that a terminal does not interpret them.
pub(crate) fn plain(text: &str) -> String {
    text.chars()
        .map(|c| if is_control(c) { '\u{fffd}' } else { c })
        .collect()
}

fn render(header: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = header.iter().map(|title| title.len()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(plain(cell).width());
        }
    }
    let mut out = String::new();
    let header: Vec<String> = header.iter().map(|title| (*title).to_owned()).collect();
    for row in std::iter::once(&header).chain(rows) {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let cell = plain(cell);
            line.push_str(&cell);
            line.push_str(&" ".repeat(width - cell.width() + 2));
        }
        out.push_str(line.trim_end());
        out.push('\n');
    }
    out
}

/// Formats bytes for a terminal, escaping control characters and invalid UTF-8.
pub(crate) fn shown(bytes: &[u8]) -> String {
    let mut shown = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                c if is_control(c) => shown.extend(c.escape_default()),
                c => shown.push(c),
            }
        }
        for byte in chunk.invalid() {
            shown.push_str(&format!("\\x{byte:02x}"));
        }
    }
    shown
}

/// Adds bytes to a JSON object: as a string if valid UTF-8, or else as base64 under `NAME_base64`.
pub(crate) fn put_bytes(object: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_columns_are_aligned_and_control_characters_replaced() {
        let rows = vec![
            vec!["deploy".to_owned(), "7".to_owned()],
            vec!["a\x1b[2J".to_owned(), "12".to_owned()],
            vec!["配置".to_owned(), "3".to_owned()],
        ];
        let expected = "LOCK    TOKEN\ndeploy  7\na\u{fffd}[2J   12\n配置    3\n";
        assert_eq!(render(&["LOCK", "TOKEN"], &rows), expected);
    }

    #[test]
    fn text_can_neither_break_nor_reverse_a_line() {
        assert_eq!(plain("a\u{2028}b\u{202e}"), "a\u{fffd}b\u{fffd}");
        assert_eq!(shown("\u{2066}".as_bytes()), r"\u{2066}");
    }
}
