//! The rights that `esker migrate --grant` gives a role (DB-36, DB-37).

use esker_db_postgres::{Database, Error, Migrator, Options};
use esker_testing::postgres::Server;

use crate::support::NOTES;

/// An older server skips the statement, so only its text can show this.
#[test]
fn db_36_the_grants_include_maintain_from_version_17_on() {
    let migrator = Migrator::new("postgres://me@localhost/app?sslmode=disable").unwrap();
    let grants = migrator.grants("app").concat();
    let maintain = ">= 170000 THEN\n    GRANT MAINTAIN ON ALL TABLES IN SCHEMA \"esker\" TO \"app\";";
    assert!(grants.contains(maintain), "{grants}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn db_37_a_grant_fails_if_the_server_skips_any_right_on_any_table() {
    let server = Server::start();
    Database::open(&server.admin(), Options::default(), &[NOTES])
        .await
        .unwrap();
    server.ask(
        "CREATE ROLE deputy LOGIN; CREATE ROLE app; GRANT ALL ON SCHEMA esker TO deputy WITH GRANT OPTION",
    );
    let deputy = Migrator::new(&server.admin().replace("postgres@", "deputy@")).unwrap();
    let allow_all = "GRANT ALL ON ALL TABLES IN SCHEMA esker TO deputy WITH GRANT OPTION";
    // The first role has every right already.
    let roles = ["postgres", "app"].map(str::to_owned);

    for right in ["SELECT", "INSERT", "UPDATE", "DELETE"] {
        server.ask(&format!(
            "{allow_all}; REVOKE GRANT OPTION FOR {right} ON esker.notes FROM deputy CASCADE"
        ));
        let result = deputy.finish(&[], &roles).await;
        assert!(
            matches!(&result, Err(Error::NotGranted(role)) if role == "app"),
            "{right}: {result:?}"
        );
    }

    server.ask(allow_all);
    deputy.finish(&[], &roles).await.unwrap();
}
