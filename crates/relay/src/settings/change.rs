//! The changes that operators make to the settings while the relay runs.
//!
//! A [`Change`] sets or clears one *entry*, such as a key or a kind, of one [`Subject`]. Its serialised form
//! is part of the stored format.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use esker_nostr::{
    EventId, PublicKey,
    nip19::{self, Entity},
    text::has_secret_key,
};
use ipnet::IpNet;
use rpds::HashTrieMapSync;
use serde::{Deserialize, Serialize};

const TEXT_CHARS_MAX: usize = 2000;

const WORD_CHARS_MAX: usize = 100;

/// If the relay is behind a proxy that it does not know, all clients seem to come from these.
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// The entries of [`Subject::Relay`] whose values are free text.
pub(super) const TEXTS: [&str; 3] = ["name", "description", "icon"];

/// The entry of [`Subject::Relay`] that says who may write. Its value is `ALL` or `ALLOWED`.
pub(crate) const WRITERS: &str = "writers";
/// The entry that says who may read, with the same values.
pub(crate) const READERS: &str = "readers";
/// The value that admits everybody.
pub(crate) const ALL: &str = "all";
/// The value that admits only the allowed authors.
pub(crate) const ALLOWED: &str = "allowed";

/// The things that a change can be about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// An author, by public key.
    Author,
    /// An event, by id.
    Event,
    /// A kind of events.
    Kind,
    /// An address or a network of clients.
    Address,
    /// The relay itself: its `name`, `description` or `icon`, or its `writers` or `readers`.
    Relay,
    /// A role of operators, by its id: a named set of the management API's methods (NIP-86).
    Role,
    /// A right. Its entry is the holder, a space, and the role or method that is given, such as `moderator banpubkey`.
    Right,
    /// The quarantined events of a ban or a removal, by the number of that change. Denying them deletes them
    /// forever.
    Quarantine,
    /// A word or a phrase in the content of events, in lower case.
    Word,
    /// The relay's own move of events into the quarantine, because a retention setting or the clock may be wrong, or
    /// back out of it. This only appears in the history, and operators cannot change it.
    Removal,
}

impl Subject {
    const NAMES: [(&str, Self); 10] = [
        ("author", Self::Author),
        ("event", Self::Event),
        ("kind", Self::Kind),
        ("address", Self::Address),
        ("relay", Self::Relay),
        ("role", Self::Role),
        ("right", Self::Right),
        ("quarantine", Self::Quarantine),
        ("word", Self::Word),
        ("removal", Self::Removal),
    ];

    /// Returns the subject with this name in the console's forms.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let mut known = Self::NAMES.into_iter();
        known
            .find(|(known, _)| *known == name)
            .map(|(_, subject)| subject)
    }

    /// Returns the subject's name in the console's forms.
    pub fn name(self) -> &'static str {
        let mut known = Self::NAMES.into_iter();
        known
            .find(|(_, known)| *known == self)
            .map_or("", |(name, _)| name)
    }
}

/// The setting of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Value {
    /// It is allowed, for this reason.
    Allowed(String),
    /// It is denied, for this reason.
    Denied(String),
    /// A text of the relay, or about a role.
    Text(String),
}

impl Value {
    /// Returns the reason or the text.
    pub fn text(&self) -> &str {
        let (Self::Allowed(text) | Self::Denied(text) | Self::Text(text)) = self;
        text
    }
}

/// A change of one entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The kind of thing that is changed.
    pub subject: Subject,
    /// The key, id, kind, address or name, in its normalised form.
    pub entry: String,
    /// The new setting, or `None` to leave the entry to the configuration.
    pub value: Option<Value>,
}

impl Change {
    /// A change of one entry.
    pub fn new(subject: Subject, entry: impl Into<String>, value: Option<Value>) -> Self {
        Self {
            subject,
            entry: entry.into(),
            value,
        }
    }

    /// True if it denies its entry.
    pub(crate) fn denies(&self) -> bool {
        matches!(self.value, Some(Value::Denied(_)))
    }

