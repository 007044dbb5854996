//! Turns the owners' relay lists into the relays to ask (RELAY-248, 249).

use std::collections::{BTreeMap, BTreeSet};

use esker_events_api::Error;
use esker_external::is_private_host;
use esker_nostr::{Event, EventFields as _, Filter, PublicKey, kind, nip19::npub, text::printable};
use esker_support::redact;

use super::report::{HistoryReport, RelayReport, RelayState};
use crate::{
    kinds::{MESSAGE_RELAYS, MUTE_LIST, PROFILE_AND_LISTS, ZAP_RECEIPT},
    node::Node,
    settings::{OWNERS_MAX, Settings},
    text::excerpt,
    url::{OwnUrls, Url},
};

const ENTRIES_PER_LIST: usize = 12;
const SOURCES_MAX: usize = 48;
const URL_BYTES_MAX: usize = 200;

/// The kinds of the mentions that are fetched. A filter without kinds would also ask for private messages, and for the
/// follow list of every follower.
pub(super) const MENTIONS: [u16; 33] = [
    1, 6, 7, 8, 16, 20, 21, 22, 24, 42, 1018, 1063, 1068, 1111, 1222, 1244, 1311, 1617, 1618, 1621, 1622,
    1630, 1631, 1632, 1633, 9321, 9735, 9802, 30_023, 31_922, 31_923, 31_925, 34_235,
];
/// The kinds that can name an owner only in `P`: comments (NIP-22), spoken comments, and the receipts of the owner's zaps.
const ROOT_MENTIONS: [u16; 3] = [1111, 1244, ZAP_RECEIPT];

type Owners = BTreeSet<PublicKey>;

/// A relay to ask.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) url: String,
    /// The URL without the secrets that an operator may have put into it.
    pub(super) name: String,
    pub(super) may_be_private: bool,
    /// The owners whose lists, events and mentions are fetched here.
    lists_of: Owners,
    events_of: Owners,
    pub(super) mentions_of: Owners,
}

impl Source {
    /// The filter for the owners' lists. It includes their withdrawals, which apply to the copies from other relays.
    pub(super) fn lists(&self) -> Filter {
        let kinds = PROFILE_AND_LISTS
            .into_iter()
            .chain([kind::DELETION, kind::VANISH]);
        Filter::default()
            .authors(self.lists_of.iter().copied())
            .kinds(kinds)
    }

    pub(super) fn mute_lists(&self) -> Filter {
        Filter::default()
            .authors(self.lists_of.iter().copied())
            .kinds([MUTE_LIST])
    }

    pub(super) fn filters(&self) -> Vec<Filter> {
        let events =
            (!self.events_of.is_empty()).then(|| Filter::default().authors(self.events_of.iter().copied()));
        [self.lists()]
            .into_iter()
            .chain(events)
            .chain(mentions(&self.mentions_of))
            .collect()
    }
}

/// The filters for the mentions of some owners.
pub(super) fn mentions<'o>(owners: impl IntoIterator<Item = &'o PublicKey>) -> Vec<Filter> {
    let keys: Vec<_> = owners.into_iter().map(ToString::to_string).collect();
    if keys.is_empty() {
        return Vec::new();
    }
    let filter = |name, kinds: &[u16]| {
        Filter::default()
            .kinds(kinds.iter().copied())
            .tag(name, keys.iter().map(String::as_str))
    };
    vec![filter('p', &MENTIONS), filter('P', &ROOT_MENTIONS)]
}

/// What the settings and the stored relay lists ask for.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The sources by their normalised URLs.
    pub(super) sources: BTreeMap<String, Source>,
    /// The entries that were refused, and the notes about what no source has.
    pub(super) report: HistoryReport,
}

impl Plan {
    pub(super) async fn read(node: &Node) -> Result<Self, Error> {
        let settings = node.snapshot();
        let lists = node
            .lists_of(&settings.owners(), &[kind::RELAY_LIST, MESSAGE_RELAYS])
            .await?;
        Ok(Self::new(&settings, &lists))
    }

