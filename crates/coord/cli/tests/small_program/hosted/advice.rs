//! Each test causes an error or a finding, and follows the advice in its text (DB-36, DB-37).

use esker_testing::{
    poll_while,
    postgres::{Database, Pooler},
};

use super::{Site, quoted};

const ENQUEUE: &str = "queue enqueue mails hello";

/// Returns the advised migration, with the owner's URL filled in.
fn migration(message: &str, owner_url: &str) -> String {
    quoted(message, "esker-jobs migrate").replace("OWNER_URL", &format!("'{owner_url}'"))
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_advice_for_a_missing_store_creates_it() {
    let site = Site::start("");
    for (schema, migrates, command) in [
        ("a", true, "queue list"),
        ("b", false, ENQUEUE),
        ("c", false, "doctor"),
    ] {
        let url = |role| format!("{}?schema={schema}&migrate={migrates}", site.url(role));
        let error = site.error(&url("app"), command);
        let grant = quoted(&error, "--grant").replace("ROLE", "app");
        site.shell(&format!("{} {grant}", migration(&error, &url("postgres"))));
        site.ok(&url("app"), command);
    }

    site.server
        .ask("CREATE SCHEMA esker; CREATE TABLE esker.orders ()");
    let error = site.error(&site.url("app"), ENQUEUE);
    let url = site.url("app") + &quoted(&error, "?schema").replace("NAME", "My-jobs");
    site.server
        .ask(quoted(&site.error(&url, ENQUEUE), "CREATE SCHEMA"));
    site.ok(&url, ENQUEUE);

    // A migration cannot create a database.
    let remedy = site.remedy(&(site.url("app") + "_missing"), "tables");
    assert!(!remedy.contains("migrate"), "{remedy}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_advice_for_missing_rights_grants_them() {
    let site = Site::with_store("");
    let owner = site.server.admin();
    site.server
        .ask(r#"CREATE ROLE "Ada's $grant$" LOGIN; CREATE ROLE guest LOGIN"#);
    site.server
        .ask("REVOKE ALL ON ALL FUNCTIONS IN SCHEMA esker FROM PUBLIC");

    let url = site.url("Ada's%20$grant$") + "?migrate=false";
    site.shell(&migration(&site.remedy(&url, "tables"), &owner));
    site.ok(&url, ENQUEUE);

    let error = site.error(&site.url("app"), "migrate --grant guest");
    site.shell(&migration(&error, &owner));
    site.ok(&site.url("guest"), ENQUEUE);

    site.server.ask("REVOKE ALL ON esker.secrets FROM app");
    site.shell(&migration(&site.remedy(&site.url("app"), "store"), &owner));
    assert!(site.is_ok(&site.url("app"), "store"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_36_a_granted_role_vacuums_or_doctor_says_that_it_cannot() {
    let site = Site::with_store("");
    let app = site.url("app");
    let assert_vacuums = |expected: bool| {
        site.ok(&app, ENQUEUE);
        site.shell(&format!("psql -X {app} -c 'VACUUM esker.jobs'"));
        let is_counted = "SELECT reltuples = (SELECT count(*) FROM esker.jobs) FROM pg_class \
            WHERE oid = 'esker.jobs'::regclass";
        assert_eq!(site.server.ask(is_counted) == "t", expected);
        assert_eq!(site.is_ok(&app, "vacuum rights"), expected);
    };

    let version: u32 = site.server.ask("SHOW server_version_num").parse().unwrap();
    if version >= 170_000 {
        assert_vacuums(true);
        site.server.ask("REVOKE MAINTAIN ON esker.jobs FROM app");
        assert_vacuums(false);
        site.shell(&migration(
            &site.remedy(&app, "vacuum rights"),
            &site.server.admin(),
        ));
    } else {
        assert_vacuums(false);
        assert!(site.remedy(&app, "vacuum rights").contains("PostgreSQL 17"));
        site.server.ask("ALTER TABLE esker.jobs OWNER TO app");
    }
    assert_vacuums(true);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_37_the_advice_for_a_setting_changes_it_where_it_was_set() {
    let site = Site::with_store("-c autovacuum=off");
    let app = site.url("app");
    assert!(site.remedy(&app, "autovacuum").contains("command line"));
    let careless = format!("{app}?options=-c%20synchronous_commit%3Doff");
    assert!(site.remedy(&careless, "durability").contains("in the URL"));

    let counting = Site::with_store("");
    let counted = counting.url("app");
    for scope in [
        "ROLE ALL",
        "DATABASE postgres",
        "ROLE app",
        "ROLE app IN DATABASE postgres",
    ] {
        let server = &counting.server;
        server.ask("ALTER ROLE app IN DATABASE postgres RESET ALL");
        server.ask(&format!("ALTER {scope} SET track_counts = off"));
        server.ask(quoted(&counting.remedy(&counted, "autovacuum"), "ALTER"));
        assert!(counting.is_ok(&counted, "autovacuum"), "{scope}");
    }

    site.server.ask("ALTER SYSTEM SET fsync = off");
    site.server.ask("SELECT pg_reload_conf()");
    poll_while!(site.server.ask("SHOW fsync") == "on");
    let remedy = site.remedy(&app, "durability");
    site.server.ask(quoted(&remedy, "ALTER"));
    site.server.ask(quoted(&remedy, "SELECT"));
    poll_while!(!site.is_ok(&app, "durability"));

    site.server.ask("ALTER ROLE app CONNECTION LIMIT 10");
    let remedy = site.remedy(&app, "connections");
    assert!(site.is_ok(&format!("{app}?{}", quoted(&remedy, "pool_size")), "connections"));

    site.server.ask("ALTER ROLE app CONNECTION LIMIT 0");
    let remedy = site.remedy(&app, "tables");
    site.server
        .ask(&format!("ALTER ROLE app {} 20", quoted(&remedy, "CONNECTION")));
    assert!(site.is_ok(&app, "tables"));
}

#[test]
#[ignore = "needs PostgreSQL, PgBouncer; slow"]
fn db_37_the_advice_behind_a_pooler_restores_notifications() {
    let site = Site::start("");
    let database = Database::on(&site.server.admin());
    site.ok(&database.url(), "migrate");
    let pooler = Pooler::start(&database);

    let remedy = site.remedy(&pooler.url(), "notifications");
    let direct = database
        .url()
        .replace(':', "%3A")
        .replace('/', "%2F")
        .replace('@', "%40");
    let url = pooler.url() + &quoted(&remedy, "?listener").replace("URL", &direct);
    assert!(site.is_ok(&url, "notifications"));
}

#[test]
#[ignore = "needs PostgreSQL, OpenSSL"]
fn db_37_the_advice_for_a_password_file_or_a_key_makes_it_usable() {
    let site = Site::with_store("");
    site.shell(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=app \
         -passout pass:secret -keyout KEY -out CERTIFICATE",
    );
    let url = site.url("app") + "?sslcert=CERTIFICATE";
    for parameters in ["sslkey=KEY", "sslkey=KEY&sslpassword=secret"] {
        let error = site.error(&format!("{url}&{parameters}"), ENQUEUE);
        site.shell(&format!(
            "rm -f PLAIN; {} -passin pass:secret",
            quoted(&error, "openssl")
        ));
        site.ok(&format!("{url}&{}", quoted(&error, "sslkey")), ENQUEUE);
    }

    site.server.ask("ALTER ROLE app PASSWORD 'secret'");
    site.server.set_access("host all all 127.0.0.1/32 password\n");
    site.shell("echo '*:*:*:app:secret' >'my passwords'; chmod 644 'my passwords'");
    let url = site.url("app") + "?passfile=my%20passwords";
    site.shell(quoted(&site.error(&url, ENQUEUE), "chmod"));
    site.ok(&url, ENQUEUE);
}
