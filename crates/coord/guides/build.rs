//! Turns the Rust blocks of `docs/jobs` into one program, `examples.rs`, and its tests, `tests.rs`.
//!
//! A block with `#[tokio::main]` or `#[tokio::test]` is a whole program. The other blocks of a page are
//! fragments, which run in order in one function, with the `store` and `worker` of `src/scaffold.rs`.
//!
//! An `output` block shows what the example before it prints. Each generated test calls `check` with a program's name
//! and expected output.
//!
//! The latest release's guides add those programs that differ from today's (REL-06).

use std::{env, error::Error, fmt::Write as _, fs, path::PathBuf};

const GUIDES: &str = "../../../docs/jobs";
const RELEASED_GUIDES: &str = "../../compatibility/examples/docs/jobs";
const ENTRY_POINT: &str = "#[tokio::main]\nasync fn ";

/// One `rust` block of a guide.
struct Example {
    /// The line of its opening fence, counted from 1.
    line: usize,
    code: String,
    /// The `output` blocks between the code and the next example or heading.
    output: String,
}

/// A whole example, or all fragments of one page.
struct Program {
    name: String,
    /// The items of a module with a function `run`.
    code: String,
    output: String,
    /// `true` if it runs a worker, and so does not exit by itself.
    runs_until_signal: bool,
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut programs = read_guides(GUIDES, "work_08_guide")?;
    let mut released = read_guides(RELEASED_GUIDES, "rel_06_guide")?;
    released.retain(|old| {
        !programs
            .iter()
            .any(|new| (&new.code, &new.output) == (&old.code, &old.output))
    });
    programs.append(&mut released);
    write_sources(&programs)
}

/// Returns the programs of a folder's pages. Their names begin with `prefix`.
fn read_guides(folder: &str, prefix: &str) -> Result<Vec<Program>, Box<dyn Error>> {
    println!("cargo::rerun-if-changed={folder}");

    let mut programs = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let file_name = entry.file_name().to_string_lossy().replace('-', "_");
        let Some(page) = file_name.strip_suffix(".md") else {
            continue;
        };

        let (whole, fragments): (Vec<_>, Vec<_>) = parse_examples(page, &fs::read_to_string(entry.path())?)
            .into_iter()
            .partition(|example| example.code.contains(ENTRY_POINT));
        let name = format!("{prefix}_{page}");
        programs.extend(whole.into_iter().map(|example| whole_program(&name, example)));
        if !fragments.is_empty() {
            programs.push(join_fragments(&name, &fragments));
        }
    }
    assert!(!programs.is_empty(), "{folder} has no Rust examples");
    Ok(programs)
}

fn parse_examples(page: &str, markdown: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    // The index of the first example under the current heading. An `output` block never belongs to an earlier one.
    let mut section_start = 0;

    let mut lines = markdown.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        if text.starts_with('#') {
            section_start = examples.len();
        }
        let Some(language) = text.trim().strip_prefix("```") else {
            continue;
        };
        let block: String = lines
            .by_ref()
            .take_while(|(text, _)| text.trim() != "```")
            .flat_map(|(text, _)| [text, "\n"])
            .collect();

        match language {
            "rust" => examples.push(Example {
                line,
                code: block.replace("#[tokio::test]", "#[tokio::main]"),
                output: String::new(),
            }),
            "output" => {
                if let Some(example) = examples[section_start..].last_mut() {
                    example.output.push_str(&block);
                }
            }
            _ => assert!(
                !matches!(language, "" | "rs") && !language.contains("rust"),
                "{page}.md:{line}: this block would not run; mark it as plain `rust`, or name its language"
            ),
        }
    }
    examples
}

/// Adds a function `run` that calls the example's entry point.
fn whole_program(page: &str, Example { line, code, output }: Example) -> Program {
    let (_, signature) = code.split_once(ENTRY_POINT).expect("a whole program");
    let (function, _) = signature.split_once('(').expect("a function has parentheses");
    Program {
        name: format!("{page}_line_{line}"),
        code: format!("{code}\npub(crate) fn run() -> crate::Outcome {{ Ok({function}()?) }}"),
        output,
        runs_until_signal: code.contains(".run().await"),
    }
}

/// Joins a page's fragments into one program, which runs the enqueued jobs after each fragment.
fn join_fragments(page: &str, fragments: &[Example]) -> Program {
    let body: String = fragments
        .iter()
        .flat_map(|example| [example.code.as_str(), "run_jobs(&worker, &clock).await?;\n"])
        .collect();
    let output: String = fragments.iter().map(|example| example.output.as_str()).collect();
    // The guide's output has one such message for each job that is meant to die.
    let dead_jobs = output.matches("is dead").count();

    let code = format!(
        "use crate::scaffold::*;

        #[tokio::main]
        pub(crate) async fn run() -> crate::Outcome {{
            #[allow(unused_variables)]
            let (store, worker, clock) = set_up()?;
            {body}
            check_remaining_jobs(&store, {dead_jobs}).await
        }}"
    );
    Program {
        name: page.to_owned(),
        code,
        output,
        runs_until_signal: false,
    }
}

/// Writes a module for each program and the table `PROGRAMS` to `examples.rs`, and a test for each to `tests.rs`.
fn write_sources(programs: &[Program]) -> Result<(), Box<dyn Error>> {
    let mut examples = String::new();
    let mut table = String::new();
    let mut tests = String::new();
    for program in programs {
        let name = &program.name;
        writeln!(examples, "mod {name} {{\n{}\n}}", program.code)?;
        writeln!(table, "({name:?}, {name}::run),")?;
        writeln!(
            tests,
            "#[tokio::test] async fn {name}() {{ check({name:?}, {:?}, {}).await; }}",
            program.output, program.runs_until_signal
        )?;
    }
    writeln!(
        examples,
        "pub(crate) const PROGRAMS: &[(&str, fn() -> crate::Outcome)] = &[{table}];"
    )?;

    let folder = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(folder.join("examples.rs"), examples)?;
    fs::write(folder.join("tests.rs"), tests)?;
    Ok(())
}
