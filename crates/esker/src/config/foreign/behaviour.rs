//! The behaviour of the other relay that its file does not spell out. It is kept, or listed as a difference (RELAY-226).

use esker_relay::internal::Url;

use super::{
    Entry, Origin, PRIVATE_KINDS_KEY, Translator,
    mappings::{AbsenceRemark, KeyAssignment, STRFRY},
};

/// The ways in which Esker differs from both relays.
const ALWAYS: [&str; 2] = [
    "Esker carries out requests to vanish (NIP-62), also those among the events that you import, and answers searches (NIP-50)",
    "Esker has further limits, such as `limits.connections_per_ip`, `limits.idle_timeout_ms` and `events.query_secs`",
];

impl Translator<'_> {
    /// Sets the keys with which clients see what they saw before, and lists what still differs.
    pub(super) fn keep_behaviour(&mut self, entries: &[Entry]) {
        let relay = self.relay;
        for KeyAssignment { key, value } in relay.fixed_keys {
            self.values
                .set_text(key, value, Origin::Foreign(relay.name), &mut self.differences);
        }

        // strfry has one limit for filters with and without a `limit`.
        if relay.name == STRFRY.name && self.values.is_chosen("limits.limit_max") {
            let limit = self.values.integer("limits.limit_max").to_string();
            let origin = self.values.setting("limits.limit_max").origin.clone();
            self.values
                .set_text("limits.limit_default", &limit, origin, &mut self.differences);
        }

        for AbsenceRemark { setting, difference } in relay.differences_if_absent {
            if entries.iter().all(|entry| entry.name != *setting) {
                self.list_file_difference(&format!("without `{setting}`, {difference}"));
            }
        }
        for difference in relay.differences.iter().chain(&ALWAYS) {
            self.list_file_difference(difference);
        }
    }

    /// Lists what follows from the relay's URL, on which Esker depends more than the other relays do.
    pub(super) fn list_url_differences(&mut self) {
        let Some(url) = Url::websocket(self.values.text("relay.url")) else {
            let effect = match self.values.text(PRIVATE_KINDS_KEY) {
                "" => String::new(),
                kinds => format!(", so no recipient can read private messages (kinds {kinds})"),
            };
            let difference = format!(
                "`relay.url` is not set, because `{}` gives no URL. Until you set it to the relay's public URL, \
                 clients on other machines cannot authenticate{effect}",
                self.relay.url_setting
            );
            return self.list_file_difference(&difference);
        };

        // `pages` is the URL as HTTP, without its path.
        if url.pages().to_string().ends_with("//nostr.example.com") {
            self.list_file_difference("`relay.url` is the placeholder of the sample file; clients can authenticate only once it is the relay's public URL");
        }
        if !url.path().is_empty() {
            self.list_file_difference(
                "clients connect at the path of `relay.url`, so a proxy must forward that path unchanged",
            );
        }
    }
}
