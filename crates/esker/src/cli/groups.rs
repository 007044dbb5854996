//! The list of commands in `--help`, in groups (RELAY-84). clap has only one heading for them.

use std::fmt::Write as _;

use clap::Command;

/// Each heading with the names of its commands.
const GROUPS: [(&str, &str); 6] = [
    ("Relay", "serve init doctor rotate config import-config"),
    (
        "Moderation",
        "admin ban allow role invite room changes undo purge",
    ),
    (
        "Event",
        "import export sync query count follow versions delete prune",
    ),
    ("Store", "stats backup restore copy migrate check compact reindex"),
    (
        "Coordination",
        "queue stream lock schedule dashboard worker connect",
    ),
    ("Other", "bench completions"),
];

/// Gives the program a help text with groups, at most `width` columns wide.
pub(super) fn apply(program: Command, width: usize) -> Command {
    let style = *program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (heading, names) in GROUPS {
        let entry =
            |name| Some(Command::new(name).about(program.find_subcommand(name)?.get_about()?.clone()));
        // Let clap format the group: render the help of a dummy command that has only this group's subcommands.
        let list = Command::new(heading)
            .subcommands(names.split(' ').filter_map(entry))
            .disable_help_subcommand(true)
            .max_term_width(width)
            .help_template("{subcommands}")
            .render_help();
        let _ = writeln!(template, "{style}{heading} commands:{style:#}\n{}", list.ansi());
    }
    let _ = write!(template, "{style}Options:{style:#}\n{{options}}{{after-help}}");
    program.max_term_width(width).help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory as _};

    use super::GROUPS;
    use crate::cli::Cli;

    #[test]
    fn relay_84_every_command_is_in_exactly_one_group() {
        let program = Cli::command();
        let mut commands: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }
}
