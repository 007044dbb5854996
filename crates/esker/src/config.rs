//! The effective configuration. Flags override `ESKER_*` variables, which override the TOML file and then the defaults.
//! Each value knows its origin.

mod checks;
mod conflicts;
mod deprecated;
mod file;
mod foreign;
mod keys;
mod render;
mod spelling;

pub(crate) use foreign::translate;
pub(crate) use keys::is_reloaded;
pub(crate) use render::reference;

use std::{
    env, fmt,
    net::{SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use esker_events_api::Indexes;
use esker_nostr::PublicKey;
use keys::{Default, KEYS, Key, Kind};

use crate::{
    exit::Usage,
    secrets::{redact_url, without_password},
    suggestion::{did_you_mean, nearest},
};

/// The variable with a lock's fence, which `lock run` sets for its command. It is no configuration key.
pub(crate) const FENCE: &str = "ESKER_FENCE";

/// The same for the program of `queue work`: its job's id, attempt and token.
pub(crate) const OF_JOB: [&str; 3] = ["ESKER_JOB_ID", "ESKER_ATTEMPT", "ESKER_TOKEN"];

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[serde(untagged)]
pub(crate) enum Value {
    /// Text, or one of several words.
    Text(String),
    /// A whole number.
    Integer(i64),
    /// `true` or `false`.
    Bool(bool),
}

/// The origin of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The default, as nothing sets the key.
    Default,
    /// A file and a line number.
    File(PathBuf, usize),
    /// An environment variable.
    Variable(String),
    /// A flag.
    Flag(String),
    /// The default of another relay, whose configuration leaves the value out.
    Foreign(&'static str),
}

/// The origins of a configuration, from which it can be loaded again.
#[derive(Debug, Default, Clone)]
pub(crate) struct Sources {
    /// The file that the user names.
    pub(crate) file: Option<PathBuf>,
    /// Triples of flag, key and value.
    pub(crate) flags: Vec<(String, &'static str, String)>,
    /// The `KEY=VALUE` arguments of `--set`.
    pub(crate) sets: Vec<String>,
    /// True if the variables mean another relay of this process.
    pub(crate) without_variables: bool,
    /// The working folder of the service that runs with this configuration.
    pub(crate) service_folder: Option<PathBuf>,
}

impl Sources {
    /// True if the command line names a store.
    pub(crate) fn sets_store(&self) -> bool {
        let flags = self.flags.iter().map(|(_, key, _)| *key);
        let sets = self.sets.iter().filter_map(|set| set.split('=').next());
        flags.chain(sets).any(|key| key.trim() == "store")
    }
}

/// The value of one key, with its origin.
#[derive(Debug, Clone)]
struct Setting {
    value: Value,
    origin: Origin,
}

/// The effective configuration.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    file: Option<PathBuf>,
    service_folder: Option<PathBuf>,
    keys: &'static [Key],
    // In the order of the keys.
    settings: Vec<Setting>,
    /// The tables that a file may have several times, such as `[[mirror]]`. Each has keys of its own.
    tables: Vec<(&'static str, Self)>,
}

/// All errors of a configuration, so that the user can correct them at once.
#[derive(Debug, Default)]
struct Problems(Vec<String>);

impl Config {
    fn defaults() -> Self {
        Self::of(&KEYS)
    }

    /// The default values of these keys.
    fn of(keys: &'static [Key]) -> Self {
        let settings = keys.iter().map(|key| Setting::from_default(key.default));
        Self {
            file: None,
            service_folder: None,
            keys,
            settings: settings.collect(),
            tables: Vec::new(),
        }
    }

    /// The tables with this name, in the order of the file.
    pub(crate) fn tables(&self, name: &str) -> impl Iterator<Item = &Self> {
        let tables = self.tables.iter().filter(move |(of, _)| *of == name);
        tables.map(|(_, table)| table)
    }

    fn find(&self, name: &str) -> Option<(usize, &'static Key)> {
        self.keys.iter().enumerate().find(|(_, key)| key.name == name)
    }

    /// Loads the configuration as it is now. Without a file, it reads ./esker.toml if that exists.
    pub(crate) fn load(sources: &Sources) -> Result<Self, Usage> {
        let mut config = Self::defaults();
        let mut problems = Problems::default();
        config.service_folder.clone_from(&sources.service_folder);
        let default_file = Path::new("esker.toml");
        if let Some(path) = sources
            .file
            .as_deref()
            .or_else(|| default_file.exists().then_some(default_file))
        {
            let text = esker_terminal::text::read_file(path)
                .map_err(|error| Usage(format!("cannot read {}: {error}", path.display())))?;
            file::read(&text, path, &mut config, &mut problems);
            config.file = Some(path.to_owned());
        }
        let variables = env::vars_os().filter(|_| !sources.without_variables);
        config.read_variables(
            variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value))),
            &mut problems,
        );
        for (flag, key, value) in &sources.flags {
            config.set_text(key, value, Origin::Flag(flag.clone()), &mut problems);
        }
        for set in &sources.sets {
            match set.split_once('=') {
                Some((key, value)) => {
                    config.set_text(
                        key.trim(),
                        value.trim(),
                        Origin::Flag(format!("--set {}", key.trim())),
                        &mut problems,
                    );
                }
                None => problems.0.push(format!("--set {set}: expected KEY=VALUE")),
            }
        }
        // A refused value has left its default in place, which nobody chose.
        if problems.0.is_empty() {
            config.check_conflicts(&mut problems);
        }
        if problems.0.is_empty() {
            Ok(config)
        } else {
            Err(Usage(problems.0.join("\n       ")))
        }
    }

    /// The valid values in the text of a file.
    pub(crate) fn of_text(text: &str, path: &Path) -> Self {
        let mut config = Self::defaults();
        file::read(text, path, &mut config, &mut Problems::default());
        config
    }

    /// The names of the keys and tables whose values differ from those of another configuration.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        let values = |config: &Self| -> Vec<Value> {
            config
                .settings
                .iter()
                .map(|setting| setting.value.clone())
                .collect()
        };
        let keys = self.keys.iter().zip(values(self).into_iter().zip(values(other)));
        let keys = keys
            .filter(|(_, (own, other))| own != other)
            .map(|(key, _)| key.name);
        let tables = |config: &Self, name: &str| config.tables(name).map(values).collect::<Vec<_>>();
        let names = keys::TABLES.iter().map(|table| table.name);
        keys.chain(names.filter(|name| tables(self, name) != tables(other, name)))
            .collect()
    }

    /// The value of a text key.
    pub(crate) fn text(&self, name: &str) -> &str {
        match &self.setting(name).value {
            Value::Text(text) => text,
            _ => unreachable!("`{name}` is text in the table of keys"),
        }
    }

    /// The value of a text key, or `None` if it is empty.
    pub(crate) fn some_text(&self, name: &str) -> Option<String> {
        Some(self.text(name))
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    }

    /// The value of a number key.
    pub(crate) fn integer(&self, name: &str) -> u64 {
        match self.setting(name).value {
            Value::Integer(number) => {
                u64::try_from(number).expect("the table of keys allows no negative numbers")
            }
            _ => unreachable!("`{name}` is a whole number in the table of keys"),
        }
    }

    /// The value of a `true` or `false` key.
    pub(crate) fn bool(&self, name: &str) -> bool {
        match self.setting(name).value {
            Value::Bool(value) => value,
            _ => unreachable!("`{name}` is `true` or `false` in the table of keys"),
        }
    }

    /// The values of a section as a struct whose fields have the names of its keys.
    pub(crate) fn section<T: serde::de::DeserializeOwned>(&self, section: &str) -> T {
        let values = self.keys.iter().zip(&self.settings).filter_map(|(key, setting)| {
            let (of, name) = key.section_and_name();
            Some((name.to_owned(), serde_json::to_value(&setting.value).ok()?)).filter(|_| of == section)
        });
        serde_json::from_value(values.collect::<serde_json::Map<_, _>>().into())
            .expect("the table of keys has all fields of the section, with fitting ranges")
    }

    /// The content of the relay's information document.
    pub(crate) fn info(&self) -> esker_relay::Info {
        let text = |name: &str| self.text(&format!("relay.{name}")).to_owned();
        esker_relay::Info {
            name: text("name"),
            description: text("description"),
            url: text("url"),
            other_urls: self.entries("relay.other_urls").map(str::to_owned).collect(),
            icon: text("icon"),
            banner: text("banner"),
            color: text("color"),
            pubkey: self
                .authors("relay.pubkey")
                .first()
                .map(ToString::to_string)
                .unwrap_or_default(),
            contact: text("contact"),
            posting_policy: text("posting_policy"),
            terms_of_service: text("terms_of_service"),
            privacy_policy: text("privacy_policy"),
        }
    }

    /// The optional indexes.
    pub(crate) fn indexes(&self) -> Indexes {
        let indexes = Indexes::default().author_tags(self.bool("sqlite.index_author_tags"));
        self.entries("events.indexed_tags").fold(indexes, Indexes::tag)
    }

    /// The entries of a list.
    pub(crate) fn entries(&self, name: &str) -> impl Iterator<Item = &str> {
        checks::entries(self.text(name))
    }

    /// The public keys of a list.
    pub(crate) fn authors(&self, name: &str) -> Vec<PublicKey> {
        checks::parse_authors(self.text(name)).expect("the check of the key has accepted them")
    }

    /// The kinds of a list.
    pub(crate) fn kinds(&self, name: &str) -> Vec<u16> {
        checks::parse_kinds(self.text(name)).expect("the check of the key has accepted them")
    }

    /// The configuration file that was read.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The place of the path in a key. A relative one that leads to nothing here means what it does to the
    /// service, if this is the service's configuration.
    pub(crate) fn locate(&self, name: &str, path: PathBuf) -> PathBuf {
        let is_flag = matches!(self.setting(name).origin, Origin::Flag(_));
        match &self.service_folder {
            Some(folder) if !is_flag && !path.exists() => folder.join(path),
            _ => path,
        }
    }

    /// The folder in which a relay with this key's value probably runs: the service's, or that of the file.
    pub(crate) fn home_of(&self, name: &str) -> Option<&Path> {
        let home = self.service_folder.as_deref().or_else(|| self.file()?.parent());
        home.filter(|_| matches!(self.setting(name).origin, Origin::Default | Origin::File(..)))
    }

    /// The keys that flags set, as `key=value`.
    #[cfg(feature = "bench")]
    pub(crate) fn set_by_flags(&self) -> impl Iterator<Item = String> {
        let flags = self
            .keys
            .iter()
            .zip(&self.settings)
            .filter(|(_, setting)| matches!(setting.origin, Origin::Flag(_)));
        flags.map(|(key, setting)| match &setting.value {
            Value::Text(text) => format!("{}={text}", key.name),
            value => format!("{}={value}", key.name),
        })
    }

    /// Returns `true` if the user sets the key.
    pub(crate) fn is_chosen(&self, name: &str) -> bool {
        self.setting(name).origin != Origin::Default
    }

    /// The names of the keys and tables that the user sets.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &'static str> {
        let keys = self.keys.iter().map(|key| key.name);
        let tables = keys::TABLES.iter().map(|table| table.name);
        keys.filter(|name| self.is_chosen(name))
            .chain(tables.filter(|name| self.tables(name).next().is_some()))
    }

    /// The address on which the relay listens.
    pub(crate) fn listen(&self) -> anyhow::Result<SocketAddr> {
        let address = self.text("listen").to_socket_addrs()?.next();
        address.context("`listen` does not resolve to an address")
    }

    fn setting(&self, name: &str) -> &Setting {
        let (index, _) = self.find(name).expect("a name in the table of keys");
        &self.settings[index]
    }

    fn read_variables(
        &mut self,
        variables: impl Iterator<Item = (String, std::ffi::OsString)>,
        problems: &mut Problems,
    ) {
        let set = variables.filter(|(name, _)| {
            name.starts_with("ESKER_") && name != FENCE && !OF_JOB.contains(&name.as_str())
        });
        for (name, value) in set {
            let Some(key) = KEYS.iter().find(|key| key.variable() == name) else {
                // Unknown variables are no errors: container platforms set some for a service named `esker`, such as
                // `ESKER_SERVICE_HOST`.
                if let Some(near) = nearest(&name, KEYS.iter().map(keys::Key::variable)) {
                    eprintln!("warning: {name} does not match any configuration key; did you mean {near}?");
                }
                continue;
            };
            match value.to_str() {
                Some(value) => self.set_text(key.name, value, Origin::Variable(name), problems),
                None => problems.0.push(format!("{name}: the value is not UTF-8")),
            }
        }
    }

    /// Sets a key from the text of a flag or a variable.
    fn set_text(&mut self, name: &str, text: &str, origin: Origin, problems: &mut Problems) {
        let Some((_, key)) = self.find(name) else {
            problems.unknown(self.keys, &origin, name);
            return;
        };
        self.set_read(name, key.read_text(text), origin, problems);
    }

    /// Sets a key to the result of reading a value for it.
    fn set_read(&mut self, name: &str, read: Result<Value, String>, origin: Origin, problems: &mut Problems) {
        match read {
            Ok(value) => self.set(name, value, origin, problems),
            Err(why) => problems.0.push(format!("{origin}: `{name}` {why}")),
        }
    }

    /// Sets a key if it accepts the value.
    fn set(&mut self, name: &str, value: Value, origin: Origin, problems: &mut Problems) {
        let Some((index, key)) = self.find(name) else {
            problems.unknown(self.keys, &origin, name);
            return;
        };
        let refusal = match (key.kind, &value) {
            (Kind::Text(_, check), Value::Text(text)) => check(text).err().map(|why| match name {
                // Nobody can tell where the password is in a mistyped list of URLs.
                "postgres.read_urls" | "outbound.proxy" => format!("`{name}` is not valid: {why}"),
                "url" => format!("`{name}` cannot be `{}`: {why}", redact_url(text)),
                _ => format!("`{name}` cannot be `{}`: {why}", without_password(text)),
            }),
            (Kind::Choice(choices), Value::Text(text)) if choices.contains(&text.as_str()) => None,
            (Kind::Choice(choices), Value::Text(text)) => {
                let near = nearest(text, choices.iter().map(|&choice| choice.to_owned()));
                Some(format!(
                    "`{name}` takes {}, not `{text}`{}",
                    key.kind.describe(),
                    did_you_mean(near)
                ))
            }
            (Kind::Integer(min, max), Value::Integer(number)) if (min..=max).contains(number) => None,
            (Kind::Bool, Value::Bool(_)) => None,
            (_, value) => Some(format!("`{name}` takes {}, not {value}", key.describe())),
        };
        match refusal {
            Some(refusal) => problems.0.push(format!("{origin}: {refusal}")),
            None => self.settings[index] = Setting { value, origin },
        }
    }
}

