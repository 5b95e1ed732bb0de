//! The body of a task's job.

use std::fmt;

use serde::{
    Deserializer as _, Serialize,
    de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor},
};
use serde_ignored::Path;
use serde_json::{Map, Value};

use super::strict::{self, Shape};

/// A task's name, and its arguments by name.
pub(super) struct Call {
    pub(super) task: String,
    args: Map<String, Value>,
}

/// Why a worker cannot run a job, with the text of its error.
#[derive(Debug, PartialEq)]
pub(super) enum Rejection {
    /// The name of the task or of an argument is unknown, but a newer worker may know it.
    Unknown(String),
    /// No retry can help.
    Invalid(String),
}

pub(super) fn encode(task: &str, args: &impl Serialize, is_strict: bool) -> Result<String, String> {
    let changed = |cause: &str| format!("{cause}; a task with `strict(false)` sends it anyway");
    let shape = is_strict.then(|| strict::check(args)).transpose();
    let shape = shape.map_err(|cause| changed(&cause))?;
    let args = serde_json::to_string(args).map_err(|error| error.to_string())?;
    let args = match &args[..] {
        "null" => "{}",
        "{}" if shape == Some(Shape::Present) => {
            return Err(changed(
                "`Some` without any argument would arrive as `None`",
            ));
        }
        args if args.starts_with('{') => args,
        _ => return Err("arguments travel by name, so they must be a struct or a map".to_owned()),
    };
    Ok(format!(r#"{{"task":{},"args":{args}}}"#, Value::from(task)))
}

/// The task's name, if this start of a body has it.
pub(super) fn task_of(start: &[u8]) -> Option<String> {
    struct Search<'a>(&'a mut Option<String>);

    impl<'de> Visitor<'de> for Search<'_> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a task")
        }

        fn visit_map<M: MapAccess<'de>>(self, mut fields: M) -> Result<(), M::Error> {
            while let Some(field) = fields.next_key::<String>()? {
                if field == "task" {
                    *self.0 = fields.next_value()?;
                } else {
                    fields.next_value::<IgnoredAny>()?;
                }
            }
            Ok(())
        }
    }

    let mut name = None;
    // This fails at the end of a body that was cut.
    let mut body = serde_json::Deserializer::from_slice(start);
    body.deserialize_map(Search(&mut name)).ok();
    name
}

impl Call {
    pub(super) fn decode(body: &[u8]) -> Result<Call, String> {
        let malformed = |cause: &str| {
            format!(r#"the body is not a task like {{"task": NAME, "args": {{...}}}}: {cause}"#)
        };
        let mut fields: Map<String, Value> =
            serde_json::from_slice(body).map_err(|error| malformed(&error.to_string()))?;
        let Some(Value::String(task)) = fields.remove("task") else {
            return Err(malformed("`task` must be a string"));
        };
        let args = match fields.remove("args") {
            Some(Value::Object(args)) => args,
            Some(Value::Null) | None => Map::new(),
            Some(_) => return Err(malformed("`args` must be an object")),
        };
        Ok(Call { task, args })
    }

    /// Rejects unknown names, which serde would ignore: a typo must not select a default.
    pub(super) fn into_args<A: DeserializeOwned>(self) -> Result<A, Rejection> {
        let task = self.task;
        let reject =
            |name: &str| Rejection::Unknown(format!("task {task:?}: unknown argument {name:?}"));
        let surplus = match (A::deserialize(Value::Null), self.args.keys().next()) {
            (Ok(unit), None) => return Ok(unit),
            // The task has no arguments, as opposed to optional ones.
            (Ok(_), Some(name)) if size_of::<A>() == 0 => Some(name.clone()),
            _ => None,
        };
        let mut unknown = None;
        let mut note = |path: Path<'_>| {
            if let Path::Map { parent, key } = path
                && is_outermost(parent)
            {
                unknown.get_or_insert(key);
            }
        };
        let args = serde_ignored::Deserializer::new(Value::Object(self.args), &mut note);
        let args = serde_path_to_error::deserialize(args);
        let denied = || denied_name(args.as_ref().err()?).or(surplus);
        match unknown.or_else(denied) {
            Some(name) => Err(reject(&name)),
            None => args.map_err(|error| {
                Rejection::Invalid(format!("task {task:?}: bad arguments: {error}"))
            }),
        }
    }
}

/// Whether this is the object of the arguments, perhaps inside an `Option` or a newtype.
fn is_outermost(path: &Path<'_>) -> bool {
    match path {
        Path::Root => true,
        Path::Some { parent } | Path::NewtypeStruct { parent } => is_outermost(parent),
        _ => false,
    }
}

