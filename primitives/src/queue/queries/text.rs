//! Finds text in bodies and errors, also where JSON has escaped it.

use std::borrow::Cow;

use memchr::{memchr, memmem};

/// JSON within a JSON string, as in the envelope of a task, is escaped twice.
const ESCAPE_LEVELS: usize = 2;

/// Text to search for, ignoring ASCII case.
pub(in crate::queue) struct Needle(Vec<u8>);

impl Needle {
    pub(in crate::queue) fn new(text: &[u8]) -> Self {
        Self(text.to_ascii_lowercase())
    }

    pub(in crate::queue) fn is_in(&self, text: &[u8]) -> bool {
        let mut text = Cow::Borrowed(text);
        for _ in 0..ESCAPE_LEVELS {
            if self.is_literally_in(&text) {
                return true;
            } else if memchr(b'\\', &text).is_none() {
                return false;
            }
            text = unescaped(&text).into();
        }
        self.is_literally_in(&text)
    }

    fn is_literally_in(&self, text: &[u8]) -> bool {
        self.0.is_empty() || memmem::find(&text.to_ascii_lowercase(), &self.0).is_some()
    }
}

/// Replaces JSON's escapes, and leaves everything else. A JSON parser would not do, since a body
/// may be anything, and an error may be cut off or only quote some JSON.
fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some(at) = memchr(b'\\', text) {
        plain.extend_from_slice(&text[..at]);
        let (letter, len) = escape(&text[at..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        text = &text[at + len..];
    }
    plain.extend_from_slice(text);
    plain
}

/// The character and the length of the escape at the start.
fn escape(text: &[u8]) -> Option<(char, usize)> {
    let letter = match *text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => byte.into(),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let units = [0, 6].into_iter().map_while(|at| code_unit(text, at));
            let letter = char::decode_utf16(units).next()?.ok()?;
            return Some((letter, 6 * letter.len_utf16()));
        }
    };
    Some((letter, 2))
}

/// The value of a `\uXXXX` at this position.
fn code_unit(text: &[u8], at: usize) -> Option<u16> {
    let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
    digits.iter().try_fold(0, |unit: u16, digit| {
        Some(unit << 4 | char::from(*digit).to_digit(16)? as u16)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_is_found_and_malformed_escapes_stay() {
        let finds = |part: &str, text: &str| Needle::new(part.as_bytes()).is_in(text.as_bytes());
        for (part, text) in [
            ("müller", r#"["M\u00FCller"]"#),
            ("Müller", r#""[\"M\\u00fcller\"]""#),
            (r"m\u00fc", r#""M\u00fcller""#),
            ("a🙂b", r"a\ud83d\ude42b"),
            ("a/\"b\"\n", r#"a\/\"b\"\n"#),
            (r"ü\ud83d\q\u12", r"\u00fc\ud83d\q\u12"),
            ("ü\\", r"\u00fc\"),
        ] {
            assert!(finds(part, text), "{part} in {text}");
        }
        assert!(!finds("Müller", r"M\u00f6ller"));
        assert!(!finds("ü", r"\u+0fc"));
    }
}
