//! `esker invite`: the codes with which people become members (NIP-43).

use esker_db_api::parse_seconds;
use esker_events_api::Clock;
use esker_relay::internal::{Administration, Invite, Operator, Url, duration};
use serde_json::json;

use crate::{
    administration::{self, Settings},
    context::Context,
    exit::Exit,
    output::{self, printable},
    store::Access,
    table,
};

/// Arguments of `invite`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Invites need members.enabled. A person opens the link, or enters the code in a client that supports NIP-43, and becomes an allowed author. `esker \
allow` lists the members, and `esker allow --lift` removes one.

Examples:
  esker invite create                          for one person, within 7 days
  esker invite create --uses 50 --expires 2d
  esker invite create --role moderator
  esker invite create --membership 30d         a second code extends it
  esker invite list
  esker invite delete CODE")]
pub(crate) struct InviteArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create an invite, and print its code and link
    Create {
        /// The number of people who can use it; 0 means no limit
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
        /// The time for which it can be used, such as 12h; 0 means no limit
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = seconds)]
        expires: i64,
        /// A role that it gives
        #[arg(long, value_name = "ROLE")]
        role: Option<String>,
        /// The time after which each membership ends, such as 30d; 0 means never
        #[arg(long, value_name = "DURATION", value_parser = seconds)]
        membership: Option<i64>,
        /// A code of your own, instead of a random one
        #[arg(long, value_name = "TEXT")]
        code: Option<String>,
    },
    /// List the invites
    List,
    /// Delete an invite; those who have used it stay members
    Delete {
        /// Its code
        code: String,
    },
}

/// Reads a duration such as `30d` as whole seconds.
pub(super) fn seconds(text: &str) -> Result<i64, &'static str> {
    parse_seconds::<u32>(text).map(i64::from)
}

pub(crate) async fn run(context: Context, args: InviteArgs) -> anyhow::Result<Exit> {
    let now = Clock::system().now();
    let url = Url::parse(context.config.relay.url.as_deref().unwrap_or_default());

    match args.command {
        Command::Create {
            uses,
            expires,
            role,
            membership,
            code,
        } => {
            let mut invite = Invite::new(code, Operator::Local);
            invite.uses = Some(uses).filter(|uses| *uses > 0);
            invite.expires = (expires > 0).then_some(now + expires);
            invite.role = role;
            invite.member_secs = membership.filter(|seconds| *seconds > 0);

            let trial = async |empty: &Administration| Ok(empty.invite(invite.clone()).await?);
            let access = administration::access_after_trial(&context.config, trial).await?;
            let work = async |settings: &Settings| create(settings, &invite, url.as_ref(), now).await;
            administration::run(&context, access, work).await
        }
        Command::List => {
            let work = async |settings: &Settings| list(settings, url.as_ref(), now);
            administration::run(&context, Access::Read, work).await
        }
        Command::Delete { code } => {
            let work = async |settings: &Settings| {
                settings.relay.uninvite(&code).await?;
                eprintln!("deleted the invite");
                Ok(())
            };
            administration::run_on_existing_community(&context, Access::Change, work).await
        }
    }
}

async fn create(settings: &Settings, invite: &Invite, url: Option<&Url>, now: i64) -> anyhow::Result<()> {
    settings.relay.invite(invite.clone()).await?;
    if settings.json {
        return Ok(output::line(to_json(settings, invite, url, now))?);
    }

    eprintln!("{}", describe(settings, invite, now));
    match url {
        Some(url) => eprintln!("send this link, or the code below: {}", invite.link(url)),
        None => eprintln!("set `relay.url` to get a link as well as the code"),
    }
    Ok(output::line(printable(&invite.code))?)
}

fn list(settings: &Settings, url: Option<&Url>, now: i64) -> anyhow::Result<()> {
    settings.print_list(
        &settings.relay.invites(),
        |invite| to_json(settings, invite, url, now),
        |invite| format!("{}\t{}", printable(&invite.code), describe(settings, invite, now)),
        "there are no invites; `esker invite create` makes one",
    )
}

/// Describes an invite's uses and conditions in one line.
fn describe(settings: &Settings, invite: &Invite, now: i64) -> String {
    let mut parts = vec![match invite.uses {
        Some(uses) => format!("{} of {uses} used", invite.used),
        None => format!("{} used", invite.used),
    }];

    if let Some(at) = invite.expires {
        let verb = if at > now { "expires" } else { "expired" };
        parts.push(format!("{verb} {}", table::time(at)));
    }
    if let Some(role) = &invite.role {
        parts.push(format!("gives the role {}", printable(role)));
    }
    if let Some(seconds) = invite.member_secs {
        parts.push(format!("memberships last {}", duration(seconds)));
    }
    // A lapse is the reason why nobody can use the invite now.
    if let Some(lapse) = settings.relay.lapse_of(invite, now) {
        parts.push(format!("unusable: it {lapse}"));
    }
    parts.join(", ")
}

fn to_json(settings: &Settings, invite: &Invite, url: Option<&Url>, now: i64) -> serde_json::Value {
    json!({
        "code": invite.code,
        "link": url.map(|url| invite.link(url)),
        "uses": invite.uses,
        "used": invite.used,
        "expires_at": invite.expires,
        "role": invite.role,
        "membership_secs": invite.member_secs,
        // The creator's key, or null for an invite from the command line.
        "by": Some(String::from(invite.by)).filter(|key| !key.is_empty()),
        "open": settings.relay.lapse_of(invite, now).is_none(),
    })
}
