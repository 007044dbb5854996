//! An operator's browser, without scripts: pages as text, and their forms.

use esker_relay::internal::sign_in_path;
use serde_json::json;

use super::nodes::Nodes;
use crate::{
    administration::{ask, cookie, send},
    support::{TestRelay, key, until},
    work::sign_in,
};

pub(super) const MODERATOR: u64 = 101;

/// An operator who is signed in. A session holds on every node.
pub(super) struct Browser(String);

impl Browser {
    pub(super) async fn of(nodes: &Nodes, seed: u64) -> Self {
        if seed == MODERATOR {
            ask(nodes.relay(0), "assignrole", json!([key(seed), "moderator"])).await;
        }
        Self(sign_in(nodes.relay(0), seed).await)
    }

    /// The local admin, who has signed in with a link at the relays' present time.
    pub(super) async fn local(nodes: &Nodes) -> Self {
        let link = sign_in_path(nodes.node(0).coordination(), nodes.clock.clone())
            .await
            .unwrap();
        Self(cookie(
            &send(nodes.relay(0), &format!("POST {link} HTTP/1.1"), "").await.0,
        ))
    }

    pub(super) async fn html(&self, relay: &TestRelay, path: &str) -> String {
        send(relay, &format!("GET /admin{path} HTTP/1.1\r\n{}", self.0), "")
            .await
            .1
    }

    pub(super) async fn read(&self, relay: &TestRelay, path: &str) -> String {
        text(&self.html(relay, path).await)
    }

    /// Waits until a page has these words, and returns its text.
    pub(super) async fn sees(&self, relay: &TestRelay, path: &str, words: &str) -> String {
        let mut page = String::new();
        until(async || {
            page = self.read(relay, path).await;
            page.contains(words)
        })
        .await;
        page
    }

    /// Sends a form that must succeed, and returns the text of the page that follows.
    pub(super) async fn submit(&self, relay: &TestRelay, path: &str, form: &str) -> String {
        let (head, page) = send(relay, &format!("POST /admin{path} HTTP/1.1\r\n{}", self.0), form).await;
        let header = |name: &str| head.lines().find_map(|line| line.strip_prefix(name));
        let next = header("location: /admin").unwrap_or_else(|| panic!("{head}: {}", text(&page)));
        let notice = header("set-cookie: ").and_then(|cookie| cookie.split(';').next());
        Self(format!("{}; {}", self.0, notice.unwrap_or_default()))
            .read(relay, next)
            .await
    }

    /// Presses the first such button in the list of changes, and returns the text of the page that follows.
    pub(super) async fn undo(&self, relay: &TestRelay, button: &str) -> String {
        let form = form_of(&self.html(relay, "/changes").await, button);
        self.submit(relay, "/undo", &form).await
    }

    /// The status and the page.
    pub(super) async fn post(&self, relay: &TestRelay, path: &str, form: &str) -> (u16, String) {
        let (head, page) = send(relay, &format!("POST /admin{path} HTTP/1.1\r\n{}", self.0), form).await;
        (head[9..12].parse().unwrap(), page)
    }
}

/// The words in the main part of a page.
pub(super) fn text(html: &str) -> String {
    let main = html.split_once("<main").unwrap().1;
    let pieces = main.split('<').map(|piece| piece.split_once('>').unwrap().1);
    pieces
        .flat_map(str::split_whitespace)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The fields of the first form that has this button, as a browser sends them.
pub(super) fn form_of(html: &str, button: &str) -> String {
    let form = html.split("<form").find(|form| {
        form.split("</form>")
            .next()
            .unwrap()
            .contains(&format!(">{button}</button>"))
    });
    let inputs = form
        .unwrap()
        .split("</form>")
        .next()
        .unwrap()
        .split("<input type=\"hidden\" name=\"")
        .skip(1);
    let field = |input: &str| {
        let parts: Vec<_> = input.split('"').collect();
        format!("{}={}", parts[0], parts[2])
    };
    inputs.map(field).collect::<Vec<_>>().join("&")
}

#[track_caller]
pub(super) fn has(page: &str, parts: &[&str]) {
    for part in parts {
        assert!(page.contains(part), "{part}: {page}");
    }
}
