//! The landing page for people: the relay's address, what it takes, and how busy it is.

use std::fmt::{self, Write};

use esker_nostr::{PublicKey, nip19};

use super::html::{Text, chart, number};
use crate::{Info, relay::Relay};

/// The body of the page.
pub(super) fn body(relay: &Relay, info: &Info) -> String {
    let mut html = String::with_capacity(4096);
    write(&mut html, relay, info).expect("writing to a string cannot fail");
    html
}

fn write(html: &mut String, relay: &Relay, info: &Info) -> fmt::Result {
    heading(html, info)?;
    address(html, info)?;
    takes(html, relay)?;
    write!(
        html,
        "<h2>Last 24 hours</h2><div data-live=/figures>{}</div>",
        figures(relay)
    )?;
    about(html, info, relay)
}

/// The figures, which update themselves.
pub(super) fn figures(relay: &Relay) -> String {
    let hours = relay.activity.hours();
    let counters = &relay.counters;
    let mut html = chart(&hours, "Events per hour in the last 24 hours") + "<p class=figures>";
    for (figure, label) in [
        (hours.iter().sum(), "events"),
        (counters.sessions_open.get(), "open connections"),
        (counters.subscriptions_open.get(), "open subscriptions"),
    ] {
        let _ = write!(html, "<span><b>{}</b>{label}</span>", number(figure));
    }
    html + "</p>"
}

fn heading(html: &mut String, info: &Info) -> fmt::Result {
    if !info.banner.is_empty() {
        write!(html, "<img class=banner src=\"{}\" alt=\"\">", Text(&info.banner))?;
    }
    html.push_str("<header>");
    if !info.icon.is_empty() {
        write!(html, "<img src=\"{}\" alt=\"\">", Text(&info.icon))?;
    }
    let (name, description) = (Text(&info.name), Text(&info.description));
    write!(
        html,
        "<div><h1>{name}</h1><div>{description}</div></div></header><main>"
    )
}

/// The address for clients.
fn address(html: &mut String, info: &Info) -> fmt::Result {
    html.push_str("<p>This is a <a href=\"https://nostr.com\">Nostr</a> relay. To use it, add ");
    if info.has_url() {
        let url = Text(&info.url);
        write!(
            html,
            "this URL to your client:</p><div class=address><code>{url}</code>\
             <button data-copy=\"{url}\" hidden>Copy</button></div>"
        )
    } else {
        html.push_str(
            "this page's URL to your client. Use <code>wss://</code> instead of <code>https://</code>, or \
             <code>ws://</code> instead of <code>http://</code>.</p>",
        );
        Ok(())
    }
}

/// The events that the relay takes, and from whom.
fn takes(html: &mut String, relay: &Relay) -> fmt::Result {
    let (limits, demands) = (&relay.limits, &relay.demands);
    let writers = match (relay.administration.restricts_authors(), demands.auth_to_write) {
        (true, _) => "allowed authors only",
        (false, true) => "authenticated users",
        (false, false) => "everybody",
    };
    let readers = if demands.auth_to_read {
        "authenticated users"
    } else {
        "everybody"
    };
    write!(
        html,
        "<h2>Rules</h2><dl><dt>Write</dt><dd>{writers}</dd><dt>Read</dt><dd>{readers}</dd>"
    )?;
    let kinds: Vec<_> = relay
        .administration
        .kinds(true)
        .iter()
        .map(u16::to_string)
        .collect();
    if !kinds.is_empty() {
        row(html, "Kinds", format_args!("{}", kinds.join(", ")))?;
    }
    if demands.pow_bits > 0 {
        row(html, "Proof of work", format_args!("{} bits", demands.pow_bits))?;
    }
    row(
        html,
        "Size",
        format_args!(
            "up to {} bytes and {} tags",
            number(limits.event_bytes as u64),
            number(limits.event_tags as u64)
        ),
    )?;
    let (default, max) = (limits.limit_default, limits.limit_max);
    row(
        html,
        "Queries",
        format_args!("{default} events per filter, or up to {max} with a <code>limit</code>"),
    )?;
    row(
        html,
        "Subscriptions",
        format_args!("{} per connection", limits.subscriptions),
    )?;
    html.push_str("</dl>");
    Ok(())
}

fn about(html: &mut String, info: &Info, relay: &Relay) -> fmt::Result {
    html.push_str("<h2>About</h2><dl>");
    if let Some(key) = PublicKey::from_hex(&info.pubkey) {
        row(
            html,
            "Operator",
            format_args!("<code>{}</code>", nip19::npub(key)),
        )?;
    }
    for (label, link) in [
        ("Contact", &info.contact),
        ("Posting policy", &info.posting_policy),
        ("Terms of service", &info.terms_of_service),
        ("Privacy policy", &info.privacy_policy),
    ] {
        let is_link = ["https:", "http:", "mailto:"]
            .iter()
            .any(|scheme| link.starts_with(scheme));
        if is_link {
            row(html, label, format_args!("<a href=\"{0}\">{0}</a>", Text(link)))?;
        } else if !link.is_empty() {
            row(html, label, format_args!("{}", Text(link)))?;
        }
    }
    let nips: Vec<_> = relay.nips.iter().map(u16::to_string).collect();
    row(html, "NIPs", format_args!("{}", nips.join(", ")))?;
    row(
        html,
        "Software",
        format_args!("esker {}", env!("CARGO_PKG_VERSION")),
    )?;
    html.push_str("</dl></main>");
    Ok(())
}

fn row(html: &mut String, label: &str, value: fmt::Arguments<'_>) -> fmt::Result {
    write!(html, "<dt>{label}</dt><dd>{value}</dd>")
}

#[cfg(test)]
mod tests {
    use super::{address, heading};
    use crate::Info;

    #[test]
    fn relay_09_the_page_escapes_what_the_operator_wrote() {
        let info = Info {
            name: "<script>alert('x')</script>".into(),
            icon: "https://x/\" onerror=\"y".into(),
            ..Info::default()
        };
        let mut html = String::new();
        heading(&mut html, &info).unwrap();
        assert!(!html.contains("<script>") && !html.contains("\" onerror"));
        assert!(html.contains("&lt;script&gt;"));
    }

    #[test]
    fn relay_09_the_page_names_the_address_for_clients() {
        let page = |url: &str| {
            let info = Info {
                url: url.into(),
                ..Info::default()
            };
            let mut html = String::new();
            address(&mut html, &info).unwrap();
            html
        };
        assert!(page("").contains("add this page's URL to your client"));
        assert!(
            page("wss://relay.example/nostr?a&b").contains("<code>wss://relay.example/nostr?a&amp;b</code>")
        );
    }
}
