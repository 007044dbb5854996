//! The layers of the crate.

use std::{fs, path::Path};

/// Each module may use only those before it, so the core, which ends with `http`, uses no feature.
const LAYERS: [&str; 32] = [
    "system",
    "identity",
    "text",
    "reason",
    "client",
    "warning",
    "counters",
    "file_counts",
    "finding",
    "error",
    "limits",
    "url",
    "kinds",
    "tags",
    "settings",
    "node",
    "policy",
    "handlers",
    "net",
    "protocol",
    "services",
    "state",
    "http",
    "community",
    "hooks",
    "mirrors",
    "tls",
    "media",
    "features",
    "config",
    "commands",
    "server",
];

/// The code of a module and its submodules, without tests and comments.
fn code(path: &Path) -> String {
    let own = fs::read_to_string(path.with_extension("rs")).unwrap();
    let own = own.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let own = own.lines().filter(|line| !line.trim_start().starts_with("//"));
    let inner = fs::read_dir(path)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path());
    let inner = inner.filter(|path| path.extension() == Some("rs".as_ref()) && !path.ends_with("tests.rs"));
    own.map(str::to_owned)
        .chain(inner.map(|path| code(&path.with_extension(""))))
        .collect()
}

/// The first names of the paths that begin with `crate::`.
fn imports(code: &str) -> Vec<&str> {
    fn name(text: &str) -> &str {
        let mut words = text
            .trim_start()
            .split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        words.next().unwrap()
    }
    let mut names = Vec::new();
    for path in code.split("crate::").skip(1) {
        names.push(name(path));
        let mut depth = 0;
        for (at, letter) in path.char_indices() {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            match (depth, letter) {
                (0, _) => break,
                (1, '{' | ',') => names.push(name(&path[at + 1..])),
                _ => {}
            }
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

#[test]
fn relay_34_no_module_imports_one_of_a_later_layer() {
    assert_eq!(
        imports("use crate::{a::{b, c}, d}; crate::e::f(g, h)"),
        ["a", "d", "e"]
    );
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let files = fs::read_dir(&source)
        .unwrap()
        .filter(|entry| entry.as_ref().unwrap().path().is_file());
    assert_eq!(
        files.count(),
        LAYERS.len() + 1,
        "each module but lib.rs has a layer"
    );
    for (index, module) in LAYERS.iter().enumerate() {
        for used in imports(&code(&source.join(module))) {
            assert!(
                LAYERS[..=index].contains(&used),
                "`{module}` uses `crate::{used}`"
            );
        }
    }
}

#[test]
fn relay_214_only_handlers_begin_a_turn_with_the_long_limit() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for module in LAYERS {
        let code = code(&source.join(module));
        let long_turns = code.matches(".begin()").count() + code.matches("Turn::begin(").count();
        // `node` defines `Node::begin`, and `handlers` calls it for an application's handler.
        assert_eq!(
            long_turns,
            usize::from(matches!(module, "node" | "handlers")),
            "{module}"
        );
    }
}
