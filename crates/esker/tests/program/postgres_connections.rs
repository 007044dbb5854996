//! Connection strings, variables and certificates: Esker connects exactly where `psql` does (DB-11).

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use esker_testing::postgres::Server;

use crate::support::Folder;

/// The certificates that PostgreSQL's manual tells operators to make.
const CERTIFICATES: &str = r#"
    new="-nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    for name in root stranger; do openssl req -x509 $new -subj /CN=$name -keyout $name.key -out $name.crt; done
    openssl req -x509 $new -subj /CN=localhost -keyout self.key -out self.crt
    for name in localhost certified; do
        openssl req $new -subj /CN=$name -keyout $name.key | openssl x509 -req -CA root.crt -CAkey root.key -out $name.crt
    done
"#;

const ACCESS: &str = "host all postgres all trust
hostssl all certified all cert
hostssl all encrypted all trust
host all secret all scram-sha-256
";

fn certificates() -> Folder {
    let folder = Folder::new();
    let made = Command::new("sh")
        .args(["-ec", CERTIFICATES])
        .current_dir(folder.path(""))
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    folder
}

fn server(folder: &Folder, certificate: &str) -> Server {
    let text = |name: &str| String::from_utf8(folder.read(name)).unwrap();
    let server = Server::start_with(
        "-c ssl=on -c ssl_cert_file=../crt -c ssl_key_file=../key -c ssl_ca_file=../root",
        &[
            ("crt", &text(&format!("{certificate}.crt"))),
            ("key", &text(&format!("{certificate}.key"))),
            ("root", &text("root.crt")),
        ],
    );
    server.ask("CREATE ROLE certified SUPERUSER LOGIN; CREATE ROLE encrypted SUPERUSER LOGIN; CREATE ROLE secret SUPERUSER LOGIN PASSWORD 'a:b'");
    server.set_access(ACCESS);
    server
}

/// Checks each line: variables, a URL, and `ok` or a part of Esker's error, with `|` between them. `PORT` is the server's.
fn compare(folder: &Folder, server: &Server, cases: &str) {
    for case in cases
        .replace("PORT", &server.port().to_string())
        .lines()
        .filter(|case| case.contains('|'))
    {
        let [variables, url, expected] = case.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{case}")
        };
        let run = |command: &mut Command| {
            let variables = variables
                .split_whitespace()
                .map(|variable| variable.split_once('=').unwrap());
            command
                .current_dir(folder.path(""))
                .env("HOME", folder.path(""))
                .envs(variables)
                .output()
                .unwrap()
        };
        let psql = run(Command::new("psql").args(["-Xwc", "SELECT", url]));
        assert_eq!(psql.status.success(), expected == "ok", "psql: {case}: {psql:?}");
        let esker = run(&mut folder.esker(["stream", "publish", "s", "hello", "--store", url]));
        let error = String::from_utf8_lossy(&esker.stderr);
        assert_eq!(esker.status.success(), expected == "ok", "{case}: {error}");
        assert!(expected == "ok" || error.contains(expected), "{case}: {error}");
    }
}

#[test]
#[ignore = "needs PostgreSQL, OpenSSL; slow"]
fn db_11_variables_files_and_client_certificates_mean_what_they_mean_to_psql() {
    let folder = certificates();
    let server = server(&folder, "localhost");
    let port = server.port();
    folder.write(
        ".pgpass",
        format!("# A comment\nother:*:*:secret:wrong\nlocalhost:{port}:*:secret:a\\:b\n"),
    );
    fs::set_permissions(folder.path(".pgpass"), fs::Permissions::from_mode(0o600)).unwrap();
    folder.write(
        ".pg_service.conf",
        format!("[relay]\nhost=localhost\nport={port}\nuser=secret\ndbname=postgres\n"),
    );
    compare(&folder, &server, "
        PGHOST=localhost PGPORT=1 PGUSER=postgres | postgres://:PORT | ok
        | postgres://secret@localhost:PORT/postgres | ok
        | postgres://secret@127.0.0.1:PORT/postgres | password
        PGPASSWORD=a:b | postgres://secret@127.0.0.1:PORT/postgres | ok
        PGPASSWORD=wrong | postgres://secret@localhost:PORT/postgres | password authentication failed
        PGSERVICE=relay | postgres:// | ok
        | postgres://?service=other | other
        | postgres://encrypted@localhost:PORT/postgres?sslmode=allow | ok
        PGSSLMODE=disable | postgres://encrypted@localhost:PORT/postgres | no encryption
        PGSSLMODE=disable | postgres://encrypted@localhost:PORT/postgres?sslmode=require | ok
        | postgres://certified@localhost:PORT/postgres | certificate
        | postgres://certified@localhost:PORT/postgres?sslcert=certified.crt&sslkey=certified.key | ok
        PGSSLCERT=certified.crt PGSSLKEY=root.key | postgres://certified@localhost:PORT/postgres?sslmode=require | key
        PGSSLMODE=verify-full PGSSLROOTCERT=root.crt | postgres://postgres@localhost:PORT | ok
        PGSSLMODE=verify-full PGSSLROOTCERT=root.crt | postgres://postgres@127.0.0.1:PORT | name
        PGSSLMODE=verify-full PGSSLROOTCERT=root.crt | postgres://postgres@localhost:PORT?hostaddr=127.0.0.1 | ok
        PGSSLMODE=verify-ca PGSSLROOTCERT=root.crt | postgres://postgres@127.0.0.1:PORT | ok
        PGSSLMODE=verify-ca PGSSLROOTCERT=stranger.crt | postgres://postgres@localhost:PORT | sslrootcert
        | postgres://postgres@name.invalid:PORT?hostaddr=127.0.0.1 | ok
        | postgres://postgres@127.0.0.1:1,127.0.0.1:PORT?target_session_attrs=read-write | ok
        | postgres://postgres@127.0.0.1:PORT?target_session_attrs=prefer-standby | ok
        PGTARGETSESSIONATTRS=standby | postgres://postgres@127.0.0.1:PORT | it is not a standby
    ");
}

#[test]
#[ignore = "needs PostgreSQL, OpenSSL"]
fn db_11_a_self_signed_certificate_can_be_its_own_root() {
    let folder = certificates();
    compare(
        &folder,
        &server(&folder, "self"),
        "
        | postgres://postgres@localhost:PORT?sslmode=require | ok
        | postgres://postgres@localhost:PORT?sslmode=verify-full&sslrootcert=self.crt | ok
        | postgres://postgres@localhost:PORT?sslmode=verify-full&sslrootcert=root.crt | sslrootcert
        | postgres://postgres@localhost:PORT?sslmode=verify-full&sslrootcert=system | sslrootcert
    ",
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn db_11_a_demand_for_tls_never_ends_in_plain_text() {
    let (folder, server) = (Folder::new(), Server::start());
    compare(
        &folder,
        &server,
        "
        | postgres://postgres@localhost:PORT | ok
        PGSSLMODE=require | postgres://postgres@localhost:PORT | TLS
        PGREQUIRESSL=1 | postgres://postgres@localhost:PORT | TLS
    ",
    );
    // `psql` knows this value from version 16 on.
    let refused = folder.run(&[
        "count",
        "--store",
        &format!("{}?sslrootcert=system", server.admin()),
    ]);
    assert!(refused.stderr.contains("TLS"), "{refused:?}");
}
