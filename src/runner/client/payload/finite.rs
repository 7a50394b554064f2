//! Refuses infinity and NaN. JSON has neither, and `serde_json` would write `null`, which reads as `None`.
//!
//! Its formatter cannot tell that `null` from any other, so this wraps the serializer.

use std::fmt::Display;

use serde::ser::{
    Error, Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

/// Wraps a value, its serializer, or the serializer of a collection. Each wraps what it passes on.
pub(super) struct Finite<T>(pub(super) T);

#[cold]
fn not_finite<E: Error>() -> E {
    E::custom("it has an infinite number or NaN, which JSON lacks; use None or a string instead")
}

impl<T: Serialize + ?Sized> Serialize for Finite<&T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Finite(serializer))
    }
}

/// Methods whose arguments can hold no float.
macro_rules! scalars {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument),*)
        }
    )*};
}

/// Methods whose last argument is a value.
macro_rules! wrappers {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method<T: Serialize + ?Sized>(self, $($argument: $type,)* value: &T) -> Result<S::Ok, S::Error> {
            self.0.$method($($argument,)* &Finite(value))
        }
    )*};
}

/// Methods that begin a collection.
macro_rules! collections {
    ($($method:ident($($argument:ident: $type:ty),*) -> $collection:ident;)*) => {$(
        type $collection = Finite<S::$collection>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$collection, S::Error> {
            self.0.$method($($argument),*).map(Finite)
        }
    )*};
}

impl<S: Serializer> Serializer for Finite<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    #[inline]
    fn serialize_f32(self, value: f32) -> Result<S::Ok, S::Error> {
        if value.is_finite() { self.0.serialize_f32(value) } else { Err(not_finite()) }
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> Result<S::Ok, S::Error> {
        if value.is_finite() { self.0.serialize_f64(value) } else { Err(not_finite()) }
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.0.collect_str(value)
    }

    scalars! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: &'static str);
        serialize_unit_variant(name: &'static str, index: u32, variant: &'static str);
    }

    wrappers! {
        serialize_some();
        serialize_newtype_struct(name: &'static str);
        serialize_newtype_variant(name: &'static str, index: u32, variant: &'static str);
    }

    collections! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: &'static str, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: &'static str, index: u32, variant: &'static str, len: usize)
            -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: &'static str, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: &'static str, index: u32, variant: &'static str, len: usize)
            -> SerializeStructVariant;
    }
}

/// The serializer of a collection, with its methods that take a value.
macro_rules! collection {
    ($collection:ident: $($method:ident($($key:ident)?)),*) => {
        impl<S: $collection> $collection for Finite<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $($key: &'static str,)? value: &T) -> Result<(), S::Error> {
                self.0.$method($($key,)? &Finite(value))
            })*

            #[inline]
            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    };
}

collection!(SerializeSeq: serialize_element());
collection!(SerializeTuple: serialize_element());
collection!(SerializeTupleStruct: serialize_field());
collection!(SerializeTupleVariant: serialize_field());
collection!(SerializeMap: serialize_key(), serialize_value());
collection!(SerializeStruct: serialize_field(key));
collection!(SerializeStructVariant: serialize_field(key));

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;
    use serde_json::value::RawValue;

    use super::Finite;

    #[derive(Serialize)]
    struct Newtype(f64);

    #[derive(Serialize)]
    struct Pair(u128, f64);

    #[derive(Serialize)]
    struct Fields {
        raw: Box<RawValue>,
        #[serde(flatten)]
        rest: BTreeMap<&'static str, f64>,
    }

    #[derive(Serialize)]
    struct Field {
        value: f64,
    }

    #[derive(Serialize)]
    enum Shape {
        Single(f32),
        Optional(Option<f64>),
        List(Vec<f64>),
        Tuple((char, f64)),
        Map(BTreeMap<u8, f64>),
        Newtype(Newtype),
        Pair(Pair),
        Field(Field),
        Fields(Fields),
        TupleVariant((), f64),
        StructVariant { value: f64 },
    }

    fn shapes(value: f64) -> [Shape; 11] {
        let raw = RawValue::from_string("[1.50]".to_owned()).expect("JSON");
        [
            Shape::Single(value as f32),
            Shape::Optional(Some(value)),
            Shape::List(vec![1.0, value]),
            Shape::Tuple(('a', value)),
            Shape::Map([(1, value)].into()),
            Shape::Newtype(Newtype(value)),
            Shape::Pair(Pair(u128::MAX, value)),
            Shape::Field(Field { value }),
            Shape::Fields(Fields { raw, rest: [("value", value)].into() }),
            Shape::TupleVariant((), value),
            Shape::StructVariant { value },
        ]
    }

    #[test]
    fn a_number_that_json_lacks_is_refused_at_any_depth() {
        for shape in [f64::INFINITY, f64::NEG_INFINITY, f64::NAN].into_iter().flat_map(shapes) {
            let written = serde_json::to_string(&Finite(&shape));
            assert!(written.is_err(), "{written:?}");
        }
    }

    #[test]
    fn other_values_are_written_as_without_the_check() {
        let shapes = shapes(0.1);
        let unchecked = serde_json::to_string(&shapes).expect("JSON");
        assert_eq!(serde_json::to_string(&Finite(&shapes)).expect("JSON"), unchecked);
    }
}
