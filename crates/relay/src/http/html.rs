//! The parts that the pages of the relay have in common.

use axum::response::Response;
use esker_nostr::text::is_direction_mark;
use hyper::{
    StatusCode,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, VARY},
};
use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::response::with_type;

/// The pages load nothing from elsewhere but the pictures that the operator has chosen.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'self'; connect-src 'self'; \
    img-src https: data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const STYLE: &str = include_str!("page.css");

/// The one script of all pages.
const SCRIPT: &str = include_str!("page.js");

/// Somebody else's text, isolated so that its direction cannot reorder the text around it (RELAY-42).
pub(super) fn foreign(text: &str) -> Markup {
    html! { bdi { (text.replace(is_direction_mark, "")) } }
}

/// A page with this title and body, in the colour of the relay.
pub(super) fn page(title: &str, color: &str, body: &Markup) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width,initial-scale=1";
            title { (title.replace(is_direction_mark, "")) }
            style { (PreEscaped(STYLE)) @if !color.is_empty() { ":root{--accent:" (color) "}" } }
            script src="/page.js" defer {}
            body { (body) }
        }
    };
    let mut response = part(page);
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_POLICY));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(VARY, HeaderValue::from_static("accept"));
    response
}

/// A part of a page, which the script puts in the place of the old one.
pub(super) fn part(body: Markup) -> Response {
    with_type(body.into_string().into(), "text/html; charset=utf-8")
}

/// The script of the pages.
pub(super) async fn script() -> Response {
    with_type(SCRIPT.into(), "text/javascript; charset=utf-8")
}

/// A page that says why there is no other.
pub(super) fn problem(status: StatusCode, text: &str) -> Response {
    let body = html! { main { p.problem { (foreign(text)) } p { a href="/admin" { "Back" } } } };
    let mut response = page("Esker", "", &body);
    *response.status_mut() = status;
    response
}

/// A small chart with a bar for each hour. It has a description for those who cannot see it.
pub(super) fn chart(hours: &[u64]) -> Markup {
    let (width, height) = (8, 48);
    let most = hours.iter().copied().max().unwrap_or_default().max(1);
    html! {
        svg.chart role="img" viewBox={ "0 0 " (width * hours.len()) " " (height) } preserveAspectRatio="none" {
            title { "Events per hour in the last 24 hours" }
            @for (index, events) in hours.iter().enumerate() {
                // A bar that stands for something can be seen.
                @let bar = (events * height).div_ceil(most);
                rect x=(width * index) y=(height - bar) width=(width - 1) height=(bar) {}
            }
        }
    }
}

/// Large numbers with their labels.
pub(super) fn figures(figures: &[(String, &str)]) -> Markup {
    html! { div.figures { @for (figure, label) in figures { div { b { (figure) } (label) } } } }
}

/// A time in the past, as people say it.
pub(super) fn ago(seconds: i64) -> String {
    let (number, unit) = match seconds {
        ..1 => return "now".into(),
        1..60 => (seconds, "second"),
        60..3600 => (seconds / 60, "minute"),
        3600..86_400 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{} ago", counted(number.unsigned_abs(), unit))
}

/// A number with its noun, such as `1 event` or `1,200 events`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", number(count), if count == 1 { "" } else { "s" })
}

/// A number with its thousands apart.
pub(super) fn number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{ago, chart, foreign, number};

    #[test]
    fn numbers_and_times_are_readable() {
        assert_eq!(
            [0, 999, 1000, 1_234_567].map(number),
            ["0", "999", "1,000", "1,234,567"]
        );
        assert_eq!(
            [-5, 1, 59, 60, 7200, 86_400].map(ago),
            [
                "now",
                "1 second ago",
                "59 seconds ago",
                "1 minute ago",
                "2 hours ago",
                "1 day ago"
            ]
        );
        let svg = chart(&[0, 1, 1000]).into_string();
        assert_eq!(svg.matches("<rect").count(), 3);
        assert!(
            ["y=\"0\"", "y=\"47\"", "height=\"0\""]
                .iter()
                .all(|part| svg.contains(part)),
            "{svg}"
        );
    }

    #[test]
    fn relay_42_a_text_cannot_leave_its_element() {
        assert_eq!(
            foreign("</bdi>\u{2069}\u{202e}שלום").into_string(),
            "<bdi>&lt;/bdi&gt;שלום</bdi>"
        );
    }
}
