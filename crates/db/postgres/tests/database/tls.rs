//! TLS to the server: `sslmode` with libpq's meaning.

use std::fs;

use esker_db_postgres::{Database, Error, Options};
use esker_testing::{
    authority::Authority,
    postgres::{self, Server},
};

async fn open(url: &str, parameters: &str) -> Result<(), Error> {
    let opened = Database::open(&format!("{url}?{parameters}"), Options::default(), &[]).await;
    opened.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_02_sslmode_checks_the_server_as_libpq_does() {
    let authority = Authority::generate();
    let (certificate, key) = authority.issue(&["localhost"]);
    let server = Server::start_with_tls(&certificate.pem(), &key.serialize_pem());
    let database = postgres::Database::on(&server.admin());
    let folder = tempfile::tempdir().unwrap();
    let known = folder.path().join("known.pem");
    let unknown = folder.path().join("unknown.pem");
    fs::write(&known, authority.pem()).unwrap();
    fs::write(&unknown, Authority::generate().pem()).unwrap();
    let known = known.display();
    let unknown = unknown.display();
    let by_number = database.url();
    let by_name = database.url().replace("127.0.0.1", "localhost");

    for (url, parameters, accepted) in [
        (&by_number, "sslmode=prefer".to_owned(), true),
        (&by_number, "sslmode=require".to_owned(), true),
        (&by_number, format!("sslmode=require&sslrootcert={known}"), true),
        (
            &by_number,
            format!("sslmode=require&sslrootcert={unknown}"),
            false,
        ),
        (&by_number, format!("sslmode=verify-ca&sslrootcert={known}"), true),
        (
            &by_number,
            format!("sslmode=verify-ca&sslrootcert={unknown}"),
            false,
        ),
        (&by_number, "sslmode=verify-ca".to_owned(), false),
        (
            &by_number,
            format!("sslmode=verify-full&sslrootcert={known}"),
            false,
        ),
        (&by_name, format!("sslmode=verify-full&sslrootcert={known}"), true),
        (
            &by_name,
            format!("sslmode=verify-full&sslrootcert={unknown}"),
            false,
        ),
    ] {
        let opened = open(url, &parameters).await;
        assert_eq!(opened.is_ok(), accepted, "{url}?{parameters}: {opened:?}");
    }
    let client = database.client().await;
    let encrypted = "SELECT count(*) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE ssl \
        AND application_name = 'esker' AND datname = current_database()";
    let handle = Database::open(&format!("{by_number}?sslmode=prefer"), Options::default(), &[])
        .await
        .unwrap();
    assert!(client.query_one(encrypted, &[]).await.unwrap().get::<_, i64>(0) >= 2);
    drop(handle);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cx_02_a_server_without_tls_is_refused_if_the_url_requires_tls() {
    let database = postgres::Database::new();
    assert!(open(&database.url(), "sslmode=prefer").await.is_ok());
    assert!(open(&database.url(), "sslmode=disable").await.is_ok());
    assert!(matches!(
        open(&database.url(), "sslmode=require").await,
        Err(Error::Connect(_))
    ));
    let missing = open(&database.url(), "sslmode=verify-full&sslrootcert=/nowhere.pem")
        .await
        .unwrap_err();
    assert!(missing.to_string().contains("/nowhere.pem"), "{missing}");
}
