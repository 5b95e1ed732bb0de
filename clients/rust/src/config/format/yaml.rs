//! YAML. This reads the parser's events, since deserializing would give scalars a type.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_saphyr::granit_parser::{self, Event, ScalarStyle, Span, StrInput};

use super::{
    FormatError,
    json::quoted,
    tree::{Field, Id, Node, Tree, binary, check_depth},
};
use crate::config::Entries;

/// YAML limits a key to 1,024 characters unless it is marked with `?`.
const IMPLICIT_KEY_BYTES_MAX: usize = 1_000;
/// Words that some parsers do not read as strings.
const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// Parses the document with this number, or else the only one.
pub(super) fn parse(text: &str, document: Option<usize>) -> Result<Entries, FormatError> {
    // A block scalar at the end of a file without a final line break must not gain one.
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let mut parser = Parser {
        events: granit_parser::Parser::new_from_str_with_options(text, options),
        text,
        anchors: BTreeMap::new(),
        tree: Tree::default(),
    };
    let mut root = None;
    let mut count = 0;
    let mut second_line = None;
    while let Some((event, span)) = parser.next()? {
        if !event.is_node() || is_omitted(&event) {
            continue;
        }
        count += 1;
        if count == document.unwrap_or(1) {
            root = Some(parser.node(event, span, 0)?);
        } else {
            second_line.get_or_insert_with(|| span.start.line());
            parser.skip(&event)?;
        }
    }
    match (root, document, second_line) {
        (_, None, Some(line)) => Err(FormatError {
            has_several_documents: true,
            ..FormatError::at(line, format!("a second document, of {count} in the file"))
        }),
        (Some(root), ..) => parser.tree.flatten(root),
        (None, Some(number), _) => Err(FormatError::no_document(number, count)),
        (None, None, None) => Ok(Entries::new()),
    }
}

pub(super) fn write(entries: &Entries) -> String {
    if entries.is_empty() {
        return "{}\n".to_owned();
    }
    let line = |(key, value): (&Bytes, &Bytes)| {
        let key = plain_key(key).map_or_else(|| scalar(key), str::to_owned);
        if key.len() > IMPLICIT_KEY_BYTES_MAX {
            format!("? {key}\n: {}\n", scalar(value))
        } else {
            format!("{key}: {}\n", scalar(value))
        }
    };
    entries.iter().map(line).collect()
}

/// Returns the key if every parser reads it as a string without quotes.
fn plain_key(key: &[u8]) -> Option<&str> {
    let is_plain = key.first().is_some_and(u8::is_ascii_alphabetic)
        && key
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-./".contains(byte))
        && !KEYWORDS
            .iter()
            .any(|word| key.eq_ignore_ascii_case(word.as_bytes()));
    str::from_utf8(key).ok().filter(|_| is_plain)
}

fn scalar(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => quoted(text),
        Err(_) => format!("!!binary \"{}\"", STANDARD.encode(bytes)),
    }
}

/// Whether this is a value that the file leaves out, as in `key:`. The parser reports it as `~`.
fn is_omitted(event: &Event<'_>) -> bool {
    matches!(
        event.scalar(),
        Some((_, ScalarStyle::Plain { implicit: true, .. }))
    )
}

struct Parser<'a> {
    events: granit_parser::Parser<'a, StrInput<'a>>,
    text: &'a str,
    anchors: BTreeMap<usize, Id>,
    tree: Tree,
}

impl<'a> Parser<'a> {
    fn next(&mut self) -> Result<Option<(Event<'a>, Span)>, FormatError> {
        let next = self.events.next().transpose();
        next.map_err(|error| FormatError::at(error.marker().line(), error.info()))
    }

    /// Returns the start of the next node, or `None` at the end of the enclosing collection.
    fn child(&mut self) -> Result<Option<(Event<'a>, Span)>, FormatError> {
        loop {
            match self.next()? {
                None | Some((Event::SequenceEnd { .. } | Event::MappingEnd { .. }, _)) => {
                    return Ok(None);
                }
                Some((event, span)) if event.is_node() => return Ok(Some((event, span))),
                Some(_) => {}
            }
        }
    }

