//! JSON. `serde_json` would normalize numbers, reject comments and lose the lines of keys.

use std::str::Chars;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use super::{
    FormatError,
    tree::{Field, Id, Node, Tree, binary, check_depth},
};
use crate::config::{Entries, error::text};

/// The only key of an object that stands for a binary value.
const BINARY: &str = "$base64";

pub(super) fn parse(text: &str) -> Result<Entries, FormatError> {
    let mut parser = Parser {
        rest: text,
        line: 1,
        tree: Tree::default(),
    };
    let root = parser.value(0)?;
    parser.skip_blanks()?;
    if parser.rest.is_empty() {
        parser.tree.flatten(root)
    } else {
        Err(parser.expected("the end of the file"))
    }
}

pub(super) fn write(entries: &Entries) -> Result<String, FormatError> {
    let mut file = "{".to_owned();
    for (index, (key, value)) in entries.iter().enumerate() {
        let Ok(name) = str::from_utf8(key) else {
            let message = format!("key `{}` is not UTF-8; use YAML", text(key));
            return Err(FormatError::new(message));
        };
        let value = match str::from_utf8(value) {
            Ok(text) => quoted(text),
            Err(_) => format!("{{\"{BINARY}\": \"{}\"}}", STANDARD.encode(value)),
        };
        let comma = if index == 0 { "" } else { "," };
        file += &format!("{comma}\n  {}: {value}", quoted(name));
    }
    Ok(file + if entries.is_empty() { "}\n" } else { "\n}\n" })
}

/// Quotes a string so that it is valid in both JSON and YAML, and harmless on a terminal.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = "\"".to_owned();
    for c in text.chars() {
        let is_special = matches!(
            c,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        );
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(c.escape_default()),
            _ if c.is_control() || is_special => quoted += &format!("\\u{:04x}", u32::from(c)),
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}

/// Decodes a string from after its opening quote, and consumes the closing quote.
fn unquote(chars: &mut Chars<'_>) -> Option<String> {
    // Escapes are UTF-16 code units, which may be surrogates.
    let mut units = Vec::new();
    loop {
        let c = match chars.next()? {
            '"' => return String::from_utf16(&units).ok(),
            '\n' | '\r' => return None,
            '\\' => match chars.next()? {
                'u' => {
                    let digit = |unit: u32, _| Some(unit * 16 + chars.next()?.to_digit(16)?);
                    units.push((0..4).try_fold(0, digit)? as u16);
                    continue;
                }
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                c @ ('"' | '\\' | '/') => c,
                _ => return None,
            },
            c => c,
        };
        units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
    }
}

struct Parser<'a> {
    rest: &'a str,
    line: usize,
    tree: Tree,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Id, FormatError> {
        self.skip_blanks()?;
        let line = self.line;
        check_depth(depth, line)?;
        let node = if self.eat('{')? {
            self.object(depth)?
        } else if self.eat('[')? {
            Node::List(self.items(']', |parser| parser.value(depth + 1))?)
        } else if self.rest.starts_with('"') {
            Node::Text(self.string()?)
        } else {
            Node::Text(self.literal()?)
        };
        self.tree.add(node, line)
    }

    fn object(&mut self, depth: usize) -> Result<Node, FormatError> {
        let fields = self.items('}', |parser| {
            let line = parser.line;
            let key = parser.string()?;
            if !parser.eat(':')? {
                return Err(parser.expected("`:`"));
            }
            let value = parser.value(depth + 1)?;
            Ok(Field { key, line, value })
        })?;
        if let [field] = &fields[..]
            && field.key == BINARY
            && depth > 0
            && let Node::Text(base64) = self.tree.get(field.value)
        {
            return binary(base64, field.line);
        }
        let merged = None;
        Ok(Node::Map { fields, merged })
    }

    /// Parses comma-separated items, up to and including `close`.
    fn items<T>(
        &mut self,
        close: char,
        mut item: impl FnMut(&mut Self) -> Result<T, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        let mut items = Vec::new();
        while !self.eat(close)? {
            items.push(item(self)?);
            if !self.eat(',')? && !self.rest.starts_with(close) {
                return Err(self.expected(&format!("`,` or `{close}`")));
            }
        }
        Ok(items)
    }

    fn string(&mut self) -> Result<Bytes, FormatError> {
        if !self.rest.starts_with('"') {
            return Err(self.expected("a key in double quotes"));
        }
        let mut chars = self.rest[1..].chars();
        let Some(string) = unquote(&mut chars) else {
            let message =
                "invalid string: close it on the same line, and write a backslash as `\\\\`";
            return Err(FormatError::at(self.line, message));
        };
        self.rest = chars.as_str();
        Ok(string.into())
    }

    /// Returns a number, `true`, `false` or `null` as written.
    fn literal(&mut self) -> Result<Bytes, FormatError> {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '+' | '-' | '.');
        let word = self.take(self.rest.find(is_end).unwrap_or(self.rest.len()));
        let digits = word.trim_start_matches('-');
        let is_number =
            digits.starts_with(|c: char| c.is_ascii_digit()) && word.parse::<f64>().is_ok();
        if is_number || matches!(word, "true" | "false" | "null") {
            Ok(word.to_owned().into())
        } else {
            Err(self.expected("a value; text needs double quotes"))
        }
    }

    /// Skips blanks, and then `c` if it is next.
    fn eat(&mut self, c: char) -> Result<bool, FormatError> {
        self.skip_blanks()?;
        let is_next = self.rest.starts_with(c);
        self.take(usize::from(is_next));
        Ok(is_next)
    }

    /// Skips whitespace and comments.
    fn skip_blanks(&mut self) -> Result<(), FormatError> {
        loop {
            self.take(self.rest.len() - self.rest.trim_start().len());
            if self.rest.starts_with("//") {
                self.take(self.rest.find(['\n', '\r']).unwrap_or(self.rest.len()));
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let length = comment.find("*/").ok_or_else(|| self.expected("`*/`"))?;
                self.take(length + "/**/".len());
            } else {
                return Ok(());
            }
        }
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn expected(&self, what: &str) -> FormatError {
        if self.rest.is_empty() {
            FormatError::at(self.line, "unexpected end of the file")
        } else {
            FormatError::at(self.line, format!("expected {what}"))
        }
    }
}
