//! The column `options` of a queue, which has its settings as JSON.

use serde_json::{Map, Value, json};

use crate::QueueSettings;

/// The settings of a queue that have columns of their own on PostgreSQL.
const SEARCHED_SETTINGS: [&str; 5] = ["paused", "concurrency", "rate", "fair", "isolate"];

/// Encodes a queue's column `options`: the settings that have no column of their own. `earlier` is the column's
/// previous text, whose other entries, such as the settings' owners, are kept.
pub fn settings_to_options(settings: &QueueSettings, earlier: Option<&str>) -> Option<String> {
    let mut options: Map<String, Value> = earlier
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default();
    if let Value::Object(known) = json!(settings) {
        options.extend(known);
    }
    options.retain(|name, value| !value.is_null() && !SEARCHED_SETTINGS.contains(&name.as_str()));
    (!options.is_empty()).then(|| Value::Object(options).to_string())
}

/// Decodes a queue's column `options`. The settings that it lacks have their defaults.
pub fn settings_from_options(options: Option<&str>) -> QueueSettings {
    options
        .and_then(|json| serde_json::from_str(json).ok())
        .unwrap_or_default()
}
