//! Payloads: bytes that are stored exactly as given (CX-03).

use std::fmt;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, Result};

/// The deepest nesting of JSON that can be decoded again.
const MAX_DEPTH: usize = 127;

/// The bytes of a job, an event or a notification. The store returns exactly the bytes that it was given.
#[derive(Clone, PartialEq, Eq, Hash, Default)]
pub struct Payload(Bytes);

impl Payload {
    /// Encodes a value as JSON. Returns [`Error::Codec`] if that fails, or if the JSON is nested deeper than 127
    /// levels and could not be decoded again.
    ///
    /// It also fails for infinity and NaN, which JSON cannot represent. To keep them, use another encoding and store its
    /// [bytes](Self::new).
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self> {
        let json = crate::to_exact_json(value).map_err(|error| Error::Codec(error.into()))?;
        let bytes = Box::<str>::from(json).into_boxed_bytes();
        if depth(&bytes) > MAX_DEPTH {
            return Err(Error::Codec(
                "JSON nested more than 127 levels deep cannot be decoded".into(),
            ));
        }
        Ok(Self(bytes.into()))
    }

    /// Wraps bytes.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the bytes without copying them.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Decodes the payload as JSON. Returns [`Error::Codec`] if the bytes do not match the type.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.0).map_err(|error| Error::Codec(error.into()))
    }
}

macro_rules! owned {
    ($($bytes:ty)*) => {$(
        /// Takes the bytes without a copy.
        impl From<$bytes> for Payload {
            fn from(bytes: $bytes) -> Self {
                Self(bytes.into())
            }
        }
    )*};
}

owned!(Bytes Vec<u8> String);

/// Copies the text.
impl From<&str> for Payload {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Copies the text.
impl From<&String> for Payload {
    fn from(text: &String) -> Self {
        text.as_str().into()
    }
}

/// Copies the bytes.
impl From<&[u8]> for Payload {
    fn from(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }
}

/// Copies the bytes.
impl<const N: usize> From<&[u8; N]> for Payload {
    fn from(bytes: &[u8; N]) -> Self {
        bytes.as_slice().into()
    }
}

/// Shows text as text and other bytes as a list.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.0) {
            Ok(text) => write!(f, "{text:?}"),
            Err(_) => write!(f, "{:?}", self.0),
        }
    }
}

/// Returns the nesting depth of `json`, which must be well-formed.
fn depth(json: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut deepest = 0;
    let mut in_string = false;
    let mut escaped = false;

    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                depth += 1;
                deepest = deepest.max(depth);
            }
            b']' | b'}' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde_json::{Value, json};

    use super::*;

    fn nested(levels: usize) -> Value {
        (0..levels).fold(json!(1), |inner, _| json!([inner]))
    }

    #[test]
    fn cx_03_encoded_json_can_be_decoded() {
        let value = json!({"text": "a \"[[{ \\ quote", "list": [1, [2]], "none": null});
        let payload = Payload::json(&value).unwrap();
        assert_eq!(payload.decode::<Value>().unwrap(), value);
        let deep = Payload::json(&nested(127)).unwrap();
        assert_eq!(deep.decode::<Value>().unwrap(), nested(127));
    }

    #[test]
    fn cx_03_json_that_could_not_be_decoded_is_refused() {
        assert!(matches!(Payload::json(&nested(128)), Err(Error::Codec(_))));
        // The keys of a JSON object are text.
        let map = HashMap::from([(vec![1, 2], 3)]);
        assert!(matches!(Payload::json(&map), Err(Error::Codec(_))));
    }

    #[test]
    fn cx_03_a_float_without_a_json_number_is_refused() {
        for float in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let inside = HashMap::from([("key", vec![(1, Some(Ok::<_, ()>(float)))])]);
            assert!(matches!(Payload::json(&inside), Err(Error::Codec(_))));
        }
        assert!(matches!(Payload::json(&f32::NAN), Err(Error::Codec(_))));
        assert_eq!(
            Payload::json(&[None, Some(0.5)]).unwrap().as_bytes(),
            b"[null,0.5]"
        );
    }

    #[test]
    fn cx_03_borrowed_and_owned_bytes_are_taken_alike() {
        let text = "order".to_owned();
        let expected = Payload::new(text.clone());
        for payload in [
            Payload::from(text.as_str()),
            Payload::from(&text),
            Payload::from(text.as_bytes()),
            Payload::from(b"order"),
            Payload::from(text.clone().into_bytes()),
            Payload::from(text.clone()),
        ] {
            assert_eq!(payload, expected);
        }
    }

    #[test]
    fn cx_03_bytes_need_not_be_json() {
        let payload = Payload::new(vec![0, 255, 0]);
        assert_eq!(payload.as_bytes(), [0, 255, 0]);
        assert!(matches!(payload.decode::<Value>(), Err(Error::Codec(_))));
    }
}
