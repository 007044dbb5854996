//! Reads the ways in which a value can be written: sizes and durations with units, numbers and booleans as text, and
//! lists and filters as TOML arrays and tables.
//!
//! Lists and tables are both kept as text: a list with commas between its entries, and a table as
//! JSON. `Values::set` then validates the result.

use std::time::Duration;

use esker_db_api::parse_duration;
use serde_json::Value as Json;
use toml::de::DeValue;

use super::{
    Value,
    keys::{Form, Key, Kind},
};

const DAY: Duration = Duration::from_hours(24);

/// The unit of a number, which the end of its key's name gives.
enum Unit {
    /// A size, with the number of bytes in one unit.
    Bytes(u64),
    /// A duration, with the length of one unit.
    Time(Duration),
}

impl Key {
    /// The key's unit, and the word for it.
    fn unit(&self) -> Option<(Unit, &'static str)> {
        Some(match self.name.rsplit(['_', '.']).next()? {
            "bytes" => (Unit::Bytes(1), "bytes"),
            "kib" => (Unit::Bytes(1 << 10), "KiB"),
            "mib" => (Unit::Bytes(1 << 20), "MiB"),
            "ms" => (Unit::Time(Duration::from_millis(1)), "milliseconds"),
            "secs" => (Unit::Time(Duration::from_secs(1)), "seconds"),
            "days" => (Unit::Time(DAY), "days"),
            _ => return None,
        })
    }

