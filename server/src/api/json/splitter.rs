//! Splits a chunked body into JSON objects in one pass.

use bytes::BytesMut;
use tonic::Status;

use super::dialect::too_large;
use crate::budget::SMALL_BYTES;

#[derive(Debug)]
pub(super) struct Splitter {
    bytes_max: usize,
    buffer: BytesMut,
    /// Bytes of the buffer already scanned.
    seen: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Splitter {
    /// Accepts objects of up to `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Splitter {
        Splitter {
            bytes_max,
            buffer: BytesMut::new(),
            seen: 0,
            depth: 0,
            in_string: false,
            escaped: false,
        }
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The bytes that are not yet taken.
    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Appends a chunk. [`Splitter::take`] all complete objects before the next call.
    pub(super) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Takes the first complete object. Fails as soon as that is too large, whatever follows it.
    pub(super) fn take(&mut self) -> Result<Option<BytesMut>, Status> {
        while let Some(byte) = self.buffer.get(self.seen) {
            if self.seen == self.bytes_max {
                return Err(too_large(self.bytes_max));
            }
            self.seen += 1;
            if self.ends_object(*byte) {
                let object = self.buffer.split_to(std::mem::take(&mut self.seen));
                if object.len() > SMALL_BYTES {
                    // The remainder would keep the large buffer alive.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    /// Takes the remainder at the end of the body.
    pub(super) fn rest(&mut self) -> BytesMut {
        self.seen = 0;
        self.buffer.split()
    }

    fn ends_object(&mut self, byte: u8) -> bool {
        if self.in_string {
            let ends = byte == b'"' && !self.escaped;
            self.escaped = byte == b'\\' && !self.escaped;
            self.in_string = !ends;
            return false;
        }
        match byte {
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_objects_are_found_however_the_data_is_chunked() {
        let text = r#" {"a":"}\"{\\"} {"b":[{"c":{}}]}
{}{"d"#;
        for size in 1..text.len() {
            // The largest object just fits, but a chunk may not.
            let mut splitter = Splitter::new(17);
            let mut found = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                splitter.push(chunk);
                while let Some(object) = splitter.take().unwrap() {
                    found.push(str::from_utf8(&object).unwrap().trim().to_owned());
                }
            }
            assert_eq!(found, [r#"{"a":"}\"{\\"}"#, r#"{"b":[{"c":{}}]}"#, "{}"]);
            assert_eq!(splitter.rest(), br#"{"d"#[..]);
        }
    }

    #[test]
    fn an_oversized_json_object_is_rejected() {
        let mut splitter = Splitter::new(10);
        splitter.push(b"{\"aaaaaa");
        assert!(splitter.take().unwrap().is_none());
        splitter.push(b"aaa");
        assert!(splitter.take().is_err());
    }
}