impl Problems {
    /// Adds the error for an unknown key.
    fn unknown(&mut self, keys: &[Key], origin: &Origin, name: &str) {
        // The name may be right, but without its section or in a wrong one.
        let bare = name.rsplit('.').next().unwrap_or(name);
        let same = keys.iter().filter(|key| key.section_and_name().1 == bare);
        let near = same
            .min_by_key(|key| strsim::damerau_levenshtein(name, key.name))
            .map(|key| key.name.to_owned())
            .or_else(|| nearest(name, keys.iter().map(|key| key.name.to_owned())));
        self.0
            .push(format!("{origin}: unknown key `{name}`{}", did_you_mean(near)));
    }
}

impl Setting {
    fn from_default(default: Default) -> Self {
        let value = match default {
            Default::Text(text) => Value::Text(text.to_owned()),
            Default::Integer(number) => Value::Integer(number),
            Default::Bool(value) => Value::Bool(value),
        };
        Self {
            value,
            origin: Origin::Default,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Foreign(relay) => write!(f, "the default of {relay}"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Variable(name) | Self::Flag(name) => f.write_str(name),
        }
    }
}

/// In the syntax of TOML.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => toml::Value::String(text.clone()).fmt(f),
            Self::Integer(number) => number.fmt(f),
            Self::Bool(value) => value.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests;