    fn new(settings: &Settings, lists: &[Event]) -> Self {
        let personal = &settings.rules.personal;
        let owners = settings.owners();
        let mut plan = Self::default();
        for url in &personal.lookup_relays {
            let source = Source {
                url: url.clone(),
                name: redact::url(url),
                may_be_private: true,
                lists_of: owners.iter().copied().collect(),
                ..Source::default()
            };
            plan.sources.extend(
                Url::websocket(url)
                    .filter(|_| !owners.is_empty())
                    .map(|url| (url.for_clients(), source)),
            );
        }

        let gaps = &mut plan.report.gaps;
        if owners.is_empty() {
            gaps.push("the relay has no owner; set `relay.pubkey`".to_owned());
        }
        if settings.members().nth(OWNERS_MAX).is_some() {
            gaps.push(format!(
                "only the lists of {OWNERS_MAX} allowed authors are followed"
            ));
        }

        for owner in owners {
            let list = |wanted| {
                lists
                    .iter()
                    .find(|list| (list.pubkey(), list.kind()) == (owner, wanted))
            };
            plan.add_owner(settings, owner, list(kind::RELAY_LIST), list(MESSAGE_RELAYS));
        }
        plan
    }

    fn add_owner(
        &mut self,
        settings: &Settings,
        owner: PublicKey,
        relays: Option<&Event>,
        inboxes: Option<&Event>,
    ) {
        let personal = &settings.rules.personal;
        if relays.is_none() {
            self.report.gaps.push(format!(
                "the relay list of {} is not known; add this relay to that list in a client, or set `personal.lookup_relays`",
                npub(owner)
            ));
        }

        let takes_mentions = settings.rules.accept_replies || !settings.limits_writers();
        let mut read_relays = Vec::new();
        for (url, marker) in self.entries(settings, relays, "r") {
            if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&url) {
                self.refuse(&url, &format!("at most {SOURCES_MAX} relays are asked"));
                continue;
            }
            let source = self.sources.entry(url.clone()).or_insert_with(|| Source {
                url: url.clone(),
                name: url.clone(),
                may_be_private: personal.allow_private_addresses,
                ..Source::default()
            });
            source.lists_of.insert(owner);
            // An entry without a marker is for both (NIP-65).
            if marker != "read" && personal.fetch_history {
                source.events_of.insert(owner);
            }
            if marker != "write" && personal.fetch_history {
                source.mentions_of.extend(takes_mentions.then_some(owner));
                read_relays.push(url);
            }
        }

        // Messages of NIP-04 go to the read relays, and those of NIP-17 to the relays of their own list. Without such
        // relays, clients send both to the read relays.
        let inboxes = self.entries(settings, inboxes.filter(|_| personal.fetch_history), "relay");
        let at_read_relays = if inboxes.is_empty() {
            format!("{},{}", kind::DIRECT_MESSAGE, kind::GIFT_WRAP)
        } else {
            kind::DIRECT_MESSAGE.to_string()
        };
        let inboxes = inboxes
            .into_iter()
            .map(|(url, _)| (url, kind::GIFT_WRAP.to_string()));
        for (url, kinds) in inboxes.chain(read_relays.into_iter().map(|url| (url, at_read_relays.clone()))) {
            let command =
                format!(r##"esker sync --key-file FILE '{url}' '{{"kinds":[{kinds}],"#p":["{owner}"]}}'"##);
            if !self.report.message_commands.contains(&command) {
                self.report.message_commands.push(command);
            }
        }
    }

    /// Returns the normalised URL and the marker of each usable entry of a list, and reports the others.
    fn entries<'l>(
        &mut self,
        settings: &Settings,
        list: Option<&'l Event>,
        name: &str,
    ) -> Vec<(String, &'l str)> {
        let own = OwnUrls::new(&settings.rules.info.url, &settings.rules.info.other_urls);
        let tags = list
            .into_iter()
            .flat_map(Event::tags)
            .filter(|tag| tag.name() == name);
        let mut entries: Vec<_> = tags
            .map(|tag| (tag.value().unwrap_or_default(), tag.get(2).unwrap_or_default()))
            .collect();
        if let Some((first, _)) = entries.get(ENTRIES_PER_LIST) {
            let reason = format!(
                "the list has {} entries, and is read only up to this one",
                entries.len()
            );
            self.refuse(first, &reason);
            entries.truncate(ENTRIES_PER_LIST);
        }

        let mut usable = Vec::new();
        for (text, marker) in entries {
            let Some(url) = parse(text) else {
                self.refuse(text, "this is not a valid relay URL");
                continue;
            };
            if own.all().any(|own| own.has_server_of(&url)) {
                continue;
            }

            let normal = url.for_clients();
            let is_allowed = settings.rules.personal.allow_private_addresses
                || self
                    .sources
                    .get(&normal)
                    .is_some_and(|source| source.may_be_private);
            if is_allowed || !is_private_host(&url.host()) {
                usable.push((normal, marker));
            } else {
                self.refuse(
                    &normal,
                    "its address is private; `personal.allow_private_addresses` allows that",
                );
            }
        }
        usable
    }

    fn refuse(&mut self, entry: &str, reason: &str) {
        let report = RelayReport::new(
            printable(&excerpt(entry, URL_BYTES_MAX)),
            RelayState::Refused,
            reason,
        );
        if !self.report.relays.contains(&report) {
            self.report.relays.push(report);
        }
    }
}

