//! The effective configuration. Flags override `ESKER_*` variables, which override the TOML file and then the defaults.
//! Each value knows its origin.
//!
//! - [`keys`] declares every key, and [`sections`] has the macro for that.
//! - [`Values`] holds a valid value for each key by its name. Files, variables and flags are read into it.
//! - [`Config`] has the same values as typed fields. It is deserialized from the finished [`Values`].

mod checks;
mod conflicts;
mod fields;
mod file;
mod foreign;
mod keys;
mod origin;
mod problems;
mod render;
pub(crate) mod sections;
mod spelling;
mod values;
mod variables;

pub(crate) use foreign::translate;
pub(crate) use keys::is_reloaded;
pub(crate) use origin::{Origin, Origins};
pub(crate) use render::{ListedKey, reference};

use std::{
    env, fmt,
    net::{SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use esker_events_api::Indexes;
use problems::Problems;
use values::Values;

use crate::{exit::Usage, public_url::PublicUrl, store};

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

/// The file and flags of a configuration, from which it can be loaded again.
#[derive(Debug, Default, Clone)]
pub(crate) struct Sources {
    /// The file that the user names.
    pub(crate) file: Option<PathBuf>,
    pub(crate) flags: Vec<KeyFlag>,
    /// The `KEY=VALUE` arguments of `--set`.
    pub(crate) sets: Vec<String>,
    /// True if `ESKER_*` variables are ignored, for example because they belong to another relay of this process.
    pub(crate) without_variables: bool,
    /// The working folder of the service that runs with this configuration.
    pub(crate) service_folder: Option<PathBuf>,
}

/// A flag that sets a key, such as `--listen`.
#[derive(Debug, Clone)]
pub(crate) struct KeyFlag {
    pub(crate) flag: String,
    pub(crate) key: &'static str,
    pub(crate) value: String,
}

impl Sources {
    /// True if the command line names a store.
    pub(crate) fn sets_store(&self) -> bool {
        let flags = self.flags.iter().map(|flag| flag.key);
        let sets = self.sets.iter().filter_map(|set| set.split('=').next());
        flags.chain(sets).any(|key| key.trim() == "store")
    }

    /// Applies the flags, and then `--set`.
    fn read_flags(&self, values: &mut Values, problems: &mut Problems) {
        for KeyFlag { flag, key, value } in &self.flags {
            values.set_text(key, value, Origin::Flag(flag.clone()), problems);
        }
        for set in &self.sets {
            match set.split_once('=') {
                Some((key, value)) => {
                    values.set_text(
                        key.trim(),
                        value.trim(),
                        Origin::Flag(format!("--set {}", key.trim())),
                        problems,
                    );
                }
                None => problems.0.push(format!("--set {set}: expected KEY=VALUE")),
            }
        }
    }
}

/// The effective configuration, with a field for each section, each repeated table and each key without a section.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) store: String,
    pub(crate) listen: String,
    pub(crate) memory_mib: u64,
    pub(crate) relay: sections::Relay,
    pub(crate) events: sections::Events,
    pub(crate) policy: sections::Policy,
    pub(crate) moderation: sections::Moderation,
    pub(crate) personal: sections::Personal,
    pub(crate) members: sections::Members,
    pub(crate) rooms: sections::Rooms,
    pub(crate) media: sections::Media,
    pub(crate) tls: sections::Tls,
    pub(crate) proxy: sections::Proxy,
    pub(crate) outbound: sections::Outbound,
    pub(crate) postgres: sections::Postgres,
    pub(crate) search: sections::Search,
    pub(crate) sqlite: sections::Sqlite,
    pub(crate) backup: sections::Backup,
    pub(crate) limits: esker_relay::Limits,
    pub(crate) log: sections::Log,
    #[serde(rename = "group")]
    pub(crate) groups: Vec<sections::Group>,
    pub(crate) retention: Vec<sections::Retention>,
    #[serde(rename = "mirror")]
    pub(crate) mirrors: Vec<sections::Mirror>,
    #[serde(rename = "hook")]
    pub(crate) hooks: Vec<sections::Hook>,
    #[serde(rename = "host")]
    pub(crate) hosts: Vec<sections::Host>,
    #[serde(skip)]
    pub(crate) origins: Origins,
    #[serde(skip)]
    file: Option<PathBuf>,
    #[serde(skip)]
    service_folder: Option<PathBuf>,
    /// The same values by name.
    #[serde(skip, default = "Values::defaults")]
    values: Values,
}

impl Config {
    /// Fills the typed fields from values that have passed the checks of their keys.
    fn new(mut values: Values) -> Self {
        values.set_dependent_defaults();
        let fields = serde_json::from_value(values.to_fields());
        Self {
            origins: Origins::of(&values),
            values,
            ..fields.expect("each key has a field that takes all its values")
        }
    }

    /// Loads the configuration as it is now. Without a file, it reads ./esker.toml if that exists.
    pub(crate) fn load(sources: &Sources) -> Result<Self, Usage> {
        let mut values = Values::defaults();
        let mut problems = Problems::default();

        let default_file = Path::new("esker.toml");
        let file = sources
            .file
            .as_deref()
            .or_else(|| default_file.exists().then_some(default_file));
        if let Some(path) = file {
            let text = esker_support::encoding::read_file(path)
                .map_err(|error| Usage(format!("cannot read {}: {error}", path.display())))?;
            file::read(&text, path, &mut values, &mut problems);
        }

        let variables = env::vars_os().filter(|_| !sources.without_variables);
        values.read_variables(
            variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value))),
            &mut problems,
        );

        sources.read_flags(&mut values, &mut problems);

        let config = Self {
            file: file.map(Path::to_owned),
            service_folder: sources.service_folder.clone(),
            ..Self::new(values)
        };
        // A refused value has left its default in place, so contradictions are looked for only if none was refused.
        problems.into_result()?;
        config.check_together()?;
        Ok(config)
    }

    /// The configuration in the text of a file. Invalid values are ignored.
    pub(crate) fn of_text(text: &str, path: &Path) -> Self {
        let mut values = Values::defaults();
        file::read(text, path, &mut values, &mut Problems::default());
        Self::new(values)
    }

    /// Fails if values contradict each other.
    pub(crate) fn check_together(&self) -> Result<(), Usage> {
        let mut problems = Problems::default();
        self.check_conflicts(&mut problems);
        problems.into_result()
    }

    /// The names of the keys and tables whose values differ from those of another configuration.
    pub(crate) fn differences(&self, other: &Self) -> Vec<&'static str> {
        self.values.differences(&other.values)
    }

    /// The content of the relay's information document.
    pub(crate) fn info(&self) -> esker_relay::Info {
        let relay = self.relay.clone();
        esker_relay::Info {
            name: relay.name,
            description: relay.description,
            url: relay.url.unwrap_or_default(),
            other_urls: relay.other_urls,
            icon: relay.icon.unwrap_or_default(),
            banner: relay.banner.unwrap_or_default(),
            color: relay.color.unwrap_or_default(),
            pubkey: relay.pubkey.value.map_or_default(|key| key.to_string()),
            contact: relay.contact.unwrap_or_default(),
            posting_policy: relay.posting_policy.unwrap_or_default(),
            terms_of_service: relay.terms_of_service.unwrap_or_default(),
            privacy_policy: relay.privacy_policy.unwrap_or_default(),
        }
    }

    /// `relay.url` if it is set, or the reason why it cannot be used.
    pub(crate) fn parsed_url(&self) -> Option<Result<PublicUrl, &'static str>> {
        // The relay ignores a query and a fragment.
        self.relay
            .url
            .as_ref()?
            .split(['?', '#'])
            .next()
            .map(PublicUrl::parse)
    }

    /// `relay.url`, unless it is unset or `PublicUrl::parse` refuses it.
    pub(crate) fn public_url(&self) -> Option<PublicUrl> {
        self.parsed_url()?.ok()
    }

    /// The folder of the uploaded files, unless they are in a bucket or the store has no place for them.
    pub(crate) fn media_folder(&self) -> Option<PathBuf> {
        let chosen = self
            .media
            .folder
            .as_ref()
            .map(|folder| self.locate(&self.origins.media_folder, folder.into()));
        let folder = chosen.or_else(|| Some(store::media_folder(&store::file(self)?)));
        folder.filter(|_| self.media.s3_url.is_none())
    }

    /// The optional indexes.
    pub(crate) fn indexes(&self) -> Indexes {
        let indexes = Indexes::default().author_tags(self.sqlite.index_author_tags);
        let tags = self.events.indexed_tags.iter().map(String::as_str);
        tags.fold(indexes, Indexes::tag)
    }

    /// The configuration file that was read.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Resolves a configured path, whose key has this `origin`.
    ///
    /// If the command uses the service's configuration, a relative path that does not exist in the current folder is
    /// relative to the service's working folder. A path from a flag is never changed.
    pub(crate) fn locate(&self, origin: &Origin, path: PathBuf) -> PathBuf {
        let is_flag = matches!(origin, Origin::Flag(_));
        match &self.service_folder {
            Some(folder) if !is_flag && !path.exists() => folder.join(path),
            _ => path,
        }
    }

    /// The folder in which the relay probably runs: the service's, or else that of the configuration file. Returns
    /// `None` if `origin` is a flag or a variable, which the relay need not share with this command.
    pub(crate) fn relay_folder_for(&self, origin: &Origin) -> Option<&Path> {
        let home = self.service_folder.as_deref().or_else(|| self.file()?.parent());
        home.filter(|_| matches!(origin, Origin::Default | Origin::File(..)))
    }

    /// The keys that flags set, as `key=value`.
    #[cfg(feature = "bench")]
    pub(crate) fn set_by_flags(&self) -> impl Iterator<Item = String> {
        let flags = self
            .values
            .keys
            .iter()
            .zip(&self.values.settings)
            .filter(|(_, setting)| matches!(setting.origin, Origin::Flag(_)));
        flags.map(|(key, setting)| match &setting.value {
            Value::Text(text) => format!("{}={text}", key.name),
            value => format!("{}={value}", key.name),
        })
    }

    /// The names of the keys and tables that the user sets.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &'static str> {
        self.values.chosen()
    }

    /// The address on which the relay listens.
    pub(crate) fn listen_address(&self) -> anyhow::Result<SocketAddr> {
        let address = self.listen.to_socket_addrs()?.next();
        address.context("`listen` does not resolve to an address")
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
