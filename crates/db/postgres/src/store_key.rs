//! Identifies the store that a URL names, without connecting.

use crate::{
    Error, Options,
    conninfo::{Conninfo, Environment, process_environment},
};

/// Returns the servers, the database and the schema of a URL as one text. The service file and the `PG*` variables fill
/// in what the URL lacks. The password and other options make no difference.
pub fn store_key(url: &str) -> Result<String, Error> {
    key(url, &process_environment)
}

fn key(url: &str, environment: Environment<'_>) -> Result<String, Error> {
    let mut options = Options::default();
    let info = Conninfo::gather(url, &mut options, environment)?;
    let parts = [
        info.get("host"),
        info.get("hostaddr"),
        info.get("port").or(Some("5432")),
        info.get("dbname").or(info.get("user")),
        Some(&options.schema),
        info.get("prefer_schema"),
    ];
    Ok(parts.map(Option::unwrap_or_default).join("\0"))
}

#[cfg(test)]
mod tests {
    fn key(url: &str) -> String {
        let environment = |name: &str| (name == "PGHOST").then(|| "db".to_owned());
        super::key(url, &environment).unwrap()
    }

    #[test]
    fn store_s07_the_spellings_of_one_store_have_one_key() {
        let own = key("postgres://app@db/app");
        for same in [
            "postgresql://other:secret@db:5432/app?pool_size=5",
            "postgres://app@db",
            "postgres:///app",
            "postgres://?host=db&dbname=%61pp",
        ] {
            assert_eq!(key(same), own, "{same}");
        }
        for other in [
            "postgres://app@other/app",
            "postgres://app@db:5433/app",
            "postgres://app@db/other",
            "postgres://other@db",
            "postgres://app@db/app?hostaddr=192.0.2.1",
            "postgres://app@db/app?schema=other",
            "postgres://app@db/app?prefer_schema=other",
        ] {
            assert_ne!(key(other), own, "{other}");
        }
    }
}
