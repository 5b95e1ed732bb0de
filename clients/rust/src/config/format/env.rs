//! `.env` files. There is no standard, so this accepts what shells and the dotenv libraries mostly
//! agree on, and rejects input whose meaning is in doubt. Variables are never expanded.

use super::{FormatError, Parsed};
use crate::config::{Entries, error::text};

const BLANKS: [char; 2] = [' ', '\t'];
const NAME_RULE: &str = "a name consists of letters, digits and `_.-/:`";

pub(super) fn parse(text: &str) -> Result<Entries, FormatError> {
    let mut parsed = Parsed::default();
    let mut rest = text;
    let mut line = 1;
    while !rest.is_empty() {
        let (first, mut after) = split_line(rest);
        if first.contains('\r') {
            return Err(FormatError::at(
                line,
                "stray carriage return; use LF or CRLF",
            ));
        }
        if !is_blank_or_comment(first) {
            let (name, value);
            (name, value, after) = assignment(rest).map_err(|why| FormatError::at(line, why))?;
            parsed.add(name.to_owned().into(), value.into(), line)?;
        }
        line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(parsed.into_entries())
}

pub(super) fn write(entries: &Entries) -> Result<String, FormatError> {
    let mut file = String::new();
    for (key, value) in entries {
        let reject = |why| {
            let key = text(key);
            FormatError::new(format!(
                "a .env file cannot hold key `{key}`: {why}; use YAML"
            ))
        };
        let name = str::from_utf8(key).ok().filter(|name| is_name(name));
        let name = name.ok_or_else(|| reject(NAME_RULE))?;
        let value = str::from_utf8(value).ok().and_then(quote);
        let value = value.ok_or_else(|| reject("its value is binary or has control characters"))?;
        file += &format!("{name}={value}\n");
    }
    Ok(file)
}

/// Parses the assignment at the start of `text`. Returns its name, its value and the next lines.
fn assignment(text: &str) -> Result<(&str, String, &str), &'static str> {
    let (first, next_lines) = split_line(text);
    let (left, right) = first.split_once('=').ok_or("expected NAME=value")?;
    let name = match left.trim().split_once(BLANKS) {
        Some(("export", name)) => name.trim_start(),
        _ => left.trim(),
    };
    if !is_name(name) {
        return Err(NAME_RULE);
    }
    let start = &text[first.len() - right.trim_start_matches(BLANKS).len()..];
    let unclosed = "the quote is never closed";
    let (value, after) = if let Some(inside) = start.strip_prefix('\'') {
        let (value, after) = inside.split_once('\'').ok_or(unclosed)?;
        (value.to_owned(), after)
    } else if let Some(inside) = start.strip_prefix('"') {
        let end = closing_quote(inside).ok_or(unclosed)?;
        (unescape(&inside[..end])?, &inside[end + 1..])
    } else if start.starts_with('`') {
        return Err("ambiguous backtick; use single or double quotes");
    } else if is_continued(right, next_lines) {
        return Err("a backslash does not continue a line; put the whole value in single quotes");
    } else {
        return Ok((name, unquoted(right).to_owned(), next_lines));
    };
    match split_line(after) {
        (rest, next_lines) if is_blank_or_comment(rest) => Ok((name, value, next_lines)),
        _ => Err("text follows the closing quote; is a quote missing or unescaped?"),
    }
}

/// Whether an unquoted value ends in a backslash that a shell would take as a continuation, and that
/// is not evidently the end of a Windows path. Other readers make the next line a key.
fn is_continued(text: &str, next_lines: &str) -> bool {
    let Some(before) = unquoted(text).strip_suffix('\\') else {
        return false;
    };
    let next = split_line(next_lines).0;
    let is_path = before.contains('\\') || matches!(before.as_bytes(), [_, b':'] | [b'.']);
    let looks_continued =
        before.ends_with([' ', '\t', ',', ';']) || next.starts_with([' ', '\t', '-']);
    !is_blank_or_comment(next) && (!is_path || looks_continued)
}

/// Removes blanks and a comment. As in a shell, `#` starts a comment only after a blank.
fn unquoted(text: &str) -> &str {
    let mut hashes = text.match_indices('#').map(|(at, _)| &text[..at]);
    let value = hashes.find(|before| before.ends_with(BLANKS));
    value.unwrap_or(text).trim_matches(BLANKS)
}

fn closing_quote(inside: &str) -> Option<usize> {
    let mut is_escaped = false;
    inside.find(|c| {
        let is_end = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        is_end
    })
}

/// Decodes the text between double quotes. Unknown escapes are kept. If they are mixed with `\n`,
/// `\r`, `\t` or `\\`, or if one of the first three follows a drive letter, the text is more likely
/// a Windows path.
fn unescape(inside: &str) -> Result<String, &'static str> {
    let mut value = String::new();
    let (mut has_known, mut has_unknown) = (false, false);
    let mut chars = inside.chars();
    while let Some(c) = chars.next() {
        let escaped = if c == '\\' { chars.next() } else { None };
        has_known |= matches!(escaped, Some('n' | 'r' | 't' | '\\'));
        match escaped {
            None => value.push(c),
            Some('n') => value.push('\n'),
            Some('r') => value.push('\r'),
            Some('t') => value.push('\t'),
            Some(c @ ('"' | '\\' | '$' | '`')) => value.push(c),
            Some('\n') => {
                return Err("ambiguous backslash at the end of a line; use single quotes");
            }
            Some(other) => {
                has_unknown = true;
                value.extend(['\\', other]);
            }
        }
    }
    let has_drive = matches!(
        inside.as_bytes(),
        [drive, b':', b'\\', b'n' | b'r' | b't', ..] if drive.is_ascii_alphabetic()
    );
    if has_drive || (has_known && has_unknown) {
        Err("ambiguous backslashes; use single quotes, or write `\\\\`")
    } else {
        Ok(value)
    }
}

/// Quotes a value so that a shell reads the same text, except for carriage returns.
fn quote(value: &str) -> Option<String> {
    if value.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t')) {
        return None;
    }
    if value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_.-/:,@+=%".contains(c))
    {
        return Some(value.to_owned());
    }
    if !value.contains(['\'', '\r']) {
        return Some(format!("'{value}'"));
    }
    let mut inside = String::new();
    for c in value.chars() {
        match c {
            '"' | '\\' | '$' | '`' => inside.extend(['\\', c]),
            '\r' => inside += "\\r",
            _ => inside.push(c),
        }
    }
    unescape(&inside).is_ok().then(|| format!("\"{inside}\""))
}

fn is_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || "_.-/:".contains(c))
}

fn is_blank_or_comment(line: &str) -> bool {
    matches!(line.trim_start().chars().next(), None | Some('#'))
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}