    /// Skips the rest of the node that starts with this event.
    fn skip(&mut self, event: &Event<'a>) -> Result<(), FormatError> {
        let opens = |event: &Event<'_>| event.scalar().is_none() && event.alias_id().is_none();
        let mut depth = usize::from(opens(event));
        while depth > 0 {
            match self.child()? {
                Some((event, _)) => depth += usize::from(opens(&event)),
                None => depth -= 1,
            }
        }
        Ok(())
    }

    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Id, FormatError> {
        let line = span.start.line();
        check_depth(depth, line)?;
        if let Some(anchor) = event.alias_id() {
            let recursive = || FormatError::at(line, "an alias refers to its own parent");
            return self.anchors.get(&anchor).copied().ok_or_else(recursive);
        }
        let tag = event.tag().filter(|tag| !tag.is_yaml_core_schema());
        let is_binary = tag
            .and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"))
            .is_some_and(|name| name == "binary");
        let node = match (event.scalar(), tag) {
            (Some((base64, _)), _) if is_binary => binary(base64.as_bytes(), line)?,
            (_, Some(_)) => {
                let message = "unsupported tag; quote a value that starts with `!`";
                return Err(FormatError::at(line, message));
            }
            _ if is_omitted(&event) && self.is_before_hash(span) => {
                let message = "the value is taken for a comment; quote a value that starts with `#`, \
                    or put a space after the `#` of a comment";
                return Err(FormatError::at(line, message));
            }
            _ if is_omitted(&event) => Node::Text(Bytes::new()),
            (Some((text, _)), _) => Node::Text(text.to_owned().into()),
            _ if matches!(event, Event::MappingStart { .. }) => self.map(depth)?,
            _ => self.list(depth)?,
        };
        let id = self.tree.add(node, line)?;
        self.anchors
            .extend(event.anchor_id().map(|anchor| (anchor, id)));
        Ok(id)
    }

    /// Whether text such as `#f00` stands where the value with this span is omitted.
    fn is_before_hash(&self, omitted: Span) -> bool {
        let at = omitted.start.byte_offset().unwrap_or_default();
        let (before, after) = self.text.split_at_checked(at).unwrap_or_default();
        // The span of a list's item is at the end of its line, and that of a map's value at the colon.
        let line = (after.is_empty() || after.starts_with(['\r', '\n']))
            .then(|| before.rsplit('\n').next()?.trim_start().strip_prefix('-'));
        let rest = line
            .flatten()
            .or_else(|| after.strip_prefix(':'))
            .unwrap_or(after);
        let comment = rest.trim_start_matches([' ', '\t', '-']).strip_prefix('#');
        comment.is_some_and(|it| it.starts_with(|first: char| !first.is_whitespace()))
    }

    fn list(&mut self, depth: usize) -> Result<Node, FormatError> {
        let mut items = Vec::new();
        while let Some((event, span)) = self.child()? {
            items.push(self.node(event, span, depth + 1)?);
        }
        Ok(Node::List(items))
    }

    fn map(&mut self, depth: usize) -> Result<Node, FormatError> {
        let mut fields = Vec::new();
        let mut merged = None;
        let mut merge_line = None;
        while let Some((event, span)) = self.child()? {
            let line = span.start.line();
            let is_merge = matches!(event.scalar(), Some(("<<", ScalarStyle::Plain { .. })));
            let key = self.node(event, span, depth + 1)?;
            let Node::Text(key) = self.tree.get(key) else {
                let message = "a key must be text; quote a value that starts with `{{`";
                return Err(FormatError::at(line, message));
            };
            let key = key.clone();
            let missing = || FormatError::at(line, "a key has no value");
            let (event, span) = self.child()?.ok_or_else(missing)?;
            let value = self.node(event, span, depth + 1)?;
            if !is_merge {
                fields.push(Field { key, line, value });
            } else if let Some(first) = merge_line.replace(line) {
                return Err(FormatError::duplicate(&key, first, line));
            } else {
                merged = Some(value);
            }
        }
        Ok(Node::Map { fields, merged })
    }
}
