//! Parses JSON into a [`Filter`]. Types are strict, and values that no event can have are dropped.

use std::borrow::Cow;

use super::{Filter, FilterError, Quantifier, SortedList, TagCondition};
use crate::{
    event::{EventId, PublicKey, letter},
    hex,
    scan::{self, KeySet, ScanError, Scanner},
};

impl Filter {
    /// Parses one filter object.
    ///
    /// A value of the wrong type is an error. A value of the right type that no event can have matches nothing and
    /// is dropped. Examples are an author that is not 64 lowercase hex digits, or a kind above 65535 (STORE-F02,
    /// F12). The same applies to the values of `#e` and `#p`; in `&e` or `&p`, one such value empties the list. A
    /// field that is neither one of [`Self::FIELDS`] nor a tag is an error.
    pub fn parse(json: &[u8]) -> Result<Self, FilterError> {
        let mut scanner = Scanner::new(scan::text(json).map_err(syntax_error("filter"))?);
        let filter = Self::read(&mut scanner)?;
        scanner.expect_end().map_err(syntax_error("filter"))?;
        Ok(filter)
    }

    /// Reads one filter object, and leaves the scanner right after it.
    pub(crate) fn read(scanner: &mut Scanner<'_>) -> Result<Self, FilterError> {
        let mut filter = Self::default();
        let mut long_tag_keys = KeySet::default();

        scanner
            .expect(b'{', "an object")
            .map_err(syntax_error("filter"))?;
        let mut first = true;
        while scanner
            .advance_to_member(b'}', &mut first)
            .map_err(syntax_error("filter"))?
        {
            let key = scanner.key().map_err(syntax_error("filter"))?;
            if !filter.read_member(&key, scanner, &mut long_tag_keys)? {
                return Err(FilterError::Repeated(scan::cut(&key, 32).to_owned()));
            }
        }
        Ok(filter)
    }

    /// Reads a member's value into the filter. Returns `false` if its key has occurred before.
    fn read_member(
        &mut self,
        key: &str,
        scanner: &mut Scanner<'_>,
        long_tag_keys: &mut KeySet,
    ) -> Result<bool, FilterError> {
        Ok(match key {
            "ids" => self.ids.replace(hex_list(scanner, key, EventId)?).is_none(),
            "authors" => self.authors.replace(hex_list(scanner, key, PublicKey)?).is_none(),
            "kinds" => {
                let read = |scanner: &mut Scanner<'_>| {
                    let kind = scanner
                        .integer()
                        .map_err(|_| field_error(key, "a list of integers"))?;
                    Ok(kind.parse().ok())
                };
                self.kinds
                    .replace(list(scanner, key, "a list of integers", read)?)
                    .is_none()
            }
            "since" => self.since.replace(time(scanner, key)?).is_none(),
            "until" => self.until.replace(time(scanner, key)?).is_none(),
            "limit" => {
                let limit = scanner.integer().ok().filter(|limit| !limit.starts_with('-'));
                let limit = limit.ok_or_else(|| field_error(key, "an integer, 0 or more"))?;
                self.limit.replace(limit.parse().unwrap_or(u64::MAX)).is_none()
            }
            "search" => {
                if scanner.peek() != Some(b'"') {
                    return Err(field_error(key, "a string"));
                }
                let search = scanner.string().map_err(syntax_error(key))?;
                self.search.replace(search.decode().into_owned()).is_none()
            }
            _ => {
                if let Some((sign @ ("#" | "&"), name)) = key.split_at_checked(1) {
                    let quantifier = if sign == "&" {
                        Quantifier::All
                    } else {
                        Quantifier::Any
                    };
                    return self.read_tag(key, quantifier, name, scanner, long_tag_keys);
                }
                return Err(FilterError::Unknown(scan::cut(key, 32).to_owned()));
            }
        })
    }

    /// Reads the values of `#name` or `&name`. Returns `false` if the key has occurred before.
    fn read_tag(
        &mut self,
        key: &str,
        quantifier: Quantifier,
        name: &str,
        scanner: &mut Scanner<'_>,
        long_tag_keys: &mut KeySet,
    ) -> Result<bool, FilterError> {
        // The values of `e` and `p` are whole ids and keys (NIP-01), so other values match nothing.
        let hex_only = matches!(name, "e" | "p");
        let mut has_impossible_value = false;
        let values = string_list(scanner, key, |value| {
            let possible = !hex_only || hex::decode::<32>(value.as_bytes()).is_some();
            has_impossible_value |= !possible;
            possible.then(|| Box::from(value))
        })?;

        let Some(name) = letter(name.as_bytes()) else {
            self.add_long_condition(quantifier, name, &values);
            return Ok(long_tag_keys.insert(key.to_owned()));
        };

        // Dropping a required value would widen the filter. An empty list matches nothing.
        let values = if quantifier == Quantifier::All && has_impossible_value {
            SortedList::from_iter([])
        } else {
            values
        };
        let conditions = self.conditions_mut(quantifier);
        let is_new_key = conditions.iter().all(|condition| condition.name != name);
        conditions.push(TagCondition { name, values });
        Ok(is_new_key)
    }
}

fn syntax_error(field: &str) -> impl Fn(ScanError) -> FilterError {
    move |ScanError { at, expected }| FilterError::Syntax {
        field: scan::cut(field, 32).to_owned(),
        expected,
        at,
    }
}

fn field_error(field: &str, expected: &'static str) -> FilterError {
    FilterError::Field {
        field: scan::cut(field, 32).to_owned(),
        expected,
    }
}

/// Reads a list, and drops the members for which `read` returns `None`.
fn list<'a, T: Ord>(
    scanner: &mut Scanner<'a>,
    field: &str,
    expected: &'static str,
    mut read: impl FnMut(&mut Scanner<'a>) -> Result<Option<T>, FilterError>,
) -> Result<SortedList<T>, FilterError> {
    scanner
        .expect(b'[', expected)
        .map_err(|_| field_error(field, expected))?;

    let mut values = Vec::new();
    let mut first = true;
    while scanner
        .advance_to_member(b']', &mut first)
        .map_err(syntax_error(field))?
    {
        values.extend(read(scanner)?);
    }
    Ok(SortedList::from_iter(values))
}

fn string_list<T: Ord>(
    scanner: &mut Scanner<'_>,
    field: &str,
    mut keep: impl FnMut(&str) -> Option<T>,
) -> Result<SortedList<T>, FilterError> {
    list(scanner, field, "a list of strings", |scanner| {
        if scanner.peek() != Some(b'"') {
            return Err(field_error(field, "a list of strings"));
        }
        let value: Cow<'_, str> = scanner.string().map_err(syntax_error(field))?.decode();
        Ok(keep(&value))
    })
}

fn hex_list<T: Ord>(
    scanner: &mut Scanner<'_>,
    field: &str,
    from_bytes: impl Fn([u8; 32]) -> T,
) -> Result<SortedList<T>, FilterError> {
    string_list(scanner, field, |value| {
        hex::decode(value.as_bytes()).map(&from_bytes)
    })
}

/// Reads a time in unix seconds, and clamps it to the range of `i64`.
fn time(scanner: &mut Scanner<'_>, field: &str) -> Result<i64, FilterError> {
    let value = scanner.integer().map_err(|_| field_error(field, "an integer"))?;
    Ok(scan::saturating_i64(value))
}