/// The argument that a type with `deny_unknown_fields` has rejected itself.
fn denied_name(error: &serde_path_to_error::Error<serde_json::Error>) -> Option<String> {
    let is_argument = error.path().iter().len() == 1;
    let is_denied = error.inner().to_string().starts_with("unknown field");
    (is_argument && is_denied).then(|| error.path().to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Mail {
        to: String,
        id: Option<u64>,
    }

    fn encode(task: &str, args: &impl Serialize) -> Result<String, String> {
        super::encode(task, args, true)
    }

    fn decode<A: DeserializeOwned>(body: &str) -> Result<A, Rejection> {
        Call::decode(body.as_bytes())
            .map_err(Rejection::Invalid)?
            .into_args()
    }

    #[test]
    fn arguments_are_an_object_and_keep_large_integers() {
        let (to, id) = ("ann".to_owned(), Some(u64::MAX));
        let mail = Mail { to, id };
        let body = encode("a\"b", &mail).unwrap();
        let expected = r#"{"task":"a\"b","args":{"to":"ann","id":18446744073709551615}}"#;
        assert_eq!(body, expected);
        assert_eq!(decode(&body), Ok(mail));
        assert_eq!(encode("a", &()).unwrap(), r#"{"task":"a","args":{}}"#);
        assert!(encode("a", &(1, 2)).unwrap_err().contains("by name"));
    }

    #[test]
    fn a_float_arrives_unchanged() {
        let args = BTreeMap::from([("share".to_owned(), 96.768_791_211_581_29_f64)]);
        assert_eq!(decode(&encode("a", &args).unwrap()), Ok(args));
    }

    #[test]
    fn only_a_task_that_is_not_strict_sends_what_would_change() {
        let args = BTreeMap::from([("limit", Some(f64::INFINITY))]);
        assert!(encode("a", &args).unwrap_err().contains("strict(false)"));
        let sent = super::encode("a", &args, false).unwrap();
        assert_eq!(sent, r#"{"task":"a","args":{"limit":null}}"#);
        assert!(encode("a", &Some(BTreeMap::<u8, u8>::new())).is_err());
    }

    #[test]
    fn the_start_of_a_body_may_show_its_task() {
        for (start, name) in [
            (r#"{"task":"a","args":{"to":"an"#, Some("a")),
            (r#" {"args": {"task": "b"}, "task": "\u0061"}"#, Some("a")),
            (r#"{"task":"a long na"#, None),
            ("to ann", None),
        ] {
            assert_eq!(task_of(start.as_bytes()).as_deref(), name, "{start}");
        }
    }

    #[test]
    fn missing_arguments_are_none_and_other_keys_are_ignored() {
        for args in ["", r#","args":null"#, r#","args":{}"#, r#","more":1"#] {
            assert_eq!(decode(&format!(r#"{{"task":"a"{args}}}"#)), Ok(()));
        }
    }

    #[test]
    fn an_error_names_its_cause() {
        for (body, cause) in [
            ("to ann", "not a task"),
            (r#"["a", {}]"#, "not a task"),
            (r#"{"args":{}}"#, "`task` must be"),
            (r#"{"task":"a","args":["ann"]}"#, "`args` must be"),
            (r#"{"task":"a"}"#, "missing field `to`"),
            (r#"{"task":"a","args":{"to":5}}"#, "to: invalid type"),
        ] {
            let error = decode::<Mail>(body).unwrap_err();
            let is_clear = matches!(&error, Rejection::Invalid(text) if text.contains(cause));
            assert!(is_clear, "{body}: {error:?}");
        }
    }

    #[test]
    fn an_unknown_argument_is_told_from_other_errors() {
        #[derive(Debug, Deserialize, PartialEq)]
        #[serde(deny_unknown_fields)]
        struct Strict {
            inner: Option<Box<Strict>>,
        }
        #[derive(Debug, Deserialize, PartialEq)]
        struct Wrapped(Option<Mail>);
        let body = r#"{"task":"a","args":{"cc":1}}"#;
        let unknown = Some(Rejection::Unknown(
            r#"task "a": unknown argument "cc""#.to_owned(),
        ));
        assert_eq!(decode::<Mail>(body).err(), unknown);
        assert_eq!(decode::<Option<Mail>>(body).err(), unknown);
        assert_eq!(decode::<Wrapped>(body).err(), unknown);
        assert_eq!(decode::<Option<Strict>>(body).err(), unknown);
        assert!(decode::<IgnoredAny>(body).is_ok());
        assert_eq!(decode::<()>(body).err(), unknown);
        assert_eq!(decode::<Strict>(body).err(), unknown);
        let nested = decode::<Strict>(r#"{"task":"a","args":{"inner":{"cc":1}}}"#);
        assert!(matches!(nested, Err(Rejection::Invalid(_))), "{nested:?}");
    }
}