    /// Describes the values that the key accepts, for error messages and the configuration reference.
    pub(super) fn describe(&self) -> String {
        let takes = self.kind.describe();
        match self.unit() {
            Some((Unit::Bytes(_), _)) => format!(r#"{takes}, or a size such as "256MB""#),
            Some((Unit::Time(DAY), _)) => format!(r#"{takes}, or a duration such as "30d""#),
            Some((Unit::Time(_), _)) => format!(r#"{takes}, or a duration such as "5s""#),
            None => takes,
        }
    }

    /// Reads a value that is text: from a flag, an environment variable or a file. The error continues a sentence that
    /// begins with the key's name.
    ///
    /// An unknown choice and a plain number out of range are returned as they are, for `Values::set` to reject.
    pub(super) fn read_text(&self, text: &str) -> Result<Value, String> {
        let trimmed = text.trim();
        let wrong = || format!("takes {}, not `{text}`", self.describe());

        match self.kind {
            // A flag or a variable may spell a list as a TOML array too.
            Kind::Text(Form::List, _)
                if let Ok(list @ DeValue::Array(_)) =
                    DeValue::parse(trimmed).map(toml::Spanned::into_inner) =>
            {
                self.read_toml(&list)
            }
            Kind::Text(..) => Ok(Value::Text(text.to_owned())),
            Kind::Choice(choices) => {
                let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(trimmed));
                Ok(Value::Text(choice.copied().unwrap_or(text).to_owned()))
            }
            Kind::Bool => match &*trimmed.to_ascii_lowercase() {
                "true" | "yes" | "on" | "1" => Ok(Value::Bool(true)),
                "false" | "no" | "off" | "0" => Ok(Value::Bool(false)),
                _ => Err(wrong()),
            },
            Kind::Integer(min, max) => match trimmed.replace('_', "").parse() {
                Ok(number) => Ok(Value::Integer(number)),
                Err(_) => match self.read_quantity(trimmed).transpose()? {
                    Some(number) if (min..=max).contains(&number) => Ok(Value::Integer(number)),
                    _ => Err(wrong()),
                },
            },
        }
    }

    /// Converts a size or a duration to the key's unit: `2GB` is 2048 for a key that ends in `_mib`. Returns `None` if
    /// the text is neither, and an error if it is not a whole number of that unit.
    fn read_quantity(&self, text: &str) -> Option<Result<i64, String>> {
        // Refuse a comma, and a text without a unit: `1,5GB` and `1.000` mean different things to different people.
        let (unit, name) = self
            .unit()
            .filter(|_| !text.contains(',') && text.ends_with(char::is_alphabetic))?;

        // `amount` and `unit` are both in bytes or both in nanoseconds.
        let (amount, unit, may_round_up) = match unit {
            Unit::Bytes(unit) => (
                parse_size::Config::new()
                    .with_binary()
                    .parse_size(text)
                    .ok()?
                    .into(),
                unit.into(),
                false,
            ),
            Unit::Time(unit) => {
                let time = parse_duration(text, "s").ok()?;
                // Months and years are not whole numbers of days, so a duration of 28 days or more is rounded up. If it
                // is the time for which events are kept, a little more does no harm.
                (time.as_nanos(), unit.as_nanos(), time >= 28 * DAY)
            }
        };

        if !may_round_up && amount % unit != 0 {
            return Some(Err(format!(
                "cannot be `{text}`: that is not a whole number of {name}"
            )));
        }
        Some(Ok(i64::try_from(u128::div_ceil(amount, unit)).unwrap_or(i64::MAX)))
    }

    /// Reads a TOML value. The error continues a sentence that begins with the key's name.
    pub(super) fn read_toml(&self, value: &DeValue<'_>) -> Result<Value, String> {
        let wrong = |value: &DeValue<'_>| {
            let article = if matches!(value, DeValue::Array(_)) {
                "an"
            } else {
                "a"
            };
            format!("takes {}, not {article} {}", self.describe(), value.type_str())
        };

        let json = to_json(value).map_err(|value| match value {
            DeValue::Integer(number) => format!("cannot be {number}: the number is too large"),
            other => wrong(other),
        })?;

        match (self.kind, json) {
            (_, Json::String(text)) => self.read_text(&text),
            (Kind::Text(Form::List, _), Json::Array(entries)) => {
                let entries: Result<Vec<_>, _> = entries.iter().map(|entry| self.list_entry(entry)).collect();
                Ok(Value::Text(entries?.join(", ")))
            }
            (Kind::Text(Form::List, _), json @ Json::Number(_))
            | (Kind::Text(Form::Table, _), json @ Json::Object(_)) => Ok(Value::Text(json.to_string())),
            (_, Json::Bool(value)) => Ok(Value::Bool(value)),
            (_, Json::Number(number)) if let Some(number) = number.as_i64() => Ok(Value::Integer(number)),
            _ => Err(wrong(value)),
        }
    }

    /// Converts one entry of a TOML array to its spelling in a list.
    fn list_entry(&self, entry: &Json) -> Result<String, String> {
        match entry {
            // In `denied_words`, the entry would be split at the comma, and each piece denied alone. That would deny
            // more than the user meant.
            Json::String(text) if self.name.ends_with("words") && text.contains([',', '\n']) => Err(format!(
                "cannot have the entry {entry}: commas and line breaks separate entries"
            )),
            Json::String(text) => Ok(text.clone()),
            Json::Number(number) => Ok(number.to_string()),
            // NIP-11 writes a range as a pair, such as `[40, 49]`.
            Json::Array(range) if let [Json::Number(first), Json::Number(last)] = &range[..] => {
                Ok(format!("{first}-{last}"))
            }
            _ => Err(format!(
                "cannot have the entry {entry}: expected a text or a number"
            )),
        }
    }
}

/// Converts a TOML value to JSON. The error is the part that is refused: a date, or a number that is not clearly an
/// `i64`.
pub(super) fn to_json<'v, 't>(value: &'v DeValue<'t>) -> Result<Json, &'v DeValue<'t>> {
    Ok(match value {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
            .map_err(|_| value)?
            .into(),
        // `1e6` and `30.0` are whole numbers, but `1.000` may be meant as a thousand.
        DeValue::Float(number) if number.as_str().ends_with(".000") => return Err(value),
        // Only a whole float is printed without a fraction, and so parses as an integer.
        DeValue::Float(number) => number
            .as_str()
            .parse::<f64>()
            .ok()
            .and_then(|number| number.to_string().parse::<i64>().ok())
            .ok_or(value)?
            .into(),
        DeValue::Boolean(value) => (*value).into(),
        DeValue::Datetime(_) => return Err(value),
        DeValue::Array(values) => Json::Array(
            values
                .iter()
                .map(|value| to_json(value.get_ref()))
                .collect::<Result<_, _>>()?,
        ),
        DeValue::Table(table) => {
            let members = table
                .iter()
                .map(|(key, value)| Ok((key.get_ref().to_string(), to_json(value.get_ref())?)));
            Json::Object(members.collect::<Result<_, _>>()?)
        }
    })
}
