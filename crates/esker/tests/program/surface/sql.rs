//! The functions and views that `docs/reference/sql.md` offers to other programs. All others are internal.

use esker_coord::sqlite::rusqlite::Connection;
use esker_testing::postgres::Database;

use super::Lines;
use crate::support::Folder;

const MANUAL: &str = include_str!("../../../../../docs/reference/sql.md");

/// Each argument and result of each function. An argument may be passed by position or by name.
const FUNCTIONS: &str = "
    SELECT routine_name::text, 'returns ' || data_type FROM information_schema.routines WHERE routine_schema = 'esker'
    UNION ALL
    SELECT routine_name::text, concat_ws(
        ' ', CASE parameter_mode WHEN 'IN' THEN 'argument ' || ordinal_position ELSE 'column' END,
        parameter_name, p.data_type, 'default ' || parameter_default)
    FROM information_schema.routines JOIN information_schema.parameters p USING (specific_schema, specific_name)
    WHERE routine_schema = 'esker'";

const VIEWS: &str = "
    SELECT v.name, c.name FROM sqlite_schema v, pragma_table_info(v.name) c WHERE v.type = 'view'";

pub(super) async fn find(recorded: &Lines) -> Lines {
    let (folder, database, mut lines) = (Folder::new(), Database::new(), Lines::new());
    let mut add = |name: &str, part: &str| {
        let line = format!("{name} {part}");
        let mut words = MANUAL.split(|letter: char| !letter.is_alphanumeric() && !"_.".contains(letter));
        if recorded.contains(&line) || words.any(|word| word.trim_end_matches('.') == name) {
            lines.insert(line);
        }
    };

    folder.ok(&["queue", "enqueue", "mails", "ada", "--store", &database.url()]);
    for row in database.client().await.query(FUNCTIONS, &[]).await.unwrap() {
        add(&format!("esker.{}", row.get::<_, &str>(0)), row.get(1));
    }

    folder.ok(&["queue", "enqueue", "mails", "ada"]);
    let file = Connection::open(folder.path("esker.db")).unwrap();
    let mut views = file.prepare(VIEWS).unwrap();
    for row in views
        .query_map([], |row| <(String, String)>::try_from(row))
        .unwrap()
    {
        let (view, column) = row.unwrap();
        add(&view, &format!("column {column}"));
    }
    lines
}
