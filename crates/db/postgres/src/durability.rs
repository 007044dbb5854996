//! Makes Esker's commits wait for their flush, also where the server's do not (DB-71).

use tokio_postgres::{Client, Error};

use crate::timeouts::SettingScope;

/// The source `client` means that the URL's `options` have chosen the value.
const IS_OFF: &str =
    "SELECT FROM pg_settings WHERE name = 'synchronous_commit' AND setting = 'off' AND source <> 'client'";

/// The statement that raises `synchronous_commit`, after a semicolon. Usually there is none.
pub(crate) async fn raise(client: &Client, scope: SettingScope) -> Result<String, Error> {
    if client.query_typed(IS_OFF, &[]).await?.is_empty() {
        return Ok(String::new());
    }
    // `on` would also wait for standbys, which is the operator's choice.
    Ok(format!("; {} synchronous_commit = local", scope.command()))
}
