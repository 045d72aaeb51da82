//! AMF0, the encoding of commands and metadata.

use crate::fields::Fields;

/// Maximum length of a decoded message in bytes, and maximum depth of its objects.
const MAX_LEN: usize = 64 * 1024;
const MAX_DEPTH: usize = 8;

/// Markers of the types (AMF0 specification, 2.1).
const NUMBER: u8 = 0;
const BOOLEAN: u8 = 1;
const STRING: u8 = 2;
const OBJECT: u8 = 3;
const NULL: u8 = 5;
const UNDEFINED: u8 = 6;
const ECMA_ARRAY: u8 = 8;

/// What follows the last field of an object.
const OBJECT_END: [u8; 3] = [0, 0, 9];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Number(f64),
    Text(String),
    Object(Vec<(String, Value)>),
    /// Also stands for the booleans that are decoded, which nothing needs.
    Null,
}

impl Value {
    pub(super) fn text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(super) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Object(fields) = self else { return None };
        fields.iter().find_map(|(key, value)| (key == name).then_some(value))
    }

    fn read(from: &mut Fields<'_>, depth: usize) -> Option<Self> {
        match from.u8()? {
            NUMBER => from.array().map(f64::from_be_bytes).map(Self::Number),
            BOOLEAN => from.skip(1).map(|()| Self::Null),
            STRING => read_text(from).map(Self::Text),
            NULL | UNDEFINED => Some(Self::Null),
            // An object, or an array with names, whose stated length is not reliable.
            kind @ (OBJECT | ECMA_ARRAY) if depth < MAX_DEPTH => {
                from.skip(if kind == ECMA_ARRAY { 4 } else { 0 })?;
                let mut fields = Vec::new();
                while !from.0.starts_with(&OBJECT_END) {
                    fields.push((read_text(from)?, Self::read(from, depth + 1)?));
                }
                from.skip(OBJECT_END.len()).map(|()| Self::Object(fields))
            }
            _ => None,
        }
    }

    fn to_bytes(&self) -> Vec<u8> {
        let text = |text: &str| {
            [&u16::try_from(text.len()).unwrap_or(0).to_be_bytes(), text.as_bytes()].concat()
        };
        match self {
            Self::Number(number) => [&[NUMBER][..], &number.to_be_bytes()].concat(),
            Self::Text(value) => [vec![STRING], text(value)].concat(),
            Self::Null => vec![NULL],
            Self::Object(fields) => {
                let fields =
                    fields.iter().flat_map(|(name, value)| [text(name), value.to_bytes()].concat());
                [OBJECT].into_iter().chain(fields).chain(OBJECT_END).collect()
            }
        }
    }
}

fn read_text(from: &mut Fields<'_>) -> Option<String> {
    let len = from.u16()?.into();
    let text = String::from_utf8_lossy(from.0.get(..len)?).into_owned();
    from.skip(len).map(|()| text)
}

/// The values of a message, up to the first that is damaged or of another type.
pub(super) fn decode(payload: &[u8]) -> Vec<Value> {
    let mut from = Fields(payload.get(..MAX_LEN).unwrap_or(payload));
    std::iter::from_fn(|| Value::read(&mut from, 0)).collect()
}

pub(super) fn encode(values: &[Value]) -> Vec<u8> {
    values.iter().flat_map(Value::to_bytes).collect()
}
