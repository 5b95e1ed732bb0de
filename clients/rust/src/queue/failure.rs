//! The text that a failed attempt records.

use std::{any::Any, error::Error, fmt::Display, io, iter};

use super::job::ERROR_BYTES_MAX;

/// An error can be its own source.
const CAUSES_MAX: usize = 16;

/// The text of a handler's error, with the causes that its type can reveal.
pub(crate) fn describe(error: &(impl Display + 'static)) -> String {
    let any: &dyn Any = error;
    if let Some(boxed) = any.downcast_ref::<Box<dyn Error + Send + Sync>>() {
        return with_causes(&**boxed, "");
    }
    if let Some(error) = any.downcast_ref::<io::Error>() {
        return with_causes(error, "");
    }
    // `anyhow` and `eyre` print their causes in the alternate form.
    let plain = error.to_string();
    let whole = format!("{error:#}");
    if whole != plain && whole.starts_with(&plain) {
        shortened(whole, ERROR_BYTES_MAX)
    } else {
        plain
    }
}

/// `ERROR: CAUSE: ROOT CAUSE` and the suffix. A cause is left out if the text ends with it already.
pub(crate) fn with_causes(error: &dyn Error, suffix: &str) -> String {
    let mut text = error.to_string();
    for cause in iter::successors(error.source(), |&it| it.source()).take(CAUSES_MAX) {
        let cause = cause.to_string();
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    shortened(text, ERROR_BYTES_MAX.saturating_sub(suffix.len())) + suffix
}

/// Cuts the middle out of a text that is too long, since the root cause is at its end.
fn shortened(text: String, bytes_max: usize) -> String {
    const GAP: &str = " ... ";
    if text.len() <= bytes_max {
        return text;
    }
    let half = bytes_max.saturating_sub(GAP.len()) / 2;
    let start = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    [start, GAP, end].concat()
}

#[cfg(test)]
mod tests {
    use std::fmt;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Wrapped(String, #[source] io::Error);

    fn wrapped(text: &str) -> Box<dyn Error + Send + Sync> {
        Box::new(Wrapped(text.to_owned(), io::Error::other("disk full")))
    }

    #[test]
    fn each_cause_is_named_once() {
        assert_eq!(describe(&wrapped("cannot save")), "cannot save: disk full");
        assert_eq!(describe(&wrapped("no: disk full")), "no: disk full");
        let nested = io::Error::other(wrapped("cannot save"));
        assert_eq!(describe(&nested), "cannot save: disk full");
        assert_eq!(describe(&"plain"), "plain");
    }

    #[test]
    fn a_long_message_leaves_room_for_the_root_cause() {
        let text = with_causes(&*wrapped(&"€".repeat(1_000)), " here");
        assert!(text.len() <= ERROR_BYTES_MAX && text.ends_with("€: disk full here"));
        let fitting = "x".repeat(ERROR_BYTES_MAX);
        assert_eq!(describe(&io::Error::other(fitting.clone())), fitting);
    }

    #[test]
    fn the_alternate_form_is_used_if_it_adds_to_the_text() {
        struct Report;
        impl Display for Report {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(if f.alternate() { "a: b" } else { "a" })
            }
        }
        assert_eq!(describe(&Report), "a: b");
        assert_eq!(describe(&serde_json::json!([1])), "[1]");
    }
}
