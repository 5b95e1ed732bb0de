//! Just enough DER to edit certificates.
//!
//! A byte that is inserted into a host name invalidates the lengths of the eight elements around
//! it. So a mutation changes the content of one element, and encodes those around it again.

use libfuzzer_sys::fuzzer_mutate;
use x509_parser::{asn1_rs::Any, prelude::FromDer as _};

pub const SEQUENCE: u8 = 0x30;

/// Encodes an element of less than 64 KiB.
pub fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let header = match (content.len() as u16).to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

/// Encodes one element in another, with the outermost tag first.
pub fn nest(tags: &[u8], content: &[u8]) -> Vec<u8> {
    tags.iter()
        .rfold(content.to_vec(), |inner, tag| encode(*tag, &inner))
}

/// The elements that follow each other in `der`; none unless all are valid.
fn elements(mut der: &[u8]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    while let Ok((rest, _)) = Any::from_der(der) {
        found.push(der[..der.len() - rest.len()].to_vec());
        der = rest;
    }
    if der.is_empty() { found } else { Vec::new() }
}

fn content(element: &[u8]) -> &[u8] {
    Any::from_der(element).map_or(&[], |(_, it)| it.data)
}

/// The elements in an element.
pub fn fields(element: &[u8]) -> Vec<Vec<u8>> {
    elements(content(element))
}

/// Removes, repeats or changes an element at any depth. `below(n)` is a random number below `n`.
pub fn mutate(der: &[u8], below: &mut impl FnMut(usize) -> usize) -> Vec<u8> {
    let mut elements = elements(der);
    if elements.is_empty() || below(16) == 0 {
        let room = der.len() + 32;
        let mut bytes = der.to_vec();
        bytes.resize(room, 0);
        let size = fuzzer_mutate(&mut bytes, der.len().max(1), room);
        return bytes[..size].to_vec();
    }
    // A large element has more to change, so this picks a byte and takes the element around it.
    let (byte, mut end) = (below(der.len()), 0);
    let chosen = elements.iter_mut().find(|it| {
        end += it.len();
        byte < end
    });
    let chosen = chosen.expect("the elements cover all bytes");
    *chosen = match below(64) {
        0 => Vec::new(),
        1 => chosen.repeat(2),
        2 => chosen.repeat(below(512)),
        _ => encode(chosen[0], &mutate(content(chosen), below)),
    };
    elements.concat()
}
