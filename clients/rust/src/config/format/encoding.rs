//! Decodes a text file as editors save it.

use super::FormatError;

/// Returns the text without a byte order mark, and with LF line endings.
pub(super) fn decode(file: &[u8]) -> Result<String, FormatError> {
    let text = match file {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(FormatError::new("the file is UTF-32; save it as UTF-8"));
        }
        // Without a mark, the first character gives it away: it is ASCII in practice.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(file, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(file, u16::from_be_bytes)?,
        _ => match str::from_utf8(file) {
            Ok(text) => text.to_owned(),
            Err(error) => return Err(invalid(&file[..error.valid_up_to()], "UTF-8")),
        },
    };
    // YAML parsers would take it for the end of the file.
    if let Some(at) = text.find('\0') {
        return Err(invalid(&text.as_bytes()[..at], "text"));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

fn utf16(file: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, FormatError> {
    let (pairs, odd) = file.as_chunks();
    let mut text = String::new();
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        match decoded {
            Ok(c) => text.push(c),
            Err(_) => return Err(invalid(text.as_bytes(), "UTF-16")),
        }
    }
    if odd.is_empty() {
        Ok(text)
    } else {
        Err(invalid(text.as_bytes(), "UTF-16"))
    }
}

/// The error for the bytes that follow `valid`.
fn invalid(valid: &[u8], expected: &str) -> FormatError {
    let line = valid.split(|byte| *byte == b'\n').count();
    FormatError::at(
        line,
        format!("not valid {expected}; save the file as UTF-8"),
    )
}