    fn has_fitting_value(&self) -> bool {
        match (self.subject, &self.value) {
            // Quarantined events can only be denied, which deletes them. Only the relay itself records removals.
            (Subject::Quarantine, _) => self.denies(),
            (Subject::Removal, _) => false,
            // Any other entry can be cleared.
            (_, None) => true,
            // A right is revoked by clearing it, and cannot be denied.
            (Subject::Right, Some(value)) => matches!(value, Value::Allowed(_)),
            // The relay and roles take only texts. All other subjects are only allowed or denied.
            (subject, Some(value)) => {
                matches!(subject, Subject::Relay | Subject::Role) == matches!(value, Value::Text(_))
            }
        }
    }

    /// Validates the change, and normalises its entry to the form in which it is stored. The error says what
    /// is wrong.
    pub fn checked(mut self) -> Result<Self, String> {
        if !self.has_fitting_value() {
            return Err(format!(
                "this decision does not apply to a {}",
                self.subject.name()
            ));
        }

        self.entry = self.normalised_entry()?;
        self.check_texts()?;
        Ok(self)
    }

    fn normalised_entry(&self) -> Result<String, String> {
        let entry = self.entry.trim();
        Ok(match self.subject {
            Subject::Author => author(entry)?.to_string(),
            Subject::Event => event(entry)?.to_string(),
            Subject::Kind => kind(entry)?.to_string(),
            Subject::Word => word(entry)?,
            Subject::Address => {
                let network = network(entry)?;
                if self.denies() && LOOPBACK.iter().any(|address| network.contains(address)) {
                    // Nobody could then undo the ban, and behind a proxy nobody could connect.
                    return Err(format!("`{network}` contains the address of this machine"));
                }
                network.to_string()
            }
            Subject::Role => {
                if entry.is_empty() || entry.contains(char::is_whitespace) {
                    return Err(format!(
                        "`{entry}` is not a valid role id: it must be a single word"
                    ));
                }
                entry.to_owned()
            }
            Subject::Right => {
                // A holder that is not a key is the id of a role, and stays as it is.
                let (holder, right) = entry.split_once(' ').unwrap_or((entry, ""));
                let holder = author(holder).map_or_else(|_| holder.to_owned(), |key| key.to_string());
                format!("{holder} {}", right.trim())
            }
            Subject::Relay => {
                check_relay_setting(entry, self.value.as_ref().map(Value::text))?;
                entry.to_owned()
            }
            Subject::Quarantine | Subject::Removal => {
                let number = entry.parse::<i64>();
                number
                    .map_err(|_| format!("`{entry}` is not the number of a change"))?
                    .to_string()
            }
        })
    }

    /// Refuses a secret key in the entry or the value, and a value that is too long.
    fn check_texts(&self) -> Result<(), String> {
        let texts = [&*self.entry, self.value.as_ref().map_or("", Value::text)];
        if texts.iter().any(|text| has_secret_key(text)) {
            return Err(
                "the text contains a secret key (`nsec1…`), which every operator could then read".into(),
            );
        }

        let length = self
            .value
            .as_ref()
            .map_or(0, |value| value.text().chars().count());
        if length > TEXT_CHARS_MAX {
            return Err(format!(
                "the text is too long: {length} characters, the limit is {TEXT_CHARS_MAX}"
            ));
        }
        Ok(())
    }
}

/// Checks an entry of [`Subject::Relay`], and its new value unless the change clears it.
fn check_relay_setting(entry: &str, value: Option<&str>) -> Result<(), String> {
    match entry {
        WRITERS | READERS if value.is_none_or(|value| [ALL, ALLOWED].contains(&value)) => Ok(()),
        WRITERS | READERS => Err(format!("`{entry}` must be `{ALL}` or `{ALLOWED}`")),
        _ if TEXTS.contains(&entry) => value.map_or(Ok(()), |text| check_shown_text(entry, text)),
        _ => Err(format!("the relay has no setting named `{entry}`")),
    }
}

