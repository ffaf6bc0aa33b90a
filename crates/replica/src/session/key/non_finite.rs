//! Counts the NaNs and infinities in a value. `serde_json` writes them as `null` and has no option to
//! refuse them, so only another serializer can tell `Some(NaN)` from `None`.

use std::fmt::Error;

use serde::{Serialize, Serializer, ser};

/// The floating-point numbers in `value` that are not finite.
pub(super) fn count(value: &impl Serialize) -> usize {
    let mut counter = Counter(0);
    // JSON has already reported a value that cannot be serialized.
    let _ = value.serialize(&mut counter);
    counter.0
}

struct Counter(usize);

type Done = Result<(), Error>;

/// Methods for what contains no value.
macro_rules! skip {
    ($($method:ident($($argument:ty),*);)*) => {
        $(fn $method(self $(, _: $argument)*) -> Done {
            Ok(())
        })*
    };
}

/// Methods for what contains one value, their last argument.
macro_rules! enter {
    ($($method:ident($($argument:ty),*);)*) => {
        $(fn $method<T: Serialize + ?Sized>(self $(, _: $argument)*, value: &T) -> Done {
            value.serialize(self)
        })*
    };
}

/// Methods that begin a list of values.
macro_rules! begin {
    ($($list:ident = $method:ident($($argument:ty),*);)*) => {
        $(type $list = Self;

        fn $method(self $(, _: $argument)*) -> Result<Self, Error> {
            Ok(self)
        })*
    };
}

impl Serializer for &mut Counter {
    type Ok = ();
    type Error = Error;

    fn serialize_f32(self, number: f32) -> Done {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Done {
        self.0 += usize::from(!number.is_finite());
        Ok(())
    }

    skip! {
        serialize_i8(i8); serialize_i16(i16); serialize_i32(i32); serialize_i64(i64);
        serialize_u8(u8); serialize_u16(u16); serialize_u32(u32); serialize_u64(u64);
        serialize_i128(i128); serialize_u128(u128);
        serialize_bool(bool); serialize_char(char); serialize_str(&str); serialize_bytes(&[u8]);
        serialize_none(); serialize_unit(); serialize_unit_struct(&'static str);
        serialize_unit_variant(&'static str, u32, &'static str);
    }

    enter! {
        serialize_some();
        serialize_newtype_struct(&'static str);
        serialize_newtype_variant(&'static str, u32, &'static str);
    }

    begin! {
        SerializeSeq = serialize_seq(Option<usize>);
        SerializeTuple = serialize_tuple(usize);
        SerializeTupleStruct = serialize_tuple_struct(&'static str, usize);
        SerializeTupleVariant = serialize_tuple_variant(&'static str, u32, &'static str, usize);
        SerializeMap = serialize_map(Option<usize>);
        SerializeStruct = serialize_struct(&'static str, usize);
        SerializeStructVariant = serialize_struct_variant(&'static str, u32, &'static str, usize);
    }
}

/// The traits for the values of a list.
macro_rules! lists {
    ($($list:ident { $($method:ident($($argument:ty)?)),* })*) => {
        $(impl ser::$list for &mut Counter {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self $(, _: $argument)?, value: &T) -> Done {
                value.serialize(&mut **self)
            })*

            fn end(self) -> Done {
                Ok(())
            }
        })*
    };
}

lists! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(&'static str) }
    SerializeStructVariant { serialize_field(&'static str) }
}
