//! `esker role`: the roles of operators, and who has them.
//!
//! A *right* is a role or a method of the management API (NIP-86). The entry of its [`Change`] is
//! the holder and the right, separated by a space.

use esker_relay::internal::{Change, Subject, Value};
use serde_json::json;

use crate::{
    administration::{self, Settings, shown},
    context::Context,
    exit::Exit,
    output::{self, printable},
    store::Access,
};

/// Arguments of `role`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The roles admin and moderator always exist. A role of your own permits the NIP-86 methods that you grant to it. The \
keys in relay.pubkey and relay.operators are admins without a role.

Examples:
  esker role list
  esker role grant npub1… moderator
  esker role create designer --description 'Changes the icon'
  esker role grant designer changerelayicon
  esker role revoke npub1… moderator")]
pub(crate) struct RoleArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the roles and what has been granted
    List,
    /// Create a role, or change its description
    Create {
        /// The role's id, a single word
        role: String,
        /// What the role is for
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        description: String,
    },
    /// Delete a role, and take it from everybody who has it
    Delete {
        /// The role
        role: String,
    },
    /// Give a role or a method to a key, or a method to a role
    Grant(Right),
    /// Take back a role or a method
    Revoke(Right),
}

#[derive(Debug, clap::Args)]
struct Right {
    /// A public key (npub1… or hexadecimal), or a role
    holder: String,
    /// A role, or a NIP-86 method such as banpubkey
    right: String,
}

impl Right {
    /// The change that grants this right, or with `None` revokes it.
    fn change(self, value: Option<Value>) -> Change {
        Change::new(Subject::Right, format!("{} {}", self.holder, self.right), value)
    }
}

pub(crate) async fn run(context: Context, args: RoleArgs) -> anyhow::Result<Exit> {
    let change = match args.command {
        Command::List => {
            return administration::run(&context, Access::Read, async |settings| list(settings)).await;
        }
        Command::Create { role, description } => {
            Change::new(Subject::Role, role, Some(Value::Text(description)))
        }
        Command::Delete { role } => Change::new(Subject::Role, role, None),
        Command::Grant(right) => {
            let reason = String::new();
            right.change(Some(Value::Allowed(reason)))
        }
        Command::Revoke(right) => right.change(None),
    };

    let work = async |settings: &Settings| settings.report(settings.relay.change(change).await?).await;
    administration::run(&context, Access::Change, work).await
}

fn list(settings: &Settings) -> anyhow::Result<()> {
    let roles = settings.relay.roles();
    let rights = settings.relay.entries(Subject::Right);
    if settings.json {
        let roles = roles
            .iter()
            .map(|(role, description)| json!({ "role": role, "description": description }));
        let grants = rights.iter().filter_map(|(entry, _)| entry.split_once(' '));
        let grants = grants.map(|(holder, right)| json!({ "holder": holder, "right": right }));
        let all = json!({ "roles": roles.collect::<Vec<_>>(), "grants": grants.collect::<Vec<_>>() });
        return Ok(output::line(format_args!("{all:#}"))?);
    }

    for (role, description) in &roles {
        output::line(format!("{}\t{}", shown(Subject::Role, role), printable(description)).trim_end())?;
    }
    for (entry, _) in &rights {
        output::line(format_args!("granted {}", shown(Subject::Right, entry)))?;
    }
    Ok(())
}
