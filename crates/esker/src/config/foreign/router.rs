//! Translates the streams of strfry's router to mirrors.
//!
//! The router is strfry's tool that copies events between relays. Each of its *streams* has a
//! direction, a filter, plugins and several URLs, and arrives as entries named
//! `streams.NAME.FIELD`. Esker's equivalent is one `[[mirror]]` table for each URL.

use serde_json::Value as Json;

use super::{Entry, Translator, Values};
use crate::config::keys::TABLES;

/// The fields of a stream, each with its key in `[[mirror]]`.
const FIELDS: [(&str, &str); 4] = [
    ("dir", "direction"),
    ("filter", "filter"),
    ("pluginDown", "plugin_down"),
    ("pluginUp", "plugin_up"),
];

impl Translator<'_> {
    pub(super) fn translate_router(&mut self, entries: &[Entry]) {
        for (index, entry) in entries.iter().enumerate() {
            match entry
                .name
                .strip_prefix("streams.")
                .and_then(|name| name.rsplit_once('.'))
            {
                Some((_, "urls")) if entries[index + 1..].iter().any(|later| later.name == entry.name) => {
                    self.list_difference(entry, "is left out, because a later stream has the same name");
                }
                Some((stream, "urls")) => self.translate_stream(entries, stream, entry),
                // `translate_stream` reads these fields together with the stream's URLs.
                Some((_, field)) if FIELDS.iter().any(|(known, _)| *known == field) => {}
                None if matches!(&*entry.name, "connectionTimeout" | "verbose") => {
                    self.unneeded_settings.push(entry.name.clone());
                }
                _ => self.list_difference(entry, "has no equivalent"),
            }
        }
    }

    /// Adds a mirror for each URL of a stream.
    fn translate_stream(&mut self, entries: &[Entry], stream: &str, urls: &Entry) {
        let Some(table) = TABLES.iter().find(|table| table.name == "mirror") else {
            return;
        };

        // The settings that all mirrors of this stream share, starting from the defaults.
        let mut mirror = Values::of(&table.keys);
        let earlier_differences = self.differences.0.len();
        // The router never authenticates.
        mirror.set_text("auth", "false", self.origin(urls), &mut self.differences);
        for (field, key) in FIELDS {
            let name = format!("streams.{stream}.{field}");
            if let Some(mut entry) = entries.iter().rfind(|entry| entry.name == name).cloned() {
                // The router ignores a filter's `limit`, and sets its own.
                entry.value.as_object_mut().map(|filter| filter.remove("limit"));
                mirror.set_text(key, &entry.text(), self.origin(&entry), &mut self.differences);
            }
        }

        // Without its filter or its direction, a mirror would transfer more than the stream did.
        // `set_text` adds a difference for each value that it refuses.
        if self.differences.0.len() > earlier_differences {
            return self.list_difference(
                urls,
                "is left out, because its stream has a value that Esker does not accept",
            );
        }

        // `urls` is an array, or a single URL.
        for url in urls
            .value
            .as_array()
            .map_or(std::slice::from_ref(&urls.value), Vec::as_slice)
        {
            let mut mirror = mirror.clone();
            mirror.set_text(
                "url",
                Json::as_str(url).unwrap_or_default(),
                self.origin(urls),
                &mut self.differences,
            );
            // The key stays unset if `set_text` has refused the URL.
            if mirror.is_chosen("url") {
                self.values.tables.push((table.name, mirror));
            }
        }

        self.list_difference(
            urls,
            "also transfers older events, unlike the router; to prevent that, add `since` to the filter",
        );
    }
}
