//! Writes a filter as JSON.

use std::fmt;

use super::Filter;
use crate::escape::quoted;

/// The filter as one line of JSON, as clients send it.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut object = ObjectWriter { f, first: true };
        object.list("ids", self.ids.as_deref(), |f, id| write!(f, "\"{id}\""))?;
        object.list("authors", self.authors.as_deref(), |f, author| {
            write!(f, "\"{author}\"")
        })?;
        object.list("kinds", self.kinds.as_deref(), |f, kind| write!(f, "{kind}"))?;

        for (sign, conditions) in [('#', &self.tags), ('&', &self.tags_all)] {
            for condition in conditions {
                let name = condition
                    .long_name()
                    .map_or_else(|| condition.name.to_string(), str::to_owned);
                object.list(&format!("{sign}{name}"), Some(&condition.values), |f, value| {
                    f.write_str(&quoted(condition.without_long_name(value)))
                })?;
            }
        }
        if self.unindexed_tag && self.long_names().next().is_none() {
            // The tag's name was not kept. This placeholder makes the printed filter match nothing too.
            object.list("#unindexed", Some(&[]), |_, (): &()| Ok(()))?;
        }

        object.value("since", self.since)?;
        object.value("until", self.until)?;
        object.value("limit", self.limit)?;
        object.value("search", self.search.as_deref().map(quoted))?;
        object.end()
    }
}

/// Writes a JSON object, and omits the members whose value is `None`.
struct ObjectWriter<'f, 'b> {
    f: &'f mut fmt::Formatter<'b>,
    first: bool,
}

impl ObjectWriter<'_, '_> {
    fn key(&mut self, key: &str) -> fmt::Result {
        self.f
            .write_str(if std::mem::take(&mut self.first) { "{" } else { "," })?;
        write!(self.f, "{}:", quoted(key))
    }

    fn value(&mut self, key: &str, value: Option<impl fmt::Display>) -> fmt::Result {
        let Some(value) = value else { return Ok(()) };
        self.key(key)?;
        write!(self.f, "{value}")
    }

    fn list<T>(
        &mut self,
        key: &str,
        values: Option<&[T]>,
        write: impl Fn(&mut fmt::Formatter<'_>, &T) -> fmt::Result,
    ) -> fmt::Result {
        let Some(values) = values else { return Ok(()) };
        self.key(key)?;
        for (index, value) in values.iter().enumerate() {
            self.f.write_str(if index == 0 { "[" } else { "," })?;
            write(self.f, value)?;
        }
        self.f.write_str(if values.is_empty() { "[]" } else { "]" })
    }

    fn end(self) -> fmt::Result {
        self.f.write_str(if self.first { "{}" } else { "}" })
    }
}
