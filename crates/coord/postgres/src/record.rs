//! Decodes PostgreSQL's binary format of a `record`: a row that the server sends as one value.
//!
//! The claim of a single job returns a record, because the server is slow to expand it into columns. `Columns` lets
//! the same code read a job from a record and from an ordinary row.

use std::error::Error;

use tokio_postgres::{
    Row,
    types::{FromSql, Type},
};

/// The values of a row or of a record.
pub(crate) trait Columns {
    /// The value of a column. Panics if the statement gives no such column, or one of another type.
    fn get<'r, T: FromSql<'r>>(&'r self, column: usize) -> T;
}

impl Columns for Row {
    fn get<'r, T: FromSql<'r>>(&'r self, column: usize) -> T {
        Self::get(self, column)
    }
}

/// A value of the type `record`, whose columns have built-in types.
pub(crate) struct Record<'r>(Vec<(Type, Option<&'r [u8]>)>);

impl Columns for Record<'_> {
    fn get<'r, T: FromSql<'r>>(&'r self, column: usize) -> T {
        let (of, value) = &self.0[column];
        assert!(T::accepts(of), "column {column} has the type {of}");
        T::from_sql_nullable(of, *value).expect("the statement gives such a value")
    }
}

impl<'r> Record<'r> {
    /// The number of columns comes first. Each has its type, its length or -1 for null, and its bytes.
    fn parse(mut rest: &'r [u8]) -> Option<Self> {
        let count = u16::try_from(number(&mut rest)?).ok()?;
        let mut columns = Vec::with_capacity(count.into());
        for _ in 0..count {
            let of = Type::from_oid(number(&mut rest)?.cast_unsigned())?;
            let value = match usize::try_from(number(&mut rest)?) {
                Ok(length) => Some(rest.split_off(..length)?),
                Err(_) => None,
            };
            columns.push((of, value));
        }
        Some(Self(columns))
    }
}

/// Takes a big-endian 32-bit integer from the front of `rest`.
fn number(rest: &mut &[u8]) -> Option<i32> {
    rest.split_off(..4)?.try_into().ok().map(i32::from_be_bytes)
}

impl<'r> FromSql<'r> for Record<'r> {
    fn from_sql(_: &Type, raw: &'r [u8]) -> Result<Self, Box<dyn Error + Send + Sync>> {
        Ok(Self::parse(raw).ok_or("the server sent a record that cannot be read")?)
    }

    fn accepts(of: &Type) -> bool {
        *of == Type::RECORD
    }
}
