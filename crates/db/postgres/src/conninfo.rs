//! The parameters of a connection, gathered as libpq gathers them (DB-11).
//!
//! The URL takes precedence, then a service file, then the `PG*` variables.

mod files;
mod parameters;
mod url;

use std::{collections::BTreeMap, env, path::PathBuf, time::Duration};

use esker_db_api::parse_duration;

pub(crate) use self::files::{PasswordFile, PasswordKey};
use self::parameters::{UNSUPPORTED, is_known, name_with_variable};
use crate::{Error, Options, system::USER_FILES};

/// The longest duration that may be given with a unit. Some timeouts are passed on as milliseconds in 31 bits.
const MAX_DURATION: Duration = Duration::from_hours(24 * 24);

/// Looks up an environment variable.
pub(crate) type Environment<'e> = &'e dyn Fn(&str) -> Option<String>;

pub(crate) fn process_environment(name: &str) -> Option<String> {
    env::var(name).ok()
}

/// The parameters of a connection, by libpq's names. It has no `Debug`, because one of them is the password.
pub(crate) struct Conninfo {
    values: BTreeMap<String, String>,
    /// The folder in which the user's password file, service file and certificates are looked up.
    home: Option<PathBuf>,
}

impl Conninfo {
    /// Reads `postgres://user@host/database?…`, and adds what the service file and the environment give. `schema`,
    /// `listener` and `pool_size` are written to `options` instead.
    pub(crate) fn gather(
        url: &str,
        options: &mut Options,
        environment: Environment<'_>,
    ) -> Result<Self, Error> {
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let mut info = Self {
            values: BTreeMap::new(),
            home: variable(USER_FILES.variable).map(PathBuf::from),
        };

        for (name, value) in url::parameters(url)? {
            match name.as_str() {
                "schema" => options.schema = value,
                "listener" => options.listener_url = Some(value),
                "pool_size" => {
                    let size = value.parse();
                    options.pool_size =
                        size.map_err(|_| Error::Url("has a pool_size that is not a number".into()))?;
                }
                _ => drop(info.values.insert(name, value)),
            }
        }

        // The later sources only fill in what is still missing.
        if let Some(service) = info
            .get("service")
            .map(str::to_owned)
            .or_else(|| variable("PGSERVICE"))
        {
            for (name, value) in files::service(&service, info.home.as_deref(), &variable)? {
                info.values.entry(name).or_insert(value);
            }
        }

        for (name, variable_name) in parameters::with_variables() {
            if let Some(value) = variable(variable_name) {
                info.values.entry(name.to_owned()).or_insert(value);
            }
        }
        // This is libpq's deprecated form of `PGSSLMODE=require`.
        if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
            info.values
                .entry("sslmode".into())
                .or_insert_with(|| "require".into());
        }

        info.refuse_unusable()?;
        Ok(info)
    }

    fn refuse_unusable(&self) -> Result<(), Error> {
        if let Some(parameter) = UNSUPPORTED
            .iter()
            .find(|parameter| self.get(parameter.name).is_some())
        {
            return Err(Error::Url(format!(
                "cannot be used: {} is not supported; {}",
                name_with_variable(parameter.name),
                parameter.remedy
            )));
        }
        // The driver speaks only this version, so any other value is an error.
        self.choice("min_protocol_version", &[("3.0", ())])?;
        match self.values.keys().find(|name| !is_known(name)) {
            Some(name) => Err(Error::Url(format!("has an unknown parameter: {name}"))),
            None => Ok(()),
        }
    }

    /// The value of a parameter. An empty value counts as missing.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// The entries of a parameter that has one for each server.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        self.get(name)
            .map_or_else(Vec::new, |list| list.split(',').map(str::trim).collect())
    }

    /// The meaning of a parameter's value. `choices` has each allowed spelling with its meaning.
    pub(crate) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, Error> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let found = choices
            .iter()
            .find(|(choice, _)| choice.eq_ignore_ascii_case(value));
        found.map(|(_, meaning)| Some(*meaning)).ok_or_else(|| {
            let choices: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
            Error::Url(format!(
                "has an unsupported {}; expected one of: {}",
                name_with_variable(name),
                choices.join(", ")
            ))
        })
    }

    /// The value of a parameter that is a number. Zero and less give `None`, which selects the default.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u32>, Error> {
        let number = self
            .get(name)
            .map(|value| value.trim().parse::<i32>())
            .transpose();
        let number = number
            .map_err(|_| Error::Url(format!("has a {} that is not a number", name_with_variable(name))))?;
        Ok(number.filter(|number| *number > 0).map(i32::unsigned_abs))
    }

    /// The value of a parameter that is a duration, such as `5s` (RELAY-92). `from_number` converts a number without a unit.
    /// Zero and less give `None`, which selects the default.
    pub(crate) fn duration(
        &self,
        name: &str,
        from_number: fn(u32) -> Duration,
    ) -> Result<Option<Duration>, Error> {
        if let Ok(number) = self.number(name) {
            return Ok(number.map(from_number));
        }
        let invalid = |why| Error::Url(format!("has an invalid {}: {why}", name_with_variable(name)));
        let duration = parse_duration(self.get(name).unwrap_or_default(), "s").map_err(invalid)?;
        if duration > MAX_DURATION {
            return Err(invalid("it must be at most 24 days"));
        }
        Ok(Some(duration).filter(|duration| !duration.is_zero()))
    }

    /// The file that the TLS parameter `name` names, or else the file `default` in the user's folder of certificates,
    /// if that exists.
    #[cfg(feature = "tls")]
    pub(crate) fn tls_file(&self, name: &str, default: &str) -> Option<PathBuf> {
        let usual = || {
            let folder = self.home.as_ref()?.join(USER_FILES.certificates);
            Some(folder.join(default)).filter(|path| path.exists())
        };
        self.get(name).map(PathBuf::from).or_else(usual)
    }

    /// The password file need not exist yet.
    pub(crate) fn password_file(&self, key: PasswordKey) -> Option<PasswordFile> {
        let usual = || Some(self.home.as_ref()?.join(USER_FILES.passwords));
        Some(PasswordFile {
            path: self.get("passfile").map(PathBuf::from).or_else(usual)?,
            key,
        })
    }
}