/// Checks a value for one of the [`TEXTS`], which clients show (RELAY-261).
fn check_shown_text(entry: &str, text: &str) -> Result<(), String> {
    let is_url = ["https://", "http://", "data:image/"].iter().any(|scheme| {
        let rest = text.strip_prefix(scheme);
        rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(char::is_whitespace))
    });
    match entry {
        "name" if text.trim().is_empty() => Err("the relay's name must not be empty".into()),
        "icon" if !text.is_empty() && !is_url => {
            Err("the icon must be a URL such as https://example.com/icon.png, or empty".into())
        }
        _ => Ok(()),
    }
}

/// Parses a public key. The error explains what is wrong with the text.
pub fn author(text: &str) -> Result<PublicKey, String> {
    text.parse()
        .map_err(|_| nip19::explain_invalid(text, Entity::Key))
}

/// Parses the id of an event. The error explains what is wrong with the text.
pub fn event(text: &str) -> Result<EventId, String> {
    text.parse()
        .map_err(|_| nip19::explain_invalid(text, Entity::Event))
}

pub(crate) fn kind(text: &str) -> Result<u16, String> {
    text.parse()
        .map_err(|_| format!("`{text}` is not a valid kind: expected a number from 0 to 65535"))
}

/// Validates a word or phrase, and returns it in lower case.
fn word(text: &str) -> Result<String, String> {
    if !(1..=WORD_CHARS_MAX).contains(&text.chars().count()) || text.contains(char::is_control) {
        return Err(format!(
            "a word or phrase must have 1 to {WORD_CHARS_MAX} characters, on one line"
        ));
    }
    Ok(text.to_lowercase())
}

/// Parses an IP address or a network.
pub(crate) fn network(text: &str) -> Result<IpNet, String> {
    let address = text
        .parse::<IpAddr>()
        .map(|address| IpNet::from(address.to_canonical()));
    let network = address.or_else(|_| text.parse::<IpNet>().map(|network| canonical(network.trunc())));
    network.map_err(|_| {
        format!(
            "`{text}` is not a valid IP address or network; use a form such as `203.0.113.7` or \
             `203.0.113.0/24`"
        )
    })
}

/// Converts an IPv4-mapped IPv6 network to IPv4, which is the form in which the relay sees its clients'
/// addresses.
fn canonical(network: IpNet) -> IpNet {
    let v4 = network.network().to_canonical();
    // The first 96 bits of a mapped address are the prefix `::ffff:0:0/96`.
    let length = network
        .prefix_len()
        .checked_sub(96)
        .filter(|_| v4.is_ipv4() && network.addr().is_ipv6());
    length
        .and_then(|length| IpNet::new(v4, length).ok())
        .unwrap_or(network)
}

/// Whoever makes a change or opens the console.
///
/// It is stored as the key in hexadecimal, or as an empty string for `Local`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Operator {
    /// The holder of a key.
    Key(PublicKey),
    /// Somebody who can open the store, with a command or with a link from `esker admin`.
    Local,
}

impl Operator {
    pub(crate) fn key(self) -> Option<PublicKey> {
        match self {
            Self::Key(key) => Some(key),
            Self::Local => None,
        }
    }
}

impl From<String> for Operator {
    fn from(text: String) -> Self {
        PublicKey::from_hex(&text).map_or(Self::Local, Self::Key)
    }
}

impl From<Operator> for String {
    fn from(operator: Operator) -> Self {
        match operator {
            Operator::Key(key) => key.to_string(),
            Operator::Local => Self::new(),
        }
    }
}

/// A value for each entry of each [`Subject`]. The array's index is `subject as usize`.
pub(super) type BySubject<V> = [HashTrieMapSync<Arc<str>, V>; Subject::NAMES.len()];

/// The *holder* of an entry, which is its first word. For a right, that is the key or role that has it.
pub(super) fn holder_of(entry: &str) -> &str {
    entry.split_once(' ').map_or(entry, |(holder, _)| holder)
}

/// Returns the key that an entry is about: an author, or the holder of a right unless that is a role.
pub(crate) fn key_of(subject: Subject, entry: &str) -> Option<PublicKey> {
    matches!(subject, Subject::Author | Subject::Right).then(|| PublicKey::from_hex(holder_of(entry)))?
}
