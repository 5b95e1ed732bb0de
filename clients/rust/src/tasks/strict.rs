//! Finds the values that JSON would change on their way to a worker.
//!
//! `serde_json` writes `Some(f64::INFINITY)` as `null`, which a worker reads as `None`, and nobody
//! notices. So a value is first given to a serializer that writes nothing, and rejects:
//!
//! - a NaN or an infinity;
//! - an integer beyond 64 bits, which is read as a float;
//! - `Some` of a value that is itself written as `null`;
//! - a key that a map has twice, as `#[serde(flatten)]` allows.

use std::collections::BTreeSet;

use serde::{
    Serialize,
    ser::{self, Error as _},
};
use serde_json::Error;

/// What the outermost value is, as far as that matters here.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Shape {
    Null,
    Present,
    Other,
}

/// The error names the place of the first value that would not arrive as it is.
pub(super) fn check<T: Serialize + ?Sized>(value: &T) -> Result<Shape, String> {
    serde_path_to_error::serialize(value, Checker::default()).map_err(|error| error.to_string())
}

#[derive(Default)]
struct Checker {
    /// The keys so far, if this checks a map.
    keys: BTreeSet<String>,
}

fn visit<T: Serialize + ?Sized>(value: &T) -> Result<Shape, Error> {
    value.serialize(Checker::default())
}

fn number(fits: bool, value: impl std::fmt::Display) -> Result<Shape, Error> {
    if fits {
        Ok(Shape::Other)
    } else {
        Err(Error::custom(format!(
            "JSON cannot carry the number {value}"
        )))
    }
}

/// Methods whose result does not depend on their arguments.
macro_rules! constant {
    ($output:ty = $result:expr; $($method:ident($($argument:ty),*))*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            Ok($result)
        })*
    };
}

type Name = &'static str;

impl ser::Serializer for Checker {
    type Ok = Shape;
    type Error = Error;
    type SerializeSeq = Checker;
    type SerializeTuple = Checker;
    type SerializeTupleStruct = Checker;
    type SerializeTupleVariant = Checker;
    type SerializeMap = Checker;
    type SerializeStruct = Checker;
    type SerializeStructVariant = Checker;

    constant! { Shape = Shape::Other;
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_unit_variant(Name, u32, Name)
    }

    constant! { Shape = Shape::Null;
        serialize_none() serialize_unit() serialize_unit_struct(Name)
    }

    constant! { Checker = Checker::default();
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_struct(Name, usize) serialize_tuple_struct(Name, usize)
        serialize_struct_variant(Name, u32, Name, usize)
        serialize_tuple_variant(Name, u32, Name, usize)
    }

    fn serialize_f32(self, value: f32) -> Result<Shape, Error> {
        number(value.is_finite(), value)
    }

    fn serialize_f64(self, value: f64) -> Result<Shape, Error> {
        number(value.is_finite(), value)
    }

    fn serialize_i128(self, value: i128) -> Result<Shape, Error> {
        let fitting = i128::from(i64::MIN)..=i128::from(u64::MAX);
        number(fitting.contains(&value), value)
    }

    fn serialize_u128(self, value: u128) -> Result<Shape, Error> {
        number(u64::try_from(value).is_ok(), value)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        match visit(value)? {
            Shape::Null => Err(Error::custom("this `Some` would arrive as `None`")),
            Shape::Present | Shape::Other => Ok(Shape::Present),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: Name,
        value: &T,
    ) -> Result<Shape, Error> {
        visit(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Result<Shape, Error> {
        visit(value).map(|_| Shape::Other)
    }
}

/// Collections whose items only need a check of their own.
macro_rules! collections {
    ($($collection:ident::$method:ident($($name:ty)?))*) => {
        $(impl ser::$collection for Checker {
            type Ok = Shape;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? item: &T) -> Result<(), Error> {
                visit(item).map(drop)
            }

            constant! { Shape = Shape::Other; end() }
        })*
    };
}

collections! {
    SerializeSeq::serialize_element()
    SerializeTuple::serialize_element()
    SerializeTupleStruct::serialize_field()
    SerializeTupleVariant::serialize_field()
    SerializeStruct::serialize_field(Name)
    SerializeStructVariant::serialize_field(Name)
}

impl ser::SerializeMap for Checker {
    type Ok = Shape;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        match self.keys.replace(serde_json::to_string(key)?) {
            Some(key) => Err(Error::custom(format!("the key {key} occurs twice"))),
            None => Ok(()),
        }
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        visit(value).map(drop)
    }

    constant! { Shape = Shape::Other; end() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Default, Serialize)]
    struct Order {
        limits: Vec<Option<f64>>,
        patch: Vec<Option<Option<u8>>>,
        total: u128,
        #[serde(flatten)]
        more: BTreeMap<&'static str, BTreeMap<u8, f32>>,
    }

    #[test]
    fn a_value_that_would_change_is_named() {
        let problem = |change: fn(&mut Order)| {
            let mut order = Order::default();
            change(&mut order);
            check(&order).err().unwrap_or_default()
        };
        let infinite = problem(|it| it.limits = vec![None, Some(f64::INFINITY)]);
        assert_eq!(infinite, "limits[1]: JSON cannot carry the number inf");
        assert!(problem(|it| it.patch = vec![Some(None)]).contains("`None`"));
        assert!(problem(|it| it.total = 1 << 64).starts_with("total"));
        assert!(problem(|it| it.more = [("total", [].into())].into()).contains("twice"));
        assert!(problem(|it| it.more = [("a", [(7, f32::NAN)].into())].into()).contains("NaN"));
        assert_eq!(problem(|it| it.patch = vec![None, Some(Some(1))]), "");
        assert_eq!(
            problem(|it| it.more = [("a", [(7, 0.5)].into())].into()),
            ""
        );
    }
}
