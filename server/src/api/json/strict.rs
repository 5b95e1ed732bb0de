//! Rejects JSON that the protobuf parser would partly ignore: a field that is given twice, which
//! could drop a guard or a compare, and an enum number without a meaning.

use std::{collections::BTreeSet, fmt};

use prost_reflect::{Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Checks a message that the protobuf parser has accepted.
pub(super) fn check(of: &MessageDescriptor, json: &[u8]) -> Result<(), serde_json::Error> {
    let mut input = serde_json::Deserializer::from_slice(json);
    Value(Kind::Message(of.clone())).deserialize(&mut input)?;
    input.end()
}

/// A value of this kind, or a list of them.
#[derive(Clone)]
struct Value(Kind);

impl<'de> DeserializeSeed<'de> for Value {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a value of the schema")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        let unknown = || Error::custom("unexpected object or field");
        let message = self.0.as_message().ok_or_else(unknown)?;
        let mut seen = BTreeSet::new();
        while let Some(key) = object.next_key::<String>()? {
            let (name, kind) = if message.is_map_entry() {
                (key, message.map_entry_value_field().kind())
            } else {
                let field = message.get_field_by_json_name(&key);
                let field = field.or_else(|| message.get_field_by_name(&key));
                let field = field.ok_or_else(unknown)?;
                (field.name().to_owned(), field.kind())
            };
            if let Some(name) = seen.replace(name) {
                return Err(Error::custom(format!("'{name}' is given twice")));
            }
            object.next_value_seed(Value(kind))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(self.clone())?.is_some() {}
        Ok(())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        let Kind::Enum(values) = self.0 else {
            return Ok(());
        };
        let known = i32::try_from(number)
            .ok()
            .and_then(|it| values.get_value(it));
        let unknown = || Error::custom(format!("unrecognized enum value {number}"));
        known.map(drop).ok_or_else(unknown)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.visit_i64(i64::try_from(number).unwrap_or(i64::MAX))
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }
}
