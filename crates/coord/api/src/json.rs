//! Encodes the app's values as JSON, and refuses the numbers that `serde_json` would turn into `null` (CX-03).

use serde::{
    Serialize, Serializer,
    ser::{self, Error as _},
};
use serde_json::{Error, Result, value::RawValue};

/// Like [`serde_json::value::to_raw_value`], but fails for NaN and infinity.
pub fn to_exact_json<T: Serialize + ?Sized>(value: &T) -> Result<Box<RawValue>> {
    let json = serde_json::value::to_raw_value(value)?;
    if json.get().contains("null") {
        value.serialize(FiniteCheck)?;
    }
    Ok(json)
}

/// A serializer that only looks at floats.
struct FiniteCheck;

/// Methods with these arguments, and the same result for all values.
macro_rules! accept {
    ($result:expr => $output:ty: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$output> { Ok($result) })*
    };
}

/// Methods that check their last argument.
macro_rules! descend {
    ($($method:ident($($argument:ty),*)),*) => {
        $(fn $method<T: Serialize + ?Sized>(self, $(_: $argument,)* value: &T) -> Result<()> { value.serialize(self) })*
    };
}

impl Serializer for FiniteCheck {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Result<()> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<()> {
        if number.is_finite() {
            return Ok(());
        }
        Err(Error::custom(format!("JSON has no number {number}")))
    }

    accept!(() => ():
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_none(), serialize_unit(), serialize_unit_struct(&str), serialize_unit_variant(&str, u32, &str)
    );
    accept!(Self => Self:
        serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&str, usize), serialize_tuple_variant(&str, u32, &str, usize),
        serialize_struct(&str, usize), serialize_struct_variant(&str, u32, &str, usize)
    );
    descend!(
        serialize_some(),
        serialize_newtype_struct(&str),
        serialize_newtype_variant(&str, u32, &str)
    );
}

/// The traits of compound values, whose methods check their last argument.
macro_rules! check_parts {
    ($($compound:ident: $($method:ident($($argument:ty)?)),*;)*) => {$(
        impl ser::$compound for FiniteCheck {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $argument,)? part: &T) -> Result<()> { part.serialize(Self) })*
            accept!(() => (): end());
        }
    )*};
}

check_parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&str);
    SerializeStructVariant: serialize_field(&str);
}