/// Parses an entry of a relay list. The result has no login and no character that is special inside a shell's quotes.
fn parse(text: &str) -> Option<Url> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/:._~%-[]".contains(&byte);
    Url::websocket(text.trim()).filter(|url| {
        let normal = url.for_clients();
        normal.len() <= URL_BYTES_MAX && normal.bytes().all(is_plain)
    })
}

#[cfg(test)]
mod tests {
    use esker_nostr::Keys;

    use super::*;
    use crate::settings::{Rules, tests::settings};

    fn plan(entries: &[String], edit: fn(&mut Rules)) -> Plan {
        let owner = Keys::from_seed(1);
        let settings = settings(|rules| {
            rules.info.pubkey = owner.public().to_string();
            rules.info.url = "wss://own.example".into();
            rules.operators.clear();
            rules.personal.fetch_history = true;
            edit(rules);
        });
        let tags: Vec<Vec<_>> = entries
            .iter()
            .map(|entry| ["r"].into_iter().chain(entry.split(' ')).collect())
            .collect();
        let strangers = Keys::from_seed(2).sign(10_002, 0, &[vec!["r", "wss://strangers.example"]], "");
        Plan::new(&settings, &[strangers, owner.sign(10_002, 0, &tags, "")])
    }

    #[test]
    fn relay_249_a_relay_list_is_normalised_and_its_unusable_entries_are_reported() {
        let entries = [
            "WSS://A.example:443/?token=1 read",
            "wss://a.example write",
            "wss://b.example/inbox/ read",
            "wss://own.example/",
            "ws://127.1:7447",
            "wss://nas.local",
            "https://c.example",
            "wss://me:secret@c.example",
            "wss://c.example/';reboot",
            "\u{1b}[2J",
        ]
        .map(String::from);

        let found = plan(&entries, |_| {});
        let roles = |(url, source): (&String, &Source)| {
            (url.clone(), source.events_of.len(), source.mentions_of.len())
        };
        let expected = [
            ("wss://a.example".to_owned(), 1, 1),
            ("wss://b.example/inbox".to_owned(), 0, 1),
        ];
        assert_eq!(Vec::from_iter(found.sources.iter().map(roles)), expected);
        assert!(found.sources.values().all(|source| !source.may_be_private));
        assert_eq!(found.report.relays.len(), 6);
        assert!(!found.report.is_complete() && !found.report.to_string().contains('\u{1b}'));

        let allowed = plan(&entries, |rules| rules.personal.allow_private_addresses = true);
        assert!(allowed.sources["ws://127.0.0.1:7447"].may_be_private);
        assert_eq!(allowed.sources.len(), 4);
    }

    #[test]
    fn relay_249_a_long_list_is_cut_and_that_is_reported() {
        let entries: Vec<_> = (0..500).map(|wanted| format!("wss://{wanted}.example")).collect();
        let found = plan(&entries, |_| {});
        assert_eq!(found.sources.len(), ENTRIES_PER_LIST);
        assert!(matches!(&*found.report.relays, [cut] if cut.detail.contains("500 entries")));
    }

    #[test]
    fn relay_248_many_authors_lead_to_20_owners_and_48_relays() {
        let authors: Vec<_> = (1..=30).map(Keys::from_seed).collect();
        let settings = settings(|rules| {
            rules.operators.clear();
            rules.lists.authors.allowed = authors.iter().map(Keys::public).collect();
        });
        let list = |author: &Keys| {
            let urls = [1, 2, 3].map(|wanted| format!("wss://{wanted}.example/{}", author.public()));
            author.sign(10_002, 0, &urls.each_ref().map(|url| vec!["r", url]), "")
        };

        let found = Plan::new(&settings, &authors.iter().map(list).collect::<Vec<_>>());
        assert_eq!(found.sources.len(), 48);
        assert_eq!(found.report.relays.len(), 20 * 3 - 48);
        assert!(
            found
                .report
                .to_string()
                .contains("only the lists of 20 allowed authors")
        );
    }

