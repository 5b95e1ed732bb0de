//! Checks JSON text. This crate cannot depend on `serde_json` without a cargo feature, but must
//! accept no value that the server rejects. Like the server, it checks only the grammar. The
//! caller limits the length, and with it the depth of the recursion.
//!
//! Each function consumes a prefix of its text and returns the rest, or `None` if it is invalid.

pub(super) fn is_valid(text: &str) -> bool {
    value(text) == Some("")
}

/// Also consumes the blanks around the value.
fn value(text: &str) -> Option<&str> {
    let text = blanks(text);
    let rest = match text.as_bytes().first()? {
        b'[' => items(&text[1..], ']', value),
        b'{' => items(&text[1..], '}', field),
        b'"' => string(text),
        b't' => text.strip_prefix("true"),
        b'f' => text.strip_prefix("false"),
        b'n' => text.strip_prefix("null"),
        _ => number(text),
    };
    rest.map(blanks)
}

/// Consumes items that are separated by commas, and then `close`.
fn items(mut text: &str, close: char, item: impl Fn(&str) -> Option<&str>) -> Option<&str> {
    if let Some(rest) = blanks(text).strip_prefix(close) {
        return Some(rest);
    }
    loop {
        text = item(text)?;
        match text.strip_prefix(',') {
            Some(rest) => text = rest,
            None => return text.strip_prefix(close),
        }
    }
}

fn field(text: &str) -> Option<&str> {
    let after_name = blanks(string(blanks(text))?);
    value(after_name.strip_prefix(':')?)
}

fn string(text: &str) -> Option<&str> {
    let mut text = text.strip_prefix('"')?;
    loop {
        text = text.trim_start_matches(|c| c >= ' ' && c != '"' && c != '\\');
        match text.strip_prefix('"') {
            Some(rest) => return Some(rest),
            None => text = escape(text)?,
        }
    }
}

fn escape(text: &str) -> Option<&str> {
    let simple = ['"', '\\', '/', 'b', 'f', 'n', 'r', 't'];
    if let Some(rest) = text.strip_prefix('\\')?.strip_prefix(simple) {
        return Some(rest);
    }
    let (hex, rest) = text.strip_prefix("\\u")?.split_at_checked(4)?;
    hex.bytes().all(|it| it.is_ascii_hexdigit()).then_some(rest)
}

fn number(text: &str) -> Option<&str> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let mut rest = unsigned.strip_prefix('0').or_else(|| digits(unsigned))?;
    if let Some(fraction) = rest.strip_prefix('.') {
        rest = digits(fraction)?;
    }
    if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
        rest = digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent))?;
    }
    Some(rest)
}

/// Consumes at least one digit.
fn digits(text: &str) -> Option<&str> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    (rest.len() < text.len()).then_some(rest)
}

fn blanks(text: &str) -> &str {
    text.trim_start_matches([' ', '\t', '\n', '\r'])
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;

    const TOKENS: &str = r#"[ ] { } , : " "a" "a": \ \n \x \u00e9 \ud83d \ude00 \u+123 é 0 1 - + . e E 999 true nul null"#;
    const DOCUMENT: &str = r#"{"a": [1, -0.5e+3, true, {}], "b\n\ud83d\ude00": {"c": null}}"#;

    fn assert_agrees(text: &str) {
        let expected = serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
        assert_eq!(is_valid(text), expected, "{text:?}");
    }

    fn token() -> impl Strategy<Value = &'static str> {
        select(Vec::from_iter(
            TOKENS.split(' ').chain([" ", "\n", "\u{a0}"]),
        ))
    }

    #[test]
    fn neither_numbers_nor_nesting_have_a_limit() {
        for text in ["", " ", "null", "1e308", "1e309", "1e-999", "01", "[1,]"] {
            assert_agrees(text);
        }
        assert_agrees(&("[".repeat(512) + &"]".repeat(512)));
        assert_agrees(&"[".repeat(1_024));
    }

    #[test]
    fn a_document_with_a_character_missing_is_judged_alike() {
        assert!(is_valid(DOCUMENT));
        for at in 0..DOCUMENT.len() {
            assert_agrees(&DOCUMENT[..at]);
            assert_agrees(&[&DOCUMENT[..at], &DOCUMENT[at + 1..]].concat());
        }
    }

    proptest! {
        #[test]
        fn any_tokens_are_judged_alike(tokens in vec(token(), 1..4)) {
            let text = tokens.concat();
            assert_agrees(&text);
            for at in 0..=DOCUMENT.len() {
                assert_agrees(&[&DOCUMENT[..at], &text, &DOCUMENT[at..]].concat());
            }
        }
    }
}
