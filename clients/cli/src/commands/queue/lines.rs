//! Reads input for `conclave queue put --lines`, in the encodings that editors and shells produce.

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};

use crate::common::failure::{Failure, USAGE};

/// Maximum size of a job body.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;
const UTF8_BOM: &[u8] = b"\xEF\xBB\xBF";

/// Reads lines, stripping line endings and BOMs. Only UTF-16 with a BOM is transcoded (to UTF-8).
pub(super) struct Lines<R> {
    input: BufReader<R>,
    encoding: Option<Encoding>,
}

#[derive(Clone, Copy)]
enum Encoding {
    Bytes,
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: AsyncRead + Unpin> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Lines {
            input: BufReader::with_capacity(BODY_BYTES_MAX, input),
            encoding: None,
        }
    }

    /// Whether another line is buffered, so that reading it does not block.
    pub(super) fn has_line(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }

    pub(super) async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        let start = self.input.fill_buf().await?;
        if start.is_empty() {
            return Ok(None);
        }
        let encoding = self.encoding.map_or_else(|| detect(start), Ok)?;
        let mut line = match self.encoding.insert(encoding) {
            Encoding::Bytes => self.bytes().await?,
            &mut Encoding::Utf16(unit) => self.utf16(unit).await?,
        };
        for end in [b'\n', b'\r'] {
            line.pop_if(|last| *last == end);
        }
        // Concatenated files have one BOM each.
        if line.starts_with(UTF8_BOM) {
            line.drain(..UTF8_BOM.len());
        }
        match line.len() {
            0..=BODY_BYTES_MAX => Ok(Some(line)),
            _ => Err(Failure::new(USAGE, "a line is longer than 1 MiB")),
        }
    }

    async fn bytes(&mut self) -> Result<Vec<u8>, Failure> {
        let mut line = Vec::new();
        let with_marks = BODY_BYTES_MAX + UTF8_BOM.len() + "\r\n".len();
        let mut limited = (&mut self.input).take(with_marks as u64);
        limited.read_until(b'\n', &mut line).await?;
        Ok(line)
    }

    async fn utf16(&mut self, unit: fn([u8; 2]) -> u16) -> Result<Vec<u8>, Failure> {
        let invalid = || {
            Failure::new(
                USAGE,
                "the input starts like UTF-16, but is not valid UTF-16",
            )
        };
        let mut units = Vec::new();
        while units.last() != Some(&u16::from(b'\n'))
            && units.len() < BODY_BYTES_MAX + 4
            && !self.input.fill_buf().await?.is_empty()
        {
            let mut bytes = [0; 2];
            self.input
                .read_exact(&mut bytes)
                .await
                .map_err(|_| invalid())?;
            units.push(unit(bytes));
        }
        String::from_utf16(&units)
            .map(String::into_bytes)
            .map_err(|_| invalid())
    }
}

fn detect(start: &[u8]) -> Result<Encoding, Failure> {
    let unsupported = |what| Failure::new(USAGE, format!("the input is {what}; save it as UTF-8"));
    match start {
        [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => Err(unsupported("UTF-32")),
        [0xFF, 0xFE, ..] => Ok(Encoding::Utf16(u16::from_le_bytes)),
        [0xFE, 0xFF, ..] => Ok(Encoding::Utf16(u16::from_be_bytes)),
        [b' '..=b'~', 0, b'\n'..=b'~', 0, b'\n'..=b'~', 0, ..]
        | [0, b' '..=b'~', 0, b'\n'..=b'~', 0, b'\n'..=b'~', ..] => {
            Err(unsupported("UTF-16 without a byte order mark"))
        }
        _ => Ok(Encoding::Bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(input: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        let (mut lines, mut all) = (Lines::new(input), Vec::new());
        while let Some(line) = lines.next().await.map_err(|it| it.message)? {
            all.push(line);
        }
        Ok(all)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[tokio::test]
    async fn boms_and_utf16_yield_the_same_lines_as_utf8() {
        // In UTF-16, the first character contains a line feed byte.
        let text = "\u{feff}\u{10a}\u{1f600}\r\n\u{feff}b";
        let expected = ["\u{10a}\u{1f600}", "b"].map(|it| it.as_bytes().to_vec());
        for input in [
            text.into(),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ] {
            assert_eq!(read(&input).await.unwrap(), expected);
        }
        assert_eq!(read(b"caf\xE9\n").await.unwrap(), [b"caf\xE9"]);
    }

    #[tokio::test]
    async fn input_that_would_be_garbled_is_rejected() {
        for (input, reason) in [
            (
                utf16("abc\n", u16::to_le_bytes),
                "without a byte order mark",
            ),
            (b"\xFF\xFE\0\0a\0\0\0".to_vec(), "UTF-32"),
            (b"\xFF\xFEa".to_vec(), "not valid"),
            (vec![b'x'; BODY_BYTES_MAX + 1], "longer than 1 MiB"),
        ] {
            assert!(read(&input).await.unwrap_err().contains(reason), "{reason}");
        }
    }
}
