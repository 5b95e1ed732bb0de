//! Checks JSON text. This crate cannot depend on `serde_json` without a cargo feature, but must
//! accept no value that the server rejects. So it accepts exactly what `serde_json` can read.
//!
//! Each function consumes a prefix of its text and returns the rest, or `None` if it is invalid.

/// How many arrays and objects `serde_json` nests.
const DEPTH_MAX: usize = 127;

pub(super) fn is_valid(text: &str) -> bool {
    value(text, 0) == Some("")
}

/// Also consumes the blanks around the value.
fn value(text: &str, depth: usize) -> Option<&str> {
    let text = blanks(text);
    let rest = match text.as_bytes().first()? {
        b'[' | b'{' if depth == DEPTH_MAX => None,
        b'[' => items(&text[1..], ']', |text| value(text, depth + 1)),
        b'{' => items(&text[1..], '}', |text| field(text, depth + 1)),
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

fn field(text: &str, depth: usize) -> Option<&str> {
    let after_name = blanks(string(blanks(text))?);
    value(after_name.strip_prefix(':')?, depth)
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
    // Surrogates must come in pairs.
    match code_unit(text)? {
        (0xd800..0xdc00, rest) => match code_unit(rest)? {
            (0xdc00..0xe000, rest) => Some(rest),
            _ => None,
        },
        (0xdc00..0xe000, _) => None,
        (_, rest) => Some(rest),
    }
}

/// Also returns the value of `\uXXXX`.
fn code_unit(text: &str) -> Option<(u32, &str)> {
    let (hex, rest) = text.strip_prefix("\\u")?.split_at_checked(4)?;
    let add = |unit, digit: char| Some(unit * 16 + digit.to_digit(16)?);
    Some((hex.chars().try_fold(0, add)?, rest))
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
    let number: f64 = text[..text.len() - rest.len()].parse().ok()?;
    number.is_finite().then_some(rest)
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
        let expected = serde_json::from_str::<serde_json::Value>(text).is_ok();
        assert_eq!(is_valid(text), expected, "{text:?}");
    }

    fn token() -> impl Strategy<Value = &'static str> {
        select(Vec::from_iter(
            TOKENS.split(' ').chain([" ", "\n", "\u{a0}"]),
        ))
    }

    #[test]
    fn the_limits_are_those_of_serde_json() {
        for text in ["", " ", "null", "1e308", "1e309", "1e-999", "01", "[1,]"] {
            assert_agrees(text);
        }
        for depth in DEPTH_MAX - 1..=DEPTH_MAX + 1 {
            assert_agrees(&("[".repeat(depth) + &"]".repeat(depth)));
        }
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