    /// The kinds, out of some, for which a relay with this marker is asked. A tag's name follows the kind of a mention.
    fn requested(marker: &str, edit: fn(&mut Rules)) -> String {
        let found = plan(&[format!("wss://a.example {marker}")], edit);
        let filters = found.sources["wss://a.example"].filters();
        let owner = Keys::from_seed(1).public().to_string();
        let own = [3, 5, 62, 1].map(|kind| (1, kind, ""));
        let mentions = [1, 9735, 3, 4, 1059].map(|kind| (2, kind, "p"));
        let roots = [1111, 9735, 1].map(|kind| (2, kind, "P"));

        let mut kinds = Vec::new();
        for (author, kind, name) in own.into_iter().chain(mentions).chain(roots) {
            let tags = (!name.is_empty()).then(|| vec![name, &*owner]);
            let event = Keys::from_seed(author).sign(kind, 0, tags.as_slice(), "");
            if filters.iter().any(|filter| filter.matches(&event)) {
                kinds.push(format!("{kind}{name}"));
            }
        }
        kinds.join(" ")
    }

    #[test]
    fn relay_248_the_marker_and_the_settings_decide_what_a_relay_is_asked_for() {
        let all = "3 5 62 1 1p 9735p 1111P 9735P";
        assert_eq!(requested("", |_| {}), all);
        assert_eq!(requested("write", |_| {}), "3 5 62 1");
        assert_eq!(requested("read", |_| {}), "3 5 62 1p 9735p 1111P 9735P");
        assert_eq!(
            requested("", |rules| rules.personal.fetch_history = false),
            "3 5 62"
        );
        assert_eq!(requested("", |rules| rules.lists.only_allowed = true), "3 5 62 1");
    }

    #[test]
    fn relay_249_only_the_thirteenth_entry_is_too_many() {
        let entries: Vec<_> = (1..=13).map(|number| format!("wss://{number}.example")).collect();
        for (length, refused) in [(12, 0), (13, 1)] {
            let found = plan(&entries[..length], |_| {});
            assert_eq!(found.sources.len(), 12);
            assert_eq!(found.report.relays.len(), refused);
        }
    }

    #[test]
    fn relay_249_the_relays_other_url_is_skipped_and_a_repeated_entry_is_reported_once() {
        let entries = ["ws://alias.example", "nonsense", "nonsense"].map(String::from);
        let found = plan(&entries, |rules| {
            rules.info.other_urls = vec!["wss://alias.example".into()];
        });
        assert!(found.sources.is_empty());
        assert_eq!(found.report.relays.len(), 1);
    }

    #[test]
    fn relay_248_the_first_of_20_owners_is_the_relays_own_key() {
        let mut authors: Vec<_> = (1..=21).map(|seed| Keys::from_seed(seed).public()).collect();
        authors.sort_unstable();
        for (count, has_gap) in [(20, false), (21, true)] {
            let last = authors[count - 1];
            let settings = settings(|rules| {
                rules.info.pubkey = last.to_string();
                rules.operators.clear();
                rules.lists.authors.allowed = authors[..count].iter().copied().collect();
            });
            assert_eq!(settings.owners(), [&[last][..], &authors[..19]].concat());
            let report = Plan::new(&settings, &[]).report.to_string();
            assert_eq!(report.contains("only the lists of 20"), has_gap, "{report}");
        }
    }

    #[test]
    fn relay_284_the_read_relays_are_asked_for_gift_wraps_only_without_a_usable_inbox() {
        let owner = Keys::from_seed(1);
        let settings = settings(|rules| {
            rules.info.pubkey = owner.public().to_string();
            rules.operators.clear();
            rules.personal.fetch_history = true;
        });
        let relays = [
            vec!["r", "wss://read.example", "read"],
            vec!["r", "wss://read.example"],
            vec!["r", "wss://write.example", "write"],
        ];

        for (inbox, expected) in [
            (
                "wss://inbox.example",
                &[
                    r#"inbox.example' '{"kinds":[1059]"#,
                    r#"read.example' '{"kinds":[4]"#,
                ][..],
            ),
            ("nonsense", &[r#"read.example' '{"kinds":[4,1059]"#]),
        ] {
            let lists = [
                owner.sign(10_002, 0, &relays, ""),
                owner.sign(10_050, 0, &[vec!["relay", inbox]], ""),
            ];
            let commands = Plan::new(&settings, &lists).report.message_commands;
            assert_eq!(commands.len(), expected.len(), "{commands:?}");
            for (command, part) in commands.iter().zip(expected) {
                assert!(command.contains(part), "{command}");
            }
        }
    }
}
