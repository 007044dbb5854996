//! The parameters of a statement that is put together from parts.

use esker_db_postgres::Parameter;
use tokio_postgres::types::{ToSql, Type};

/// Collects parameters. Adding a value returns its placeholder, such as `$3`, for the statement's text.
#[derive(Default)]
pub(crate) struct Parameters<'v>(Vec<(Box<dyn ToSql + Sync + Send + 'v>, Type)>);

impl<'v> Parameters<'v> {
    fn add(&mut self, value: impl ToSql + Sync + Send + 'v, of: Type) -> String {
        self.0.push((Box::new(value), of));
        format!("${}", self.0.len())
    }

    pub(crate) fn bigint(&mut self, value: i64) -> String {
        self.add(value, Type::INT8)
    }

    /// Adds a limit or a length. As a literal, each value would need its own prepared plan.
    pub(crate) fn size(&mut self, value: usize) -> String {
        self.bigint(i64::try_from(value).unwrap_or(i64::MAX))
    }

    pub(crate) fn bigints(&mut self, values: Vec<i64>) -> String {
        self.add(values, Type::INT8_ARRAY)
    }

    /// Kinds, which are too large for a `smallint`.
    pub(crate) fn kinds(&mut self, kinds: impl IntoIterator<Item = u16>) -> String {
        self.ints(kinds.into_iter().map(i32::from).collect())
    }

    pub(crate) fn booleans(&mut self, values: Vec<bool>) -> String {
        self.add(values, Type::BOOL_ARRAY)
    }

    pub(crate) fn ints(&mut self, values: Vec<i32>) -> String {
        self.add(values, Type::INT4_ARRAY)
    }

    pub(crate) fn optional_bigints(&mut self, values: Vec<Option<i64>>) -> String {
        self.add(values, Type::INT8_ARRAY)
    }

    pub(crate) fn texts(&mut self, values: Vec<impl ToSql + Sync + Send + 'v>) -> String {
        self.add(values, Type::TEXT_ARRAY)
    }

    pub(crate) fn byteas(&mut self, values: Vec<&'v [u8]>) -> String {
        self.add(values, Type::BYTEA_ARRAY)
    }

    pub(crate) fn optional_byteas(&mut self, values: Vec<Option<Vec<u8>>>) -> String {
        self.add(values, Type::BYTEA_ARRAY)
    }

    pub(crate) fn bytea(&mut self, value: Option<Vec<u8>>) -> String {
        self.add(value, Type::BYTEA)
    }

    /// The list for the database handle.
    pub(crate) fn list(&self) -> Vec<Parameter<'_>> {
        let values = self.0.iter();
        values
            .map(|(value, of)| (&**value as &(dyn ToSql + Sync), of.clone()))
            .collect()
    }
}

/// The beginning of a statement that runs parts named `part_0`, `part_1` and so on. It is empty without
/// parts.
pub(crate) fn with(parts: &[String]) -> String {
    if parts.is_empty() {
        return String::new();
    }
    let named = parts.iter().enumerate();
    let named = named.map(|(number, part)| format!("part_{number} AS ({part})"));
    format!("WITH {}", named.collect::<Vec<_>>().join(", "))
}

/// A subquery with a column for each array. With `unnest` after FROM, the server would first copy each array
/// into a table.
pub(crate) fn rows_of(arrays: &[String]) -> String {
    format!("(SELECT unnest({}))", arrays.join("), unnest("))
}
