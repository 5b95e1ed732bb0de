//! Formats keys, values and events. Keys and values may be arbitrary bytes.

use conclave_client::{Event, EventKind, KeyValue};
use serde_json::{Value, json};

use crate::common::output::{put_bytes, session_hex, shown};

/// Formats a key-value pair as JSON.
pub(crate) fn key_value(kv: &KeyValue, with_value: bool) -> Value {
    let mut shown = json!({
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
    });
    put_bytes(&mut shown, "key", &kv.key);
    if with_value {
        put_bytes(&mut shown, "value", &kv.value);
    }
    if kv.lease != 0 {
        shown["lease_id"] = session_hex(kv.lease).into();
    }
    shown
}

/// The column titles of [`row`].
pub(crate) const TITLES: [&str; 6] = ["KEY", "VALUE", "VERSION", "CREATED", "MODIFIED", "LEASE"];

/// Formats a key-value pair as a table row.
pub(crate) fn row(kv: &KeyValue) -> Vec<String> {
    vec![
        shown(&kv.key),
        shown(&kv.value),
        kv.version.to_string(),
        kv.create_revision.to_string(),
        kv.mod_revision.to_string(),
        session_hex(kv.lease),
    ]
}

pub(crate) fn kind(event: &Event) -> &'static str {
    match event.kind {
        EventKind::Put => "put",
        EventKind::Delete => "delete",
    }
}

/// Formats an event as JSON.
pub(crate) fn event(event: &Event) -> Value {
    let is_put = event.kind == EventKind::Put;
    let mut shown = key_value(&event.kv, is_put);
    shown["type"] = kind(event).into();
    shown["revision"] = event.kv.mod_revision.into();
    if let Some(previous) = &event.previous {
        shown["previous"] = key_value(previous, true);
    }
    shown
}

/// Formats an event as a line of text.
pub(crate) fn event_line(event: &Event) -> String {
    let mut line = format!(
        "{}  {}  {}",
        event.kv.mod_revision,
        kind(event),
        shown(&event.kv.key)
    );
    if event.kind == EventKind::Put {
        line.push_str(&format!("  {}", shown(&event.kv.value)));
    }
    if let Some(previous) = &event.previous {
        line.push_str(&format!("  (before: {})", shown(&previous.value)));
    }
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_keys_and_values_are_escaped_in_text_and_base64_in_json() {
        assert_eq!(shown("grün \\ {}".as_bytes()), "grün \\ {}");
        assert_eq!(shown(b"a\xff\n\x00b\xc3"), "a\\xff\\n\\u{0}b\\xc3");
        let mut object = json!({});
        put_bytes(&mut object, "key", b"a");
        put_bytes(&mut object, "value", b"\xff");
        assert_eq!(object, json!({ "key": "a", "value_base64": "/w==" }));
    }
}
